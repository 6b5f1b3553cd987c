//! Connections to the brokers, and the outcome of calls.
//!
//! Every broker accepts every call. A client uses one broker until a call fails, then the next one.

use std::time::Duration;

use mainstay_checker::Outcome;
use mainstay_client::{Client, Error};
use tonic::transport::Endpoint;

use crate::broker::CLIENT_PORT;
use crate::network::{Host, address};
use crate::wait::HANG_LIMIT;

/// How long a client still waits after the timeout that it has told the broker.
const GRACE: Duration = Duration::from_millis(200);

/// How long a client waits for a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Patience {
    /// Seconds, so that the client soon leaves a broker with a fault.
    Short,
    /// Longer than a freeze of the machine, for calls that must succeed.
    Long,
}

impl Patience {
    /// Time limit for a call that does not wait for messages.
    pub(crate) const fn call_timeout(self) -> Duration {
        match self {
            Self::Short => Duration::from_secs(3),
            Self::Long => HANG_LIMIT,
        }
    }

    /// How long a receive waits for a message.
    pub(crate) const fn long_poll(self) -> Duration {
        match self {
            Self::Short => Duration::from_secs(1),
            Self::Long => Duration::from_secs(20),
        }
    }
}

/// A client that connects to this broker with its first call.
pub(crate) fn connect(broker: usize, id: &str, patience: Patience) -> anyhow::Result<Client> {
    let uri = format!("http://{}:{CLIENT_PORT}", address(Host::Broker(broker)));
    let mut endpoint = Endpoint::from_shared(uri)?;
    if patience == Patience::Short {
        endpoint = endpoint
            .connect_timeout(Duration::from_secs(1))
            .http2_keep_alive_interval(Duration::from_secs(2))
            .keep_alive_timeout(Duration::from_secs(2));
    }
    Ok(Client::new(endpoint.connect_lazy()).with_id(id.parse()?).with_timeout(patience.call_timeout()))
}

/// One connection to each broker.
#[derive(Debug)]
pub(crate) struct Brokers(Vec<Client>);

impl Brokers {
    pub(crate) fn new(brokers: &[usize], id: &str, patience: Patience) -> anyhow::Result<Self> {
        brokers.iter().map(|broker| connect(*broker, id, patience)).collect::<Result<_, _>>().map(Self)
    }

    pub(crate) fn client(&self, number: usize) -> &Client {
        &self.0[number % self.0.len()]
    }
}

/// Limits the whole call. A client's own timeout covers neither connecting nor a response that has begun.
pub(super) async fn within<T>(
    timeout: Duration,
    call: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let result = tokio::time::timeout(timeout + GRACE, call).await;
    result.map_err(|_| tonic::Status::deadline_exceeded("no response in time"))?
}

/// The result of a call, for the history. The text of a broker's status begins with its code.
pub(super) fn outcome_of<T>(result: &Result<T, Error>) -> Outcome<()> {
    let Err(error) = result else { return Outcome::Ok(()) };
    let text = match error {
        Error::Status(status) => format!("{:?}: {}", status.code(), status.message),
        other => other.to_string(),
    };
    if error.is_outcome_unknown() { Outcome::Unknown(text) } else { Outcome::Failed(text) }
}

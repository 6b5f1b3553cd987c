//! Connections to the brokers, and the outcome of calls.
//!
//! Every broker accepts every call. A client uses one broker until a call fails, then the next one.

use std::error::Error;
use std::time::Duration;

use mainstay_proto::rocketmq::messaging_service_client::MessagingServiceClient;
use mainstay_proto::rocketmq::{Code, Resource, Status as WireStatus};
use tonic::transport::{Channel, Endpoint};
use tonic::{ConnectError, Request, Status};

use super::history::CallOutcome;
use crate::broker::{CLIENT_PORT, ROUTE_HOST};
use crate::network::{Host, address};
use crate::wait::HANG_LIMIT;

pub(crate) type Client = MessagingServiceClient<Channel>;

/// Room for a message with a body of 4 MiB and its properties.
const MAX_ANSWER_BYTES: usize = 8 << 20;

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

/// One connection to each broker.
#[derive(Debug, Clone)]
pub(crate) struct Brokers {
    clients: Vec<Client>,
    id: String,
}

impl Brokers {
    pub(crate) fn new(brokers: &[usize], id: &str, patience: Patience) -> anyhow::Result<Self> {
        let client = |broker: &usize| {
            let uri = format!("http://{}:{CLIENT_PORT}", address(Host::Broker(*broker)));
            let mut endpoint = Endpoint::from_shared(uri)?.tcp_nodelay(true);
            if patience == Patience::Short {
                endpoint = endpoint
                    .connect_timeout(Duration::from_secs(1))
                    .http2_keep_alive_interval(Duration::from_secs(2))
                    .keep_alive_timeout(Duration::from_secs(2));
            }
            let client = MessagingServiceClient::new(endpoint.connect_lazy());
            Ok::<_, anyhow::Error>(client.max_decoding_message_size(MAX_ANSWER_BYTES))
        };
        Ok(Self { clients: brokers.iter().map(client).collect::<Result<_, _>>()?, id: id.to_owned() })
    }

    pub(crate) fn client(&self, number: usize) -> Client {
        self.clients[number % self.clients.len()].clone()
    }

    pub(crate) fn request<T>(&self, message: T, timeout: Duration) -> Request<T> {
        let mut request = Request::new(message);
        if let Ok(id) = self.id.parse() {
            request.metadata_mut().insert("x-mq-client-id", id);
        }
        request.set_timeout(timeout);
        request
    }
}

pub(crate) fn resource(name: &str) -> Resource {
    Resource { resource_namespace: String::new(), name: name.to_owned() }
}

/// Whether this is the host name for which this client knows the addresses.
pub(crate) fn is_route_host(host: &str) -> bool {
    host == ROUTE_HOST
}

/// The outcome that the status in an answer means. If the call may have had an effect, the status says so.
pub(crate) fn outcome_of_status(status: &WireStatus) -> CallOutcome {
    if status.code() == Code::Ok {
        return CallOutcome::Ok;
    }
    let text = format!("{:?}: {}", status.code(), status.message);
    if status.message.contains("outcome unknown") {
        CallOutcome::Unknown(text)
    } else {
        CallOutcome::Failed(text)
    }
}

/// The outcome of a call without an answer. It is unknown, unless there was no connection for the request.
pub(crate) fn outcome_of_error(status: &Status) -> CallOutcome {
    let mut source = status.source();
    while let Some(error) = source {
        if error.is::<ConnectError>() {
            return CallOutcome::Failed(format!("no connection: {error}"));
        }
        source = error.source();
    }
    CallOutcome::Unknown(status.to_string())
}

pub(crate) fn timed_out() -> CallOutcome {
    CallOutcome::Unknown("no answer in time".to_owned())
}

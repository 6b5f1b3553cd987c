//! Shared by the reconcilers: Kubernetes client, lease, metrics, settings and clock.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http::{Request, Response};
use http_body::Body as HttpBody;
use kube::{
    Client,
    client::{Body, ClientBuilder},
};
use tokio::time::Instant;
use tower::{BoxError, Service, timeout::TimeoutLayer};

use crate::{
    group::decide::observed::Moment, leader_election::elector::ActiveLease, metrics::OperatorMetrics,
};

/// Longest time until the API server has begun to answer, with all repetitions of the request. Without a limit, the
/// client would wait longer and longer between repetitions while the API server is busy, at last for minutes.
/// The API server itself gives up a write after 34 s.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(35);

/// Clients ask for their routes every 30 s, and brokers give up a send after as long.
pub const ROUTE_LIFETIME: Duration = Duration::from_secs(40);

/// Builds a client whose requests fail when they take longer than `timeout`. Watches may go on for any time.
pub fn limit_requests<S, B>(builder: ClientBuilder<S>, timeout: Duration) -> Client
where
    S: Service<Request<Body>, Response = Response<B>, Error: Into<BoxError>, Future: Send + 'static>,
    S: Send + 'static,
    B: HttpBody<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
{
    builder.with_layer(&TimeoutLayer::new(timeout)).build()
}

/// Everything that the reconcilers share.
#[derive(Clone)]
pub struct Context {
    pub client: Client,
    /// Only the operator that holds this lease may act.
    pub active_lease: ActiveLease,
    pub metrics: Arc<OperatorMetrics>,
    pub settings: Arc<OperatorSettings>,
    pub clock: OperatorClock,
}

impl std::fmt::Debug for Context {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Context").field("settings", &self.settings).finish_non_exhaustive()
    }
}

/// Settings from the command line.
#[derive(Clone, Debug)]
pub struct OperatorSettings {
    /// Image of the brokers of clusters that name none.
    pub broker_image: String,
    /// DNS domain of the Kubernetes cluster.
    pub domain: String,
    /// Namespace of the operator's pods.
    pub namespace: String,
    /// Name of this process in events and in the lease.
    pub identity: String,
    /// Port of the brokers' control service.
    pub control_port: u16,
    /// How long a client may still use an old route, or wait for the answer to a send.
    pub route_lifetime: Duration,
}

/// Monotonic time since the start of the process.
#[derive(Clone, Copy, Debug)]
pub struct OperatorClock(Instant);

impl OperatorClock {
    pub fn start() -> Self {
        Self(Instant::now())
    }

    pub fn now(self) -> Moment {
        Moment(self.0.elapsed())
    }
}

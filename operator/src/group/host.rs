//! The environment of a group reconciler: time, pods, and calls to the API server and to brokers. The operator makes
//! real calls (`task`), the simulation simulated ones.

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use mainstay_crds::{
    BrokerGroup,
    group::{Addresses, OrderKind},
};

use super::{
    decide::{
        action::MembershipChange,
        lost_nodes::{NodeQuery, Stranded},
        observed::{Epoch, Moment, NodeId, Pod, Report},
        pod_failure::{EventQuery, FailureEvent},
        volumes::OutdatedClaim,
    },
    reconciler::Observation,
};

/// Timeout of calls to the API server, which take up to two requests. The API server gives up a write after 34 s. A
/// write that the client abandons earlier may stay half done.
const API_TIMEOUT: Duration = Duration::from_secs(70);
/// Timeout of the calls that an election waits for, which a dead connection must not hold up for long. Each of these
/// calls is atomic. The timeout outlasts an admission webhook that does not answer, for which the API server waits 10 s
/// by default.
const GROUP_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout of calls that a broker answers by itself.
const BROKER_TIMEOUT: Duration = Duration::from_millis(700);

/// Identifies a call until it is answered or cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId(pub u64);

/// Carries out what a reconciler asks for.
pub trait ReconcilerHost {
    /// Monotonic time.
    fn now(&self) -> Moment;

    /// Time for timestamps in objects. No decision depends on it.
    fn wall_clock(&self) -> Timestamp;

    /// Whether this operator may still act.
    fn is_active(&self) -> bool;

    /// A pod as it was last observed. It is outdated if this revision replaces the one that it was made from.
    fn pod(&self, name: &str, revision: Option<&StatefulSetRevision>) -> Option<Pod>;

    /// Starts a call without waiting for it. The reconciler gets the answer as an input, after `timeout` at the latest.
    fn call(&mut self, request: HostRequest, timeout: Duration) -> CallId;

    /// Gives up a call. It may have an effect nevertheless.
    fn cancel(&mut self, call: CallId);

    /// Counts an action that has ended, for metrics.
    fn count(&mut self, _action: &'static str, _outcome: &'static str) {}

    /// Gets the observation of every reconciliation, and how long the brokers took to answer.
    fn reconciled(&mut self, _observation: Observation, _took: Duration) {}
}

#[derive(Clone, Debug, PartialEq)]
pub enum HostRequest {
    Api(ApiRequest),
    Broker { member: String, request: BrokerRequest },
}

/// A call to the API server. Pods are only changed if they still have the uid.
#[derive(Clone, Debug, PartialEq)]
pub enum ApiRequest {
    ReadGroup,
    /// Replaces the status of the `BrokerGroup`, if that still has the resource version of this object.
    WriteStatus(Box<BrokerGroup>),
    /// Reads the revision that the group's pods should have.
    ReadRevision,
    /// Reads the newest event that may say why a pod does not run.
    ReadFailure(EventQuery),
    /// Reads the nodes of these pods, or of their volumes.
    ReadNodes(Vec<NodeQuery>),
    EvictPod {
        name: String,
        uid: String,
    },
    DeletePod {
        name: String,
        uid: String,
    },
    /// Deletes the member's volume claim, unless it was changed or deleted since this resource version.
    DeleteClaim {
        member: String,
        version: String,
    },
    LabelPod {
        name: String,
        uid: String,
        role: Option<&'static str>,
        routable: bool,
    },
    MarkNotReady {
        name: String,
        uid: String,
    },
    /// Writes a Kubernetes event about the group.
    WriteEvent {
        warning: bool,
        reason: &'static str,
        note: String,
    },
}

/// A call to a broker. Times on the broker's clock count from a reading that the broker has reported.
#[derive(Clone, Debug, PartialEq)]
pub enum BrokerRequest {
    Status,
    /// Orders an election, which has to begin within `valid` after `as_of_clock_ms`.
    Elect {
        kind: OrderKind,
        epoch: u64,
        as_of_clock_ms: u64,
        valid: Duration,
    },
    GrantLease {
        epoch: Epoch,
        as_of_clock_ms: u64,
        duration: Duration,
    },
    /// Transfers the leadership. Answered when that is done.
    StepDown {
        to: NodeId,
        timeout: Duration,
    },
    ChangeMembership(MembershipChange),
    /// Gives up a change that still waits for new members.
    AbandonChange,
    ForceMembership {
        version: u64,
        voters: Vec<NodeId>,
        min_in_sync: u32,
    },
    /// Replaces the addresses of all brokers of the cluster.
    SetAddresses(Addresses),
}

impl HostRequest {
    /// Starts the call with the timeout of its kind.
    pub(super) fn start(self, host: &mut dyn ReconcilerHost) -> CallId {
        let timeout = match &self {
            Self::Api(ApiRequest::ReadGroup | ApiRequest::WriteStatus(_)) => GROUP_TIMEOUT,
            Self::Api(_) => API_TIMEOUT,
            Self::Broker { request: BrokerRequest::StepDown { timeout, .. }, .. } => {
                *timeout + BROKER_TIMEOUT
            }
            Self::Broker { .. } => BROKER_TIMEOUT,
        };
        host.call(self, timeout)
    }
}

/// The newest ControllerRevision of a StatefulSet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatefulSetRevision {
    /// Generation of the StatefulSet that it belongs to.
    pub generation: Option<i64>,
    pub name: String,
    /// Older ones whose pods need no restart.
    pub equal: Vec<String>,
    /// The volume claims that are being deleted, or do not have the storage class of this StatefulSet.
    pub outdated_claims: Vec<OutdatedClaim>,
}

impl StatefulSetRevision {
    /// Whether a pod that was made from this ControllerRevision needs a restart.
    pub fn replaces(&self, other: &str) -> bool {
        self.name != other && !self.equal.iter().any(|equal| equal == other)
    }
}

/// The answer to a successful call.
#[derive(Clone, Debug)]
pub enum HostResponse {
    /// The `BrokerGroup` as it was read or written.
    Group(Box<BrokerGroup>),
    /// `None` until the StatefulSet controller has observed the newest template.
    Revision(Option<StatefulSetRevision>),
    Failure(Option<FailureEvent>),
    Stranded(Vec<Stranded>),
    /// A broker's status. The reconciler fills in when it was received.
    Report(Box<Report>),
    Done,
}

/// Why a call failed. It may have had an effect nevertheless, unless the API server refused it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HostError {
    #[error("the object does not exist")]
    NotFound,
    #[error("the object was changed meanwhile")]
    Conflict,
    #[error("more than one PodDisruptionBudget selects the pod")]
    SeveralBudgets,
    /// An eviction of this pod was allowed, but then broke off. Kubernetes refuses all others for two minutes.
    #[error("an earlier eviction of {pod} has taken up the PodDisruptionBudget")]
    BudgetTaken { pod: String },
    /// The broker runs, but knows none of the operator's credentials.
    #[error("the broker refuses the operator's credentials")]
    Unauthenticated,
    /// No answer in time, or refused by the broker, or any other error.
    #[error("{0}")]
    Failed(String),
}

//! The one loop that finds the leader of a broker group and runs a call there, on this broker or by forwarding it.
//!
//! Only the first broker that gets a call waits for a leader, at most until the call's deadline. A broker that gets a
//! forwarded call responds at once, so calls never go in circles.
//!
//! Invariant: a call that may have been executed is repeated only if its [`RetryRule`] allows that. If the call then
//! fails, its error says that the outcome is unknown.

use std::time::{Duration, Instant};

use mainstay_node::host::{GroupHandle, GroupView};
use mainstay_node::peers::{Cluster, PeerChannel};
use mainstay_proto::outcome::never_connected;
use mainstay_record::{GroupId, NodeId};
use tokio::sync::watch;
use tokio::time::timeout_at;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::error::{Error, Reason, Result};

pub(crate) mod admin;
pub(crate) mod relay;

/// One hop from the client's broker to a member, and one from a former leader to the current one.
const MAX_HOPS: u32 = 2;
/// Longest wait before the next attempt to find the leader. A change of the view ends it early.
const MAX_WAIT: Duration = Duration::from_millis(25);
/// Time for a replaced leader to respond to calls that it has already processed.
const OLD_LEADER_GRACE: Duration = Duration::from_millis(200);
/// Marks the error of a broker that is not the leader and did not execute the call.
const NOT_LEADER_HEADER: &str = "x-mainstay-not-leader";

/// How a call with the response `R` is taken to its leader.
#[derive(Debug)]
pub struct Call<R> {
    pub target: GroupId,
    /// How often the call was forwarded.
    pub hops: u32,
    pub deadline: Instant,
    pub retry: RetryRule<R>,
    pub forwarding: Forwarding,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Forwarding {
    Plain,
    /// The response contains messages, which a consumer may read slowly.
    Messages,
    /// An administrator's change can itself move the leadership, so the replaced leader has until the deadline.
    AdminChange,
}

/// Whether a call is attempted again after the leader may have executed it.
#[derive(Debug)]
pub enum RetryRule<R> {
    /// A second execution would take effect twice, as a send would. The client decides.
    Never,
    Idempotent,
    /// A second execution may be rejected because the first has taken effect. The function recognises a rejection.
    UnlessRejected(fn(&R) -> bool),
    /// The call changes nothing, so its outcome is never unknown.
    ReadOnly,
}

/// Why a forwarded call has no response.
#[derive(Debug)]
pub enum NoResponse {
    NotExecuted,
    /// The leader has done nothing, for a cause that may pass. The call fails with this error if the cause lasts.
    Busy(Error),
    /// The leader may have executed the call. The text says why there is no response.
    Unknown(String),
}

impl From<Status> for NoResponse {
    fn from(status: Status) -> Self {
        if was_not_executed(&status) {
            return Self::NotExecuted;
        }
        Self::Unknown(format!("the connection to the leader broke ({})", status.message()))
    }
}

#[derive(Debug, Clone)]
pub struct LeaderRouter {
    own: GroupId,
    replica: GroupHandle,
    cluster: Cluster,
    stop: CancellationToken,
}

impl LeaderRouter {
    pub(crate) const fn new(
        own: GroupId,
        replica: GroupHandle,
        cluster: Cluster,
        stop: CancellationToken,
    ) -> Self {
        Self { own, replica, cluster, stop }
    }

    /// Runs a call with `local` if this broker leads its target, and otherwise with `remote`. Each attempt begins from
    /// the start.
    ///
    /// # Errors
    /// [`Reason::NotLeader`] only for a forwarded call. On the first broker, [`Reason::Timeout`] or
    /// [`Reason::ReadTimeout`] if no leader responds before the deadline or before this broker stops.
    pub async fn run<R, Local, Remote>(
        &self,
        call: Call<R>,
        local: impl Fn() -> Local,
        remote: impl Fn(PeerChannel) -> Remote,
    ) -> Result<R>
    where
        Local: Future<Output = Result<R>>,
        Remote: Future<Output = std::result::Result<R, NoResponse>>,
    {
        // The rare paths are boxed, because every call would allocate and copy their memory.
        let mut view = self.replica.watch();
        // Why an earlier attempt may have been executed.
        let mut earlier: Option<String> = None;
        let mut last_failure = None;
        loop {
            let attempt = if call.target == self.own && view.borrow_and_update().is_leader() {
                match local().await {
                    Err(error) if error.reason == Reason::NotLeader => Err(NoResponse::NotExecuted),
                    result => Ok(result),
                }
            } else if call.hops < MAX_HOPS {
                Box::pin(self.call_peer(&call, &remote)).await.map(Ok)
            } else {
                Err(NoResponse::NotExecuted)
            };
            match (attempt, &call.retry) {
                (Ok(result), retry) => return retry.conclude(result, earlier.as_deref()),
                (Err(NoResponse::NotExecuted | NoResponse::Busy(_)), _) | (Err(_), RetryRule::ReadOnly)
                    if call.hops > 0 =>
                {
                    return Err(Error::not_leader());
                }
                (Err(NoResponse::NotExecuted), _) => {}
                (Err(NoResponse::Busy(error)), _) => last_failure = Some(error),
                (Err(NoResponse::Unknown(why)), RetryRule::ReadOnly) => {
                    last_failure = Some(Error::new(Reason::ReadTimeout, why));
                }
                (Err(NoResponse::Unknown(why)), retry)
                    if call.hops > 0 || matches!(retry, RetryRule::Never) =>
                {
                    return Err(Error::unknown(Reason::Timeout, &why));
                }
                (Err(NoResponse::Unknown(why)), _) => earlier = Some(why),
            }
            if self.stop.is_cancelled() || !Box::pin(wait_for_view_change(&mut view, call.deadline)).await {
                return Err(match earlier {
                    Some(why) => Error::unknown(Reason::Timeout, &why),
                    None => last_failure.unwrap_or_else(|| no_leader_found(call.target)),
                });
            }
        }
    }

    async fn call_peer<R, Remote>(
        &self,
        call: &Call<R>,
        remote: &impl Fn(PeerChannel) -> Remote,
    ) -> std::result::Result<R, NoResponse>
    where
        Remote: Future<Output = std::result::Result<R, NoResponse>>,
    {
        let (deadline, leader_replaced) = (call.deadline.into(), self.leader_replaced(call.target));
        let Ok(Some(leader)) = timeout_at(deadline, self.cluster.leader(call.target)).await else {
            return Err(NoResponse::NotExecuted);
        };
        let channel =
            if call.forwarding == Forwarding::Messages { leader.messages() } else { leader.channel() };
        let why = tokio::select! {
            response = timeout_at(deadline, remote(channel)) => match response {
                Ok(response) => return response.inspect(|_| leader.answered()),
                Err(_) => "the leader did not answer in time",
            },
            () = leader_replaced, if call.forwarding != Forwarding::AdminChange => "another broker leads now",
        };
        Err(NoResponse::Unknown(why.to_owned()))
    }

    /// Completes [`OLD_LEADER_GRACE`] after the current leader was replaced. A call to the old leader may never be
    /// answered, because that broker may be partitioned.
    fn leader_replaced(&self, target: GroupId) -> impl Future<Output = ()> + Send + use<> {
        let own = target == self.own;
        let mut view = self.replica.watch();
        let node = |view: &GroupView| view.leader.as_ref().map(|leader| leader.node);
        let mut first = node(&view.borrow());
        async move {
            let replaced = |view: &GroupView| is_replaced(&mut first, node(view));
            if own && view.wait_for(replaced).await.is_ok() {
                tokio::time::sleep(OLD_LEADER_GRACE).await;
            } else {
                std::future::pending().await
            }
        }
    }
}

impl<R> RetryRule<R> {
    /// The result of a call whose last attempt has ended with `result`. `earlier` says why an earlier attempt has none.
    fn conclude(&self, result: Result<R>, earlier: Option<&str>) -> Result<R> {
        match (earlier, self) {
            (None, _) => result,
            (Some(why), Self::UnlessRejected(is_rejection)) => result
                .ok()
                .filter(|response| !is_rejection(response))
                .ok_or_else(|| Error::unknown(Reason::Timeout, why)),
            (Some(_), _) => result.map_err(Error::after_unknown_attempt),
        }
    }
}

fn no_leader_found(target: GroupId) -> Error {
    Error::new(
        Reason::Timeout,
        format!("no leader of broker group {target} was found in time; nothing was done"),
    )
}

/// Whether `leader` is not the first leader that was known since the call began. A learner finds the leader by asking
/// the other brokers, and may hear from it only later.
fn is_replaced(first: &mut Option<NodeId>, leader: Option<NodeId>) -> bool {
    leader.is_some_and(|leader| *first.get_or_insert(leader) != leader)
}

/// Waits for a change of the view before the next search for a leader, for [`MAX_WAIT`] at most. False if `until` has
/// passed.
async fn wait_for_view_change(view: &mut watch::Receiver<GroupView>, until: Instant) -> bool {
    let left = until.saturating_duration_since(Instant::now());
    if left.is_zero() {
        return false;
    }
    // A closed channel must not turn the wait into a busy loop.
    if let Ok(Err(_)) = tokio::time::timeout(left.min(MAX_WAIT), view.changed()).await {
        tokio::time::sleep(left.min(MAX_WAIT)).await;
    }
    true
}

/// The transport error for a forwarded call that this broker cannot execute because it is not the leader.
pub fn not_leader() -> Status {
    let mut status = Status::unavailable("this broker does not lead the group");
    status.metadata_mut().insert(NOT_LEADER_HEADER, MetadataValue::from_static("1"));
    status
}

/// Whether the call was certainly not executed: the peer says so or rejects the token, or the connection was never
/// established.
fn was_not_executed(status: &Status) -> bool {
    status.metadata().contains_key(NOT_LEADER_HEADER)
        || status.code() == tonic::Code::Unauthenticated
        || never_connected(status)
}

#[cfg(test)]
mod tests {
    use mainstay_proto::control::StatusRequest;
    use mainstay_proto::control::control_client::ControlClient;
    use tonic::transport::Endpoint;

    use super::*;

    #[test]
    fn a_broker_that_is_not_the_leader_did_not_execute_the_call() {
        assert!(was_not_executed(&not_leader()));
        assert!(was_not_executed(&Status::unauthenticated("the token is wrong")));
        assert!(!was_not_executed(&Status::unavailable("broken pipe")));
    }

    #[test]
    fn the_first_leader_that_a_broker_hears_from_has_replaced_nobody() {
        let (old, new) = (NodeId::new(1), NodeId::new(2));
        let mut first = None;
        for (leader, replaced) in [(None, false), (old, false), (None, false), (old, false), (new, true)] {
            assert_eq!(is_replaced(&mut first, leader), replaced, "{leader:?}");
        }
    }

    #[tokio::test]
    async fn a_call_without_a_connection_was_not_executed() {
        // The socket does not listen, but keeps other tests from taking its port.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = socket.local_addr().unwrap();
        let channel = Endpoint::from_shared(format!("http://{address}")).unwrap().connect_lazy();
        let status = ControlClient::new(channel).status(StatusRequest {}).await.unwrap_err();
        assert!(was_not_executed(&status), "{status:?}");
    }
}

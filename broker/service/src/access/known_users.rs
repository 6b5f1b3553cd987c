//! The users that this broker judges calls by.
//!
//! Invariant: a broker that has just started judges no call by its own log, which may lack a new user or still have a
//! revoked right. It asks the leader of the metadata group until it has applied what that leader knows.

use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use mainstay_messaging::Metadata;
use mainstay_node::host::GroupHandle;
use mainstay_node::peers::{Cluster, clients};
use mainstay_proto::control::StatusRequest;
use mainstay_record::GroupId;
use tokio::sync::SetOnce;
use tokio::time::{sleep, timeout, timeout_at};

use crate::catalog::sync::fetch_newer;
use crate::error::{Error, Reason, Result};

const ASK_INTERVAL: Duration = Duration::from_millis(25);
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct KnownUsers {
    group: GroupHandle,
    /// The last response of the metadata group's leader, until this broker has applied as much.
    fetched: ArcSwap<Metadata>,
    caught_up: SetOnce<()>,
}

impl KnownUsers {
    pub(super) fn new(group: GroupHandle) -> Self {
        Self { group, fetched: ArcSwap::default(), caught_up: SetOnce::new() }
    }

    pub(super) fn newest(&self) -> Arc<Metadata> {
        // In this order, because `fetched` is emptied after the same version was applied.
        let (fetched, applied) = (self.fetched.load(), self.group.metadata());
        if fetched.version > applied.version { Arc::clone(&fetched) } else { applied }
    }

    /// Whether [`Self::newest`] has the changes from before this broker's start.
    pub(super) fn are_known(&self) -> bool {
        self.caught_up.initialized() || self.group.view().leads_metadata()
    }

    /// Waits until [`Self::newest`] has the changes from before this broker's start.
    ///
    /// # Errors
    /// [`Reason::Timeout`] at the deadline.
    pub(super) async fn wait(&self, deadline: Instant) -> Result<()> {
        if self.are_known() {
            return Ok(());
        }
        Box::pin(timeout_at(deadline.into(), self.caught_up.wait())).await.map(|_| ()).map_err(|_| {
            let text = "this broker has just started and does not know the users yet; nothing was done";
            Error::new(Reason::Timeout, text)
        })
    }

    /// Runs from the broker's start until its own log has the current users.
    pub(super) async fn catch_up(&self, cluster: &Cluster) {
        let mut applied_by_leader = None;
        loop {
            let view = self.group.view();
            let is_current = view.leads_metadata()
                || match timeout(ASK_TIMEOUT, self.fetch(cluster)).await {
                    Ok(Some(())) => true,
                    _ if view.group == GroupId::METADATA => false,
                    // Other broker groups go on without the metadata group, with the users that their own log has.
                    _ if view.is_leader() => true,
                    _ => {
                        if applied_by_leader.is_none() {
                            let asking = timeout(ASK_TIMEOUT, applied_index(cluster, view.group));
                            applied_by_leader = asking.await.ok().flatten();
                        }
                        applied_by_leader.is_some_and(|index| self.group.applied().borrow().0 >= index)
                    }
                };
            if is_current {
                let _ = self.caught_up.set(());
                if self.group.metadata().version >= self.fetched.load().version {
                    return self.fetched.store(Arc::default());
                }
            }
            sleep(ASK_INTERVAL).await;
        }
    }

    /// `None` if the leader of the metadata group does not respond.
    async fn fetch(&self, cluster: &Cluster) -> Option<()> {
        if let Some(newer) = fetch_newer(cluster, self.newest().version, Duration::ZERO, None).await.ok()? {
            self.fetched.store(Arc::new(newer));
        }
        Some(())
    }
}

/// How far the leader of `group` has applied its log. `None` unless it serves.
async fn applied_index(cluster: &Cluster, group: GroupId) -> Option<u64> {
    let leader = cluster.leader(group).await?;
    let status = clients::control(leader.channel()).status(StatusRequest {}).await.ok()?.into_inner();
    status.serving.then_some(status.applied_index)
}

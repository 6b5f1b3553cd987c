//! Runs the [`MetadataSync`] of this broker: asks the metadata group, and writes changes to the own log.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstay_messaging::{Command, FeatureLevel, Metadata, Revision};
use mainstay_node::config::Config;
use mainstay_node::host::GroupHandle;
use mainstay_node::peers::{Cluster, clients};
use mainstay_proto::control::WatchMetadataRequest;
use mainstay_record::GroupId;
use mainstay_replica::{MetadataSync, SyncEvent, SyncStep};
use tonic::Request;

use super::wire;

/// Runs until the broker stops.
pub async fn sync_metadata(config: Arc<Config>, group: GroupHandle, cluster: Cluster) {
    let mut view = group.watch();
    let (mut sync, mut problems) = (MetadataSync::default(), ProblemLog::default());
    let mut event = SyncEvent::Ready;
    loop {
        if !view.borrow_and_update().follows_metadata() {
            if view.changed().await.is_err() {
                return;
            }
            event = SyncEvent::Ready;
            continue;
        }
        let step = sync.step(event, &group.metadata());
        problems.update(config.group, sync.problem());
        event = run(step, &group, &cluster).await;
    }
}

async fn run(step: SyncStep, group: &GroupHandle, cluster: &Cluster) -> SyncEvent {
    match step {
        SyncStep::Watch { after, wait, timeout } => {
            let newer = fetch_newer(cluster, after, wait, Some(timeout)).await;
            if let Ok(Some(newer)) = &newer {
                tracing::info!(version = newer.version.0, "syncing newer metadata from the metadata group");
            }
            newer.map_or_else(SyncEvent::Failed, SyncEvent::Watched)
        }
        SyncStep::Propose { changes, timeout } => {
            let outcome = group.propose(Command::ChangeMetadata(changes), Instant::now() + timeout).await;
            outcome.map_or_else(|error| SyncEvent::Failed(error.to_string()), SyncEvent::Proposed)
        }
        SyncStep::Pause(time) => {
            tokio::time::sleep(time).await;
            SyncEvent::Ready
        }
    }
}

/// Asks the leader of the metadata group once for metadata newer than `after`. The leader waits for it for `wait`.
pub(crate) async fn fetch_newer(
    cluster: &Cluster,
    after: Revision,
    wait: Duration,
    timeout: Option<Duration>,
) -> std::result::Result<Option<Metadata>, String> {
    let leader = cluster.leader(GroupId::METADATA).await.ok_or("the metadata group has no leader")?;
    let mut request = Request::new(WatchMetadataRequest {
        after_version: after.0,
        wait_ms: wait.as_millis() as u64,
        feature_level: FeatureLevel::LATEST.0,
    });
    if let Some(timeout) = timeout {
        request.set_timeout(timeout);
    }
    let response = clients::admin(leader.channel()).watch_metadata(request).await;
    let response = response.map_err(|status| status.message().to_owned())?.into_inner();
    leader.answered();
    if response.version <= after.0 {
        return Ok(None);
    }
    wire::metadata(&response).map(Some).map_err(|error| error.to_string())
}

/// Logs a problem once, until it changes.
#[derive(Debug, Default)]
struct ProblemLog {
    logged: Option<String>,
}

impl ProblemLog {
    /// Returns whether the problem has changed, and was logged.
    fn update(&mut self, group: GroupId, problem: Option<&str>) -> bool {
        if self.logged.as_deref() == problem {
            return false;
        }
        match problem {
            Some(problem) => {
                tracing::warn!(%group, %problem, "cannot sync metadata: new topics, groups and users are unknown here");
            }
            None => tracing::info!(%group, "metadata sync works again"),
        }
        self.logged = problem.map(str::to_owned);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_is_logged_once_until_it_changes() {
        let mut problems = ProblemLog::default();
        let logged: Vec<bool> = [None, Some("a"), Some("a"), Some("b"), None, None, Some("b")]
            .map(|problem| problems.update(GroupId(1), problem))
            .into();
        assert_eq!(logged, [false, true, false, true, true, false, true]);
    }
}

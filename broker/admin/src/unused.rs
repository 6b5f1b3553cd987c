//! Deletes automatically created consumer groups that are no longer used.
//!
//! Invariant: such a group is deleted only if no messages are kept for it, and only if it starts at the oldest
//! message. A consumer that returns later therefore misses nothing and gets nothing twice.

use std::time::Duration;

use mainstay_messaging::{ConsumerGroup, DeleteGroup, GroupName, StartPosition};
use mainstay_proto::control::{DescribeConsumerGroupRequest, DescribeConsumerGroupResponse};
use tonic::{Request, Status};
use tracing::{debug, info};

use crate::leaders::deadline;
use crate::{AdminService, consumer_groups, dead_letters};

const MIN_INTERVAL: Duration = Duration::from_millis(200);
const MAX_INTERVAL: Duration = Duration::from_secs(60);

/// Checks regularly until the broker stops. Only the leader of the metadata group deletes consumer groups.
pub(crate) async fn run(admin: &AdminService) {
    let Some(after) = admin.service.config.consumer_groups.delete_unused_after else { return };
    loop {
        tokio::time::sleep((after / 10).clamp(MIN_INTERVAL, MAX_INTERVAL)).await;
        let groups = admin.service.progress.auto_created_groups().await;
        for ConsumerGroup { name, .. } in groups.iter().filter(|group| group.start == StartPosition::Earliest)
        {
            if let Err(status) = delete_if_unused(admin, name, after).await {
                debug!(%name, %status, "cannot check whether a consumer group is still used");
            }
        }
    }
}

async fn delete_if_unused(admin: &AdminService, name: &GroupName, after: Duration) -> Result<(), Status> {
    let unused_locally = admin.service.progress.unused_for(name.clone()).await;
    if unused_locally.is_ok_and(|unused| unused < after) {
        return Ok(());
    }
    let request = DescribeConsumerGroupRequest { name: name.to_string() };
    let described = consumer_groups::describe(admin, Request::new(request)).await?.into_inner();
    if !is_unused(&described, after) || dead_letters::require_none(admin, name).await.is_err() {
        return Ok(());
    }
    let delete = DeleteGroup { name: name.clone(), with_dead_letters: false };
    if admin.service.definitions.delete_group(delete, deadline()).await.is_ok() {
        info!(%name, unused_ms = described.unused_ms, "deleted unused consumer group");
    }
    Ok(())
}

fn is_unused(group: &DescribeConsumerGroupResponse, after: Duration) -> bool {
    let no_messages =
        group.queues.iter().all(|queue| queue.min_offset == queue.max_offset && queue.in_flight == 0);
    no_messages && u128::from(group.unused_ms) >= after.as_millis()
}

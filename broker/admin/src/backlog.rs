//! Finds out whether a broker group that leaves has messages that somebody still needs.
//!
//! Invariant: a message is needed until every consumer group that reads its topic has consumed it. That includes
//! consumer groups that have only read in other broker groups. In a topic without readers, every message is needed.

use mainstay_proto::control::DescribeConsumerGroupRequest;
use tonic::{Request, Status};

use crate::leaders::status_of;
use crate::{AdminService, consumer_groups};

/// Names some messages of this broker group that are still needed, if there are any.
///
/// # Errors
/// Unless this broker is the serving leader of a group that takes no new messages, and all other leaders respond.
pub(crate) async fn backlog(admin: &AdminService) -> Result<Option<String>, Status> {
    let progress = &admin.service.progress;
    progress.require_leaving_leader().map_err(status_of)?;
    for group in &admin.service.catalog.metadata().groups {
        let request = Request::new(DescribeConsumerGroupRequest { name: group.name.to_string() });
        let queues = consumer_groups::describe(admin, request).await?.into_inner().queues;
        let read_anywhere = queues.into_iter().map(|queue| queue.topic).collect();
        if let Some(topic) =
            progress.unconsumed_topic(group.name.clone(), read_anywhere).await.map_err(status_of)?
        {
            return Ok(Some(format!("consumer group '{}' has not consumed topic '{topic}'", group.name)));
        }
    }
    progress.backlog().await.map_err(status_of)
}

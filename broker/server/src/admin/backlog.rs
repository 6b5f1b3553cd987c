//! Finds out whether a broker group that leaves has messages that somebody still needs.
//!
//! Invariant: a message is needed until every consumer group that reads its topic has consumed it. That includes
//! consumer groups that have only read in other broker groups. In a topic without readers, every message is needed.

use std::collections::BTreeSet;

use mainstay_messaging::{GroupName, State};
use mainstay_proto::control::DescribeConsumerGroupRequest;
use tonic::{Request, Status};

use super::{AdminService, consumer_groups};

impl AdminService {
    /// Names some messages of this broker group that are still needed, if there are any.
    ///
    /// # Errors
    /// Unless this broker is the serving leader of a group that takes no new messages, and all other leaders answer.
    pub(crate) async fn backlog(&self) -> Result<Option<String>, Status> {
        self.require_leaving_leader()?;
        for group in &self.group.metadata().groups {
            if let Some(topic) = self.unconsumed_topic(&group.name).await? {
                return Ok(Some(format!("consumer group '{}' has not consumed topic '{topic}'", group.name)));
            }
        }
        let backlog = self.ask(local_backlog).await?;
        self.require_leaving_leader()?;
        Ok(backlog)
    }

    fn require_leaving_leader(&self) -> Result<(), Status> {
        let view = self.group.view();
        if !view.is_leader() || !view.serving {
            return Err(Status::unavailable("this broker is not the serving leader"));
        }
        if !self.cluster.addresses().is_leaving(self.config.group) {
            return Err(Status::failed_precondition("this broker group still takes new messages"));
        }
        Ok(())
    }

    /// A topic that the consumer group reads anywhere, and has not consumed in this broker group.
    async fn unconsumed_topic(&self, group: &GroupName) -> Result<Option<String>, Status> {
        let name = group.to_string();
        let request = Request::new(DescribeConsumerGroupRequest { name: name.clone() });
        let queues = consumer_groups::describe(self, request).await?.into_inner().queues;
        let topics: BTreeSet<String> = queues.into_iter().map(|queue| queue.topic).collect();
        self.ask(move |state| topics.into_iter().find(|topic| state.unconsumed_by(&name, topic).is_some()))
            .await
    }

    async fn ask(
        &self,
        query: impl FnOnce(&State) -> Option<String> + Send + 'static,
    ) -> Result<Option<String>, Status> {
        self.group.query(query).await.map_err(|error| Status::unavailable(error.to_string()))
    }
}

fn local_backlog(state: &State) -> Option<String> {
    if state.delayed_count() > 0 {
        return Some("delayed messages are not due yet".to_owned());
    }
    if state.half_count() > 0 {
        return Some("transactions are open".to_owned());
    }
    state.unconsumed_topic().map(|topic| format!("topic '{topic}' has messages that were not consumed"))
}

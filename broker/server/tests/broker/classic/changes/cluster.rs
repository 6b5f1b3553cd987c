//! Two broker groups of three brokers. All clients use the last broker of a group, which never leads.

use std::time::Duration;

use mainstay_proto::control::admin_client::AdminClient;
use mainstay_proto::control::{
    DescribeTopicRequest, QueueStatus, UpdateConsumerGroupRequest, UpdateTopicRequest,
};

use super::*;
use crate::client::Client;
use crate::support::{Authorised, Group, Plan, repeat_if_late};

const FOLLOWER: usize = 2;
/// Below the shortest time after which the broker gives up an administrator's call.
const SHORTEST_DEADLINE: Duration = Duration::from_secs(1);

pub(super) struct Cluster {
    pub(super) groups: [Group; 2],
}

impl Cluster {
    pub(super) async fn start() -> Self {
        let mut groups = Group::prepare_pair(Plan::raft()).await;
        for group in &mut groups {
            group.start_all().await;
        }
        Self { groups }
    }

    pub(super) fn grpc(&self, group: usize) -> Client {
        Client::plain(self.groups[group].nodes[FOLLOWER].addresses.unwrap().client.port())
    }

    pub(super) async fn classic(&self, group: usize) -> Classic {
        let mut client = failover::connect(&self.groups[group], FOLLOWER).await;
        client.expects_elections = true;
        client
    }

    /// Calls the admin API in the broker group that does not keep the metadata.
    pub(super) async fn call<T>(
        &self,
        call: impl AsyncFn(&mut AdminClient<Authorised>) -> Result<tonic::Response<T>, tonic::Status>,
    ) -> T {
        let admin = self.groups[1].admin(FOLLOWER).await;
        repeat_if_late(SHORTEST_DEADLINE, async || call(&mut admin.clone()).await).await.into_inner()
    }

    /// Sends a request to each broker group, as `mqadmin` does.
    pub(super) async fn mqadmin(&self, request: Frame) {
        for group in [1, 0] {
            self.classic(group).await.ok(request.clone()).await;
        }
    }

    pub(super) async fn update_topic(&self, name: &str, update: UpdateTopicRequest) {
        let update = UpdateTopicRequest { name: name.to_owned(), ..update };
        self.call(async |admin| admin.update_topic(update.clone()).await).await;
    }

    pub(super) async fn update_group(&self, name: &str, update: UpdateConsumerGroupRequest) {
        let update = UpdateConsumerGroupRequest { name: name.to_owned(), ..update };
        self.call(async |admin| admin.update_consumer_group(update.clone()).await).await;
    }

    pub(super) async fn queues(&self, topic: &str) -> Vec<QueueStatus> {
        let request = DescribeTopicRequest { name: topic.to_owned() };
        self.call(async |admin| admin.describe_topic(request.clone()).await).await.queues
    }

    /// The number of messages that the topic has in each broker group.
    pub(super) async fn stored(&self, topic: &str) -> [u64; 2] {
        let mut stored = [0, 0];
        for queue in self.queues(topic).await {
            stored[queue.group as usize] += queue.max_offset - queue.min_offset;
        }
        stored
    }
}

//! Connects the admin API to the front ends for clients, which do not know each other.

use std::sync::Arc;

use mainstay_admin::ClientFrontEnds;
use mainstay_classic::ClassicApi;
use mainstay_grpc::GrpcApi;
use mainstay_messaging::classic::TopicQueue;
use mainstay_messaging::{GroupName, Publish, QueueOffset, TopicName};
use mainstay_proto::control::AskProducersRequest;
use mainstay_proto::rocketmq::{Code, Status};

#[derive(Debug)]
pub(crate) struct FrontEnds {
    pub(crate) grpc: Arc<GrpcApi>,
    pub(crate) classic: ClassicApi,
}

#[tonic::async_trait]
impl ClientFrontEnds for FrontEnds {
    async fn republish(&self, messages: Vec<Publish>) -> Vec<Status> {
        let mut statuses = Vec::with_capacity(messages.len());
        for run in messages.chunk_by(|a, b| a.classic.is_none() && b.classic.is_none()) {
            if run[0].classic.is_none() {
                statuses.extend(self.grpc.republish(run.to_vec()).await);
                continue;
            }
            statuses.push(match self.classic.republish(run[0].clone()).await {
                Ok(()) => Status { code: Code::Ok.into(), message: String::new() },
                Err(message) => Status { code: Code::InternalServerError.into(), message },
            });
        }
        statuses
    }

    async fn announce_reset(
        &self,
        group: &GroupName,
        topic: &TopicName,
        offsets: Vec<(TopicQueue, QueueOffset)>,
    ) {
        self.classic.announce_reset(group, topic, offsets).await;
    }

    fn end_poll(&self, id: u64) {
        self.grpc.end_poll(id);
    }

    fn ask_producers(&self, request: AskProducersRequest) -> tonic::Result<Vec<bool>> {
        self.grpc.ask_own_producers(request)
    }
}

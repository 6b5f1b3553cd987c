//! Asks gRPC producers about half messages, through the broker that has their Telemetry stream.

use std::time::Duration;

use mainstay_messaging::{QueueOffset, TopicName};
use mainstay_proto::control::{AskProducersRequest, ProducerQuestion};
use mainstay_proto::rocketmq::{Message, Resource};
use mainstay_service::{Producers, Question};
use prost::Message as _;
use tonic::Request;
use tracing::debug;

use crate::GrpcApi;
use crate::message::stored_message;
use crate::producers::TransactionCheck;

/// How long another broker may take to ask its producers.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

impl Producers for &GrpcApi {
    /// Asks producers of this broker first, then those of other brokers.
    async fn ask(&self, topic: &TopicName, questions: Vec<Question>) -> Vec<bool> {
        let (service, resource) =
            (&self.service, Resource { resource_namespace: String::new(), name: topic.to_string() });
        let check = |Question { transaction, half }| {
            let position = (half.publish.queue, QueueOffset(0));
            let message = stored_message(half, resource.clone(), position, &service.topology.store_host());
            TransactionCheck { transaction_id: transaction.to_string(), message }
        };
        let checks: Vec<_> = questions.into_iter().map(check).collect();
        let (mut asked, addresses) =
            (self.producers.send_checks(topic.as_str(), &checks), service.cluster.addresses());
        let members = addresses.groups.iter().flat_map(|group| &group.members);
        for member in members.filter(|member| member.name != service.config.member) {
            let open: Vec<usize> = (0..asked.len()).filter(|at| !asked[*at]).collect();
            if open.is_empty() {
                break;
            }
            let left: Vec<&TransactionCheck> = open.iter().map(|at| &checks[*at]).collect();
            for (at, sent) in open.iter().zip(ask_broker(self, &member.name, topic, &left).await) {
                asked[*at] = sent;
            }
        }
        asked
    }
}

/// Asks producers of another broker. The result is empty if that broker does not respond.
async fn ask_broker(
    api: &GrpcApi,
    member: &str,
    topic: &TopicName,
    questions: &[&TransactionCheck],
) -> Vec<bool> {
    let Some(channel) = api.service.cluster.member(member) else { return Vec::new() };
    let encoded = |check: &&TransactionCheck| ProducerQuestion {
        transaction_id: check.transaction_id.clone(),
        message: check.message.encode_to_vec().into(),
    };
    let mut request = Request::new(AskProducersRequest {
        topic: topic.to_string(),
        questions: questions.iter().map(encoded).collect(),
    });
    request.set_timeout(ASK_TIMEOUT);
    let mut peer = mainstay_node::peers::clients::admin(channel);
    match tokio::time::timeout(ASK_TIMEOUT, peer.ask_producers(request)).await {
        Ok(Ok(answer)) => answer.into_inner().asked,
        Ok(Err(error)) => {
            debug!(member, %error, "cannot ask producers of another broker");
            Vec::new()
        }
        Err(_) => Vec::new(),
    }
}

pub(crate) fn ask_own(api: &GrpcApi, request: AskProducersRequest) -> tonic::Result<Vec<bool>> {
    let decode = |asked: ProducerQuestion| {
        let message = Message::decode(asked.message)
            .map_err(|error| tonic::Status::invalid_argument(format!("questions.message: {error}")))?;
        Ok(TransactionCheck { transaction_id: asked.transaction_id, message })
    };
    let checks = request.questions.into_iter().map(decode).collect::<tonic::Result<Vec<_>>>()?;
    Ok(api.producers.send_checks(&request.topic, &checks))
}

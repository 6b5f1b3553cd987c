//! Quarantine files: shows their messages, and publishes them again.
//!
//! Only the broker that has a file can read it. The other brokers forward the call to it. Messages are published like
//! any other message, and keep their ids. A file is marked as republished only if all of its messages were acknowledged
//! in one run. Until then it does not change, so that a run can be repeated.

use futures::StreamExt;
use futures::stream::BoxStream;
use mainstay_messaging::Publish;
use mainstay_node::peers::clients;
use mainstay_proto::control::republish_quarantine_response::Content;
use mainstay_proto::control::{
    QuarantinedMessage, RepublishQuarantineRequest, RepublishQuarantineResponse, RepublishSummary,
    RepublishedMessage, ShowQuarantineRequest, ShowQuarantineResponse,
};
use mainstay_proto::outcome::of_change;
use mainstay_proto::rocketmq::Code;
use mainstay_service::{QuarantinedPublish, admin_hops, forwarded};
use mainstay_storage::QuarantineFile;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::leaders::{Peer, status_of};
use crate::{AdminService, Answer};

pub(crate) type RepublishStream = BoxStream<'static, Result<RepublishQuarantineResponse, Status>>;

/// Maximum number of messages in a response.
const MAX_SHOWN: u32 = 1024;
/// Maximum number of messages, and approximate size of their bodies, in one send.
const SEND_MESSAGES: usize = 64;
const SEND_BYTES: usize = 4 << 20;
/// Number of results that may wait for a slow reader.
const RESULTS_AHEAD: usize = 256;

pub(crate) async fn show(
    admin: &AdminService,
    request: Request<ShowQuarantineRequest>,
) -> Answer<ShowQuarantineResponse> {
    let is_forwarded = admin_hops(request.metadata()) > 0;
    let message = request.into_inner();
    if let Some(mut owner) = file_owner(admin, &message.member, is_forwarded)? {
        return owner.show_quarantine(forwarded(message)).await;
    }
    let (_, contents) = admin.service.quarantine.read(&message.file).await.map_err(status_of)?;
    let total = contents.messages.len() as u64;
    let limit = message.limit.min(MAX_SHOWN) as usize;
    let messages =
        contents.messages.into_iter().skip(message.skip as usize).take(limit).map(to_wire).collect();
    Ok(Response::new(ShowQuarantineResponse { messages, total, others: contents.others }))
}

pub(crate) async fn republish(
    admin: &AdminService,
    request: Request<RepublishQuarantineRequest>,
) -> Answer<RepublishStream> {
    let is_forwarded = admin_hops(request.metadata()) > 0;
    let message = request.into_inner();
    if let Some(mut owner) = file_owner(admin, &message.member, is_forwarded)? {
        let mut request = forwarded(message);
        // The time that it takes depends on the number of messages.
        request.metadata_mut().remove("grpc-timeout");
        let results = owner.republish_quarantine(request).await.map_err(of_change)?.into_inner();
        return Ok(Response::new(results.map(|result| result.map_err(of_change)).boxed()));
    }
    let (file, contents) = admin.service.quarantine.read(&message.file).await.map_err(status_of)?;
    let (results, stream) = mpsc::channel(RESULTS_AHEAD);
    let admin = admin.clone();
    tokio::spawn(async move {
        let outcome = republish_messages(&admin, &file, contents.messages, &results).await;
        // The caller may have disconnected.
        let _ = results.send(outcome.map(|summary| response(Content::Summary(summary)))).await;
    });
    Ok(Response::new(ReceiverStream::new(stream).boxed()))
}

/// The broker that has the file, or `None` for this broker.
fn file_owner(admin: &AdminService, member: &str, is_forwarded: bool) -> Result<Option<Peer>, Status> {
    if member.is_empty() || member == admin.service.config.member || is_forwarded {
        return Ok(None);
    }
    let channel = admin.service.cluster.member(member);
    let channel = channel.ok_or_else(|| Status::not_found(format!("there is no broker '{member}'")))?;
    Ok(Some(clients::admin(channel)))
}

/// Publishes the messages and reports the result of each one. Marks the file if all were acknowledged.
async fn republish_messages(
    admin: &AdminService,
    file: &QuarantineFile,
    messages: Vec<QuarantinedPublish>,
    results: &mpsc::Sender<Result<RepublishQuarantineResponse, Status>>,
) -> Result<RepublishSummary, Status> {
    let mut summary = RepublishSummary::default();
    let mut rest = messages.into_iter().map(|message| message.publish).peekable();
    while let Some(first) = rest.next() {
        let mut bytes = first.body.len();
        let mut chunk = vec![first];
        while let Some(next) = rest.next_if(|next| {
            let fits = chunk.len() < SEND_MESSAGES && bytes + next.body.len() <= SEND_BYTES;
            fits && next.topic == chunk[0].topic
        }) {
            bytes += next.body.len();
            chunk.push(next);
        }
        for result in send_chunk(admin, chunk).await {
            if result.code == Code::Ok as i32 {
                summary.acknowledged += 1;
            } else {
                summary.refused += 1;
            }
            if results.send(Ok(response(Content::Message(result)))).await.is_err() {
                return Err(Status::cancelled("the caller has disconnected"));
            }
        }
    }
    if summary.refused == 0 {
        admin.service.quarantine.mark_republished(file).await.map_err(status_of)?;
        summary.done = true;
    }
    tracing::info!(
        file = %file.path.display(), summary.acknowledged, summary.refused, summary.done,
        "published the messages of a quarantine file again"
    );
    Ok(summary)
}

/// Publishes the messages. Returns their results in order.
async fn send_chunk(admin: &AdminService, chunk: Vec<Publish>) -> Vec<RepublishedMessage> {
    let ids: Vec<_> =
        chunk.iter().map(|publish| (publish.topic.as_str().to_owned(), publish.message_id.clone())).collect();
    let statuses = admin.clients.republish(chunk).await;
    let result = |((topic, message_id), status): (_, mainstay_proto::rocketmq::Status)| RepublishedMessage {
        topic,
        message_id,
        code: status.code,
        reason: status.message,
    };
    ids.into_iter().zip(statuses).map(result).collect()
}

fn to_wire(message: QuarantinedPublish) -> QuarantinedMessage {
    let QuarantinedPublish { index, slot, publish } = message;
    QuarantinedMessage {
        index: index.0,
        slot,
        topic: publish.topic.as_str().to_owned(),
        message_id: publish.message_id,
        tag: publish.tag.unwrap_or_default(),
        keys: publish.keys,
        body_bytes: publish.body.len() as u64,
        born_at_ms: publish.born_at.0,
    }
}

fn response(content: Content) -> RepublishQuarantineResponse {
    RepublishQuarantineResponse { content: Some(content) }
}

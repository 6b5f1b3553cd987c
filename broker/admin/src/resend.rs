//! Resends the dead letters of a consumer group, one after the other, on the leaders of their broker groups.
//!
//! A run holds nothing that outlives it. The log knows which dead letters are resent, so runs can be interrupted, be
//! repeated and overlap.

use futures::StreamExt;
use futures::stream::BoxStream;
use mainstay_proto::control::resend_dead_letters_response::Content;
use mainstay_proto::control::{
    DeadLetters, ListDeadLettersRequest, ResendDeadLettersRequest, ResendDeadLettersResponse,
    ResendNextDeadLetterRequest, ResendNextDeadLetterResponse, ResendSummary, ResentMessage,
};
use mainstay_proto::rocketmq::Code;
use mainstay_record::GroupId;
use mainstay_service::{Reason, Resent, RetryRule, wire};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::leaders::{AdminCall, deadline, forward, status_of};
use crate::{AdminService, Answer, dead_letters};

pub(crate) type ResendStream = BoxStream<'static, Result<ResendDeadLettersResponse, Status>>;
type Results = mpsc::Sender<Result<ResendDeadLettersResponse, Status>>;

/// Number of results that may wait for a slow reader.
const RESULTS_AHEAD: usize = 256;

/// Resends only the dead letters that exist now. Otherwise a message that fails again would keep the run going.
pub(crate) async fn all(
    admin: &AdminService,
    request: Request<ResendDeadLettersRequest>,
) -> Answer<ResendStream> {
    let ResendDeadLettersRequest { consumer_group, limit, .. } = request.into_inner();
    let group = wire::group_name(&consumer_group).map_err(status_of)?;
    let listed = dead_letters::list(admin, Request::new(ListDeadLettersRequest { consumer_group })).await?;
    let queues = listed.into_inner().groups;
    let (results, stream) = mpsc::channel(RESULTS_AHEAD);
    let admin = admin.clone();
    tokio::spawn(async move {
        let mut summary = ResendSummary::default();
        let ended = run(&admin, queues, limit, &results, &mut summary).await;
        tracing::info!(%group, resent = summary.resent, refused = summary.refused, "resent dead letters");
        let last = ended.map(|()| ResendDeadLettersResponse { content: Some(Content::Summary(summary)) });
        // The caller may have disconnected.
        let _ = results.send(last).await;
    });
    Ok(Response::new(ReceiverStream::new(stream).boxed()))
}

async fn run(
    admin: &AdminService,
    queues: Vec<DeadLetters>,
    limit: u64,
    results: &Results,
    summary: &mut ResendSummary,
) -> Result<(), Status> {
    for DeadLetters { consumer_group, group, min_offset, max_offset, .. } in queues {
        let mut request =
            ResendNextDeadLetterRequest { consumer_group, from_offset: min_offset, end_offset: max_offset };
        while request.from_offset < max_offset
            && summary.resent + summary.refused < limit
            && !results.is_closed()
        {
            let answer = next(admin, GroupId(group), 0, &request).await?;
            request.from_offset = answer.next_offset;
            let Some(message) = answer.message else { continue };
            if message.code == Code::Ok as i32 {
                summary.resent += 1;
            } else {
                summary.refused += 1;
            }
            let report = ResendDeadLettersResponse { content: Some(Content::Message(message)) };
            // If the caller has disconnected, the loop ends.
            let _ = results.send(Ok(report)).await;
        }
    }
    Ok(())
}

/// Resends one dead letter of the broker group `target`.
pub(crate) async fn next(
    admin: &AdminService,
    target: GroupId,
    hops: u32,
    request: &ResendNextDeadLetterRequest,
) -> Result<ResendNextDeadLetterResponse, Status> {
    let (call, group) = (
        AdminCall::with_hops(admin, hops, request.clone()),
        wire::group_name(&request.consumer_group).map_err(status_of)?,
    );
    let local = || async {
        let step = call
            .service
            .dead_letters
            .resend_next(group.clone(), request.from_offset..request.end_offset, deadline())
            .await?;
        Ok(ResendNextDeadLetterResponse { message: step.resent.map(report), next_offset: step.next_offset })
    };
    Ok(call.run(target, RetryRule::Never, local, forward!(resend_next_dead_letter)).await?.into_inner())
}

fn report(Resent { topic, original_message_id, message_id }: Resent) -> ResentMessage {
    let (code, reason) = match &message_id {
        Ok(_) => (Code::Ok, String::new()),
        Err(error) if error.reason == Reason::Internal => (Code::InternalServerError, error.to_string()),
        Err(error) => (Code::PreconditionFailed, error.to_string()),
    };
    ResentMessage {
        topic,
        original_message_id,
        message_id: message_id.unwrap_or_default(),
        code: code.into(),
        reason,
    }
}

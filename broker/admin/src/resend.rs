//! Resends the dead letters of a consumer group, one after the other, on the leaders of their broker groups.
//!
//! A run holds nothing that outlives it. The log knows which dead letters are resent, so runs can be interrupted, be
//! repeated and overlap.

use std::ops::Range;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use mainstay_proto::control::resend_dead_letters_response::Content;
use mainstay_proto::control::{
    DeadLetters, ListDeadLettersRequest, QueuePlace, ResendDeadLettersRequest, ResendDeadLettersResponse,
    ResendNextDeadLetterRequest, ResendNextDeadLetterResponse, ResendSummary, ResentMessage,
};
use mainstay_proto::rocketmq::Code;
use mainstay_record::GroupId;
use mainstay_service::{Reason, Resent, RetryRule, wire};
use tokio::sync::mpsc;
use tokio::time::{Interval, MissedTickBehavior};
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
    let ResendDeadLettersRequest { consumer_group, limit, chosen, per_second } = request.into_inner();
    let group = wire::group_name(&consumer_group).map_err(status_of)?;
    let listed = dead_letters::list(admin, Request::new(ListDeadLettersRequest { consumer_group })).await?;
    let queues = listed.into_inner().groups;
    let (results, stream) = mpsc::channel(RESULTS_AHEAD);
    let mut run = Run {
        admin: admin.clone(),
        limit,
        pace: pace(per_second),
        results,
        summary: ResendSummary::default(),
    };
    tokio::spawn(async move {
        let ended = match chosen.is_empty() {
            true => run.resend_all(&queues).await,
            false => run.resend_chosen(&queues, &chosen).await,
        };
        let Run { summary, results, .. } = run;
        tracing::info!(%group, resent = summary.resent, refused = summary.refused, "resent dead letters");
        let last = ended.map(|()| ResendDeadLettersResponse { content: Some(Content::Summary(summary)) });
        // The caller may have disconnected.
        let _ = results.send(last).await;
    });
    Ok(Response::new(ReceiverStream::new(stream).boxed()))
}

/// A run that was held up does not catch up in a burst.
fn pace(per_second: u32) -> Option<Interval> {
    let period = Duration::from_secs(1).checked_div(per_second).filter(|period| !period.is_zero())?;
    let mut pace = tokio::time::interval(period);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    Some(pace)
}

struct Run {
    admin: AdminService,
    /// Maximum number of results.
    limit: u64,
    pace: Option<Interval>,
    results: Results,
    summary: ResendSummary,
}

impl Run {
    async fn resend_all(&mut self, queues: &[DeadLetters]) -> Result<(), Status> {
        for queue in queues {
            self.resend_range(queue, queue.min_offset..queue.max_offset).await?;
        }
        Ok(())
    }

    async fn resend_chosen(&mut self, queues: &[DeadLetters], chosen: &[QueuePlace]) -> Result<(), Status> {
        for &QueuePlace { group, queue: id, offset } in chosen {
            let has_it = |queue: &&DeadLetters| {
                (queue.group, 0) == (group, id) && (queue.min_offset..queue.max_offset).contains(&offset)
            };
            let (queue, before) = (queues.iter().find(has_it), self.summary);
            if let Some(queue) = queue {
                self.resend_range(queue, offset..offset + 1).await?;
            }
            if self.summary == before && self.goes_on() {
                let (code, why) = match queue {
                    Some(_) => (Code::PreconditionFailed, "was resent before, or has just been deleted"),
                    None => (Code::MessageNotFound, "does not exist"),
                };
                let reason = format!("the dead letter at offset {offset} in broker group {group} {why}");
                self.report(ResentMessage { code: code.into(), reason, ..ResentMessage::default() }).await;
            }
        }
        Ok(())
    }

    async fn resend_range(&mut self, queue: &DeadLetters, offsets: Range<u64>) -> Result<(), Status> {
        let mut request = ResendNextDeadLetterRequest {
            consumer_group: queue.consumer_group.clone(),
            from_offset: offsets.start,
            end_offset: offsets.end,
        };
        while request.from_offset < offsets.end && self.await_turn().await {
            let answer = next(&self.admin, GroupId(queue.group), 0, &request).await?;
            request.from_offset = answer.next_offset;
            if let Some(message) = answer.message {
                self.report(message).await;
            }
        }
        Ok(())
    }

    /// Waits until the rate allows another message. Returns false if the run is over.
    async fn await_turn(&mut self) -> bool {
        if self.goes_on()
            && let Some(pace) = &mut self.pace
        {
            pace.tick().await;
        }
        self.goes_on()
    }

    fn goes_on(&self) -> bool {
        self.summary.resent + self.summary.refused < self.limit && !self.results.is_closed()
    }

    async fn report(&mut self, message: ResentMessage) {
        if message.code == Code::Ok as i32 {
            self.summary.resent += 1;
        } else {
            self.summary.refused += 1;
        }
        let report = ResendDeadLettersResponse { content: Some(Content::Message(message)) };
        // If the caller has disconnected, the run ends.
        let _ = self.results.send(Ok(report)).await;
    }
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

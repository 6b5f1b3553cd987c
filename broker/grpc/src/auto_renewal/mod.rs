//! Automatic renewal: keeps messages invisible while their consumer is alive, and releases those of dead consumers.

mod renewals;

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use mainstay_proto::rocketmq::{AckMessageRequest, ChangeInvisibleDurationRequest, Code};
use mainstay_service::VisibilityChange;
use tokio::time::MissedTickBehavior;
use tracing::debug;

use crate::caller::Caller;
use crate::rejection::CallError;
use crate::{GrpcApi, change_visibility};

pub(super) use self::renewals::{DueAction, Recipient, RenewalAction, Renewals, VISIBILITY_TIMEOUT};

const PERIOD: Duration = Duration::from_secs(5);
/// Messages of a dead consumer are redelivered after this time.
const RELEASE_DELAY: Duration = Duration::from_secs(1);
/// Concurrent visibility changes. The replica combines them into few batches.
const MAX_CONCURRENT: usize = 256;

/// Runs until the broker stops.
pub(super) async fn run(api: Arc<GrpcApi>) {
    let mut ticks = tokio::time::interval(PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            () = api.service.stop.cancelled() => return,
        }
        let now = Instant::now();
        api.clients.remove_expired(now);
        let due = api.renewals.due(now, |client| api.clients.is_alive(client, now));
        run_due(&api, due).await;
    }
}

/// Renews or releases these messages.
pub(super) async fn run_due(api: &GrpcApi, due: Vec<DueAction>) {
    futures::stream::iter(due).for_each_concurrent(MAX_CONCURRENT, |due| run_one(api, due)).await;
}

async fn run_one(api: &GrpcApi, due: DueAction) {
    let caller = Caller::on_behalf_of(due.recipient.client.id());
    let action = match due.action {
        RenewalAction::Renew if !may_consume(&due.recipient) => RenewalAction::Release,
        action => action,
    };
    let change = match action {
        RenewalAction::Renew => VisibilityChange::Set(VISIBILITY_TIMEOUT),
        RenewalAction::Release => VisibilityChange::Set(RELEASE_DELAY),
        RenewalAction::ReturnUndelivered => VisibilityChange::Undelivered(RELEASE_DELAY),
    };
    let request = ChangeInvisibleDurationRequest {
        group: Some(due.recipient.group.clone()),
        topic: Some(due.recipient.topic.clone()),
        ..ChangeInvisibleDurationRequest::default()
    };
    match change_visibility::change_visibility_on_leader(api, &caller, &request, due.current, change).await {
        Ok(handle) if action == RenewalAction::Renew => {
            api.renewals.record_renewal(&due.recipient.client, due.original, handle, Instant::now());
        }
        Err(CallError::Rejected(rejection)) if rejection.code != Code::InvalidReceiptHandle => {
            debug!(%rejection, client = due.recipient.client.id(), "visibility not changed, will retry");
        }
        Ok(_) | Err(CallError::Rejected(_)) => {
            api.renewals.remove(&due.recipient.client, due.original);
        }
        // Due again in the next period, until the visibility timeout expires.
        Err(failure) => {
            debug!(?failure, client = due.recipient.client.id(), "visibility not changed, will retry");
        }
    }
}

/// Whether the recipient's user still has the right to consume the message.
fn may_consume(recipient: &Recipient) -> bool {
    let request = AckMessageRequest {
        group: Some(recipient.group.clone()),
        topic: Some(recipient.topic.clone()),
        entries: Vec::new(),
    };
    recipient.session.as_ref().is_none_or(|session| session.check(&request).is_ok())
}

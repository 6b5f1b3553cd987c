//! Carries out the actions of decisions.
//!
//! Actions run at the same time, so one that hangs delays no other. Only those that write the same objects run one
//! after the other. A newer decision replaces the actions that have not begun, and cancels those that could do harm
//! by now.

use std::{collections::BTreeMap, time::Duration};

use tracing::{debug, info, warn};

use super::{
    decide::{action::GroupAction, memory::Memory, observed::Moment},
    host::{CallId, HostError, HostRequest, HostResponse, ReconcilerHost},
    reconciler::GroupKnowledge,
    steps::{self, Step},
};

/// Time until the eviction of the same pod is tried again. A PodDisruptionBudget may forbid it for hours.
const EVICTION_INTERVAL: Duration = Duration::from_secs(5);

/// An action, and the answer that it waits for.
#[derive(Debug)]
struct Running {
    action: GroupAction,
    step: Step,
}

#[derive(Debug, Default)]
pub(super) struct Executor {
    running: BTreeMap<CallId, Running>,
    /// Actions of the newest decision that wait for their turn.
    waiting: Vec<GroupAction>,
    /// The pod whose eviction was last tried, by uid, and when that was.
    evicted: Option<(String, Moment)>,
}

impl Executor {
    /// Carries out the actions of a new decision. `group` has the memory of that decision already.
    pub(super) fn submit(
        &mut self,
        actions: Vec<GroupAction>,
        group: &mut GroupKnowledge,
        host: &mut dyn ReconcilerHost,
    ) {
        self.running.retain(|call, running| {
            let needed = is_needed(running, &actions, &group.memory);
            if !needed {
                let action = kind(&running.action);
                info!(group = group.name(), action, "action called off");
                host.cancel(*call);
                host.count(action, "failed");
            }
            needed
        });
        self.waiting.clear();
        for action in actions {
            if !self.is_running(&action) && self.is_due(&action, host.now()) {
                self.waiting.push(action);
            }
        }
        self.start_waiting(group, host);
    }

    /// Starts an action beside those of the newest decision.
    pub(super) fn start(
        &mut self,
        action: GroupAction,
        group: &mut GroupKnowledge,
        host: &mut dyn ReconcilerHost,
    ) {
        self.advance(action, Step::Start, Ok(()), group, host);
    }

    /// Continues the action that has waited for this answer. Ignores answers that no action waits for any more.
    pub(super) fn answered(
        &mut self,
        call: CallId,
        answer: Result<HostResponse, HostError>,
        group: &mut GroupKnowledge,
        host: &mut dyn ReconcilerHost,
    ) {
        let Some(Running { action, step }) = self.running.remove(&call) else { return };
        let answer = answer.map(|answer| match answer {
            HostResponse::Group(object) => group.object = *object,
            HostResponse::Revision(revision) => group.revision = revision,
            HostResponse::Failure(_)
            | HostResponse::Stranded(_)
            | HostResponse::Report(_)
            | HostResponse::Done => {}
        });
        self.advance(action, step, answer, group, host);
        self.start_waiting(group, host);
    }

    /// Whether this action is running already. While a status is being written, a newer one can wait for the next
    /// decision.
    fn is_running(&self, action: &GroupAction) -> bool {
        let publishes = |action: &GroupAction| matches!(action, GroupAction::Publish(_));
        self.running
            .values()
            .any(|running| running.action == *action || (publishes(&running.action) && publishes(action)))
    }

    /// Whether the action may begin now. Notes the time of evictions.
    fn is_due(&mut self, action: &GroupAction, now: Moment) -> bool {
        let GroupAction::EvictPod { uid, .. } = action else { return true };
        let last = self.evicted.as_ref().filter(|(pod, _)| pod == uid);
        if last.is_some_and(|(_, at)| now.since(*at) < EVICTION_INTERVAL) {
            return false;
        }
        self.evicted = Some((uid.clone(), now));
        true
    }

    /// Starts the waiting actions whose turn it is.
    fn start_waiting(&mut self, group: &mut GroupKnowledge, host: &mut dyn ReconcilerHost) {
        for action in std::mem::take(&mut self.waiting) {
            let is_busy =
                |wanted| self.running.values().any(|running| target(&running.action) == Some(wanted));
            if target(&action).is_some_and(is_busy) {
                self.waiting.push(action);
            } else {
                debug!(group = group.name(), ?action, "executing an action");
                self.start(action, group, host);
            }
        }
    }

    /// Makes the next call of an action, or ends it.
    fn advance(
        &mut self,
        action: GroupAction,
        step: Step,
        answer: Result<(), HostError>,
        group: &mut GroupKnowledge,
        host: &mut dyn ReconcilerHost,
    ) {
        if step == Step::Evict {
            group.memory.disrupted = match &answer {
                Err(HostError::BudgetTaken { pod }) => Some(pod.clone()),
                _ => None,
            };
        }
        let next = if host.is_active() {
            steps::next(&action, step, answer, group, host)
        } else {
            Err("this operator is not active any more".to_owned())
        };
        if matches!(action, GroupAction::StepDown { .. }) {
            group.memory.transferring = matches!(next, Ok(Some(_)));
        }
        if let (GroupAction::Order { epoch, .. }, Some(pending)) = (&action, &mut group.memory.pending_order)
            && pending.epoch == *epoch
        {
            pending.recording = matches!(next, Ok(Some((_, HostRequest::Api(_)))));
        }
        match next {
            Ok(Some((step, request))) => {
                self.running.insert(request.start(host), Running { action, step });
            }
            Ok(None) => {
                if matches!(action, GroupAction::ChangeMembership { .. }) {
                    group.memory.change_answered(None);
                }
                host.count(kind(&action), "done");
            }
            Err(error) => {
                match &action {
                    GroupAction::Order { epoch, .. } => group.memory.order_refused(*epoch),
                    GroupAction::StepDown { .. } => group.memory.transfer_failed(host.now()),
                    GroupAction::ChangeMembership { .. } => group.memory.change_answered(Some(error.clone())),
                    _ => {}
                }
                host.count(kind(&action), "failed");
                warn!(group = group.name(), action = kind(&action), %error, "action failed");
            }
        }
    }
}

/// Whether a running action is still needed after a newer decision.
fn is_needed(running: &Running, newer: &[GroupAction], memory: &Memory) -> bool {
    match &running.action {
        // If the leader has returned, it may get a lease now, so no broker may get the order any more. An order that
        // was sent already is recorded, and the leader gets no lease while it is valid.
        GroupAction::Order { epoch, .. } => {
            let pending = memory.pending_order.as_ref().is_some_and(|order| order.epoch == *epoch);
            let replaced = newer.iter().any(|action| matches!(action, GroupAction::Order { .. }));
            running.step == Step::Last || (pending && !replaced)
        }
        // The pod may be the leader by now.
        GroupAction::EvictPod { uid, .. } | GroupAction::DeletePod { uid, .. } => {
            newer.iter().any(|action| match action {
                GroupAction::EvictPod { uid: other, .. } | GroupAction::DeletePod { uid: other, .. } => {
                    other == uid
                }
                _ => false,
            })
        }
        // The volume may be needed by now.
        GroupAction::DeleteClaim { .. } => newer.contains(&running.action),
        // Orders and forced memberships also write the status. They go first, because brokers wait for them.
        GroupAction::Publish(_) => !newer.iter().any(|action| {
            matches!(action, GroupAction::Order { .. } | GroupAction::RecordForcedMembership { .. })
        }),
        _ => true,
    }
}

/// Something that actions may write only one after the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriteTarget {
    Status,
    /// Pods become routable before others stop being so.
    Labels,
}

fn target(action: &GroupAction) -> Option<WriteTarget> {
    match action {
        GroupAction::Order { .. } | GroupAction::RecordForcedMembership { .. } | GroupAction::Publish(_) => {
            Some(WriteTarget::Status)
        }
        GroupAction::Label { .. } => Some(WriteTarget::Labels),
        _ => None,
    }
}

/// Name of an action in metrics and logs.
fn kind(action: &GroupAction) -> &'static str {
    match action {
        GroupAction::Order { .. } => "order",
        GroupAction::GrantLease { .. } => "grant_lease",
        GroupAction::StepDown { .. } => "step_down",
        GroupAction::ChangeMembership { .. } => "change_membership",
        GroupAction::AbandonChange { .. } => "abandon_change",
        GroupAction::SetAddresses { .. } => "set_addresses",
        GroupAction::RecordForcedMembership { .. } => "record_forced_membership",
        GroupAction::SendForcedMembership { .. } => "send_forced_membership",
        GroupAction::EvictPod { .. } => "evict_pod",
        GroupAction::DeletePod { .. } => "delete_pod",
        GroupAction::DeleteClaim { .. } => "delete_claim",
        GroupAction::Label { .. } => "label",
        GroupAction::MarkNotReady { .. } => "mark_not_ready",
        GroupAction::Publish(_) => "publish",
        GroupAction::Event { .. } => "event",
    }
}

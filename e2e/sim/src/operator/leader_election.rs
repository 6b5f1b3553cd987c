//! Leader election of a simulated operator, by the product's rules. As in the product, attempts to acquire or renew the
//! lease do not overlap.

use mainstay_operator::group::decide::observed::Moment;
use mainstay_operator::leader_election::{LeaseCandidate, LeaseStep, LeaseTiming, ObservedLease};

use super::{OperatorContext, OperatorEffect, OperatorInput, Timer};
use crate::api::{ApiRequest, OperatorReply};
use crate::wire::RequestId;

#[derive(Debug)]
pub(super) struct LeaderElector {
    name: String,
    candidate: LeaseCandidate,
    timing: LeaseTiming,
    /// When the current attempt began.
    began: Moment,
    /// The lease, if the last attempt has written it.
    written: Option<ObservedLease>,
    /// The unanswered call of the current attempt.
    call: Option<RequestId>,
    active: bool,
}

impl LeaderElector {
    pub(super) fn new(name: String, timing: LeaseTiming) -> Self {
        let candidate = LeaseCandidate::new(name.clone(), timing);
        Self { name, candidate, timing, began: Moment::default(), written: None, call: None, active: false }
    }

    /// Whether this operator may act now.
    pub(super) fn holds_lease(&self, now: Moment) -> bool {
        now < self.candidate.held_until()
    }

    /// Handles the inputs that concern the lease. True if this operator has just become active.
    pub(super) fn take(&mut self, input: &OperatorInput, context: &mut OperatorContext<'_>) -> bool {
        match input {
            OperatorInput::Start | OperatorInput::Timer(Timer::Lease) => {
                self.began = context.now;
                if !self.written.take().is_some_and(|lease| self.write(Some(&lease), context)) {
                    self.call = Some(context.call_api(ApiRequest::ReadLease, self.timing.call_timeout()));
                }
                return false;
            }
            OperatorInput::Reply { call, reply: OperatorReply::Lease(lease) } if self.call == Some(*call) => {
                if self.write(lease.as_ref(), context) {
                    return false;
                }
            }
            OperatorInput::Reply { call, reply: OperatorReply::LeaseWritten(lease) }
                if self.call == Some(*call) =>
            {
                if lease.is_some() {
                    self.candidate.written();
                }
                self.written.clone_from(lease);
            }
            OperatorInput::Timer(Timer::Timeout(call)) if self.call == Some(*call) => {}
            _ => return false,
        }
        self.call = None;
        let next = self.began.plus(self.timing.retry_period).max(context.now);
        context.effects.push(OperatorEffect::Timer { at: next, timer: Timer::Lease });
        let was_active = self.active;
        self.active = self.holds_lease(context.now) || was_active && !self.candidate.is_lost(context.now);
        if was_active && !self.active {
            context.effects.push(OperatorEffect::Exit);
        }
        self.active && !was_active
    }

    /// Writes the lease if the rules ask for that. True if they do.
    fn write(&mut self, lease: Option<&ObservedLease>, context: &mut OperatorContext<'_>) -> bool {
        if self.candidate.next_step(lease, context.now) == LeaseStep::Wait {
            return false;
        }
        let version = lease.map(|lease| lease.version.clone());
        let request = ApiRequest::WriteLease {
            version,
            holder: self.name.clone(),
            duration: self.candidate.lease_duration(),
        };
        self.call = Some(context.call_api(request, self.timing.call_timeout()));
        true
    }
}

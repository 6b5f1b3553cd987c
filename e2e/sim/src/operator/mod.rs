//! A simulated operator process: the product's group reconciler, and the product's rules of leader election.

mod leader_election;

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use mainstay_operator::group::decide::observed::{Moment, Pod};
use mainstay_operator::group::host::{
    BrokerRequest, CallId, HostError, HostRequest, ReconcilerHost, StatefulSetRevision,
};
use mainstay_operator::group::reconciler::{GroupReconciler, ReconcilerInput};
use mainstay_operator::leader_election::LeaseTiming;

use self::leader_election::LeaderElector;
use crate::api::{Api, ApiRequest, OperatorReply, member_of};
use crate::oracle::Oracle;
use crate::time::ProcessClock;
use crate::wire::RequestId;

/// The environment of one step: what the operator may read, and where it puts its effects.
pub(crate) struct OperatorContext<'a> {
    pub(crate) now: Moment,
    /// For the cache of pods, which is always up to date here.
    pub(crate) api: &'a Api,
    /// Whether the operator may act.
    pub(crate) is_active: bool,
    pub(crate) oracle: &'a mut Oracle,
    pub(crate) effects: &'a mut Vec<OperatorEffect>,
    pub(crate) next_call: &'a mut u64,
}

impl OperatorContext<'_> {
    /// A new call, which times out after `limit`.
    fn call_within(&mut self, limit: Duration) -> RequestId {
        *self.next_call += 1;
        let call = RequestId(*self.next_call);
        self.effects.push(OperatorEffect::Timer { at: self.now.plus(limit), timer: Timer::Timeout(call) });
        call
    }

    fn call_api(&mut self, request: ApiRequest, limit: Duration) -> RequestId {
        let call = self.call_within(limit);
        self.effects.push(OperatorEffect::CallApi { call, request });
        call
    }
}

impl ReconcilerHost for OperatorContext<'_> {
    fn now(&self) -> Moment {
        self.now
    }

    fn wall_clock(&self) -> Timestamp {
        Timestamp::UNIX_EPOCH
    }

    fn is_active(&self) -> bool {
        self.is_active
    }

    fn pod(&self, name: &str, revision: Option<&StatefulSetRevision>) -> Option<Pod> {
        let pod = self.api.pods.get(member_of(name)?)?.clone();
        Some(Pod { outdated: pod.outdated && revision.is_some(), ..pod })
    }

    fn call(&mut self, request: HostRequest, timeout: Duration) -> CallId {
        let call = match request {
            HostRequest::Api(request) => self.call_api(ApiRequest::Group(request), timeout),
            HostRequest::Broker { member, request } => {
                match request {
                    BrokerRequest::Elect { .. } => self.oracle.statistics.operator_orders += 1,
                    BrokerRequest::GrantLease { .. } => self.oracle.statistics.operator_leases += 1,
                    BrokerRequest::ForceMembership { .. } => self.oracle.statistics.forced_memberships += 1,
                    _ => {}
                }
                let call = self.call_within(timeout);
                let member = member_of(&member);
                self.effects.extend(member.map(|member| OperatorEffect::CallBroker {
                    call,
                    member,
                    request,
                }));
                call
            }
        };
        CallId(call.0)
    }

    /// The request may be on its way already.
    fn cancel(&mut self, _call: CallId) {}
}

#[derive(Debug)]
pub(crate) enum OperatorEffect {
    CallApi {
        call: RequestId,
        request: ApiRequest,
    },
    CallBroker {
        call: RequestId,
        member: usize,
        request: BrokerRequest,
    },
    Timer {
        at: Moment,
        timer: Timer,
    },
    /// The process exits, and another one replaces it.
    Exit,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Timer {
    Reconcile,
    Lease,
    /// The call has not been answered in time.
    Timeout(RequestId),
}

#[derive(Debug)]
pub(crate) enum OperatorInput {
    Start,
    Timer(Timer),
    Reply { call: RequestId, reply: OperatorReply },
    PodChanged,
    SpecChanged,
}

#[derive(Debug)]
pub(crate) struct Operator {
    pub(crate) clock: ProcessClock,
    elector: LeaderElector,
    /// Runs since this operator became active.
    reconciler: Option<GroupReconciler>,
    /// The last wake-up that the reconciler has asked for.
    wake_at: Moment,
}

impl Operator {
    pub(crate) fn new(name: String, timing: LeaseTiming, clock: ProcessClock) -> Self {
        Self {
            clock,
            elector: LeaderElector::new(name, timing),
            reconciler: None,
            wake_at: Moment::default(),
        }
    }

    pub(crate) fn take(&mut self, input: OperatorInput, context: &mut OperatorContext<'_>) {
        if self.elector.take(&input, context) {
            // The operator lists the groups, and starts a reconciler for each.
            self.reconciler = Some(GroupReconciler::new(context.api.group.clone(), None, context.now));
        }
        let Some(reconciler) = &mut self.reconciler else { return };
        let answer = |call: RequestId, answer| ReconcilerInput::Answer { call: CallId(call.0), answer };
        let input = match input {
            OperatorInput::Reply { call, reply: OperatorReply::Group(reply) } => answer(call, reply),
            OperatorInput::Timer(Timer::Timeout(call)) => {
                answer(call, Err(HostError::Failed("no answer in time".to_owned())))
            }
            OperatorInput::PodChanged => ReconcilerInput::PodChanged,
            OperatorInput::SpecChanged => ReconcilerInput::SpecChanged,
            OperatorInput::Start | OperatorInput::Timer(_) | OperatorInput::Reply { .. } => {
                ReconcilerInput::Wake
            }
        };
        context.is_active = self.elector.holds_lease(context.now);
        reconciler.step(input, context);
        let wake_at = reconciler.next_wake();
        if wake_at != self.wake_at && wake_at < Moment(Duration::MAX) {
            self.wake_at = wake_at;
            context.effects.push(OperatorEffect::Timer { at: wake_at, timer: Timer::Reconcile });
        }
    }
}

//! Status requests and orders of the operator.

use mainstay_consensus::{Event, MemberKind, Membership, Mode, Moment, Order};
use mainstay_crds::cluster::SpecMode;
use mainstay_crds::group::OrderKind;
use mainstay_operator::group::decide::action::{MembershipChange, NewMode};
use mainstay_operator::group::decide::observed as operator;
use mainstay_operator::group::host::{BrokerRequest, HostError, HostResponse};
use mainstay_record::{DiskState, Epoch, NodeId};
use mainstay_replica::{
    Clock, GroupView, Input as ReplicaInput, ModeKind, OrderError, RequestedMembership,
    RequestedMembershipError, Status, order_deadline,
};
use mainstay_storage::QuarantineFile;
use tokio::sync::oneshot::{self, Receiver, error::TryRecvError};

use super::{Broker, Context, Effect};
use crate::time::Time;
use crate::wire::RequestId;

/// The consequence of an accepted order, for the oracle.
#[derive(Debug, Clone, Copy)]
enum OrderEffect {
    Promoted,
    /// No other node is promoted before `until`.
    Leased {
        epoch: Epoch,
        until: Time,
    },
    Nothing,
}

#[derive(Debug)]
enum Waiting {
    Status(Receiver<Status>),
    Order(Receiver<Result<(), OrderError>>, OrderEffect),
}

/// The unanswered calls.
#[derive(Debug, Default)]
pub(super) struct OperatorCalls(Vec<(RequestId, Waiting)>);

impl Broker {
    pub(super) fn control(&mut self, call: RequestId, request: BrokerRequest, context: &mut Context<'_>) {
        let event = match request {
            BrokerRequest::Status => {
                let (reply, answer) = oneshot::channel();
                self.send(ReplicaInput::Status(reply));
                self.operator_calls.0.push((call, Waiting::Status(answer)));
                return;
            }
            BrokerRequest::StepDown { to, .. } => Ok(Event::StepDown { to: Some(to) }),
            BrokerRequest::Elect { kind, epoch, as_of_clock_ms, valid } => {
                let expires =
                    order_deadline(as_of_clock_ms, valid, context.now).map_err(|why| why.to_string());
                expires.map(|expires| match kind {
                    OrderKind::Campaign => Event::Order(Order::Campaign { epoch, expires }),
                    OrderKind::Promote => Event::Order(Order::Promote { epoch, expires }),
                })
            }
            BrokerRequest::GrantLease { epoch, as_of_clock_ms, duration } => {
                let until =
                    order_deadline(as_of_clock_ms, duration, context.now).map_err(|why| why.to_string());
                until.map(|until| Event::OperatorLease { epoch, until })
            }
            BrokerRequest::SetAddresses(_) => {
                // Simulated brokers reach each other without addresses.
                context.effects.push(Effect::Control { call, reply: Ok(HostResponse::Done) });
                return;
            }
            BrokerRequest::ChangeMembership(MembershipChange { version, voters, mode }) => {
                let (mode, min_in_sync) = requested_mode(mode);
                let requested = requested_membership(version, &voters, mode, min_in_sync);
                self.membership_event(context.now, |known| {
                    let (mode, members) = requested.change(known)?;
                    Ok(Event::ChangeMembership { mode, members })
                })
            }
            BrokerRequest::AbandonChange => Ok(Event::AbandonChange),
            BrokerRequest::ForceMembership { version, voters, min_in_sync } => {
                let requested = requested_membership(version, &voters, None, Some(min_in_sync));
                self.membership_event(context.now, |known| {
                    Ok(Event::ForceMembership { membership: requested.force(known)? })
                })
            }
        };
        match event {
            Ok(event) => {
                let effect = self.order_effect(&event);
                let answer = self.order(event);
                self.operator_calls.0.push((call, Waiting::Order(answer, effect)));
            }
            Err(why) => {
                context.effects.push(Effect::Control { call, reply: Err(HostError::Failed(why)) });
            }
        }
    }

    fn order_effect(&self, event: &Event) -> OrderEffect {
        match event {
            Event::Order(Order::Promote { .. }) => OrderEffect::Promoted,
            Event::OperatorLease { epoch, until } => {
                OrderEffect::Leased { epoch: *epoch, until: self.clock.when(*until).unwrap_or(Time::MAX) }
            }
            _ => OrderEffect::Nothing,
        }
    }

    /// The event for a requested membership, which is checked against the one that this node knows.
    fn membership_event(
        &self,
        now: Moment,
        event: impl FnOnce(&Membership) -> Result<Event, RequestedMembershipError>,
    ) -> Result<Event, String> {
        let view = self.view(now).ok_or("this broker is shutting down")?;
        event(&view.membership).map_err(|error| error.to_string())
    }

    pub(super) fn order(&self, event: Event) -> Receiver<Result<(), OrderError>> {
        let (reply, answer) = oneshot::channel();
        self.send(ReplicaInput::Order { event, reply });
        answer
    }

    pub(super) fn step_down(&self, to: Option<NodeId>) {
        drop(self.order(Event::StepDown { to }));
    }

    pub(super) fn answer_operators(&mut self, context: &mut Context<'_>) {
        for (call, mut waiting) in std::mem::take(&mut self.operator_calls.0) {
            let reply = match &mut waiting {
                Waiting::Status(answer) => answer.try_recv().map(|status| {
                    let disk = self.reader.log.metrics_at(self.host.instant()).disk_state();
                    let (view, tails) = (self.reader.view.borrow(), self.reader.log.quarantined());
                    Ok(HostResponse::Report(Box::new(report(&status, &view, disk, &tails))))
                }),
                Waiting::Order(answer, effect) => answer.try_recv().map(|answered| {
                    if answered.is_ok() {
                        tell_oracle(*effect, context);
                    }
                    answered
                        .map(|()| HostResponse::Done)
                        .map_err(|error| HostError::Failed(error.to_string()))
                }),
            };
            match reply {
                Ok(reply) => context.effects.push(Effect::Control { call, reply }),
                Err(TryRecvError::Empty) => self.operator_calls.0.push((call, waiting)),
                Err(TryRecvError::Closed) => {}
            }
        }
    }
}

fn requested_membership(
    version: u64,
    voters: &[NodeId],
    mode: Option<ModeKind>,
    min_in_sync: Option<u32>,
) -> RequestedMembership {
    RequestedMembership {
        version,
        node_ids: voters.iter().map(|node| node.get()).collect(),
        mode,
        min_in_sync,
    }
}

fn requested_mode(mode: NewMode) -> (Option<ModeKind>, Option<u32>) {
    match mode {
        NewMode::Same => (None, None),
        NewMode::WriteQuorum(voters) => (None, Some(voters)),
        NewMode::Other(operator::Mode::Sync { min_in_sync }) => (Some(ModeKind::Sync), Some(min_in_sync)),
        NewMode::Other(operator::Mode::Raft) => (Some(ModeKind::Raft), None),
        NewMode::Other(operator::Mode::Async) => (Some(ModeKind::Async), None),
    }
}

fn tell_oracle(effect: OrderEffect, context: &mut Context<'_>) {
    match effect {
        OrderEffect::Promoted => context.oracle.promoted(context.node, context.time),
        OrderEffect::Leased { epoch, until } => {
            context.oracle.lease_granted(context.node, context.incarnation, epoch, until);
        }
        OrderEffect::Nothing => {}
    }
}

/// Converts a status to the report that the operator's decisions are based on.
fn report(status: &Status, group: &GroupView, disk: DiskState, tails: &[QuarantineFile]) -> operator::Report {
    let view = status.consensus.as_ref();
    let of_view = |get: fn(&mainstay_consensus::View) -> Epoch| view.map_or(Epoch::ZERO, get);
    let members = |kind: MemberKind| -> Vec<NodeId> {
        let members = view.iter().flat_map(|view| &view.members).filter(|member| member.kind == kind);
        members.map(|member| member.id).collect()
    };
    operator::Report {
        node: group.node,
        role: group.role,
        epoch: group.epoch,
        voted_epoch: of_view(|view| view.voted_epoch),
        highest: of_view(|view| view.highest),
        leader: group.leader.as_ref().map(|leader| leader.node),
        last_epoch: of_view(|view| view.last.epoch),
        last_index: view.map_or(0, |view| view.last.index.0),
        persisted_index: view.map_or(0, |view| view.persisted.0),
        serving: group.serving || view.is_some_and(|view| view.renewing_lease),
        writable: group.writable,
        short_of_space: group.short_of_space,
        short_of_memory: group.short_of_memory.clone(),
        disk,
        membership_version: view.map_or(0, |view| view.membership.version()),
        kind: view.map_or(SpecMode::None, |view| match view.membership.mode() {
            Mode::Async => SpecMode::Async,
            Mode::Sync { .. } => SpecMode::Sync,
            Mode::Raft => SpecMode::Raft,
        }),
        certificate_revision: None,
        knows_external: true,
        disk_use: None,
        version: String::new(),
        handed_over: view.map(|view| view.handed_over),
        catching_up: view.is_some_and(|view| !view.integrity.caught_up),
        addresses_revision: None,
        write_quorum: view.map_or(0, |view| view.membership.write_quorum()),
        voters: members(MemberKind::Voter),
        unheard: Vec::new(),
        learners: members(MemberKind::Learner),
        changing: view.is_some_and(|view| view.changing),
        quarantined: tails.iter().map(tail).collect(),
        problem: group.problem.clone(),
        clock_ms: status.at.0.as_millis() as u64,
        received: Moment::default(),
    }
}

fn tail(file: &QuarantineFile) -> operator::Tail {
    operator::Tail {
        file: file.path.display().to_string(),
        records: file.records,
        batches: file.batches,
        bytes: file.bytes,
        first_index: file.first.0,
        last_index: file.last.0,
    }
}

//! Passes each input to the part of the replica that handles it, and refuses requests that cannot be served now.

use std::time::Instant;

use mainstay_consensus::{Event, Message, Order};
use mainstay_planted::{Fault, planted};
use mainstay_storage::LogEvent;

use super::error::ProposeError;
use super::input::{Input, OrderError, Poll, Proposal};
use super::replica::Replica;

impl Replica {
    pub(super) fn handle_input(&mut self, input: Input, now: Instant) {
        match input {
            Input::Propose(proposal) => self.add_proposal(proposal),
            Input::Receive(poll) => self.add_poll(poll, now),
            Input::HoldPull(pull) if self.tenure.is_caught_up() => self.polls.hold(pull, &self.state),
            Input::HoldPull(_) => {}
            Input::FilterEvaluated(evaluated) => self.filter_evaluated(evaluated, now),
            Input::GiveBack(undelivered) => self.give_back(undelivered, now),
            Input::Query(query) => query(&self.state, self.stamp()),
            Input::Peer { from, health, message } => {
                self.note_peer_clock(from, health, &message, now);
                self.update_peer_space(from, health.space);
                self.update_peer_memory(from, health.state_limit);
                self.retention.note_peer(health.needs_record);
                if let Message::AppendResponse(response) = &message {
                    self.host.peers.answered(from, response);
                }
                self.process_event(Event::Message { from, message }, now);
            }
            Input::PeerGone(peer) => self.process_event(Event::Disconnected { peer }, now),
            Input::PeerUnreachable(peer) => self.process_event(Event::Unreachable { peer }, now),
            Input::PeerIdentified => self.refresh_view(),
            Input::Log(event) => self.handle_log_event(event, now),
            Input::Order { event: event @ Event::StepDown { .. }, reply } => {
                self.step_down(event, reply, now)
            }
            Input::LogUnreadable => self.step_down_if_unreadable(now),
            Input::Order { event, reply } => drop(reply.send(self.order(event, now))),
            Input::Status(reply) => drop(reply.send(self.status(now))),
            Input::GroupUsed(group) => self.tenure.note_use(&group, now),
            Input::GroupUnusedFor(group, reply) => drop(reply.send(self.tenure.unused_for(&group, now))),
            Input::Copies(copies) => self.handle_copies(copies, now),
            Input::SnapshotWritten(written) => self.snapshot_written(written, now),
            Input::SnapshotTransfer(step) => self.handle_transfer_step(step, now),
            Input::TransferEnded(ended) => self.transfer_ended(ended, now),
            Input::Drain(drained) => {
                self.proposals.drain(drained);
                self.answer_polls(&ProposeError::ShuttingDown);
            }
            Input::Stop(_) => {}
        }
    }

    /// Executes an order of the operator or of a graceful shutdown.
    pub(super) fn order(&mut self, event: Event, now: Instant) -> Result<(), OrderError> {
        if let Some(reason) = self.consensus.fenced() {
            return Err(OrderError::Fenced(reason.to_string()));
        }
        if let Event::ChangeMembership { mode, members } = &event
            && self.view().serving
            && let Some(node) = self.space.blocking_member(&self.view().membership, *mode, members)
        {
            return Err(OrderError::DiskFull(node));
        }
        let is_promotion = matches!(event, Event::Order(Order::Promote { .. }));
        let answer = self.consensus.step(event, self.host.clock.moment(now));
        self.execute(now);
        // Without a connection, the former leader has not got the request for its vote, so it will not answer.
        if let Some(peer) = self.view().last.epoch.leader()
            && is_promotion
            && peer != self.identity.node
            && !self.host.peers.is_connected(peer)
        {
            self.process_event(Event::Unreachable { peer }, now);
        }
        Ok(answer?)
    }

    fn add_proposal(&mut self, proposal: Proposal) {
        let refusal = self.refusal().or_else(|| self.refusal_for_space(&proposal));
        match refusal.or_else(|| self.refusal_for_features(&proposal.commands)) {
            Some(error) => drop(proposal.reply.send(Err(error))),
            None => self.proposals.add(proposal),
        }
    }

    fn add_poll(&mut self, poll: Poll, now: Instant) {
        let refused = || self.tenure.is_caught_up().then(|| self.receive_refusal(&poll.receive)).flatten();
        if let Some(error) = self.refusal_to_deliver() {
            let _ = poll.reply.send(Err(error.into()));
        } else if let Some(refusal) = refused() {
            let _ = poll.reply.send(Err(refusal.into()));
        } else if self.has_no_space_for(&poll.receive) {
            let _ = poll.reply.send(Err(ProposeError::NoSpace.into()));
        } else {
            self.tenure.note_use(&poll.receive.group, now);
            self.polls.add(poll);
        }
    }

    /// Why this replica accepts no proposals now, if it does not. Nothing is stored of a proposal that is refused here.
    pub(super) fn refusal(&self) -> Option<ProposeError> {
        self.proposals.refusal().or_else(|| self.consensus.refusal())
    }

    /// As [`Self::refusal`], for the delivery of messages, which always needs the lease.
    pub(super) fn refusal_to_deliver(&self) -> Option<ProposeError> {
        self.refusal().or_else(|| (!self.consensus.holds_lease()).then_some(ProposeError::NotServing))
    }

    fn handle_log_event(&mut self, event: LogEvent, now: Instant) {
        if self.handle_transfer_event(&event, now) {
            return;
        }
        if let Some(last) = self.progress.observe(&event) {
            self.process_event(Event::Persisted { last }, now);
            if planted(Fault::AnswerEarly) && self.consensus.leads() {
                self.progress.commit(last.index);
            }
        }
        match event {
            LogEvent::Space(space) => {
                self.space.set_own(space);
                self.update_group_space();
            }
            LogEvent::Failed(error) => self.fence(&format!("the log failed: {error}")),
            LogEvent::Written { .. } | LogEvent::Durable { .. } | LogEvent::Reset => {}
        }
    }
}

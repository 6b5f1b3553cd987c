//! Steps a core and executes its actions as `Action` demands, or with a planted fault.

use mainstay_consensus::{Action, Append, AppendHeader, ElectionRole, Event, Message, StepError, TailFate};
use mainstay_record::{Batch, BatchBuilder, BatchKind, GroupId, LogIndex, NodeId, Timestamp};

use crate::checks::{Checked, Violation};
use crate::node::DiskOp;
use crate::scope::{Fault, Pace};
use crate::world::{Envelope, World};

/// If a group exchanges more messages than this without time passing, it will never stop.
const RESTLESS: usize = 2000;

impl World {
    /// Steps one node with an event and executes all resulting actions.
    pub(crate) fn step(&mut self, at: usize, event: Event) -> Checked {
        let seed = self.scope.seeds[at];
        let now = self.now;
        let node = self.node(at);
        let local = node.local(now);
        if let Event::Message { from, message: Message::AppendResponse(response) } = &event
            && node.leads == Some(response.epoch)
            && response.integrity.losses > 0
        {
            let heard = node.heard_losses.entry(*from).or_default();
            *heard = response.integrity.losses.max(*heard);
        }
        let Some(core) = &mut node.core else { return Ok(()) };
        let mut actions = Vec::new();
        core.reseed(seed);
        let result = core.step(event, local, &mut actions);
        let refused = result.is_err();
        if let Err(
            error @ (StepError::CommittedConflict { .. }
            | StepError::Malformed { .. }
            | StepError::Misplaced { .. }
            | StepError::BadMembership { .. }
            | StepError::BadChange(_)
            | StepError::ModeFixed),
        ) = result
        {
            return Err(Violation::new("no-corruption", format!("{} says: {error}", node.id)));
        }
        if actions.contains(&Action::RoleChanged) {
            let view = core.view(local);
            let leads = (view.role == ElectionRole::Leader).then_some(view.epoch);
            let begins = leads.filter(|_| node.leads != leads);
            if node.leads != leads {
                node.heard_losses.clear();
            }
            node.leads = leads;
            if let Some(epoch) = begins {
                self.became_leader(at, epoch)?;
            }
        }
        self.refused = refused;
        let mut seals = Vec::new();
        for action in actions {
            match action {
                Action::Seal { kind, payload } => seals.push((kind, payload)),
                other => self.execute(at, other)?,
            }
        }
        self.check_applied(at)?;
        self.logs_match(at)?;
        for (kind, payload) in seals {
            self.propose(at, kind, &payload)?;
        }
        Ok(())
    }

    /// Proposes a batch to a node, if it accepts proposals.
    pub(crate) fn propose(&mut self, at: usize, kind: BatchKind, payload: &[u8]) -> Checked {
        let node = &self.nodes[at];
        let Some(id) = node.core.as_ref().and_then(|core| core.next_entry()) else { return Ok(()) };
        let mut builder = BatchBuilder::default();
        builder.push(payload);
        let batch = builder.seal(kind, GroupId(0), id, node.end(), Timestamp(0));
        self.step(at, Event::Propose { batch })
    }

    fn execute(&mut self, at: usize, action: Action) -> Checked {
        match action {
            Action::StoreHardState(hard) => self.node(at).hard = hard,
            Action::StoreForcedMembership(membership) => self.node(at).forced_membership = Some(membership),
            Action::StoreLogIntegrity(integrity) => {
                self.tally.caught_up += 1;
                self.node(at).integrity = integrity;
            }
            Action::Append(batches) => return self.append(at, batches),
            Action::Truncate { keep, fate } => return self.truncate(at, keep, fate),
            Action::Rewind { through } => {
                let node = self.node(at);
                node.applied = node.applied.min(through.0);
            }
            Action::Send { to, message } => return self.send(at, to, message),
            Action::SendEntries { to, header, from, through } => {
                return self.send_entries(at, to, header, from, through);
            }
            Action::Commit { through } => return self.commit(at, through),
            Action::SendSnapshot { .. } | Action::InstallSnapshot { .. } => {
                let what =
                    format!("{} asks for {action:?}, but logs are never compacted here", self.nodes[at].id);
                return Err(Violation::new("whole-logs", what));
            }
            Action::Seal { .. } | Action::RoleChanged => {}
        }
        Ok(())
    }

    fn append(&mut self, at: usize, batches: Vec<Batch>) -> Checked {
        let early = self.scope.has(Fault::PersistedEarly);
        let node = self.node(at);
        for batch in &batches {
            let next = LogIndex(node.log.len() as u64 + 1);
            if batch.index() != next {
                let what = format!("{} appends {} where {next} is next", node.id, batch.id());
                return Err(Violation::new("log-without-gaps", what));
            }
            node.log.push(batch.clone());
        }
        let last = node.last();
        let joint = batches.iter().any(|batch| batch.header().kind == BatchKind::Membership);
        node.queue.push_back(DiskOp::Append(batches));
        if joint {
            self.check_versions(at)?;
            self.check_learners(at)?;
        }
        if early { self.step(at, Event::Persisted { last }) } else { Ok(()) }
    }

    fn truncate(&mut self, at: usize, keep: LogIndex, fate: TailFate) -> Checked {
        self.check_truncation(at, keep, fate)?;
        self.tally.truncations += 1;
        let (ignored, dropped) =
            (self.scope.has(Fault::TruncationNotWritten), self.scope.has(Fault::TailDropped));
        let node = self.node(at);
        let tail = node.log.split_off(keep.0 as usize);
        let aside = tail.len() as u64;
        if !ignored {
            node.queue.push_back(DiskOp::Truncate(keep));
        }
        if fate == TailFate::Quarantine && !dropped {
            node.quarantine.extend(tail);
            self.tally.quarantined += aside;
        }
        Ok(())
    }

    fn commit(&mut self, at: usize, through: LogIndex) -> Checked {
        let from = self.nodes[at].applied;
        if through.0 as usize > self.nodes[at].log.len() {
            let what = format!("{} commits {through}, which is not in its log", self.nodes[at].id);
            return Err(Violation::new("commits-what-it-has", what));
        }
        self.check_commit(at, through)?;
        for index in from + 1..=through.0 {
            self.note_committed(at, LogIndex(index))?;
        }
        let node = self.node(at);
        node.applied = node.applied.max(through.0);
        Ok(())
    }

    fn send_entries(
        &mut self,
        at: usize,
        to: NodeId,
        header: AppendHeader,
        from: LogIndex,
        through: LogIndex,
    ) -> Checked {
        let node = &self.nodes[at];
        if header.prev != node.entry(from.prev()) {
            let what = format!("{} names {} as the entry before {from}", node.id, header.prev);
            return Err(Violation::new("prev-is-before", what));
        }
        let batches = node.log[from.0 as usize - 1..through.0 as usize].to_vec();
        self.send(at, to, Message::Append(Append { header, batches }))
    }

    fn send(&mut self, at: usize, to: NodeId, message: Message) -> Checked {
        self.check_sent(at, &message)?;
        let Some(to) = self.nodes.iter().position(|node| node.id == to) else { return Ok(()) };
        if self.pace(at, to) == Pace::Down {
            return Ok(());
        }
        let on_link = |envelope: &Envelope| envelope.from == at && envelope.to == to;
        if self.pace(at, to) == Pace::Slow {
            if self.in_flight.iter().any(|envelope| on_link(envelope) && envelope.message == message) {
                return Ok(());
            }
            if self.in_flight.iter().filter(|envelope| on_link(envelope)).count() >= self.scope.link_capacity
            {
                let oldest = self.in_flight.iter().position(|envelope| on_link(envelope));
                oldest.map(|oldest| self.in_flight.remove(oldest));
            }
        }
        if self.pace(at, to) == Pace::Echo {
            self.in_flight.push(std::rc::Rc::new(Envelope {
                from: at,
                to,
                message: message.clone(),
                held: true,
            }));
        }
        self.in_flight.push(std::rc::Rc::new(Envelope { from: at, to, message, held: false }));
        Ok(())
    }

    pub(crate) fn deliver(&mut self, envelope: &Envelope) -> Checked {
        let from = self.nodes[envelope.from].id;
        self.step(envelope.to, Event::Message { from, message: envelope.message.clone() })
    }

    /// The oldest disk operation completes and is reported.
    pub(crate) fn persist(&mut self, at: usize) -> Checked {
        let early = self.scope.has(Fault::PersistedEarly);
        match self.node(at).write() {
            Some(last) if !early => self.step(at, Event::Persisted { last }),
            _ => Ok(()),
        }
    }

    pub(crate) fn crash(&mut self, at: usize, written: usize) {
        let forgotten = self.scope.has(Fault::HardStateForgotten);
        let node = self.node(at);
        node.crash(written);
        if forgotten {
            node.hard = mainstay_consensus::HardState::default();
        }
    }

    pub(crate) fn lose_power(&mut self, at: usize, kept: usize) {
        self.crash(at, self.nodes[at].queue.len());
        let noticed = !self.scope.has(Fault::LossUnnoticed);
        self.node(at).lose(kept, noticed);
        self.tally.losses += 1;
        self.history().failed |= 1 << at;
    }

    pub(crate) fn restart(&mut self, at: usize) {
        let (scope, now) = (std::rc::Rc::clone(&self.scope), self.now);
        if self.nodes[at].core.is_none() {
            self.node(at).start(&scope, scope.seeds[at], now);
        }
    }

    /// Whether a node has something due and is not allowed to be late.
    fn is_due(&self, at: usize) -> bool {
        let node = &self.nodes[at];
        let Some(core) = &node.core else { return false };
        let local = node.local(self.now);
        self.ticks[at] == Pace::Prompt
            && core.next_wakeup() <= local
            && core.view(local).role != ElectionRole::Follower
    }

    /// Does everything that is prompt, until nothing is left.
    pub(crate) fn settle(&mut self) -> Checked {
        for _ in 0..RESTLESS {
            let writes = |at: &usize| self.disks[*at] == Pace::Prompt && !self.nodes[*at].queue.is_empty();
            if let Some(at) = (0..self.nodes.len()).find(writes) {
                self.persist(at)?;
                continue;
            }
            let prompt = |envelope: &std::rc::Rc<Envelope>| {
                !envelope.held && matches!(self.pace(envelope.from, envelope.to), Pace::Prompt | Pace::Echo)
            };
            if let Some(first) = self.in_flight.iter().position(prompt) {
                let envelope = self.in_flight.remove(first);
                self.deliver(&envelope)?;
                continue;
            }
            let Some(at) = (0..self.nodes.len()).find(|at| self.is_due(*at)) else { return Ok(()) };
            self.step(at, Event::Tick)?;
        }
        Err(Violation::new("comes-to-rest", format!("still busy after {RESTLESS} messages")))
    }
}

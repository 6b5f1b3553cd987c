//! The properties that must hold in every state. Each check has a name, so that tests with a planted fault can see
//! which check caught it.

use mainstay_consensus::{AppendResponse, Message, TailFate, VoteResponse};
use mainstay_record::{EntryId, Epoch, LogIndex};

use crate::node::Node;
use crate::scope::Fault;
use crate::world::World;

#[derive(Debug)]
pub(crate) struct Violation {
    pub(crate) check: &'static str,
    pub(crate) what: String,
}

impl Violation {
    pub(crate) fn new(check: &'static str, what: String) -> Self {
        Self { check, what }
    }
}

pub(crate) type Checked = Result<(), Violation>;

fn ensure(holds: bool, check: &'static str, what: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(Violation::new(check, what())) }
}

/// Facts about earlier states, for later checks.
#[derive(Debug, Clone, Default)]
pub(crate) struct History {
    /// By index: entries that were treated as committed, each with the oldest epoch whose leader counted it. More than
    /// one entry per index only if some may be overridden.
    pub(crate) committed: Vec<Vec<(EntryId, Epoch)>>,
    /// Those of them that a leader committed outside of mode Async. They are never overridden.
    pub(crate) lasting: Vec<EntryId>,
    /// Epochs that had a leader.
    pub(crate) led_epochs: Vec<Epoch>,
    /// Machines that ever lost entries, as bits.
    pub(crate) failed: u32,
    /// A forced promotion was accepted.
    pub(crate) forced: bool,
    pub(crate) proposals: u64,
}

impl History {
    fn last_lasting(&self) -> u64 {
        self.lasting.iter().map(|id| id.index.0).max().unwrap_or(0)
    }

    pub(crate) fn last_committed(&self) -> u64 {
        self.committed.iter().rposition(|known| !known.is_empty()).map_or(0, |at| at as u64 + 1)
    }
}

/// Shows that a search reaches the situations it is meant to check.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Tally {
    pub(crate) elections: u64,
    pub(crate) commits: u64,
    pub(crate) truncations: u64,
    pub(crate) quarantined: u64,
    pub(crate) losses: u64,
    pub(crate) caught_up: u64,
    /// Committed entries that are gone from every node, after a whole write quorum of machines lost power.
    pub(crate) excused: u64,
    /// States in which a node serves.
    pub(crate) served: u64,
    /// States in which two nodes lead, each in its own epoch.
    pub(crate) rivals: u64,
}

impl Tally {
    pub(crate) fn add(&mut self, other: &Self) {
        self.elections += other.elections;
        self.commits += other.commits;
        self.truncations += other.truncations;
        self.quarantined += other.quarantined;
        self.losses += other.losses;
        self.caught_up += other.caught_up;
        self.excused += other.excused;
        self.served += other.served;
        self.rivals += other.rivals;
    }
}

impl World {
    /// Whether this committed entry may be overridden: after a forced promotion, and while the mode changes from or to
    /// Async, if only a leader in Async has committed it.
    fn may_be_overridden(&self, id: EntryId) -> bool {
        (self.history.forced || self.scope.changes_mode()) && !self.history.lasting.contains(&id)
    }

    pub(crate) fn became_leader(&mut self, at: usize, epoch: Epoch) -> Checked {
        self.tally.elections += 1;
        let node = &self.nodes[at];
        let new = !self.history.led_epochs.contains(&epoch);
        ensure(new, "one-leader-per-epoch", || {
            format!("{} leads {epoch}, which already had a leader", node.id)
        })?;
        for (id, by) in self.history.committed.iter().flatten().filter(|(id, _)| !self.may_be_overridden(*id))
        {
            // A node that was declared lost may lead, but no survivor follows it, so it cannot commit anything.
            let has = *by >= epoch || node.entry(id.index) == *id || self.scope.is_declared_lost(node.id);
            ensure(has, "leader-completeness", || format!("leader {epoch} lacks {id}, committed by {by}"))?;
        }
        self.history().led_epochs.push(epoch);
        Ok(())
    }

    /// A leader may commit only what enough voters have persisted. A follower may commit only what a leader committed.
    pub(crate) fn check_commit(&self, at: usize, through: LogIndex) -> Checked {
        let node = &self.nodes[at];
        let id = node.entry(through);
        let Some(epoch) = node.leads else {
            let known = self.was_committed(id);
            return ensure(known, "follows-a-commit", || {
                format!("{} treats {id} as committed, but no leader committed it", node.id)
            });
        };
        ensure(id.epoch == epoch, "own-epoch-commits", || format!("leader {epoch} counted {id}"))?;
        let heard = |other: &Node| node.heard_losses.get(&other.id).copied().unwrap_or(0);
        let (membership, old) = node.memberships(&self.scope.membership);
        for membership in [Some(membership), old].into_iter().flatten() {
            let voters = self.nodes.iter().filter(|other| membership.voters().contains(&other.id));
            let copies = voters.filter(|other| other.keeps(id, heard(other))).count();
            ensure(copies >= membership.write_quorum(), "write-quorum", || {
                format!("leader {epoch} committed {id} with {copies} durable copies")
            })?;
        }
        Ok(())
    }

    pub(crate) fn check_versions(&self, at: usize) -> Checked {
        let node = &self.nodes[at];
        let grow = node.logged_memberships().is_sorted_by_key(|membership| membership.version());
        ensure(grow, "versions-grow", || format!("{} appends a membership after a newer one", node.id))
    }

    /// New members must have almost the whole log when they begin to count.
    pub(crate) fn check_learners(&self, at: usize) -> Checked {
        let (membership, old) = self.nodes[at].memberships(&self.scope.membership);
        let (Some(old), Some(_)) = (old, self.nodes[at].leads) else { return Ok(()) };
        let end = self.nodes[at].log.len() as u64;
        for new in self.nodes.iter().filter(|node| membership.contains(node.id) && !old.contains(node.id)) {
            let has = new.disk.len() as u64;
            let caught_up = new.integrity.caught_up && has + self.scope.window + 1 >= end;
            ensure(caught_up || new.leads.is_some(), "learners-caught-up", || {
                format!("{} has {has} of {end} entries, but counts", new.id)
            })?;
        }
        Ok(())
    }

    fn was_committed(&self, id: EntryId) -> bool {
        let known = self.history.committed.get((id.index.0 as usize).wrapping_sub(1));
        known.is_some_and(|known| known.iter().any(|(known, _)| *known == id))
    }

    pub(crate) fn note_committed(&mut self, at: usize, index: LogIndex) -> Checked {
        let node = &self.nodes[at];
        let (id, node_id) = (node.entry(index), node.id);
        if self.was_committed(id) && node.leads.is_none() {
            return Ok(());
        }
        let by = node.leads.unwrap_or_default();
        self.tally.commits += 1;
        let is_lasting =
            node.leads.is_some() && !node.memberships(&self.scope.membership).0.can_lose_commits();
        let known = self.history.committed.get(index.0 as usize - 1).and_then(|known| known.first());
        let overrides = known.map(|(other, _)| *other).filter(|other| *other != id);
        if let Some(other) = overrides.filter(|other| !self.may_be_overridden(*other)) {
            let what = format!("{node_id} treats {id} as committed, but {other} was");
            return Err(Violation::new("committed-for-ever", what));
        }
        let history = self.history();
        if is_lasting && !history.lasting.contains(&id) {
            history.lasting.push(id);
        }
        if history.committed.len() < index.0 as usize {
            history.committed.resize(index.0 as usize, Vec::new());
        }
        let known = &mut history.committed[index.0 as usize - 1];
        if let Some((_, oldest)) = known.iter_mut().find(|(known, _)| *known == id) {
            *oldest = (*oldest).min(by);
            return Ok(());
        }
        known.push((id, by));
        Ok(())
    }

    pub(crate) fn check_truncation(&self, at: usize, keep: LogIndex, fate: TailFate) -> Checked {
        let node = &self.nodes[at];
        let written = node.queue.is_empty();
        ensure(written, "truncate-after-persisted", || {
            format!("{} truncates a tail that is still being written", node.id)
        })?;
        let can_lose_commits = node.memberships(&self.scope.membership).0.can_lose_commits();
        let expected = if can_lose_commits { TailFate::Quarantine } else { TailFate::Discard };
        ensure(fate == expected, "tail-fate", || format!("{} truncates with {fate:?}", node.id))?;
        for batch in node.log.iter().skip(keep.0 as usize) {
            let kept = self.may_be_overridden(batch.id()) || !self.was_committed(batch.id());
            ensure(kept, "committed-kept", || format!("{} truncates committed {}", node.id, batch.id()))?;
        }
        Ok(())
    }

    /// The state machine of a node contains only committed entries that are in its log.
    pub(crate) fn check_applied(&self, at: usize) -> Checked {
        let node = &self.nodes[at];
        for index in (1..=node.applied).map(LogIndex) {
            let id = node.entry(index);
            ensure(self.was_committed(id), "applied-is-committed", || {
                format!("{} has applied something at {index} where its log has {id}, not committed", node.id)
            })?;
        }
        Ok(())
    }

    /// Logs that share an entry must be equal before it.
    pub(crate) fn logs_match(&self, at: usize) -> Checked {
        let log = &self.nodes[at].log;
        for other in self.nodes.iter().filter(|other| other.id != self.nodes[at].id) {
            let mut shared =
                log.iter().zip(&other.log).rev().skip_while(|(own, their)| own.id() != their.id());
            let parts = shared.find(|(own, their)| own != their);
            ensure(parts.is_none(), "log-matching", || {
                let place = parts.map(|(own, _)| own.id());
                format!(
                    "the logs of {} and {} are equal again after they differ at {place:?}",
                    self.nodes[at].id, other.id
                )
            })?;
        }
        Ok(())
    }

    /// A node only claims in messages what it has stored.
    pub(crate) fn check_sent(&self, at: usize, message: &Message) -> Checked {
        let node = &self.nodes[at];
        let stored =
            node.hard.voted_epoch.max(node.disk.last().map_or(Epoch::ZERO, |batch| batch.id().epoch));
        let claimed = match message {
            Message::VoteResponse(VoteResponse { granted, if_all, pre_vote: false, epoch, .. })
                if *granted || *if_all =>
            {
                ensure(*epoch >= stored, "votes-only-newest", || {
                    format!("{} votes for {epoch} after {stored}", node.id)
                })?;
                *epoch
            }
            Message::VoteRequest(request) if !request.pre_vote => request.epoch,
            Message::AppendResponse(AppendResponse { epoch, .. }) => *epoch,
            _ => return Ok(()),
        };
        ensure(claimed <= stored, "stored-before-sent", || {
            format!("{} sends epoch {claimed}, but has stored {stored}", node.id)
        })
    }

    fn serves(&self, node: &Node) -> bool {
        if self.scope.has(Fault::LeaseIgnored) {
            return node.leads.is_some_and(|epoch| node.entry(LogIndex(node.applied)).epoch == epoch);
        }
        node.serves(self.now)
    }

    /// Committed entries never disappear, unless the machines of a whole write quorum lost power. Then entries that are
    /// gone from every node are forgotten, but those that one node still has must never be contradicted.
    fn check_nothing_destroyed(&mut self) -> Checked {
        let gone = |id: &EntryId| !self.nodes.iter().any(|node| node.has(*id));
        let gone: Vec<_> = self.history.committed.iter().flatten().map(|(id, _)| *id).filter(gone).collect();
        let Some(first) = gone.first() else { return Ok(()) };
        let may_go = self.history.failed.count_ones() as usize >= self.scope.membership.write_quorum();
        ensure(may_go, "nothing-destroyed", || {
            format!("committed {first} does not exist anywhere any more")
        })?;
        self.tally.excused += gone.len() as u64;
        for known in &mut self.history().committed {
            known.retain(|(id, _)| !gone.contains(id));
        }
        Ok(())
    }

    /// At any true time at most one node serves, and it has applied everything that was ever committed.
    pub(crate) fn check_state(&mut self) -> Checked {
        self.check_nothing_destroyed()?;
        let mut serving = self.nodes.iter().filter(|node| self.serves(node));
        let (first, second) = (serving.next(), serving.next());
        if let (Some(first), Some(second)) = (first, second) {
            let what = format!("{} and {} serve at the same time", first.id, second.id);
            return Err(Violation::new("one-serves", what));
        }
        if let Some(node) = first {
            let overridable = self.history.forced || self.scope.changes_mode();
            let committed =
                if overridable { self.history.last_lasting() } else { self.history.last_committed() };
            ensure(node.applied >= committed, "serving-knows-all", || {
                format!("{} serves without knowing of entry {committed}", node.id)
            })?;
            // A deposed leader in Async may have applied as many entries, but other ones.
            for id in self.history.lasting.iter().filter(|id| self.was_committed(**id)) {
                ensure(node.entry(id.index) == *id, "no-stale-serving", || {
                    format!("{} serves without committed {id}", node.id)
                })?;
            }
        }
        let served = u64::from(first.is_some());
        self.tally.served += served;
        self.tally.rivals += u64::from(self.nodes.iter().filter(|node| node.leads.is_some()).count() > 1);
        Ok(())
    }
}

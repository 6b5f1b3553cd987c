//! The state of one member, and the dispatch of events to the modules that handle them.

use mainstay_planted::{Fault, planted};
use mainstay_record::{EntryId, Epoch, LogIndex, NodeId};

use crate::election::candidate::Campaign;
use crate::election::lease::FollowerLease;
use crate::membership::history::MembershipHistory;
use crate::replication::follower::FollowerState;
use crate::replication::leader::LeaderState;
use crate::replication::log::LogTable;
use crate::replication::snapshot::PendingSnapshot;
use crate::timing::Jitter;
use crate::{
    Action, ElectionRole, Event, HardState, LogIntegrity, LogSummary, Membership, Message, Mode, Moment,
    Problem, StepError, Timing,
};

/// Fixed at the start of the process.
#[derive(Debug, Clone)]
pub struct CoreConfig {
    pub node: NodeId,
    /// Must pass [`Timing::check`].
    pub timing: Timing,
    /// Seeds the random election timeouts; should differ between members.
    pub seed: u64,
    /// How many unacknowledged batches may be in flight to one follower; at least one is allowed.
    pub max_inflight_batches: u64,
}

/// The consensus state machine of one member of one group.
#[derive(Debug, Clone)]
pub struct Core {
    pub(crate) config: CoreConfig,
    pub(crate) hard: HardState,
    /// The highest epoch seen anywhere. Only a hint for choosing the next epoch; safety does not depend on it.
    pub(crate) highest: Epoch,
    pub(crate) log: LogTable,
    pub(crate) integrity: LogIntegrity,
    pub(crate) memberships: MembershipHistory,
    pub(crate) commit: LogIndex,
    pub(crate) state: RoleState,
    pub(crate) follower: Option<FollowerState>,
    pub(crate) follower_lease: FollowerLease,
    /// When the follower's election timeout ends.
    pub(crate) election_at: Moment,
    pub(crate) jitter: Jitter,
    pub(crate) problem: Option<Problem>,
    /// When `problem` was noted.
    pub(crate) problem_since: Moment,
    pub(crate) announced: Announced,
}

#[derive(Debug, Clone)]
pub(crate) enum RoleState {
    Follower,
    Candidate(Campaign),
    Leader(LeaderState),
}

/// The values at the last [`Action::RoleChanged`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Announced {
    role: ElectionRole,
    epoch: Epoch,
    leader: Option<NodeId>,
    membership_version: u64,
    serving: bool,
    quorum_reachable: bool,
    transfer_target: Option<NodeId>,
    problem: Option<Problem>,
    caught_up: bool,
}

impl Core {
    /// A member that has just started: a follower that does not know its leader. `hard` and `log` are what the disk
    /// holds.
    pub fn new(config: CoreConfig, hard: HardState, log: LogSummary, now: Moment) -> Self {
        // Having a batch of an epoch in the log proves that this member accepted the epoch.
        let hard = HardState { voted_epoch: hard.voted_epoch.max(log.last.epoch) };
        // An empty log on a node that is not a member yet says nothing about what was committed, so its vote does not
        // count until it has caught up.
        let is_joining = log.last == EntryId::ZERO && !log.membership.contains(config.node);
        let integrity = LogIntegrity { caught_up: log.integrity.caught_up && !is_joining, ..log.integrity };
        let memberships = MembershipHistory::new(&log);
        let alone = memberships.current().members() == [config.node];
        // A node that led its latest epoch has given no lease since. A vote for itself does not prove that it led: a
        // forced promotion votes first and then waits for the old leader's lease.
        let led =
            hard.voted_epoch.leader() == Some(config.node) && (alone || log.last.epoch == hard.voted_epoch);
        let free = led || hard.voted_epoch == Epoch::ZERO || planted(Fault::IgnoreLeaseAfterRestart);
        let lease_until = if free { now } else { now.plus(config.timing.lease) };
        let mut jitter = Jitter::new(config.seed ^ config.node.get());
        let election_at = if alone { now } else { now.plus(jitter.within(&config.timing.election)) };
        let announced = Announced {
            role: ElectionRole::Follower,
            epoch: hard.voted_epoch,
            leader: None,
            membership_version: memberships.current().version(),
            serving: false,
            quorum_reachable: false,
            transfer_target: None,
            problem: None,
            caught_up: integrity.caught_up,
        };
        Self {
            config,
            hard,
            highest: hard.voted_epoch,
            memberships,
            log: LogTable::new(log.base, log.last, log.epochs),
            integrity,
            commit: log.base.index,
            state: RoleState::Follower,
            follower: None,
            follower_lease: FollowerLease::after_restart(hard.voted_epoch, lease_until),
            election_at,
            jitter,
            problem: None,
            problem_since: now,
            announced,
        }
    }

    /// Handles one event and appends the actions that follow from it. `now` must not go back.
    ///
    /// # Errors
    /// [`StepError`] when the event was refused. Appended actions must be executed nevertheless.
    pub fn step(&mut self, event: Event, now: Moment, actions: &mut Vec<Action>) -> Result<(), StepError> {
        let result = self.dispatch(event, now, actions);
        let current = self.announcement(now);
        if current != self.announced {
            self.announced = current;
            actions.push(Action::RoleChanged);
        }
        result
    }

    fn dispatch(&mut self, event: Event, now: Moment, out: &mut Vec<Action>) -> Result<(), StepError> {
        match event {
            Event::Tick => self.tick(now, out),
            Event::Message { from, message } => return self.receive(from, message, now, out),
            Event::Propose { batch } => return self.propose(batch, now, out),
            Event::Persisted { last } => return self.persisted(last, now, out),
            Event::Disconnected { peer } => self.disconnected(peer),
            Event::Unreachable { peer } => {
                self.stop_sticking_to(peer, now);
                self.stop_waiting_for(peer, now, out);
            }
            Event::Unsent { peer, from } => self.unsent(peer, from),
            Event::SnapshotEnded { to, epoch } => self.snapshot_ended(to, epoch),
            Event::Compacted { through } => return self.compacted(through),
            Event::SnapshotArrived { from, epoch, base, round } => {
                return self.snapshot_arrived(PendingSnapshot { from, epoch, base, round }, now, out);
            }
            Event::Order(order) => return self.order(order, now, out),
            Event::OperatorLease { epoch, until } => return self.operator_lease(epoch, until),
            Event::StepDown { to } => return self.step_down(to, now, out),
            Event::ChangeMembership { mode, members } => {
                return self.change_membership(mode, members, now, out);
            }
            Event::AbandonChange => return self.abandon_change(now),
            Event::ForceMembership { membership } => return self.force_membership(membership, now, out),
        }
        Ok(())
    }

    fn receive(
        &mut self,
        from: NodeId,
        message: Message,
        now: Moment,
        out: &mut Vec<Action>,
    ) -> Result<(), StepError> {
        match message {
            Message::VoteRequest(request) => self.vote_request(from, request, now, out),
            Message::VoteResponse(response) => {
                self.vote_response(from, response, now, out);
                Ok(())
            }
            Message::Append(append) => self.append(from, append, now, out),
            Message::AppendResponse(response) => self.append_response(from, response, now, out),
            Message::TimeoutNow(order) => {
                self.timeout_now(from, order, now, out);
                Ok(())
            }
        }
    }

    fn tick(&mut self, now: Moment, out: &mut Vec<Action>) {
        match self.state {
            RoleState::Follower => self.follower_tick(now, out),
            RoleState::Candidate(_) => self.candidate_tick(now, out),
            RoleState::Leader(_) => self.leader_tick(now, out),
        }
    }

    fn persisted(&mut self, last: EntryId, now: Moment, out: &mut Vec<Action>) -> Result<(), StepError> {
        if !self.log.persist(last) {
            return Ok(());
        }
        match self.state {
            RoleState::Leader(_) => {
                self.advance_commit(out);
                self.advance_transfer(now, out);
                self.advance_change(now, out);
                Ok(())
            }
            RoleState::Follower | RoleState::Candidate(_) => self.follower_persisted(now, out),
        }
    }

    /// The id of the next batch to propose; `None` unless this node leads and accepts proposals.
    pub fn next_entry(&self) -> Option<EntryId> {
        match &self.state {
            RoleState::Leader(leader) if leader.transfer.is_none() => {
                Some(EntryId { epoch: leader.epoch, index: self.log.last().index.next() })
            }
            _ => None,
        }
    }

    /// When the next [`Event::Tick`] is due. Changes with every step.
    pub fn next_wakeup(&self) -> Moment {
        match &self.state {
            RoleState::Follower => self.election_at,
            RoleState::Candidate(campaign) => campaign.wakeup(&self.follower_lease, self.integrity.caught_up),
            RoleState::Leader(leader) => {
                let lease_end = if self.announced.serving { self.lease_end(leader) } else { Moment::NEVER };
                leader.wakeup().min(lease_end)
            }
        }
    }

    pub(crate) const fn node(&self) -> NodeId {
        self.config.node
    }

    pub(crate) fn membership(&self) -> &Membership {
        self.memberships.current()
    }

    pub(crate) fn is_member(&self) -> bool {
        self.membership().contains(self.config.node)
    }

    /// Whether this node is a member, or was one before a change that may not be committed. If it was removed by such a
    /// change, it may be the only node that can win an election.
    pub(crate) fn may_be_elected(&self) -> bool {
        self.is_member()
            || self.memberships.since(self.commit).any(|membership| membership.contains(self.node()))
    }

    /// Whether this node may campaign without an order of the operator.
    pub(crate) fn may_start_election(&self) -> bool {
        let membership = self.membership();
        let alone = membership.members() == [self.config.node];
        self.may_be_elected() && (membership.mode() == Mode::Raft || alone)
    }

    pub(crate) fn peers(&self) -> impl Iterator<Item = NodeId> + use<> {
        let node = self.config.node;
        self.membership().members().to_vec().into_iter().filter(move |member| *member != node)
    }

    /// Stores the highest epoch this member voted for or followed; older ones are refused from here on. Must precede
    /// every message that mentions the epoch.
    pub(crate) fn raise_voted_epoch(&mut self, epoch: Epoch, out: &mut Vec<Action>) {
        if epoch > self.hard.voted_epoch {
            self.hard.voted_epoch = epoch;
            self.note_epoch(epoch);
            if !planted(Fault::VoteBeforeStoring) {
                out.push(Action::StoreHardState(self.hard));
            }
        }
    }

    pub(crate) fn note_epoch(&mut self, epoch: Epoch) {
        self.highest = self.highest.max(epoch);
    }

    pub(crate) fn reset_election_timer(&mut self, now: Moment) {
        self.election_at = now.plus(self.jitter.within(&self.config.timing.election));
    }

    /// Stops leading or campaigning. The state about a followed leader stays.
    pub(crate) fn become_follower(&mut self, now: Moment) {
        self.state = RoleState::Follower;
        self.reset_election_timer(now);
    }

    pub(crate) fn role(&self) -> ElectionRole {
        match self.state {
            RoleState::Follower => ElectionRole::Follower,
            RoleState::Candidate(_) => ElectionRole::Candidate,
            RoleState::Leader(_) => ElectionRole::Leader,
        }
    }

    /// The epoch this node leads, campaigns for or follows.
    pub(crate) fn epoch(&self) -> Epoch {
        match &self.state {
            RoleState::Leader(leader) => leader.epoch,
            RoleState::Candidate(campaign) if campaign.epoch == self.hard.voted_epoch => campaign.epoch,
            RoleState::Candidate(_) | RoleState::Follower => {
                self.follower.as_ref().map_or(self.hard.voted_epoch, |follower| follower.epoch)
            }
        }
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        match &self.state {
            RoleState::Leader(_) => Some(self.config.node),
            RoleState::Candidate(_) | RoleState::Follower => {
                self.follower.as_ref().and_then(FollowerState::leader)
            }
        }
    }

    fn announcement(&self, now: Moment) -> Announced {
        Announced {
            role: self.role(),
            epoch: self.epoch(),
            leader: self.leader(),
            membership_version: self.membership().version(),
            serving: self.serving(now),
            quorum_reachable: self.quorum_reachable(now),
            transfer_target: self.transfer_target(),
            problem: self.problem,
            caught_up: self.integrity.caught_up,
        }
    }
}

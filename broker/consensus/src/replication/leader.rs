//! The leader: how it starts its epoch, accepts proposals and commits them, and how it loses its leadership.
//!
//! Only a batch of the leader's own epoch is committed by counting copies, and every member counts only with what it
//! has persisted, the leader included.

use bytes::Bytes;
use mainstay_planted::{Fault, planted};
use mainstay_record::{Batch, BatchKind, Epoch, LogIndex, NodeId};

use crate::core::{Core, RoleState};
use crate::election::candidate::Cause;
use crate::election::lease::{FollowerLease, LongLeases};
use crate::election::transfer::{LeadershipTransfer, Stage};
use crate::fingerprint::Fingerprinter;
use crate::membership::history::MembershipHistory;
use crate::membership::voters::Voters;
use crate::replication::progress::Progress;
use crate::{Action, Membership, Message, Mode, Moment, StepError, TimeoutNow};

#[derive(Debug, Clone)]
pub(crate) struct LeaderState {
    pub(crate) epoch: Epoch,
    /// Index of the first batch of this epoch.
    pub(crate) first: LogIndex,
    pub(crate) since: Moment,
    /// The other members, learners, and for a while members that were removed.
    pub(crate) peers: Vec<Progress>,
    /// The requested voters, while the new ones among them catch up.
    pub(crate) change: Option<Voters>,
    /// The membership that the leader is about to propose.
    pub(crate) next_membership: Option<Membership>,
    pub(crate) long_leases: LongLeases,
    /// The operator starts no other leader before this time.
    pub(crate) operator_lease: Moment,
    pub(crate) heartbeat_at: Moment,
    pub(crate) transfer: Option<LeadershipTransfer>,
    /// The previous leader transferred the leadership to this one. No rule of the protocol reads this field.
    pub(crate) handed_over: bool,
}

impl LeaderState {
    pub(crate) fn peer(&self, node: NodeId) -> Option<&Progress> {
        self.peers.iter().find(|peer| peer.id == node)
    }

    /// Whether the leader has released its lease for a successor, which is final.
    pub(crate) fn has_released_lease(&self) -> bool {
        self.transfer.is_some_and(|transfer| transfer.stage == Stage::Released)
    }

    pub(crate) fn add_to(&self, fingerprint: &mut Fingerprinter<'_>) {
        let Self {
            epoch,
            first,
            since,
            peers,
            change,
            next_membership,
            long_leases,
            operator_lease,
            heartbeat_at,
            transfer,
            handed_over: _,
        } = self;
        fingerprint
            .epoch(*epoch)
            .word(first.0)
            .heard(Some(*since))
            .until(*operator_lease)
            .until(*heartbeat_at);
        long_leases.add_to(fingerprint);
        match transfer {
            None => fingerprint.word(0),
            Some(LeadershipTransfer { to, stage, until }) => {
                fingerprint.word(1 + u64::from(*stage == Stage::Released)).word(to.get()).until(*until)
            }
        };
        fingerprint.nodes(change.as_ref().map_or(&[], Voters::members));
        if let Some(requested) = change {
            fingerprint.mode(requested.mode());
        }
        match next_membership {
            None => fingerprint.word(0),
            Some(membership) => fingerprint.membership(membership),
        };
        fingerprint.word(peers.len() as u64);
        for peer in peers {
            peer.add_to(fingerprint);
        }
    }

    pub(crate) fn wakeup(&self) -> Moment {
        self.transfer.map_or(self.heartbeat_at, |transfer| transfer.until.min(self.heartbeat_at))
    }
}

impl Core {
    /// Called when enough members voted for `epoch`.
    pub(crate) fn become_leader(&mut self, epoch: Epoch, now: Moment, out: &mut Vec<Action>) {
        let last = self.log.last().index;
        self.problem = None;
        self.follower = None;
        // The lease that this node gave to the previous leader has ended or was released, or it would not lead now.
        // Clear it, so that it blocks no vote if this node steps down soon.
        self.follower_lease = FollowerLease::after_restart(epoch, now);
        self.state = RoleState::Leader(LeaderState {
            epoch,
            first: last.next(),
            since: now,
            peers: self.peers().map(|peer| Progress::new(peer, last)).collect(),
            change: None,
            next_membership: None,
            long_leases: LongLeases::default(),
            operator_lease: Moment::default(),
            heartbeat_at: now,
            transfer: None,
            handed_over: self.campaign_cause() == Some(Cause::Transfer),
        });
        self.leader_tick(now, out);
        out.push(Action::Seal { kind: BatchKind::Epoch, payload: Bytes::new() });
    }

    pub(crate) fn propose(
        &mut self,
        batch: Batch,
        now: Moment,
        out: &mut Vec<Action>,
    ) -> Result<(), StepError> {
        if let Some(to) = self.transfer_target() {
            return Err(StepError::TransferInProgress { to });
        }
        let Some(expected) = self.next_entry() else {
            return Err(StepError::NotLeader { leader: self.leader() });
        };
        let found = batch.id();
        if found != expected {
            return Err(StepError::Misplaced { expected, found });
        }
        let membership = MembershipHistory::read(&batch).map_err(|_| StepError::MembershipFixed)?;
        if let Some(membership) = membership {
            self.membership_proposed(found.index, membership, now)?;
        }
        let starts_epoch = batch.header().kind == BatchKind::Epoch;
        self.log.append(found);
        out.push(Action::Append(vec![batch]));
        self.stream(now, out);
        if starts_epoch && self.memberships.in_log_at().is_none() {
            let payload = self.membership().encode();
            out.push(Action::Seal { kind: BatchKind::Membership, payload });
        }
        Ok(())
    }

    /// Accepts only the membership that this leader asked to seal, or the current one. It takes effect at once.
    fn membership_proposed(
        &mut self,
        at: LogIndex,
        membership: Membership,
        now: Moment,
    ) -> Result<(), StepError> {
        let RoleState::Leader(leader) = &mut self.state else { return Err(StepError::MembershipFixed) };
        if leader.next_membership.as_ref() == Some(&membership) {
            leader.next_membership = None;
        } else if membership != *self.memberships.current() {
            return Err(StepError::MembershipFixed);
        }
        let former = self.membership().members().to_vec();
        self.memberships.appended(at, membership);
        self.refresh_peers(&former, now);
        Ok(())
    }

    pub(crate) fn advance_commit(&mut self, out: &mut Vec<Action>) {
        let RoleState::Leader(leader) = &self.state else { return };
        let own = if planted(Fault::CountUnpersisted) { self.log.last().index } else { self.log.persisted() };
        let own_id = self.node();
        let matched = |node| match leader.peer(node) {
            _ if node == own_id => own,
            Some(peer) => peer.matched,
            None => LogIndex::ZERO,
        };
        let small = usize::from(planted(Fault::SmallWriteQuorum));
        let membership = self.membership();
        let reached = |voters: &Voters| voters.reached(membership.copies_to_commit(voters) - small, matched);
        let Some(index) = membership.voter_sets().map(reached).min().flatten() else { return };
        if membership.is_forced() && self.memberships.in_log_at().is_none_or(|at| index < at) {
            // Members that acknowledged earlier batches may not have known the forced membership then.
            return;
        }
        let own_epoch = self.log.entry(index).is_some_and(|entry| entry.epoch == leader.epoch);
        let own_epoch = own_epoch || planted(Fault::CommitOldEpoch);
        let first = leader.first;
        if index > self.commit && own_epoch {
            self.commit = index;
            out.push(Action::Commit { through: index });
        }
        self.update_leader_integrity(first, out);
    }

    pub(crate) fn leader_tick(&mut self, now: Moment, out: &mut Vec<Action>) {
        if !self.transfer_tick(now, out) {
            return;
        }
        let RoleState::Leader(leader) = &self.state else { return };
        if self.membership().mode() == Mode::Raft && self.lost_quorum_contact(leader, now) {
            self.become_follower(now);
            return;
        }
        self.choose_lease(now);
        let heartbeat = self.config.timing.heartbeat;
        if let RoleState::Leader(leader) = &mut self.state
            && now >= leader.heartbeat_at
        {
            leader.heartbeat_at = now.plus(heartbeat);
            if let Some(LeadershipTransfer { to, stage: Stage::Released, .. }) = leader.transfer {
                let again = TimeoutNow { epoch: leader.epoch };
                out.push(Action::Send { to, message: Message::TimeoutNow(again) });
            }
            self.drop_removed_peers(now);
            self.heartbeat(now, out);
            self.advance_change(now, out);
        }
    }

    /// Called when another node has seen a newer epoch: the leader of an older one steps down.
    pub(crate) fn deposed_by(&mut self, epoch: Epoch, now: Moment) {
        self.note_epoch(epoch);
        if matches!(&self.state, RoleState::Leader(leader) if leader.epoch < epoch) {
            self.become_follower(now);
        }
    }
}

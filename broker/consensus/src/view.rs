//! The status of one member.

use std::time::Duration;

use mainstay_record::{EntryId, Epoch, LogIndex, NodeId};

use crate::core::{Core, RoleState};
use crate::membership::voters::Voters;
use crate::{LogIntegrity, Membership, Mode, Moment};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ElectionRole {
    Follower,
    /// Campaigns, or asks whether it could win.
    Candidate,
    Leader,
}

impl std::fmt::Display for ElectionRole {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Follower => "Follower",
            Self::Candidate => "Candidate",
            Self::Leader => "Leader",
        })
    }
}

/// How a node belongs to a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum MemberKind {
    /// Counts in the quorums. During a change, also a member that the change removes.
    Voter,
    /// Catches up to become a member.
    Learner,
    /// Was removed and is being told so.
    Leaving,
}

/// A requested change that waits for its new members to catch up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeView {
    pub mode: Mode,
    /// The requested voters, sorted.
    pub members: Vec<NodeId>,
    /// The new members among them.
    pub learners: Vec<NodeId>,
}

/// A member, learner or removed member as the leader sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberView {
    pub id: NodeId,
    pub kind: MemberKind,
    /// Up to here the node is known to have persisted the leader's log.
    pub matched: LogIndex,
    /// When the leader last heard it in this epoch; for the leader itself, now.
    pub heard_at: Option<Moment>,
    /// False while its log may lack entries that it acknowledged, so that its vote does not count.
    pub caught_up: bool,
}

/// Why the last order or campaign failed, or why this node cannot campaign.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    #[error("this node is not a member of its group")]
    NotMember,
    #[error(
        "forced promotion to epoch {epoch} cancelled: {node} is reachable and has a better log, up to {last}"
    )]
    Behind { epoch: Epoch, node: NodeId, last: EntryId },
    #[error("epoch {epoch} was overtaken: a member has already voted for epoch {highest}")]
    Overtaken { epoch: Epoch, highest: Epoch },
    #[error("too few members voted for epoch {epoch} before the order expired")]
    Expired { epoch: Epoch },
    #[error(
        "epoch {epoch} needs the votes of all members while this node is catching up, and did not get them"
    )]
    NotCaughtUp { epoch: Epoch },
    #[error(
        "this node's log may lack entries that it acknowledged: its vote does not count until it has caught up"
    )]
    CatchingUp,
}

impl Problem {
    /// The epoch that the node failed to lead.
    pub(crate) const fn epoch(self) -> Option<Epoch> {
        match self {
            Self::NotMember | Self::CatchingUp => None,
            Self::Behind { epoch, .. }
            | Self::Overtaken { epoch, .. }
            | Self::Expired { epoch }
            | Self::NotCaughtUp { epoch } => Some(epoch),
        }
    }
}

/// The status of a member at one time, for the operator, for metrics and for the program around the core.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct View {
    pub role: ElectionRole,
    /// The epoch this node leads, campaigns for or follows; zero before the first.
    pub epoch: Epoch,
    /// The highest epoch this node voted for or followed.
    pub voted_epoch: Epoch,
    /// The highest epoch it has seen anywhere. An order succeeds only with a higher number.
    pub highest: Epoch,
    pub leader: Option<NodeId>,
    /// The last entry before the start of the log.
    pub base: EntryId,
    pub last: EntryId,
    pub persisted: LogIndex,
    pub commit: LogIndex,
    /// Whether this node may serve clients now: it leads, has committed a batch of its own epoch, and holds its lease.
    pub serving: bool,
    /// Whether only the end of a short lease keeps this leader from serving. The next responses renew it.
    pub renewing_lease: bool,
    /// Whether this node leads and has recently heard a write quorum, so that new batches can be committed.
    pub quorum_reachable: bool,
    /// Zero without a lease, [`Duration::MAX`] if none is needed.
    pub lease_remaining: Duration,
    /// The successor while leadership is being transferred.
    pub transfer_target: Option<NodeId>,
    /// Whether this node leads because the previous leader transferred the leadership to it.
    pub handed_over: bool,
    pub membership: Membership,
    /// Leader only: all members with the leader itself, sorted.
    pub members: Vec<MemberView>,
    /// Leader only. Set until the change is in the log; from then on the membership is joint.
    pub change: Option<ChangeView>,
    /// A membership change is in progress. On a serving leader it lasts until the final membership is committed,
    /// because a crash before that brings the old voters back.
    pub changing: bool,
    pub problem: Option<Problem>,
    pub integrity: LogIntegrity,
}

impl Core {
    /// The status of this member. `serving`, `quorum_reachable` and `lease_remaining` hold only at `now`.
    pub fn view(&self, now: Moment) -> View {
        View {
            role: self.role(),
            epoch: self.epoch(),
            voted_epoch: self.hard.voted_epoch,
            highest: self.highest,
            leader: self.leader(),
            base: self.log.base(),
            last: self.log.last(),
            persisted: self.log.persisted(),
            commit: self.commit,
            serving: self.serving(now),
            renewing_lease: self.renewing_lease(now),
            quorum_reachable: self.quorum_reachable(now),
            lease_remaining: self.lease_remaining(now),
            transfer_target: self.transfer_target(),
            handed_over: matches!(&self.state, RoleState::Leader(leader) if leader.handed_over),
            membership: self.membership().clone(),
            members: self.member_views(now),
            change: self.change_view(),
            changing: self.is_changing(now),
            problem: self.reported_problem(),
            integrity: self.integrity,
        }
    }

    fn reported_problem(&self) -> Option<Problem> {
        if !self.may_be_elected() {
            return Some(Problem::NotMember);
        }
        self.problem.or((!self.integrity.caught_up).then_some(Problem::CatchingUp))
    }

    pub(crate) fn quorum_reachable(&self, now: Moment) -> bool {
        match &self.state {
            RoleState::Leader(leader) => self.write_quorum_heard(leader, now),
            RoleState::Follower | RoleState::Candidate(_) => false,
        }
    }

    fn lease_remaining(&self, now: Moment) -> Duration {
        match &self.state {
            RoleState::Leader(leader) => match self.lease_end(leader) {
                Moment::NEVER => Duration::MAX,
                end => end.since(now),
            },
            RoleState::Follower | RoleState::Candidate(_) => Duration::ZERO,
        }
    }

    fn member_views(&self, now: Moment) -> Vec<MemberView> {
        let RoleState::Leader(leader) = &self.state else { return Vec::new() };
        let kind = |id, leaves_at| match self.membership().contains(id) {
            true => MemberKind::Voter,
            false if leaves_at == Moment::NEVER => MemberKind::Learner,
            false => MemberKind::Leaving,
        };
        let own = MemberView {
            id: self.node(),
            kind: kind(self.node(), now),
            matched: self.log.persisted(),
            heard_at: Some(now),
            caught_up: self.integrity.caught_up,
        };
        let others = leader.peers.iter().map(|peer| MemberView {
            id: peer.id,
            kind: kind(peer.id, peer.leaves_at),
            matched: peer.matched,
            heard_at: peer.heard_at,
            caught_up: peer.integrity.caught_up,
        });
        let mut views: Vec<_> = others.chain([own]).collect();
        views.sort_unstable_by_key(|view| view.id);
        views
    }

    fn change_view(&self) -> Option<ChangeView> {
        let RoleState::Leader(leader) = &self.state else { return None };
        let requested: &Voters = leader.change.as_ref()?;
        let new = |node: &NodeId| !self.membership().contains(*node);
        let learners = requested.members().iter().copied().filter(new).collect();
        Some(ChangeView { mode: requested.mode(), members: requested.members().to_vec(), learners })
    }
}

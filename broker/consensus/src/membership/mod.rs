//! The members of a group, and how many of them make a quorum.
//!
//! Every [`Membership`] except [`Membership::empty`] has at least one member; members are sorted and unique. While a
//! change is under way the membership is joint: every quorum needs the old voters and the new ones.
//!
//! Async has no quorum that every change could rely on, because a forced promotion needs no votes. So during a change
//! between Async and another mode, the quorums of the other mode decide, and nobody can be promoted by force.

use bytes::{BufMut, Bytes, BytesMut};
use mainstay_planted::{Fault, planted};
use mainstay_record::{Mode, NodeId};

mod change;
mod forced;
pub(crate) mod history;
pub(crate) mod voters;

use voters::Voters;

/// One version of a group's members. Replicated through the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Membership {
    version: u64,
    voters: Voters,
    /// The voters before the change that is under way.
    old: Option<Voters>,
    /// `voters` and `old` together, sorted.
    members: Vec<NodeId>,
    /// Set by the operator with [`crate::Event::ForceMembership`], and not committed yet.
    forced: bool,
}

/// Invalid members, or bytes that do not encode a membership.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    #[error("members is empty")]
    NoMembers,
    #[error("member {0} is named twice")]
    Duplicate(NodeId),
    #[error("min_in_sync is {min_in_sync}, but must be 1 to {members} (the number of members)")]
    MinInSync { min_in_sync: u32, members: usize },
    #[error("encoded membership: format version {0} is unknown")]
    UnknownFormat(u8),
    #[error("encoded membership: mode {0} is unknown")]
    UnknownMode(u8),
    #[error("encoded membership: {0} bytes do not fit its content")]
    BadLength(usize),
    #[error("encoded membership: a member id is zero")]
    ZeroMember,
}

const FORMAT: u8 = 1;
const JOINT_FORMAT: u8 = 2;
const FORCED_FORMAT: u8 = 3;

impl Membership {
    /// Sorts the members.
    ///
    /// # Errors
    /// No members, a duplicate, or a `min_in_sync` that the members cannot satisfy.
    pub fn new(version: u64, mode: Mode, members: Vec<NodeId>) -> Result<Self, MembershipError> {
        Ok(Self::of(version, Voters::new(mode, members)?, None))
    }

    /// The membership of a node that does not belong to a group yet.
    pub fn empty(mode: Mode) -> Self {
        Self::of(0, Voters::empty(mode), None)
    }

    /// `None` for a node that does not belong to a group yet.
    pub fn non_empty(self) -> Option<Self> {
        (!self.members.is_empty()).then_some(self)
    }

    fn of(version: u64, voters: Voters, old: Option<Voters>) -> Self {
        let mut members = voters.members().to_vec();
        members.extend(old.iter().flat_map(Voters::members));
        members.sort_unstable();
        members.dedup();
        Self { version, voters, old, members, forced: false }
    }

    /// Marks the membership as forced by the operator. Every voter must have it before anything is committed under it,
    /// because one that lacks it could still help a leader with an older membership.
    pub(crate) fn into_forced(self) -> Self {
        Self { forced: true, ..self }
    }

    pub(crate) const fn is_forced(&self) -> bool {
        self.forced
    }

    /// The first step of a change: the old voters and the requested ones both count.
    pub(crate) fn joint(&self, requested: Voters) -> Self {
        Self::of(self.version + 1, requested, Some(self.voters.clone()))
    }

    /// The last step of a change or of a forced membership: only the new voters count, with their usual quorums.
    pub(crate) fn finalized(&self) -> Self {
        Self::of(self.version + 1, self.voters.clone(), None)
    }

    /// The last step of a reverted change: only the old voters count.
    pub(crate) fn reverted(&self) -> Self {
        let voters = self.old.as_ref().unwrap_or(&self.voters);
        Self::of(self.version + 1, voters.clone(), None)
    }

    pub const fn version(&self) -> u64 {
        self.version
    }

    /// During a change, the new mode. Between Async and another mode, it is Sync with the write quorum of the other
    /// one, so that only the operator starts elections. A change from a single voter is safe without that.
    pub fn mode(&self) -> Mode {
        let deciding = self.deciding();
        match &self.old {
            Some(old) if old.is_async() != self.voters.is_async() && old.members().len() > 1 => {
                Mode::Sync { min_in_sync: deciding.write_quorum() as u32 }
            }
            _ => deciding.mode(),
        }
    }

    /// The voters whose mode and quorums count: the new ones, or the old ones during a change to Async.
    fn deciding(&self) -> &Voters {
        self.old.as_ref().filter(|old| self.voters.is_async() && !old.is_async()).unwrap_or(&self.voters)
    }

    /// Whether a forced promotion can override committed batches. This is so in mode Async, and during a change from or
    /// to it, because members that do not know the newest membership may be promoted.
    pub fn can_lose_commits(&self) -> bool {
        self.voters.is_async() || self.leaves_async()
    }

    /// Whether a committed entry may exist on a single replica.
    pub fn one_copy_commits(&self) -> bool {
        self.write_quorum() == 1 || self.can_lose_commits()
    }

    /// Whether a change from Async to another mode is under way.
    pub fn leaves_async(&self) -> bool {
        !self.voters.is_async() && self.old.as_ref().is_some_and(Voters::is_async)
    }

    /// All members, during a change the old voters included. Sorted.
    pub fn members(&self) -> &[NodeId] {
        &self.members
    }

    /// The members without those that a change under way removes. Sorted.
    pub fn voters(&self) -> &[NodeId] {
        self.voters.members()
    }

    /// Whether a change is under way, so that the old and the new quorums both count.
    pub const fn is_joint(&self) -> bool {
        self.old.is_some()
    }

    /// During a change, the membership before it.
    pub fn replaces(&self) -> Option<Self> {
        let old = self.old.clone()?;
        Some(Self::of(self.version.saturating_sub(1), old, None))
    }

    pub fn contains(&self, node: NodeId) -> bool {
        self.members.binary_search(&node).is_ok()
    }

    /// See [`Mode::write_quorum`].
    pub fn write_quorum(&self) -> usize {
        self.deciding().write_quorum()
    }

    /// See [`Mode::election_quorum`].
    pub fn election_quorum(&self) -> usize {
        self.deciding().election_quorum()
    }

    /// See [`Mode::lease_quorum`].
    pub fn lease_quorum(&self) -> usize {
        self.voters.lease_quorum()
    }

    /// The sets of voters that must each reach a quorum: one, or two during a change.
    pub(crate) fn voter_sets(&self) -> impl Iterator<Item = &Voters> {
        std::iter::once(&self.voters).chain(self.old.as_ref().filter(|_| !planted(Fault::NewQuorumOnly)))
    }

    /// How many of `voters` must have persisted a batch to commit it. A forced membership needs all of them, so that
    /// each one refuses leaders with an older membership before anything is committed.
    pub(crate) fn copies_to_commit(&self, voters: &Voters) -> usize {
        if self.forced { voters.members().len() } else { voters.write_quorum() }
    }

    /// How many of `voters` must vote for a leader. During a change between Async and another mode, one vote of the
    /// Async voters is enough: the candidate's log has everything committed before the change, and the other mode's
    /// quorums protect later entries. While a leader holds the leases of all Async voters, no candidate gets that vote.
    pub(crate) fn votes_to_win(&self, voters: &Voters) -> usize {
        let other_mode_decides = voters.is_async() && !self.deciding().is_async();
        if other_mode_decides { 1 } else { voters.election_quorum() }
    }

    pub(crate) const fn voter_set(&self) -> &Voters {
        &self.voters
    }

    /// The bytes for [`Self::decode`], used in membership batches, in state files and on the wire.
    pub fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(64);
        bytes.put_u8(match self.old {
            Some(_) => JOINT_FORMAT,
            None if self.forced => FORCED_FORMAT,
            None => FORMAT,
        });
        bytes.put_u64_le(self.version);
        self.voters.put(&mut bytes);
        if let Some(old) = &self.old {
            old.put(&mut bytes);
        }
        bytes.freeze()
    }

    /// # Errors
    /// Bytes that [`Self::encode`] does not produce, or invalid members.
    pub fn decode(bytes: &[u8]) -> Result<Self, MembershipError> {
        let bad_length = MembershipError::BadLength(bytes.len());
        let Some((fixed, mut rest)) = bytes.split_first_chunk::<9>() else { return Err(bad_length) };
        let (joint, forced) = match fixed[0] {
            FORMAT => (false, false),
            JOINT_FORMAT => (true, false),
            FORCED_FORMAT => (false, true),
            other => return Err(MembershipError::UnknownFormat(other)),
        };
        let mut version = [0; 8];
        version.copy_from_slice(&fixed[1..]);
        let voters = Voters::take(&mut rest)?;
        let old = joint.then(|| Voters::take(&mut rest)).transpose()?;
        if !rest.is_empty() {
            return Err(bad_length);
        }
        Ok(Self { forced, ..Self::of(u64::from_le_bytes(version), voters, old) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(count: u64) -> Vec<NodeId> {
        (1..=count).rev().filter_map(NodeId::new).collect()
    }

    #[test]
    fn every_write_quorum_overlaps_with_every_election_quorum() {
        for count in 1..=7 {
            let sync = (1..=count as u32).map(|min_in_sync| Mode::Sync { min_in_sync });
            for mode in [Mode::Async, Mode::Raft].into_iter().chain(sync) {
                let membership = Membership::new(1, mode, nodes(count)).unwrap();
                let (write, election) = (membership.write_quorum(), membership.election_quorum());
                assert!(
                    write >= 1 && election >= 1 && write + election == count as usize + 1,
                    "{mode:?} {count}"
                );
                assert!(membership.lease_quorum() + election > count as usize);
            }
        }
        let pair = Membership::new(1, Mode::Raft, nodes(2)).unwrap();
        assert_eq!((pair.write_quorum(), pair.election_quorum()), (2, 1));
    }

    #[test]
    fn encoding_round_trips_and_corruption_is_refused() {
        for mode in [Mode::Async, Mode::Sync { min_in_sync: 2 }, Mode::Raft] {
            let membership = Membership::new(9, mode, nodes(3)).unwrap();
            let joint = membership.joint(Voters::new(mode, nodes(4)).unwrap());
            for membership in [membership.clone(), joint, membership.into_forced()] {
                let bytes = membership.encode();
                assert_eq!(Membership::decode(&bytes), Ok(membership));
                for length in 0..bytes.len() {
                    assert!(Membership::decode(&bytes[..length]).is_err());
                }
                let longer = [&bytes[..], &[0]].concat();
                assert!(Membership::decode(&longer).is_err());
            }
        }
    }

    #[test]
    fn invalid_members_are_refused_with_the_reason() {
        assert_eq!(Membership::new(1, Mode::Raft, vec![]), Err(MembershipError::NoMembers));
        let twice = vec![nodes(1)[0], nodes(1)[0]];
        assert_eq!(Membership::new(1, Mode::Raft, twice), Err(MembershipError::Duplicate(nodes(1)[0])));
        let mode = Mode::Sync { min_in_sync: 4 };
        let error = Membership::new(1, mode, nodes(3));
        assert_eq!(error, Err(MembershipError::MinInSync { min_in_sync: 4, members: 3 }));
    }
}

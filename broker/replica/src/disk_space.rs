//! Which commands a leader still accepts when disks fill up, or when the state fills its memory.
//!
//! Invariant: commands that free space still fit on the disks of a write quorum. The leader first refuses new
//! messages, while consumers go on. Later it also refuses consumers, except those that have to consume the oldest
//! messages of the log. The last space is reserved for commands that delete something, and for old messages that the
//! leader copies forward. Refused commands are not stored, and are accepted again as soon as there is space.

use std::collections::BTreeMap;

use mainstay_consensus::{Membership, Mode};
use mainstay_messaging::{Command, Receive};
use mainstay_planted::{Fault, planted};
use mainstay_record::NodeId;
use mainstay_storage::Space;
use tracing::{info, warn};

use super::error::ProposeError;
use super::host::Peers;
use super::input::Proposal;
use super::replica::Replica;

/// The fraction of a segment, one in this many, that is reserved for deletions and for copies of old messages.
const DELETE_RESERVE: u64 = 8;

/// The free space on the disks of the group, as last reported. A replica that has reported nothing has plenty.
pub(super) struct DiskSpace {
    own: Space,
    peers: BTreeMap<NodeId, Space>,
    /// The free space that a record can rely on: at least this much on this disk and on those of a write quorum.
    group: Space,
}

impl DiskSpace {
    pub(super) const fn new(own: Space) -> Self {
        Self { own, peers: BTreeMap::new(), group: own }
    }

    pub(super) const fn own(&self) -> Space {
        self.own
    }

    pub(super) fn of(&self, peer: NodeId) -> Space {
        self.peers.get(&peer).copied().unwrap_or_default()
    }

    pub(super) const fn group(&self) -> Space {
        self.group
    }

    /// Whether this replica's disk is short of space.
    pub(super) fn is_short(&self) -> bool {
        self.own != Space::Plenty
    }

    pub(super) fn set_own(&mut self, space: Space) {
        self.own = space;
    }

    fn set_peer(&mut self, from: NodeId, space: Space, membership: &Membership, peers: &dyn Peers) {
        self.peers.insert(from, space);
        // Learners are not members yet, but retention needs to know their space, too.
        self.peers.retain(|node, _| membership.contains(*node) || peers.is_connected(*node));
    }

    /// Returns the space that a record can rely on, if that has changed. Replicas that are not connected do not count.
    fn update_group(&mut self, own: NodeId, membership: &Membership, peers: &dyn Peers) -> Option<Space> {
        let counts = |node: &&NodeId| **node == own || peers.is_connected(**node);
        let of = |node: &NodeId| if *node == own { self.own } else { self.of(*node) };
        let mut spaces: Vec<Space> = membership.members().iter().filter(counts).map(of).collect();
        spaces.sort_unstable();
        let needed = membership.write_quorum().saturating_sub(1);
        let space = spaces.get(needed).or(spaces.last()).copied().unwrap_or_default().max(self.own);
        let space = if planted(Fault::RefuseForEver) { space.max(self.group) } else { space };
        (std::mem::replace(&mut self.group, space) != space).then_some(space)
    }

    /// One of `members` whose full disk forbids the change from `old` to `members` and `mode`. Once commits need that
    /// member, retention could not free any space. If commits need a full member already, the change may be the remedy.
    pub(super) fn blocking_member(&self, old: &Membership, mode: Mode, members: &[NodeId]) -> Option<NodeId> {
        let is_full = |node: &NodeId| self.of(*node) >= Space::Scarce;
        let needs_full = |mode: Mode, voters: &[NodeId]| {
            voters.iter().filter(|node| !is_full(node)).count() < mode.write_quorum(voters.len())
        };
        let leaves_async = old.mode() == Mode::Async && mode != Mode::Async;
        let begins_to_need_full = needs_full(mode, members) && !needs_full(old.mode(), old.voters());
        members.iter().copied().find(is_full).filter(|_| leaves_async || begins_to_need_full)
    }
}

impl Replica {
    /// Handles the free space that another replica has reported.
    pub(super) fn update_peer_space(&mut self, from: NodeId, space: Space) {
        if self.space.of(from) != space {
            self.space.set_peer(from, space, &self.consensus.view().membership, &*self.host.peers);
            self.update_group_space();
        }
    }

    pub(super) fn update_group_space(&mut self) {
        let (membership, peers) = (&self.consensus.view().membership, &*self.host.peers);
        let Some(space) = self.space.update_group(self.identity.node, membership, peers) else { return };
        let group = self.identity.group;
        match space {
            Space::Plenty => info!(%group, "disk space is available again: new messages are accepted"),
            Space::Low => {
                warn!(%group, "disk nearly full: new messages are refused");
                self.proposals.refuse_messages(0, &ProposeError::NoSpace);
            }
            Space::Scarce | Space::Exhausted => {
                warn!(%group, %space, "disk full: only commands that free space are accepted");
                self.proposals.refuse_messages(0, &ProposeError::NoSpace);
                self.answer_polls(&ProposeError::NoSpace);
            }
        }
        self.publish();
    }

    /// Whether disks or memory lack space for new messages.
    pub(super) fn refuses_messages(&self) -> bool {
        self.space.group() != Space::Plenty || self.memory.is_full()
    }

    /// Bytes of messages that the log can take now, with enough space left for commands that free space.
    pub(super) fn room_for_messages(&self) -> u64 {
        let available = self.log.available();
        let reserve = if available == u64::MAX { 0 } else { self.log.segment_bytes() * 5 / 4 };
        available.saturating_sub(reserve)
    }

    /// Whether the remaining space is reserved, so that clients can only delete something.
    pub(super) fn accepts_only_deletes(&self) -> bool {
        self.space.group() == Space::Exhausted && self.log.room() < self.log.segment_bytes() / DELETE_RESERVE
    }

    pub(super) fn refusal_for_space(&self, proposal: &Proposal) -> Option<ProposeError> {
        let may = |command: &Command| match self.space.group() {
            Space::Plenty => true,
            Space::Low => !matches!(command, Command::Publish(_) | Command::Resend(_)),
            Space::Scarce | Space::Exhausted => {
                self.frees_space(command) && (deletes(command) || !self.accepts_only_deletes())
            }
        };
        if !proposal.commands.iter().all(may) {
            return Some(ProposeError::NoSpace);
        }
        let lacks_memory = |command| self.memory.refuses(command, &self.state);
        proposal.commands.iter().any(lacks_memory).then_some(ProposeError::NoMemory)
    }

    /// Whether a receive would use disk space without helping to free any.
    pub(super) fn has_no_space_for(&self, receive: &Receive) -> bool {
        self.space.group() >= Space::Scarce
            && (self.accepts_only_deletes()
                || !self.holds_back_oldest(receive.group.as_str(), receive.topic.as_str()))
    }

    fn frees_space(&self, command: &Command) -> bool {
        match command {
            Command::Publish(_) | Command::Resend(_) | Command::NoteChecks(_) => false,
            Command::Receive(receive) => !self.has_no_space_for(receive),
            Command::Ack(ack) => self.holds_back_oldest(ack.group.as_str(), ack.topic.as_str()),
            Command::DeadLetter(dead) => self.holds_back_oldest(dead.group.as_str(), dead.topic.as_str()),
            Command::ChangeInvisible(change) | Command::GiveBack(change) => {
                self.holds_back_oldest(change.group.as_str(), change.topic.as_str())
            }
            // Deletions and offset resets free space. The other commands are rare and small.
            _ => true,
        }
    }

    /// Whether this consumer group keeps the oldest messages of the log from being deleted.
    fn holds_back_oldest(&self, group: &str, topic: &str) -> bool {
        let segments = self.log.segments();
        let oldest = segments.first().filter(|_| self.retention.deletes_consumed());
        let unconsumed = self.state.unconsumed_by(group, topic);
        oldest.zip(unconsumed).is_some_and(|(oldest, unconsumed)| unconsumed <= oldest.last)
    }
}

const fn deletes(command: &Command) -> bool {
    matches!(
        command,
        Command::Trim(_)
            | Command::TrimConsumed(_)
            | Command::TrimTopic(_)
            | Command::PurgeTopic(_)
            // A shorter retention deletes messages.
            | Command::UpdateTopic(_)
            | Command::DeleteTopic(_)
            | Command::DeleteGroup(_)
            | Command::ChangeMetadata(_)
            | Command::SyncMetadata(_)
    )
}

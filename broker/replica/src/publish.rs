//! Publishes the replica's view of its group whenever it changes, answers status requests, and fences the replica.
//!
//! [`ViewPublisher`] owns the sending ends of everything that a [`ReadHandle`] watches, before and after the replica
//! joins.

use std::sync::Arc;
use std::time::Instant;

use arc_swap::ArcSwap;
use mainstay_consensus::{ElectionRole, Membership};
use mainstay_messaging::{Metadata, Revision, State};
use mainstay_planted::{Fault, planted};
use mainstay_record::{Epoch, LogIndex, NodeId, Role};
use mainstay_storage::{Log, SnapshotStore};
use tokio::sync::watch;
use tracing::{debug, info};

use super::error::ProposeError;
use super::host::JoinStatus;
use super::replica::{Replica, ReplicaIdentity};
use super::tenure::Tenure;
use super::view::{GroupView, KnownLeader, Status};

/// The parts of a replica that others may read while it runs.
#[derive(Debug, Clone)]
pub struct ReadHandle {
    pub node: NodeId,
    pub view: watch::Receiver<GroupView>,
    /// The last applied batch.
    pub applied: watch::Receiver<LogIndex>,
    pub metadata: Arc<ArcSwap<Metadata>>,
    pub join_status: watch::Receiver<JoinStatus>,
    /// The reason why the replica cannot continue. Set at most once.
    pub fatal: watch::Receiver<Option<Arc<str>>>,
    pub log: Log,
    pub snapshots: SnapshotStore,
}

pub(super) struct ViewPublisher {
    view: watch::Sender<GroupView>,
    applied: watch::Sender<LogIndex>,
    metadata: Arc<ArcSwap<Metadata>>,
    join_status: watch::Sender<JoinStatus>,
    fatal: watch::Sender<Option<Arc<str>>>,
}

impl ViewPublisher {
    pub(super) fn new(identity: ReplicaIdentity, membership: Option<Membership>, state: &State) -> Self {
        let view = GroupView {
            group: identity.group,
            node: identity.node,
            role: Role::Bootstrapping,
            epoch: Epoch::ZERO,
            leader: None,
            caught_up: false,
            serving: false,
            writable: false,
            short_of_space: false,
            short_of_memory: None,
            problem: String::new(),
        };
        Self {
            view: watch::Sender::new(view),
            applied: watch::Sender::new(LogIndex::ZERO),
            metadata: Arc::new(ArcSwap::from_pointee(state.metadata())),
            join_status: watch::Sender::new(JoinStatus { membership, joined: false }),
            fatal: watch::Sender::new(None),
        }
    }

    pub(super) fn handle(&self, log: Log, snapshots: SnapshotStore) -> ReadHandle {
        let (node, metadata) = (self.view.borrow().node, Arc::clone(&self.metadata));
        let (view, applied) = (self.view.subscribe(), self.applied.subscribe());
        let (join_status, fatal) = (self.join_status.subscribe(), self.fatal.subscribe());
        ReadHandle { node, view, applied, metadata, join_status, fatal, log, snapshots }
    }

    pub(super) fn role(&self) -> Role {
        self.view.borrow().role
    }

    pub(super) fn set_not_joined(&self, role: Role, problem: String) {
        if !problem.is_empty() && self.view.borrow().problem != problem {
            info!(%role, problem, "not joined yet");
        }
        self.view.send_modify(|view| (view.role, view.problem) = (role, problem));
    }

    /// Announces the membership of a replica that has joined. A learner loses its membership if the change that added
    /// the learner is truncated.
    pub(super) fn set_membership(&self, membership: &Membership) {
        let membership = membership.clone().non_empty();
        self.join_status.send_replace(JoinStatus { membership, joined: true });
    }

    pub(super) fn set_applied(&self, applied: LogIndex) {
        self.applied.send_replace(applied);
    }

    pub(super) fn metadata_version(&self) -> Revision {
        self.metadata.load().version
    }

    /// Publishes the metadata even if its version is unchanged: after a rollback, a version may mean other content.
    pub(super) fn set_metadata(&self, state: &State) {
        self.metadata.store(Arc::new(state.metadata()));
    }

    pub(super) fn set_fatal(&self, reason: Arc<str>) {
        self.fatal.send_replace(Some(reason));
    }
}

impl Replica {
    /// Copies the core's current view and reacts to its changes.
    pub(super) fn refresh_view(&mut self) {
        let before = self.consensus.refresh_view(self.host.clock.now());
        if before.membership != self.view().membership {
            self.publish_membership();
            self.log_clock.retain_members(|node| self.consensus.view().membership.contains(node));
        }
        let led = before.role == ElectionRole::Leader;
        let leads = self.consensus.leads();
        if led && (!leads || before.epoch != self.view().epoch) {
            let not_leader = ProposeError::NotLeader { leader: self.view().leader };
            let lost = ProposeError::LeadershipLost;
            let unknown = if planted(Fault::TellUnknownAsRefused) { &not_leader } else { &lost };
            self.proposals.refuse_all(&not_leader, unknown);
            self.answer_polls(&not_leader);
            self.transfers.stop_sending();
        }
        if before.role != self.view().role || before.epoch != self.view().epoch {
            info!(group = %self.identity.group, role = %self.view().role, epoch = self.view().epoch.number, "role changed");
            self.host.peers.epoch_changed();
            self.tenure = Tenure::new(self.host.clock.instant(), leads && self.needs_version_raise());
        }
        if !self.is_fenced()
            && let Err(error) = self.files.update_membership(&self.host, &self.consensus.view().membership)
        {
            debug!(group = %self.identity.group, %error, "cannot store the membership");
        }
        self.update_group_space();
        self.update_memory_level();
        self.publish();
    }

    /// The name of a node for log lines. A node that this broker has not met has only its id.
    pub(crate) fn name_of(&self, node: NodeId) -> String {
        if node == self.identity.node {
            return "this broker".to_owned();
        }
        self.host.peers.member(node).unwrap_or_else(|| format!("node {node}"))
    }

    fn publish_membership(&self) {
        let membership = &self.view().membership;
        let members: Vec<String> = membership.members().iter().map(|node| self.name_of(*node)).collect();
        info!(group = %self.identity.group, version = membership.version(), members = members.join(", "),
            joint = membership.is_joint(), "membership changed");
        self.publisher.set_membership(membership);
    }

    /// Ends all long polls with `error`.
    pub(super) fn answer_polls(&mut self, error: &ProposeError) {
        for poll in self.polls.drain() {
            let _ = poll.reply.send(Err(error.clone().into()));
        }
    }

    pub(super) fn publish(&self) {
        let view = GroupView {
            group: self.identity.group,
            node: self.identity.node,
            role: match (self.consensus.fenced(), self.view().role) {
                (Some(_), _) => Role::Fenced,
                (None, _) if !self.view().membership.contains(self.identity.node) => Role::Learner,
                (None, ElectionRole::Leader) => Role::Leader,
                (None, _) if self.was_removed() => Role::Learner,
                (None, ElectionRole::Follower) => Role::Follower,
                (None, ElectionRole::Candidate) => Role::Candidate,
            },
            epoch: self.view().epoch,
            leader: self.view().leader.map(|node| KnownLeader { node, member: self.host.peers.member(node) }),
            caught_up: self.tenure.is_caught_up(),
            serving: self.serves() && !self.is_fenced(),
            writable: self.view().quorum_reachable && !self.is_fenced(),
            short_of_space: self.refuses_messages(),
            short_of_memory: self.member_short_of_memory(),
            problem: self.problem(),
        };
        self.host.metrics.observe_view(self.view());
        self.publisher.view.send_if_modified(|published| std::mem::replace(published, view) != *published);
    }

    /// Whether the group has removed this node, but the leader could not tell it. Every other member tells which
    /// membership it knows.
    fn was_removed(&self) -> bool {
        let peers = self.host.peers.known_peers();
        let memberships = peers.values().filter_map(|peer| peer.join_status.membership.as_ref());
        let newest = memberships.max_by_key(|membership| membership.version());
        newest.is_some_and(|newest| {
            newest.version() > self.view().membership.version() && !newest.contains(self.identity.node)
        })
    }

    fn problem(&self) -> String {
        match (self.consensus.fenced(), self.transfers.incoming(), &self.view().problem) {
            (Some(reason), _, _) => reason.to_string(),
            (None, Some(transfer), _) => transfer.describe(),
            (None, None, Some(problem)) => problem.to_string(),
            (None, None, None) => String::new(),
        }
    }

    pub(super) fn status(&self, now: Instant) -> Status {
        let at = self.host.clock.moment(now);
        Status {
            at,
            consensus: Some(self.consensus().view(at)),
            applied: self.applied(),
            replayed: self.progress.at().replayed,
            snapshot: self.snapshots.newest_index(),
            first: self.log.first(),
        }
    }

    /// Stops this replica for good after an error: all pending requests fail, and the broker stops.
    pub(super) fn fence(&mut self, reason: &str) {
        if self.is_fenced() {
            return;
        }
        tracing::error!(group = %self.identity.group, reason, "replica fenced");
        let reason: Arc<str> = reason.into();
        self.consensus.fence(Arc::clone(&reason));
        let error = ProposeError::Fenced(Arc::clone(&reason));
        self.proposals.refuse_all(&error, &error);
        self.answer_polls(&error);
        self.publish();
        self.publisher.set_fatal(reason);
    }
}

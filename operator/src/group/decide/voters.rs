//! The membership in force: which nodes vote, and how many of them make a quorum. Decisions go by it and not by the
//! spec, which may ask for other members already.

use mainstay_crds::{cluster::SpecMode, group::RecordedVoters};

use super::{
    leader,
    observed::{GroupReplication, Mode, NodeId, Observed, Report, Role},
    status::signed,
};

/// The members that vote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VotingMembers {
    /// Version of the membership.
    version: u64,
    pub replication: GroupReplication,
    /// Their nodes. Empty while no leader has reported them.
    nodes: Vec<NodeId>,
}

impl Default for VotingMembers {
    fn default() -> Self {
        Self {
            version: 0,
            replication: GroupReplication { replicas: 0, mode: Mode::Raft },
            nodes: Vec::new(),
        }
    }
}

impl VotingMembers {
    /// The leader knows them. Without a leader, they are those that the `last` one reported, unless a broker knows a
    /// newer membership by now.
    pub(super) fn in_force(observed: &Observed, last: &Self) -> Self {
        let leader = leader::newest_leader(observed);
        let report = leader.and_then(|leader| observed.member(leader.member)?.report.as_ref());
        if let Some(report) = report.filter(|report| !report.voters.is_empty()) {
            let (version, nodes) = (report.membership_version, report.voters.clone());
            let replication = GroupReplication::new(report.kind, nodes.len(), quorum(report.write_quorum));
            return Self { version, replication, nodes };
        }
        let known = if last.nodes.is_empty() { Self::recorded(observed) } else { Some(last.clone()) };
        let reports = observed.reports().map(|(_, report)| report).filter(|report| report.role.is_voter());
        let newest = reports.max_by_key(|report| report.membership_version);
        let is_newest = |known: &Self| newest.is_none_or(|newest| newest.membership_version <= known.version);
        let known = known.filter(is_newest).filter(|known| !known.is_lost(observed));
        let voters = known.unwrap_or_else(|| Self::unknown(observed, newest));
        Self { replication: voters.without_leader(observed, newest), ..voters }
    }

    /// Whether a single voter has lost this membership in a crash. It then needs the old voters and an order again.
    fn is_lost(&self, observed: &Observed) -> bool {
        let is_behind =
            |report: &Report| self.nodes == [report.node] && report.membership_version < self.version;
        observed.reports().any(|(_, report)| report.role.is_voter() && is_behind(report))
    }

    /// The mode that decides about elections. A leader that was lost may have changed it without the others.
    fn without_leader(&self, observed: &Observed, newest: Option<&Report>) -> GroupReplication {
        // During a replacement, the leader reports the lost and the new node of one pod. No quorum needs both.
        let replicas = self.replication.replicas.min(observed.member_pods());
        match newest.filter(|report| report.kind != SpecMode::None) {
            Some(report) => GroupReplication::new(report.kind, replicas, quorum(report.write_quorum)),
            None => GroupReplication { replicas, ..self.replication },
        }
    }

    /// Any pod that may have a member may vote.
    fn unknown(observed: &Observed, newest: Option<&Report>) -> Self {
        let pods = observed.member_pods();
        let mode = match newest.filter(|report| report.kind != SpecMode::None) {
            Some(report) => GroupReplication::new(report.kind, pods, quorum(report.write_quorum)).mode,
            None => observed.wanted.mode,
        };
        // In mode Sync, an election waits for a quorum of the voters, which members that have left would never join.
        let left = if matches!(mode, Mode::Sync { .. }) { learners(observed) } else { 0 };
        // A new voter reports as a learner until it has a leader, so count at least a write quorum of voters.
        let replicas = pods.saturating_sub(left).max(newest.map_or(1, |report| report.write_quorum.max(1)));
        Self { version: 0, replication: GroupReplication { replicas, mode }, nodes: Vec::new() }
    }

    /// The voters in the recorded status.
    fn recorded(observed: &Observed) -> Option<Self> {
        let RecordedVoters { version, mode, write_quorum, node_ids } = observed.recorded.voters.as_ref()?;
        let nodes: Option<Vec<NodeId>> = node_ids.iter().map(|node| node.parse().ok()).collect();
        let nodes = nodes?;
        let replication = GroupReplication::new(*mode, nodes.len(), u32::try_from(*write_quorum).ok()?);
        Some(Self { version: u64::try_from(*version).ok()?, replication, nodes })
    }

    /// The voters for the status, if they are known.
    pub(super) fn record(&self) -> Option<RecordedVoters> {
        (!self.nodes.is_empty()).then(|| RecordedVoters {
            version: signed(self.version),
            mode: self.replication.kind(),
            write_quorum: i32::try_from(self.write_quorum()).unwrap_or(i32::MAX),
            node_ids: self.nodes.iter().map(ToString::to_string).collect(),
        })
    }

    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.nodes.contains(&node)
    }

    /// Whether this broker may vote and be elected. One that was removed may not know that yet.
    pub fn includes(&self, report: &Report) -> bool {
        report.role.is_voter() && (self.nodes.is_empty() || self.contains(report.node))
    }

    /// Whether this broker is a new voter that has not received its membership yet. It votes, but cannot be elected.
    pub(super) fn is_uninformed(&self, report: &Report) -> bool {
        report.role == Role::Learner && self.contains(report.node) && report.membership_version < self.version
    }

    /// How many must have an entry before it is committed. Brokers that have left may still count in `min_in_sync`.
    pub fn write_quorum(&self) -> usize {
        let GroupReplication { replicas, mode } = self.replication;
        mode.write_quorum(replicas).min(replicas)
    }

    /// How many must vote for a leader.
    pub fn election_quorum(&self) -> usize {
        self.replication.mode.election_quorum(self.replication.replicas)
    }
}

/// How many brokers know that they are not voters.
fn learners(observed: &Observed) -> usize {
    let reports = observed.possible_members().filter_map(|member| member.report.as_ref());
    reports.filter(|report| report.role == Role::Learner).count()
}

fn quorum(voters: usize) -> u32 {
    u32::try_from(voters).unwrap_or(u32::MAX)
}

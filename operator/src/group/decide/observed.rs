//! The observed state of one broker group. Plain data, filled in from real or simulated brokers.

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use mainstay_crds::{BrokerGroupStatus, actions::GroupActions, cluster::SpecMode, group::Addresses};
pub use mainstay_record::{DiskState, Epoch, Mode, Moment, NodeId, Role};

use super::{lost_nodes::Stranded, pod_failure::FailureEvent, volumes::OutdatedClaim};

/// The number of members and the replication mode of a group. A single member always counts as `Raft`: the quorums are
/// the same in every mode, and it elects itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupReplication {
    pub replicas: usize,
    pub mode: Mode,
}

impl GroupReplication {
    /// `min_in_sync` is for mode Sync only.
    pub fn new(kind: SpecMode, replicas: usize, min_in_sync: u32) -> Self {
        let mode = match kind {
            SpecMode::Async if replicas > 1 => Mode::Async,
            SpecMode::Sync if replicas > 1 => Mode::Sync { min_in_sync },
            SpecMode::None | SpecMode::Async | SpecMode::Sync | SpecMode::Raft => Mode::Raft,
        };
        Self { replicas, mode }
    }

    /// The mode as in specs, without its write quorum.
    pub fn kind(self) -> SpecMode {
        match self.mode {
            _ if self.replicas == 1 => SpecMode::None,
            Mode::Async => SpecMode::Async,
            Mode::Sync { .. } => SpecMode::Sync,
            Mode::Raft => SpecMode::Raft,
        }
    }

    /// The mode for people, with its write quorum.
    pub fn describe_mode(self) -> String {
        match self.mode {
            Mode::Sync { min_in_sync } => format!("Sync with minInSync {min_in_sync}"),
            Mode::Async | Mode::Raft => self.kind().to_string(),
        }
    }
}

/// A divergent log tail that a broker has quarantined.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tail {
    pub file: String,
    pub records: u64,
    pub batches: u64,
    pub bytes: u64,
    pub first_index: u64,
    pub last_index: u64,
}

/// Time after which a leader counts a member as not heard.
pub const UNHEARD_AFTER: Duration = Duration::from_secs(2);

/// A broker's response to the rpc `Status`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub node: NodeId,
    pub role: Role,
    pub epoch: Epoch,
    /// The highest epoch in which it voted.
    pub voted_epoch: Epoch,
    /// The highest epoch that it knows.
    pub highest: Epoch,
    /// The leader that it follows, or itself.
    pub leader: Option<NodeId>,
    pub last_epoch: Epoch,
    pub last_index: u64,
    pub persisted_index: u64,
    /// The broker serves, or waits only for the renewal of a short lease.
    pub serving: bool,
    pub writable: bool,
    /// Its own disk, or those of replicas that it needs, have no space for new messages, so the broker refuses them
    /// while it leads.
    pub short_of_space: bool,
    /// If `short_of_space` is because of memory instead: the member whose limit the state has reached.
    pub short_of_memory: Option<String>,
    pub disk: DiskState,
    /// `None` if the broker does not know its free space, or is too old to tell.
    pub disk_use: Option<mainstay_crds::group::DiskUse>,
    /// The broker's version of Mainstay.
    pub version: String,
    /// Version of the membership that it knows.
    pub membership_version: u64,
    /// The kind of mode in that membership, also with a single voter. `None` without a membership.
    pub kind: SpecMode,
    /// How many voters must have an entry before it is committed, in the membership that it knows.
    pub write_quorum: usize,
    /// The voters. Only a leader reports them.
    pub voters: Vec<NodeId>,
    /// New members that a membership change waits for, because they are catching up. Only a leader reports them.
    pub learners: Vec<NodeId>,
    /// The members that the broker has not heard for [`UNHEARD_AFTER`]. Only a leader reports them.
    pub unheard: Vec<NodeId>,
    /// A membership change is in progress. Only a leader reports it.
    pub changing: bool,
    /// Revision of the addresses that the operator has told it, or empty. `None` if it is too old to be told any.
    pub addresses_revision: Option<String>,
    /// Revision of the certificate files that it has loaded for the internal port, or empty. `None` if it is too old.
    pub certificate_revision: Option<String>,
    /// It is new enough to have a port for external clients.
    pub knows_external: bool,
    /// Its log may lack entries that it has acknowledged, so it leads only with the votes of all members.
    pub catching_up: bool,
    /// The broker leads because the previous leader transferred the leadership to it. `None` if it is too old to tell.
    pub handed_over: Option<bool>,
    pub quarantined: Vec<Tail>,
    /// Why it is fenced or not a voter. Empty if there is no problem.
    pub problem: String,
    /// Its own monotonic clock in milliseconds when it answered.
    pub clock_ms: u64,
    /// When the response arrived, by the operator's clock.
    pub received: Moment,
}

/// How far Kubernetes has come with a pod. The texts say what went wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PodState {
    /// There is no node for it yet.
    Unscheduled(String),
    /// Its container is being created.
    Creating,
    Running,
    /// Its container cannot start, or has stopped.
    Failed(String),
}

/// A member's pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pod {
    pub uid: String,
    pub ready: bool,
    /// It is being deleted.
    pub deleting: bool,
    /// It was not made from the newest template.
    pub outdated: bool,
    /// Value of the role label.
    pub role_label: Option<String>,
    /// Whether the group's Service selects it.
    pub routable: bool,
    pub state: PodState,
    /// The node that it was scheduled to.
    pub node: Option<String>,
    /// The zone of that node. Kubernetes tells it since version 1.35.
    pub zone: Option<String>,
}

/// One pod and its broker: the pod if it exists, and the broker's report if it answered this time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedMember {
    pub name: String,
    pub ordinal: usize,
    pub pod: Option<Pod>,
    pub report: Option<Report>,
    /// Its last answer, a few seconds ago at most, was that it refuses the operator's credentials. So it runs, and may
    /// lead.
    pub refuses_credentials: bool,
}

/// Says which of these members refuse the operator's credentials, if any do.
pub fn refusal<'a>(members: impl IntoIterator<Item = &'a ObservedMember>) -> Option<String> {
    let refusing = members.into_iter().filter(|member| member.report.is_none() && member.refuses_credentials);
    let names: Vec<&str> = refusing.map(|member| member.name.as_str()).collect();
    (!names.is_empty()).then(|| format!("the operator's credentials are refused by {}", names.join(", ")))
}

/// One observation of a group.
#[derive(Clone, Debug, PartialEq)]
pub struct Observed {
    /// The members and the mode that the spec asks for.
    pub wanted: GroupReplication,
    /// The addresses that brokers should know. Without them, those of their configuration file are enough.
    pub addresses: Option<Addresses>,
    /// How long a leader must be unavailable before it is replaced.
    pub failover_delay: Duration,
    /// The actions that administrators have requested.
    pub actions: GroupActions,
    /// Every pod that exists, is wanted, or may have a member. Sorted by ordinal.
    pub members: Vec<ObservedMember>,
    /// The volume claims that are being deleted, or do not have the storage class of the StatefulSet.
    pub outdated_claims: Vec<OutdatedClaim>,
    /// An event that may say why a pod does not run.
    pub failure: Option<FailureEvent>,
    /// The pods whose node did not work when it was last read.
    pub stranded: Vec<Stranded>,
    /// Status of the `BrokerGroup` as it was last read or written.
    pub recorded: BrokerGroupStatus,
    pub generation: Option<i64>,
    /// Time for timestamps in the status. No decision depends on it.
    pub wall_clock: Timestamp,
}

impl Observed {
    pub fn member(&self, name: &str) -> Option<&ObservedMember> {
        self.members.iter().find(|member| member.name == name)
    }

    /// Whether an administrator has fenced this pod. Its broker may still run.
    pub fn is_fenced(&self, name: &str) -> bool {
        self.actions.fenced.iter().any(|fenced| fenced == name)
    }

    /// Whether the spec asks for this pod. Otherwise, it leaves.
    pub fn is_wanted(&self, member: &ObservedMember) -> bool {
        member.ordinal < self.wanted.replicas
    }

    pub fn wanted_members(&self) -> impl Iterator<Item = &ObservedMember> {
        self.members.iter().filter(move |member| self.is_wanted(member))
    }

    pub fn leaving_members(&self) -> impl Iterator<Item = &ObservedMember> {
        self.members.iter().filter(move |member| !self.is_wanted(member))
    }

    /// How many pods may have a member. Others wait to be added, or were removed. In a new group, every pod may.
    pub fn member_pods(&self) -> usize {
        let all = self.members.last().map_or(0, |member| member.ordinal + 1);
        self.recorded.possible_members().map_or(all, |pods| pods as usize)
    }

    /// The pods that may have a member.
    pub fn possible_members(&self) -> impl Iterator<Item = &ObservedMember> {
        let pods = self.member_pods();
        self.members.iter().filter(move |member| member.ordinal < pods)
    }

    /// The node behind a pod: the one that answers, or else the one that last did.
    pub fn node_of(&self, member: &ObservedMember) -> Option<NodeId> {
        if let Some(report) = &member.report {
            return Some(report.node);
        }
        let known = self.recorded.members.iter().find(|old| old.pod == member.name)?;
        known.node_id.as_deref()?.parse().ok()
    }

    pub fn reports(&self) -> impl Iterator<Item = (&ObservedMember, &Report)> {
        self.members.iter().filter_map(|member| member.report.as_ref().map(|report| (member, report)))
    }

    /// Version of the recorded forced membership, or 0.
    pub fn forced_version(&self) -> u64 {
        self.recorded.membership.as_ref().map_or(0, |forced| u64::try_from(forced.version).unwrap_or(0))
    }

    /// Epoch of the newest recorded election order, or 0.
    pub fn ordered_epoch(&self) -> u64 {
        self.recorded.order.as_ref().map_or(0, |order| u64::try_from(order.epoch).unwrap_or(0))
    }
}

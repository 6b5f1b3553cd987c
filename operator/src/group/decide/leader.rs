//! Finds the group's leader and decides whether it is healthy.
//!
//! A leader that does not answer the operator may still work. So the operator replaces it only when its followers do
//! not hear it either, or when it has not answered for too long although they report it.
//! In Async mode, where a promotion would depose it, the second reason does not count while all others report it.

use std::time::Duration;

use super::{
    election,
    memory::Memory,
    observed::{Epoch, GroupReplication, Mode, Moment, NodeId, Observed, Role},
    voters::VotingMembers,
};

/// How long a leader that does not answer is left alone because its followers report it.
pub const FOLLOWER_REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a leader may be without a quorum before it is replaced. A new leader, or one whose followers have just
/// restarted, needs some time.
pub const NO_QUORUM_TIMEOUT: Duration = Duration::from_millis(1500);

/// A leader that answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leader<'a> {
    pub member: &'a str,
    pub node: NodeId,
    pub epoch: Epoch,
    pub last_index: u64,
    pub serving: bool,
    pub writable: bool,
    /// For the status only. A full disk causes neither an election nor a restart.
    pub short_of_space: bool,
    pub short_of_memory: Option<&'a str>,
}

/// State of the group's leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leadership<'a> {
    /// The leader answers and leads.
    Healthy(Leader<'a>),
    /// The leader does not answer the operator, but followers report that they hear it.
    ReportedByFollowers,
    /// The leader answers, but it cannot commit and has no followers. In Async mode: another replica may be promoted in
    /// a higher epoch.
    WithoutQuorum(Leader<'a>),
    /// No leader answers, and no follower reports one.
    Absent,
}

impl<'a> Leadership<'a> {
    pub fn healthy(self) -> Option<Leader<'a>> {
        if let Leadership::Healthy(leader) = self { Some(leader) } else { None }
    }
}

/// The leader with the highest epoch among the brokers that answer, healthy or not.
pub fn newest_leader(observed: &Observed) -> Option<Leader<'_>> {
    observed
        .reports()
        .filter(|(_, report)| report.role == Role::Leader)
        .max_by_key(|(_, report)| report.epoch)
        .map(|(member, report)| Leader {
            member: &member.name,
            node: report.node,
            epoch: report.epoch,
            last_index: report.last_index,
            serving: report.serving,
            writable: report.writable,
            short_of_space: report.short_of_space,
            short_of_memory: report.short_of_memory.as_deref(),
        })
}

fn has_follower(observed: &Observed, node: NodeId) -> bool {
    observed.reports().any(|(_, report)| report.node != node && report.leader == Some(node))
}

/// Whether the only member that does not answer is a leader that all other voters hear.
pub fn is_heard_by_all_others(observed: &Observed, voters: &VotingMembers) -> bool {
    let voting = observed.reports().filter(|(_, report)| voters.includes(report));
    let mut heard = voting.map(|(_, report)| report.leader);
    let Some(Some(leader)) = heard.next() else { return false };
    heard.all(|other| other == Some(leader))
        && observed.reports().all(|(_, report)| report.node != leader)
        && observed.possible_members().filter(|member| member.report.is_none()).count() == 1
}

/// The state of the leadership in this observation. How long it has lasted is in the memory.
pub fn leadership<'a>(observed: &'a Observed, memory: &Memory, now: Moment) -> Leadership<'a> {
    if let Some(leader) = newest_leader(observed) {
        // While an order for a higher epoch is valid, another replica may be promoted, so this leader must get no
        // lease. Once the order has expired without effect, the leader is healthy again.
        let GroupReplication { replicas, mode } = memory.voters.replication;
        let superseded = mode == Mode::Async
            && leader.epoch.number < observed.ordered_epoch()
            && election::order_may_be_valid(observed, memory, now);
        // These leaders commit without followers.
        let commits_alone = replicas == 1 || mode == Mode::Async;
        let followed = leader.writable || has_follower(observed, leader.node);
        return if (commits_alone || followed) && !superseded {
            Leadership::Healthy(leader)
        } else {
            Leadership::WithoutQuorum(leader)
        };
    }
    let unreachable = |node: NodeId| observed.reports().all(|(_, report)| report.node != node);
    if observed.reports().any(|(_, report)| report.leader.is_some_and(unreachable)) {
        Leadership::ReportedByFollowers
    } else {
        Leadership::Absent
    }
}

/// How long the group must have been without a healthy leader before the operator orders an election.
pub fn election_delay(observed: &Observed, memory: &Memory, leadership: Leadership<'_>) -> Duration {
    // A group that never had a leader has none to wait for.
    if memory.leader.is_none() && observed.recorded.leader.is_none() {
        return Duration::ZERO;
    }
    match leadership {
        Leadership::ReportedByFollowers => observed.failover_delay.max(FOLLOWER_REPORT_TIMEOUT),
        Leadership::WithoutQuorum(_) => observed.failover_delay.max(NO_QUORUM_TIMEOUT),
        Leadership::Healthy(_) | Leadership::Absent => observed.failover_delay,
    }
}

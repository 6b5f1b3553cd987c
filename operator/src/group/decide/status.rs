//! The status of the `BrokerGroup`: leader, members and conditions. Transition times come from the recorded status, so
//! the same observation always gives the same status.

use k8s_openapi::{
    apimachinery::pkg::apis::meta::v1::{Condition, Time},
    jiff::Timestamp,
};
use mainstay_crds::{
    BrokerGroupStatus,
    condition::{self, reason},
    group::{MemberStatus, QuarantinedTail},
};

use super::{
    failover_ready::failover_ready,
    leader::{Leader, Leadership},
    lost_nodes,
    observed::{DiskState, Observed, ObservedMember, Report, Role, refusal},
    pod_failure, scaling, unknown,
    voters::VotingMembers,
};

/// The reason for which the group waits.
#[derive(Clone, Copy, Debug, Default)]
pub struct Waits<'a> {
    /// Why no leader can be elected.
    pub election: Option<&'a str>,
    /// Why a new node does not replace a lost one yet.
    pub replacement: &'a str,
    /// Why the members are not those that the spec asks for.
    pub scaling: Option<&'a str>,
    /// The pod whose eviction is delayed.
    pub eviction: Option<&'a str>,
    /// Why some volumes have another storage class.
    pub volumes: Option<&'a str>,
    /// The pods whose node does not work, and the way out.
    pub stranded: Option<&'a str>,
}

/// A condition without its transition time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConditionUpdate {
    pub type_: &'static str,
    /// If `false`, the reason decides between `False` and `Unknown`.
    pub status: bool,
    pub reason: String,
    pub message: String,
}

impl ConditionUpdate {
    pub fn new(type_: &'static str, status: bool, reason: &str, message: impl Into<String>) -> Self {
        Self { type_, status, reason: reason.to_owned(), message: message.into() }
    }
}

/// Turns the updates into the conditions of any kind of object, and adds the one that kstatus needs. A condition whose
/// status has not changed keeps its recorded transition time.
pub fn conditions(
    mut updates: Vec<ConditionUpdate>,
    recorded: &[Condition],
    generation: Option<i64>,
    wall_clock: Timestamp,
) -> Vec<Condition> {
    if let Some(ready) = updates.iter().find(|update| update.type_ == condition::READY && !update.status) {
        let type_ = condition::reconciling_or_stalled(&ready.reason);
        let for_kstatus = ConditionUpdate { type_, status: true, ..ready.clone() };
        updates.push(for_kstatus);
    }
    updates
        .into_iter()
        .map(|update| {
            let status = if update.status { "True" } else { condition::false_or_unknown(&update.reason) };
            let since = recorded
                .iter()
                .find(|old| old.type_ == update.type_ && old.status == status)
                .map_or(Time(wall_clock), |old| old.last_transition_time.clone());
            Condition {
                type_: update.type_.to_owned(),
                status: status.to_owned(),
                reason: update.reason,
                message: update.message,
                last_transition_time: since,
                observed_generation: generation,
            }
        })
        .collect()
}

/// Builds the status. `order`, `membership`, `member_pods` and `last_failover` are copied from the recorded status.
pub fn build(
    observed: &Observed,
    leadership: Leadership<'_>,
    voters: &VotingMembers,
    waits: Waits<'_>,
) -> BrokerGroupStatus {
    let leader = leadership.healthy();
    let recorded = &observed.recorded;
    let quarantined = quarantined(observed);
    let writable = writable(observed, leadership, voters, waits.election);
    let is_writable = writable.status;
    let mut updates =
        vec![ready(observed, voters, leader, waits), writable, failover_ready(observed, voters, leader)];
    unknown::doubt_missing_leader(observed, leadership, voters, &mut updates);
    if !quarantined.is_empty() {
        let records: i64 = quarantined.iter().map(|tail| tail.records).sum();
        let message =
            format!("{records} records of former leaders are in {} quarantine files", quarantined.len());
        updates.push(ConditionUpdate::new(condition::QUARANTINED, true, reason::TAIL_PUT_ASIDE, message));
    }
    BrokerGroupStatus {
        observed_generation: observed.generation,
        order: recorded.order.clone(),
        membership: recorded.membership.clone(),
        voters: voters.record().or_else(|| recorded.voters.clone()),
        member_pods: recorded.member_pods,
        leader: leader.map(|leader| leader.member.to_owned()).or_else(|| recorded.leader.clone()),
        leader_node_id: leader
            .map(|leader| leader.node.to_string())
            .or_else(|| recorded.leader_node_id.clone()),
        epoch: leader.map(|leader| signed(leader.epoch.number)).or(recorded.epoch),
        writable: is_writable,
        members: members(observed, leader, waits),
        last_failover: recorded.last_failover.clone(),
        quarantined,
        conditions: conditions(updates, &recorded.conditions, observed.generation, observed.wall_clock),
    }
}

/// Whether two statuses differ at most in numbers that change all the time: the members' logs and disks, and the
/// progress in the texts about their problems.
pub fn equal_except_progress(a: &BrokerGroupStatus, b: &BrokerGroupStatus) -> bool {
    let without_progress = |status: &BrokerGroupStatus| {
        let mut status = status.clone();
        for member in &mut status.members {
            member.persisted_index = None;
            member.lag = None;
            member.disk = None;
            let problem = member.problem.take();
            member.problem = problem.map(|text| text.replace(|c: char| c.is_ascii_digit(), ""));
        }
        status
    };
    without_progress(a) == without_progress(b)
}

fn ready(
    observed: &Observed,
    voters: &VotingMembers,
    leader: Option<Leader<'_>>,
    waits: Waits<'_>,
) -> ConditionUpdate {
    let no = |reason, message: String| ConditionUpdate::new(condition::READY, false, reason, message);
    let all = observed.wanted_members().count();
    let unready = observed.wanted_members().filter(|m| m.pod.as_ref().is_none_or(|pod| !pod.ready));
    let unready: Vec<&ObservedMember> = unready.collect();
    // No alert fires for a fence, so it must not hide the fault of another broker.
    let are_others_ready = unready.iter().all(|member| observed.is_fenced(&member.name));
    let name = |member: &ObservedMember| match member
        .pod
        .as_ref()
        .filter(|pod| pod.deleting)
        .and_then(|pod| pod.node.as_ref())
    {
        Some(node) => format!("{} (terminating on node {node})", member.name),
        None => member.name.clone(),
    };
    let unready: Vec<String> = unready.into_iter().map(name).collect();
    let counts = format!("{} of {all} brokers are ready", all - unready.len());
    if let Some(why) = fenced(observed).filter(|_| are_others_ready) {
        return no(reason::FENCED, format!("{counts}; {why}"));
    }
    if let Some(why) = waits.stranded.map(str::to_owned).or_else(|| pod_failure::explain(observed)) {
        return no(reason::BROKERS_NOT_READY, format!("{counts}; {why}"));
    }
    if let Some(refusal) = refusal(&observed.members) {
        return no(reason::UNAUTHENTICATED, refusal);
    }
    if leader.is_none_or(|leader| !leader.serving) {
        return no(reason::NO_LEADER, "no leader is serving".to_owned());
    }
    if let Some(why) = waits.scaling {
        return no(reason::SCALING, format!("the members are not those of the spec yet: {why}"));
    }
    if !unready.is_empty() {
        return no(reason::BROKERS_NOT_READY, format!("{counts}, but not {}", unready.join(", ")));
    }
    if leader.is_some_and(|leader| !scaling::is_confirmed(observed, leader, voters)) {
        return no(reason::SCALING, "the leader has not confirmed the last change of the members".to_owned());
    }
    let outdated = |member: &&ObservedMember| member.pod.as_ref().is_some_and(|pod| pod.outdated);
    let old = observed.wanted_members().filter(outdated).count();
    let restarts =
        (old > 0).then(|| format!("{old} of {all} brokers run an outdated version or configuration"));
    let moves = waits.volumes.map(|why| (reason::MOVING_VOLUMES, why.to_owned()));
    if let Some((reason, mut message)) = moves.or(restarts.map(|why| (reason::ROLLING_OUT, why))) {
        if let Some(pod) = waits.eviction {
            message += &format!("; {pod} cannot be evicted, perhaps because of a PodDisruptionBudget");
        }
        return no(reason, message);
    }
    ConditionUpdate::new(condition::READY, true, reason::AS_EXPECTED, format!("{all} brokers are ready"))
}

/// Names the members that an administrator has fenced.
fn fenced(observed: &Observed) -> Option<String> {
    let describe = |name: &String| match observed.member(name) {
        None => format!("{name} is to be fenced, but there is no such broker"),
        Some(ObservedMember { report: Some(_), .. }) => {
            format!("{name} is to be fenced, but its broker still runs")
        }
        Some(_) => format!("{name} is fenced"),
    };
    let fenced: Vec<_> = observed.actions.fenced.iter().map(describe).collect();
    (!fenced.is_empty()).then(|| fenced.join(", "))
}

fn writable(
    observed: &Observed,
    leadership: Leadership<'_>,
    voters: &VotingMembers,
    blocked: Option<&str>,
) -> ConditionUpdate {
    let no = |reason, message: &str| ConditionUpdate::new(condition::WRITABLE, false, reason, message);
    match (leadership, blocked) {
        (Leadership::Healthy(leader), _) if leader.serving && leader.writable => {
            match resource_problem(observed, leader, voters) {
                Some((reason, message)) => no(reason, &message),
                None => {
                    let message = "the leader can commit";
                    ConditionUpdate::new(condition::WRITABLE, true, reason::AS_EXPECTED, message)
                }
            }
        }
        (Leadership::Healthy(_), _) => {
            no(reason::NO_WRITE_QUORUM, "the leader does not reach enough replicas to commit")
        }
        (_, Some(why)) => no(reason::ELECTION_BLOCKED, why),
        _ => no(reason::NO_LEADER, "there is no healthy leader"),
    }
}

/// Why the group takes no new messages although the leader hears enough followers: disks hang or are full, or memory is.
fn resource_problem(
    observed: &Observed,
    leader: Leader<'_>,
    voters: &VotingMembers,
) -> Option<(&'static str, String)> {
    let answering = || observed.reports().filter(|(_, report)| voters.includes(report));
    let with = |disk: DiskState| -> Vec<&str> {
        answering()
            .filter(|(_, report)| report.disk == disk)
            .map(|(member, _)| member.name.as_str())
            .collect()
    };
    let hung = with(DiskState::Hung);
    let can_write = answering().count() - hung.len();
    if hung.contains(&leader.member) || (!hung.is_empty() && can_write < voters.write_quorum()) {
        let message = format!("the disk of {} does not answer", hung.join(", "));
        return Some((reason::DISK_HUNG, message));
    }
    if let Some(member) = leader.short_of_memory {
        let message = format!(
            "not enough memory on {member}: {} refuses new messages until old ones are deleted or the limit is raised",
            leader.member
        );
        return Some((reason::NOT_ENOUGH_MEMORY, message));
    }
    if !leader.short_of_space {
        return None;
    }
    let mut full = with(DiskState::Full);
    if full.is_empty() {
        full.push(leader.member);
    }
    let message = format!(
        "not enough disk space on {}: {} refuses new messages until old ones are deleted or the volume grows",
        full.join(", "),
        leader.member
    );
    Some((reason::NOT_ENOUGH_DISK_SPACE, message))
}

fn members(observed: &Observed, leader: Option<Leader<'_>>, waits: Waits<'_>) -> Vec<MemberStatus> {
    observed
        .members
        .iter()
        .map(|member| {
            let ready = member.pod.as_ref().is_some_and(|pod| pod.ready);
            let Some(report) = &member.report else {
                let (role, problem) = if member.refuses_credentials {
                    ("Unauthenticated", Some("it refuses the operator's credentials"))
                } else if observed.is_fenced(&member.name) {
                    ("Fenced", Some("an administrator has fenced it"))
                } else {
                    ("Unreachable", None)
                };
                let recorded = observed.recorded.members.iter().find(|old| old.pod == member.name);
                return MemberStatus {
                    pod: member.name.clone(),
                    node_id: observed.node_of(member).map(|node| node.to_string()),
                    role: role.to_owned(),
                    ready,
                    followed_epoch: recorded.and_then(|old| old.followed_epoch.clone()),
                    problem: problem.map(str::to_owned),
                    ..MemberStatus::default()
                };
            };
            MemberStatus {
                pod: member.name.clone(),
                node_id: Some(report.node.to_string()),
                role: report.role.to_string(),
                ready,
                epoch: Some(signed(report.epoch.number)),
                followed_epoch: lost_nodes::followed_epoch(report),
                persisted_index: Some(signed(report.persisted_index)),
                lag: leader.map(|leader| signed(leader.last_index.saturating_sub(report.persisted_index))),
                version: Some(report.version.clone()).filter(|version| !version.is_empty()),
                disk: report.disk_use,
                problem: problem(report, observed.is_wanted(member), waits),
            }
        })
        .collect()
}

/// The problem that the broker reports. For a node that is not a member, also why it does not become one.
fn problem(report: &Report, is_wanted: bool, waits: Waits<'_>) -> Option<String> {
    let reported = match report.disk {
        _ if !report.problem.is_empty() => Some(report.problem.clone()),
        DiskState::Full => Some("its disk has no space for new messages".to_owned()),
        DiskState::Working | DiskState::Hung => None,
    };
    if report.role != Role::Learner {
        return reported;
    }
    let reported = reported.unwrap_or_else(|| "this node is not a member".to_owned());
    let why = waits.scaling.unwrap_or(waits.replacement);
    Some(if is_wanted {
        format!("{reported}; it does not become a member yet: {why}")
    } else {
        format!("{reported}; its pod is not needed any more")
    })
}

/// The quarantined tails that brokers report. Those of silent brokers are copied from the recorded status.
fn quarantined(observed: &Observed) -> Vec<QuarantinedTail> {
    let mut tails = Vec::new();
    for member in &observed.members {
        match &member.report {
            None => tails
                .extend(observed.recorded.quarantined.iter().filter(|old| old.pod == member.name).cloned()),
            Some(report) => tails.extend(report.quarantined.iter().map(|tail| QuarantinedTail {
                pod: member.name.clone(),
                file: tail.file.clone(),
                records: signed(tail.records),
                batches: signed(tail.batches),
                bytes: signed(tail.bytes),
                first_index: signed(tail.first_index),
                last_index: signed(tail.last_index),
            })),
        }
    }
    tails
}

/// Kubernetes objects have only signed integers.
pub fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

//! The status of a `BrokerCluster`: a summary of its groups, and whether its spec is in force. Pure.

use k8s_openapi::{apimachinery::pkg::apis::meta::v1::Condition, jiff::Timestamp};
use mainstay_crds::{
    BrokerClusterStatus, BrokerGroupStatus,
    cluster::{GroupSummary, SpecMode},
    condition::{self, reason},
    group::Departure,
};

use crate::{
    group::{
        decide::{
            observed::ObservedMember,
            status::{ConditionUpdate, conditions},
        },
        reconciler::Observation,
    },
    names,
};

/// Why the spec is not in force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpecRefusal {
    pub reason: &'static str,
    pub message: String,
}

/// One group as it was last observed.
#[derive(Clone, Debug)]
pub struct ObservedGroup {
    pub id: i32,
    pub name: String,
    pub mode: SpecMode,
    pub replicas: i32,
    pub external_address: Option<String>,
    pub observation: Option<Observation>,
    /// Pods and members have not been compared with the newest spec yet.
    pub is_outdated: bool,
}

impl ObservedGroup {
    /// The number of pods that exist.
    fn pods(&self) -> i32 {
        let members = self.observation.iter().flat_map(|observation| &observation.observed.members);
        count(members.filter(|member| member.pod.is_some()))
    }

    /// The number of ready pods among those that the spec asks for.
    fn ready_pods(&self) -> i32 {
        let wanted = self.observation.iter().flat_map(|observation| observation.observed.wanted_members());
        count(wanted.filter(|member| member.pod.as_ref().is_some_and(|pod| pod.ready)))
    }

    /// The replication mode in force.
    fn mode(&self) -> SpecMode {
        let voters = self.status().and_then(|status| status.voters.as_ref());
        voters.map_or(self.mode, |voters| voters.mode)
    }

    fn status(&self) -> Option<&BrokerGroupStatus> {
        self.observation.as_ref().map(|observation| &observation.status)
    }

    pub fn is_ready(&self) -> bool {
        self.condition(condition::READY).is_some_and(|condition| condition.status == "True")
    }

    fn condition(&self, type_: &str) -> Option<&Condition> {
        self.status()?.conditions.iter().find(|condition| condition.type_ == type_)
    }
}

fn count<'a>(members: impl Iterator<Item = &'a ObservedMember>) -> i32 {
    i32::try_from(members.count()).unwrap_or(i32::MAX)
}

/// The groups that clients find in their routes. The first group's addresses list them; until those are known, all
/// count.
fn routed(groups: &[ObservedGroup]) -> Vec<&ObservedGroup> {
    let first = groups.first().and_then(|group| group.observation.as_ref());
    let addresses = first.and_then(|observation| observation.observed.addresses.as_ref());
    let is_routed = |group: &&ObservedGroup| {
        addresses.is_none_or(|all| {
            let listed = all.groups.get(group.id.unsigned_abs() as usize);
            listed.is_some_and(|listed| matches!(listed.departure, None | Some(Departure::Draining)))
        })
    };
    groups.iter().filter(is_routed).collect()
}

/// Builds the status. Conditions that have not changed keep their transition time from `recorded`. While groups have
/// not been observed, the conditions are unknown, and leaders and counts stay as recorded.
pub fn build(
    cluster: &str,
    generation: Option<i64>,
    groups: &[ObservedGroup],
    refusal: Option<&SpecRefusal>,
    administrator_secret: Option<String>,
    recorded: &BrokerClusterStatus,
    wall_clock: Timestamp,
) -> BrokerClusterStatus {
    let is_observed = !groups.is_empty() && groups.iter().all(|group| group.observation.is_some());
    let summaries: Vec<GroupSummary> = if groups.is_empty() {
        recorded.groups.iter().map(last_known).collect()
    } else {
        groups.iter().map(|group| summary(group, recorded)).collect()
    };
    let ready: i32 = summaries.iter().map(|group| group.ready_members).sum();
    let pods = groups.iter().map(ObservedGroup::pods).min().filter(|_| is_observed);
    let routed = routed(groups);
    let all: i32 = summaries.iter().map(|group| group.members).sum();
    let mut updates = vec![
        ready_condition(groups, refusal),
        all_groups(condition::WRITABLE, &routed),
        all_groups(condition::FAILOVER_READY, &routed),
    ];
    let quarantined = groups.iter().find_map(|group| group.condition(condition::QUARANTINED));
    if let Some(quarantined) = quarantined {
        updates.push(ConditionUpdate::new(
            condition::QUARANTINED,
            true,
            reason::TAIL_PUT_ASIDE,
            quarantined.message.clone(),
        ));
    }
    BrokerClusterStatus {
        observed_generation: generation,
        mode: groups.first().map(|group| group.mode().to_string()).or_else(|| recorded.mode.clone()),
        replicas: pods.unwrap_or(recorded.replicas),
        selector: names::cluster_selector(cluster),
        brokers: if is_observed { format!("{ready}/{all}") } else { format!("?/{all}") },
        leaders: summaries
            .iter()
            .map(|group| group.leader.as_deref().unwrap_or("-"))
            .collect::<Vec<_>>()
            .join(","),
        administrator_secret,
        groups: summaries,
        conditions: conditions(updates, &recorded.conditions, generation, wall_clock),
    }
}

fn last_known(recorded: &GroupSummary) -> GroupSummary {
    GroupSummary { writable: false, ..recorded.clone() }
}

fn summary(group: &ObservedGroup, recorded: &BrokerClusterStatus) -> GroupSummary {
    let status = group.status();
    if let Some(old) = recorded.groups.iter().find(|old| status.is_none() && old.id == group.id) {
        return last_known(old);
    }
    GroupSummary {
        id: group.id,
        name: group.name.clone(),
        leader: status.and_then(|status| status.leader.clone()),
        epoch: status.and_then(|status| status.epoch),
        ready_members: group.ready_pods(),
        members: group.replicas,
        writable: status.is_some_and(|status| status.writable),
        external_address: group.external_address.clone(),
    }
}

fn ready_condition(groups: &[ObservedGroup], refusal: Option<&SpecRefusal>) -> ConditionUpdate {
    match refusal {
        Some(refusal) => {
            ConditionUpdate::new(condition::READY, false, refusal.reason, refusal.message.clone())
        }
        None => match groups.iter().find(|group| group.is_outdated && group.observation.is_some()) {
            Some(group) => {
                let message =
                    format!("{}: brokers may still run an outdated version or configuration", group.name);
                ConditionUpdate::new(condition::READY, false, reason::ROLLING_OUT, message)
            }
            None => all_groups(condition::READY, &groups.iter().collect::<Vec<_>>()),
        },
    }
}

/// True if it is true of every group. Otherwise as in the first group where it is false, or else unknown. A fence
/// comes last, because it is no fault.
fn all_groups(type_: &'static str, groups: &[&ObservedGroup]) -> ConditionUpdate {
    let no = |reason: &str, message: String| ConditionUpdate::new(type_, false, reason, message);
    if groups.is_empty() {
        return no(reason::NOT_OBSERVED, "no broker group has been observed yet".to_owned());
    }
    let not_true = groups.iter().filter_map(|group| match group.condition(type_) {
        Some(condition) if condition.status == "True" => None,
        Some(condition) => Some(no(&condition.reason, format!("{}: {}", group.name, condition.message))),
        None => Some(no(reason::NOT_OBSERVED, format!("{} has not been observed yet", group.name))),
    });
    let rank = |update: &ConditionUpdate| {
        (update.reason == reason::FENCED, condition::false_or_unknown(&update.reason) != "False")
    };
    not_true.min_by_key(rank).unwrap_or_else(|| {
        ConditionUpdate::new(type_, true, reason::AS_EXPECTED, "true of every broker group")
    })
}

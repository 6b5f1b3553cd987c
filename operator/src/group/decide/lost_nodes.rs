//! Brokers whose Kubernetes node is lost. A node counts as lost only if the Node is deleted, or has the taint
//! `out-of-service`. Kubernetes then removes the pod by itself, and a volume on the network follows the new pod. A
//! local volume cannot, so its claim is deleted here. The pod gets an empty volume, and [`super::membership`] replaces
//! the replica.
//!
//! Invariant: a claim is deleted only while all other members are healthy voters and have every acknowledged message
//! that the volume may have. The new replica is no such member until it has caught up, so volumes go one at a time.

use std::{collections::BTreeSet, time::Duration};

use mainstay_crds::actions::Activity;
use mainstay_planted::{Fault, planted};

use super::{
    action::GroupAction,
    forced_membership,
    leader::{self, Leader},
    memory::Memory,
    observed::{Epoch, Moment, Observed, ObservedMember, Pod, PodState, Report, Role},
    rollout, scaling,
    volumes::ClaimState,
};
use crate::names;

/// The taint by which an administrator or a cloud says that a node is switched off.
pub const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
/// How long the group must have done without a volume before it is given up. A Node may be registered again at once.
pub const GIVE_UP_DELAY: Duration = Duration::from_secs(10);
/// How long a broker must be silent before the status suspects a node that the operator may not read.
const SUSPICION_DELAY: Duration = Duration::from_secs(60);

/// Asks for the node of a pod whose broker does not answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeQuery {
    pub member: String,
    pub pod_uid: String,
    /// `None` if the pod cannot be scheduled. The question is then about the node that its volume is bound to.
    pub node: Option<String>,
}

/// The answer to a query. There is none if the node works, or if the volume is bound to no node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stranded {
    pub query: NodeQuery,
    /// For the commands in the status.
    pub namespace: String,
    pub finding: Finding,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The node of the pod or of its volume does not answer, but may return.
    NotReady { node: String },
    /// The pod is still on a lost node.
    PodLost { node: String },
    /// The pod waits for a volume on a lost node. `claim_version` is the resource version of its claim.
    VolumeLost { node: String, claim_version: String },
    /// The operator has no right to read nodes and volumes.
    Forbidden,
}

/// The facts about volumes that the recorded status does not have, or not yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Evidence {
    /// The members whose last answer named quarantined messages.
    with_quarantine: BTreeSet<String>,
    candidate: Option<DispensableVolume>,
}

/// The epoch of the leader whose log contains this broker's whole log, for the status. `None` if the broker may lead.
pub(super) fn followed_epoch(report: &Report) -> Option<String> {
    (report.role == Role::Follower).then(|| epoch_text(report.last_epoch))
}

/// Two leaders may have the same number, so the text has the candidate, too.
fn epoch_text(epoch: Epoch) -> String {
    format!("{}.{:x}", epoch.number, epoch.candidate)
}

/// A lost volume that has been dispensable since `since`, all the time under the leader of `epoch`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct DispensableVolume {
    query: NodeQuery,
    epoch: Epoch,
    since: Moment,
    /// The leader's last index at that time. The volume has no acknowledged entry after this index.
    last_index: u64,
    is_reported: bool,
}

/// The queries for all pods that may be stranded.
pub fn queries(observed: &Observed) -> Vec<NodeQuery> {
    let query = |member: &ObservedMember| {
        let pod =
            member.pod.as_ref().filter(|pod| member.report.is_none() && (!pod.ready || pod.deleting))?;
        let is_placed = pod.node.is_some() || matches!(pod.state, PodState::Unscheduled(_));
        is_placed.then(|| NodeQuery {
            member: member.name.clone(),
            pod_uid: pod.uid.clone(),
            node: pod.node.clone(),
        })
    };
    observed.wanted_members().filter_map(query).collect()
}

/// Adds the actions that give up a volume. Returns a text that names each stranded pod, its node, and the way out.
pub(super) fn heal(
    observed: &Observed,
    leader: Option<Leader<'_>>,
    memory: &mut Memory,
    now: Moment,
    actions: &mut Vec<GroupAction>,
) -> Option<String> {
    for (member, report) in observed.reports() {
        if report.quarantined.is_empty() {
            memory.evidence.with_quarantine.remove(&member.name);
        } else {
            memory.evidence.with_quarantine.insert(member.name.clone());
        }
    }
    let mut last = memory.evidence.candidate.take();
    // An answer may be about an earlier pod, or about one that has found a node since.
    let current = queries(observed);
    let mut texts = Vec::new();
    for stranded in observed.stranded.iter().filter(|stranded| current.contains(&stranded.query)) {
        let Stranded { query, namespace, finding } = stranded;
        let name = &query.member;
        let Some(pod) = observed.member(name).and_then(|member| member.pod.as_ref()) else { continue };
        let delete_pod = format!("kubectl --namespace {namespace} delete pod {name} --force --wait=false");
        let give_up = format!(
            "kubectl --namespace {namespace} delete pvc {} --wait=false && {delete_pod}",
            names::claim(name)
        );
        let warning = |why: String| {
            format!(
                "the operator keeps the volume, because {why}; \
                 to give it up, with any messages that only it has: {give_up}"
            )
        };
        let place = place(name, pod);
        texts.push(match finding {
            Finding::NotReady { node } => format!(
                "{place} node {node}, which does not answer; if that is switched off for good: \
                 kubectl taint node {node} {OUT_OF_SERVICE}=nodeshutdown:NoExecute"
            ),
            Finding::PodLost { node } => {
                format!(
                    "{place} node {node}, which is lost; if Kubernetes does not remove the pod: {delete_pod}"
                )
            }
            Finding::VolumeLost { node, claim_version } => {
                match dispensable(observed, leader, memory, name) {
                    Ok(leader) => {
                        let mut candidate = DispensableVolume::continued(last.take(), query, leader, now);
                        actions.extend(candidate.give_up(observed, node, claim_version, now));
                        memory.evidence.candidate = Some(candidate);
                        format!("{place} node {node}, which is lost; it gets a new volume")
                    }
                    Err(why) => format!("{place} node {node}, which is lost; {}", warning(why)),
                }
            }
            Finding::Forbidden if memory.silent_for(name, now) < SUSPICION_DELAY => continue,
            Finding::Forbidden => {
                let known = match (&pod.state, &pod.node) {
                    (PodState::Unscheduled(why), _) => format!("{name} cannot be scheduled: {why}"),
                    (state, Some(node)) if pod.deleting || *state == PodState::Running => {
                        format!("{place} node {node}, and does not answer")
                    }
                    _ => continue,
                };
                let way_out = match dispensable(observed, leader, memory, name) {
                    Ok(_) => format!("if the volume is lost with its node: {give_up}"),
                    Err(why) => warning(why),
                };
                format!("{known}; the operator may not read nodes; {way_out}")
            }
        });
    }
    (!texts.is_empty()).then(|| texts.join("; "))
}

/// The words before the name of the node.
fn place(name: &str, pod: &Pod) -> String {
    match &pod.node {
        None => format!("{name} waits for its volume on"),
        Some(_) if pod.deleting => format!("{name} is terminating on"),
        Some(_) => format!("{name} is on"),
    }
}

/// The leader that has every acknowledged message of this member's volume. The error says why the volume stays.
fn dispensable<'a>(
    observed: &'a Observed,
    leader: Option<Leader<'a>>,
    memory: &Memory,
    name: &str,
) -> Result<Leader<'a>, String> {
    let voters = &memory.voters;
    if voters.replication.replicas <= 1 {
        return Err("it is the only replica".to_owned());
    }
    if observed.actions.activity == Activity::Paused || observed.is_fenced(name) {
        return Err("the cluster is paused, or the broker is fenced".to_owned());
    }
    let recorded = &observed.recorded.quarantined;
    if memory.evidence.with_quarantine.contains(name) || recorded.iter().any(|tail| tail.pod == name) {
        return Err("it has quarantined messages".to_owned());
    }
    // A leader that serves has everything that a quorum has acknowledged. If every voter is needed, none serves, but
    // each voter has everything unless it is catching up. A remaining one is elected with its own vote.
    let blocked = leader::newest_leader(observed).filter(|newest| {
        let report = observed.member(newest.member).and_then(|member| member.report.as_ref());
        report.is_some_and(|report| forced_membership::is_only_way(report, voters))
    });
    let serving = leader.filter(|leader| leader.serving && leader.writable);
    let leader = serving.or(blocked).ok_or("no leader can commit")?;
    // If one copy is enough, a former leader may have messages that it has not put into quarantine yet. The status may
    // be old, but a follower of this leader can only have led since by an order, and orders are recorded first.
    let status = observed.recorded.members.iter().find(|member| member.pod == name);
    let has_only_followed = status
        .is_some_and(|status| status.followed_epoch == Some(epoch_text(leader.epoch)))
        && observed.ordered_epoch() <= leader.epoch.number;
    if voters.write_quorum() == 1 && !has_only_followed && !planted(Fault::GiveUpLeadersVolume) {
        return Err("it may have led in mode Async, and have messages that no other replica has".to_owned());
    }
    if !scaling::is_complete(observed, voters) || observed.reports().any(|(_, report)| report.changing) {
        return Err("the members are changing".to_owned());
    }
    let is_healthy = |other: &ObservedMember| {
        // A leader that does not serve is not ready.
        other.pod.as_ref().is_some_and(|pod| (pod.ready || blocked.is_some()) && !pod.deleting)
            && observed
                .outdated_claims
                .iter()
                .all(|claim| claim.member != other.name || claim.state != ClaimState::Deleting)
            && other.report.as_ref().is_some_and(|report| {
                voters.includes(report)
                    && !report.catching_up
                    && report.last_epoch == leader.epoch
                    && rollout::keeps_up(report, leader)
            })
    };
    match observed.wanted_members().find(|other| other.name != name && !is_healthy(other)) {
        Some(other) => Err(format!("{} is not healthy either", other.name)),
        None => Ok(leader),
    }
}

impl DispensableVolume {
    /// The last candidate, unless the pod or the leader has changed.
    fn continued(last: Option<Self>, query: &NodeQuery, leader: Leader<'_>, now: Moment) -> Self {
        let Leader { epoch, last_index, .. } = leader;
        let same = last.filter(|last| last.query == *query && last.epoch == epoch);
        same.unwrap_or_else(|| Self {
            query: query.clone(),
            epoch,
            since: now,
            last_index,
            is_reported: false,
        })
    }

    /// Deletes the claim once every other member has all that the volume may have.
    fn give_up(
        &mut self,
        observed: &Observed,
        node: &str,
        claim_version: &str,
        now: Moment,
    ) -> Vec<GroupAction> {
        let mut reports = observed.wanted_members().filter_map(|member| member.report.as_ref());
        if now.since(self.since) < GIVE_UP_DELAY
            || reports.any(|report| report.persisted_index < self.last_index)
        {
            return Vec::new();
        }
        let member = &self.query.member;
        let mut actions =
            vec![GroupAction::DeleteClaim { member: member.clone(), version: claim_version.to_owned() }];
        if !std::mem::replace(&mut self.is_reported, true) {
            let note = format!(
                "the volume of {member} is lost with node {node}; the other replicas have its messages"
            );
            actions.push(GroupAction::Event { warning: true, reason: "GivingUpVolume", note });
        }
        actions
    }
}

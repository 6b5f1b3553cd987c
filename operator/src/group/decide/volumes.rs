//! Moves brokers to volumes of another storage class, one at a time. The rollout evicts a follower, and its claim is
//! deleted while it stops. Its pod returns with an empty volume, and replaces the old node as if that was lost.
//!
//! Invariant: a claim with a volume is deleted only while all other members are healthy, at least two, and enough to
//! commit, and only if the volume has no quarantined messages.

use super::{
    action::GroupAction,
    leader::Leader,
    memory::Memory,
    observed::{Epoch, Observed, ObservedMember},
    rollout, scaling,
};

/// A volume claim of another storage class, or one that is being deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutdatedClaim {
    pub member: String,
    /// The claim is deleted only if it still has this resource version.
    pub version: String,
    pub state: ClaimState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimState {
    /// It has never had a volume.
    Pending,
    Bound,
    /// Kubernetes removes it as soon as its pod is gone.
    Deleting,
}

/// How often a pod is evicted for the same claim. Something may forbid the deletion of claims.
const MAX_ATTEMPTS: u32 = 3;

/// The last eviction of a pod for its volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    claim: OutdatedClaim,
    pod_uid: String,
    /// The leader's epoch and last index at that time.
    epoch: Epoch,
    last_index: u64,
    attempts: u32,
}

/// The outdated claims of the pods that stay.
fn claims(observed: &Observed) -> impl Iterator<Item = (&ObservedMember, &OutdatedClaim)> {
    observed.wanted_members().filter_map(|member| {
        Some((member, observed.outdated_claims.iter().find(|claim| claim.member == member.name)?))
    })
}

/// Why no volume can be given up now.
fn obstacle(observed: &Observed, memory: &Memory) -> Option<String> {
    let voters = &memory.voters;
    let others = voters.replication.replicas.saturating_sub(1);
    if others < voters.write_quorum().max(2) {
        return Some("a move needs at least 3 replicas, and more than minInSync".to_owned());
    }
    if !scaling::is_complete(observed, voters) {
        return Some("the members change first".to_owned());
    }
    // A former leader may have messages that it has not put into quarantine yet.
    let newest = observed.reports().map(|(_, report)| report.last_epoch).max();
    if let Some((member, _)) = observed.reports().find(|(_, report)| Some(report.last_epoch) != newest) {
        return Some(format!("{} has not caught up", member.name));
    }
    let has_failed = |(member, claim): &(&ObservedMember, &OutdatedClaim)| {
        memory.last_move.as_ref().zip(member.pod.as_ref()).is_some_and(|(last, pod)| {
            last.claim == **claim && last.attempts >= MAX_ATTEMPTS && last.pod_uid != pod.uid
        })
    };
    if let Some((member, _)) = claims(observed).find(has_failed) {
        return Some(format!("the claim of {} could not be deleted; annotate it to try again", member.name));
    }
    let has_only_copy = |member: &&ObservedMember| match &member.report {
        Some(report) => !report.quarantined.is_empty(),
        None => observed.recorded.quarantined.iter().any(|tail| tail.pod == member.name),
    };
    let member = claims(observed).map(|(member, _)| member).find(has_only_copy)?;
    Some(format!("{} has quarantined messages, which nobody else has", member.name))
}

/// Whether the rollout should evict this pod for its volume. A claim that is being deleted goes before all others.
pub(super) fn is_due(observed: &Observed, memory: &Memory, member: &ObservedMember) -> bool {
    let is_own = |(other, _): (&ObservedMember, &OutdatedClaim)| other.name == member.name;
    let deleting = claims(observed).find(|(_, claim)| claim.state == ClaimState::Deleting);
    deleting.map_or_else(|| claims(observed).any(is_own), is_own) && obstacle(observed, memory).is_none()
}

/// Whether the volume would go with the pod, because its claim is being deleted.
pub(super) fn goes_with_pod(observed: &Observed, member: &ObservedMember) -> bool {
    claims(observed).any(|(other, claim)| other.name == member.name && claim.state == ClaimState::Deleting)
}

/// Remembers that the rollout evicts this follower of a healthy group, if its volume may go with it.
pub(super) fn note_eviction(
    observed: &Observed,
    leader: Leader<'_>,
    memory: &mut Memory,
    member: &ObservedMember,
) {
    let claim = observed.outdated_claims.iter().find(|claim| claim.member == member.name);
    let Some((claim, pod)) = claim.zip(member.pod.as_ref()).filter(|_| is_due(observed, memory, member))
    else {
        return;
    };
    let last = memory.last_move.as_ref().filter(|last| last.claim == *claim);
    let attempts = last.map_or(1, |last| last.attempts + u32::from(last.pod_uid != pod.uid));
    let Leader { epoch, last_index, .. } = leader;
    memory.last_move =
        Some(Move { claim: claim.clone(), pod_uid: pod.uid.clone(), epoch, last_index, attempts });
}

/// The next claim to delete.
pub(super) fn next_action(
    observed: &Observed,
    leader: Option<Leader<'_>>,
    memory: &Memory,
) -> Option<GroupAction> {
    let (_, claim) = claims(observed).find(|(member, claim)| match claim.state {
        ClaimState::Pending => true,
        ClaimState::Bound => {
            is_due(observed, memory, member)
                && leader.is_some_and(|leader| is_dispensable(observed, leader, memory, member))
        }
        ClaimState::Deleting => false,
    })?;
    Some(GroupAction::DeleteClaim { member: claim.member.clone(), version: claim.version.clone() })
}

/// Whether this pod stops for its move, under the same leader, and all others have what that leader had then.
fn is_dispensable(observed: &Observed, leader: Leader<'_>, memory: &Memory, member: &ObservedMember) -> bool {
    let Some(eviction) = memory.last_move.as_ref().filter(|eviction| eviction.epoch == leader.epoch) else {
        return false;
    };
    let is_healthy = |other: &ObservedMember| {
        other.pod.as_ref().is_some_and(|pod| pod.ready && !pod.deleting)
            && other.report.as_ref().is_some_and(|report| {
                memory.voters.includes(report)
                    && !report.changing
                    && rollout::keeps_up(report, leader)
                    && report.persisted_index >= eviction.last_index
            })
    };
    member.pod.as_ref().is_some_and(|pod| pod.deleting && pod.uid == eviction.pod_uid)
        && leader.serving
        && leader.writable
        && observed.wanted_members().filter(|other| other.name != member.name).all(is_healthy)
}

/// Says how many volumes still have to move, and why they do not.
pub(super) fn explain(observed: &Observed, memory: &Memory) -> Option<String> {
    let (left, all) = (claims(observed).count(), observed.wanted.replicas);
    (left > 0).then(|| {
        let why = obstacle(observed, memory).unwrap_or_else(|| "they move one after the other".to_owned());
        format!("{left} of {all} claims are deleted or have another storage class: {why}")
    })
}

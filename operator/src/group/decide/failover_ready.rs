//! The condition `FailoverReady` of a `BrokerGroup`.

use mainstay_crds::condition::{self, reason};

use super::{
    leader::Leader,
    observed::{DiskState, Mode, Observed, ObservedMember, Pod, Report},
    status::ConditionUpdate,
    voters::VotingMembers,
};

/// Whether the group would keep all acknowledged messages and stay writable if it lost its leader now, or the leader's
/// node.
pub(super) fn failover_ready(
    observed: &Observed,
    voters: &VotingMembers,
    leader: Option<Leader<'_>>,
) -> ConditionUpdate {
    let no =
        |reason, message: String| ConditionUpdate::new(condition::FAILOVER_READY, false, reason, message);
    if voters.replication.replicas == 1 {
        return no(reason::SINGLE_REPLICA, "there is only one replica".to_owned());
    }
    let Some(leader) = leader else { return no(reason::NO_LEADER, "there is no leader".to_owned()) };
    let others: Vec<(&ObservedMember, &Report)> = observed
        .reports()
        .filter(|(_, report)| report.node != leader.node && voters.includes(report))
        .filter(|(member, _)| !observed.is_fenced(&member.name))
        .collect();
    let needed = match voters.replication.mode {
        Mode::Async => 1,
        Mode::Sync { .. } | Mode::Raft => voters.election_quorum().max(voters.write_quorum()),
    };
    if others.len() < needed {
        let message =
            format!("without the leader {} replicas would be left, but {needed} are needed", others.len());
        return no(reason::TOO_FEW_REPLICAS, message);
    }
    // A replica that receives a snapshot, or that may have lost acknowledged entries, reports that as a problem. Its
    // vote does not count, and it cannot lead.
    let (able, unable): (Vec<_>, Vec<_>) = others
        .into_iter()
        .partition(|(_, report)| report.problem.is_empty() && report.disk != DiskState::Full);
    if able.len() < needed {
        let names: Vec<&str> = unable.iter().map(|(member, _)| member.name.as_str()).collect();
        // The problem itself may contain the progress, which would change the condition all the time.
        let message =
            format!("{} cannot take over yet; the BrokerGroup's list of members says why", names.join(", "));
        return no(reason::FOLLOWERS_NOT_READY, message);
    }
    let shared = |domain, name_of| needed_beside_leader(observed, leader, &able, needed, domain, name_of);
    if let Some(message) = shared("node", |pod| pod.node.as_deref()) {
        return no(reason::SAME_NODE, message);
    }
    if voters.replication.mode == Mode::Async {
        let behind = able.iter().all(|(_, report)| report.persisted_index < leader.last_index);
        if behind {
            let message =
                "no follower has all entries of the leader; a failover would quarantine the rest".to_owned();
            return no(reason::UNSHIPPED_TAIL, message);
        }
    }
    let mut message = format!("{} replicas can take over", able.len());
    // The condition stays true, because many Kubernetes clusters have only one zone.
    if let Some(warning) = shared("zone", |pod| pod.zone.as_deref()) {
        message += &format!(", but {warning}");
    }
    ConditionUpdate::new(condition::FAILOVER_READY, true, reason::AS_EXPECTED, message)
}

/// Reports if too few of the replicas that are `able` to take over would be left without the leader's node or zone.
fn needed_beside_leader(
    observed: &Observed,
    leader: Leader<'_>,
    able: &[(&ObservedMember, &Report)],
    needed: usize,
    domain: &str,
    name_of: fn(&Pod) -> Option<&str>,
) -> Option<String> {
    let name = name_of(observed.member(leader.member)?.pod.as_ref()?)?;
    let beside = able.iter().filter(|(member, _)| member.pod.as_ref().and_then(name_of) == Some(name));
    let beside: Vec<&str> = beside.map(|(member, _)| member.name.as_str()).collect();
    let left = able.len() - beside.len();
    (left < needed).then(|| {
        format!(
            "the leader shares {domain} {name} with {}; without this {domain} {left} other replicas would be left, \
             but {needed} are needed",
            beside.join(", ")
        )
    })
}

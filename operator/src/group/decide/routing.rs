//! Labels that make the group's Service select the leader. Wrong labels only cost time: followers forward requests.
//!
//! Every pod starts as routable. While a leader serves, only its pod stays routable. Without a leader, every pod is
//! routable again, so that clients reach a broker that holds their requests until there is a leader.
//!
//! The other Services select all ready pods. A pod on a node that is cut off is taken out of them early.

use super::{
    action::{FOLLOWER, GroupAction, LEADER},
    leader::{Leader, Leadership},
    memory::{Memory, SILENCE_TOLERANCE},
    observed::{Moment, Observed, ObservedMember},
};

/// The label changes that are due. Pods become routable before others stop being so.
pub fn labels(observed: &Observed, leadership: Leadership<'_>) -> Vec<GroupAction> {
    let serving = leadership.healthy().filter(|leader| leader.serving);
    if serving.is_none() && matches!(leadership, Leadership::Healthy(_) | Leadership::ReportedByFollowers) {
        return Vec::new();
    }
    let mut changes = Vec::new();
    for member in &observed.members {
        let Some(pod) = &member.pod else { continue };
        let leads = serving.map(|leader| leader.member == member.name);
        let role = leads.map(|leads| if leads { LEADER } else { FOLLOWER });
        let routable = leads.unwrap_or(true);
        let role_differs = role.is_some() && role != pod.role_label.as_deref();
        if role_differs || routable != pod.routable {
            changes.push((
                !routable,
                GroupAction::Label { member: member.name.clone(), uid: pod.uid.clone(), role, routable },
            ));
        }
    }
    changes.sort_by_key(|(removes, _)| *removes);
    changes.into_iter().map(|(_, change)| change).collect()
}

/// Marks pods as not ready whose brokers neither the operator nor the leader hears. Kubernetes would send new
/// connections there for most of a minute. A kubelet that reaches the API server takes the mark back.
pub fn withdraw_silent(
    observed: &Observed,
    leader: Option<Leader<'_>>,
    memory: &Memory,
    now: Moment,
) -> Vec<GroupAction> {
    let leader = leader.filter(|leader| leader.serving && leader.writable);
    let Some(report) = leader.and_then(|leader| observed.member(leader.member)?.report.as_ref()) else {
        return Vec::new();
    };
    let withdraw = |member: &ObservedMember| {
        let pod = member.pod.as_ref().filter(|pod| pod.ready && !pod.deleting)?;
        let is_silent = memory.silent_for(&member.name, now) >= SILENCE_TOLERANCE
            && !member.refuses_credentials
            && report.unheard.contains(&observed.node_of(member)?);
        is_silent.then(|| GroupAction::MarkNotReady { member: member.name.clone(), uid: pod.uid.clone() })
    };
    observed.members.iter().filter_map(withdraw).collect()
}

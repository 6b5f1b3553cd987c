//! Replaces a lost replica in groups where every replica is needed to commit (Sync with `minInSync` = `replicas`). The
//! log can commit no membership change any more, so the operator forces a new membership.
//!
//! No message is lost: every remaining replica has all committed entries. The replica that is left out cannot commit
//! anything alone, and the others refuse every leader with an older membership. The rules here guarantee that
//! - a membership is forced only when every pod that may have a member answers, and it leaves out only a node that is
//!   really lost;
//! - its version is higher than every version that any broker knows, and the leader knows the previous one;
//! - a message still needs as many copies as before to be acknowledged;
//! - brokers get only the recorded membership, and each version is recorded once, by compare-and-swap.

use std::time::Duration;

use super::{
    action::GroupAction,
    membership::{NewNode, REQUESTED, check_no_change, lost_node, voters_with},
    memory::Memory,
    observed::{Mode, Moment, NodeId, Observed, Report},
    voters::VotingMembers,
};

/// Time until recording a membership is tried again.
pub const RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// Whether this leader cannot commit, and needs every voter for that. Only then may a membership be forced.
pub(super) fn is_only_way(leader: &Report, voters: &VotingMembers) -> bool {
    let is_sync = matches!(voters.replication.mode, Mode::Sync { .. });
    let all_needed = !leader.voters.is_empty() && leader.write_quorum == leader.voters.len();
    is_sync && all_needed && !leader.writable
}

/// The membership to force, if there is no other way. `leader` is the report of the newest leader, healthy or not. The
/// error says what the new node waits for.
pub(super) fn next(
    observed: &Observed,
    leader: &Report,
    new_node: NewNode,
    memory: &mut Memory,
    now: Moment,
) -> Result<GroupAction, String> {
    if !is_only_way(leader, &memory.voters) {
        return Err("the leader does not serve".to_owned());
    }
    check_no_change(observed, leader)?;
    // A silent pod is needed to commit, too, so nothing is gained before it answers. It may know a newer membership.
    if let Some(silent) = observed.possible_members().find(|member| member.report.is_none()) {
        return Err(format!("every member is needed, and {} does not answer", silent.name));
    }
    let known = observed.reports().map(|(_, report)| report.membership_version).max().unwrap_or(0);
    let newest = known.max(observed.forced_version());
    if leader.membership_version < newest {
        return Err(format!("the leader does not know version {newest} of the members yet"));
    }
    if memory.forced_at.is_some_and(|at| now.since(at) < RETRY_INTERVAL) {
        return Err(REQUESTED.to_owned());
    }
    let lost = lost_node(observed, &leader.voters)?;
    memory.forced_at = Some(now);
    Ok(GroupAction::RecordForcedMembership {
        version: newest.saturating_add(1),
        voters: voters_with(leader, lost, new_node.node),
        min_in_sync: u32::try_from(leader.write_quorum).unwrap_or(u32::MAX),
        reason: new_node.reason(lost),
    })
}

/// Sends the recorded forced membership to every voter in it that does not know it yet.
pub(super) fn send_recorded(observed: &Observed) -> Vec<GroupAction> {
    let version = observed.forced_version();
    let Some(forced) = &observed.recorded.membership else { return Vec::new() };
    // A newer one exists only because all voters had this one. A broker that was removed later may not know it.
    if observed.reports().any(|(_, report)| report.membership_version > version) {
        return Vec::new();
    }
    let voters: Option<Vec<NodeId>> = forced.node_ids.iter().map(|node| node.parse().ok()).collect();
    let (Some(voters), Ok(min_in_sync)) = (voters, u32::try_from(forced.min_in_sync)) else {
        return Vec::new();
    };
    let outdated = |report: &Report| {
        report.role.is_voter() && report.membership_version < version && voters.contains(&report.node)
    };
    observed
        .reports()
        .filter(|(_, report)| outdated(report))
        .map(|(member, _)| GroupAction::SendForcedMembership {
            member: member.name.clone(),
            version,
            voters: voters.clone(),
            min_in_sync,
        })
        .collect()
}

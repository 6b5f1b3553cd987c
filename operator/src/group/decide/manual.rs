//! The requests of administrators to a group: a leadership transfer, or hibernation.

use mainstay_crds::{
    BrokerGroupStatus,
    condition::{FAILOVER_READY, QUARANTINED, READY, WRITABLE, reason::HIBERNATED},
};

use super::{
    GroupDecision, HEALTHY_INTERVAL,
    action::GroupAction,
    leader::{Leader, Leadership},
    memory::Memory,
    observed::{Moment, Observed},
    rollout,
    status::{self, ConditionUpdate, Waits, equal_except_progress, signed},
};

/// Asks the leader of the requested epoch to hand over, as soon as its successor has caught up.
pub(super) fn transfer(
    observed: &Observed,
    leader: Leader<'_>,
    memory: &mut Memory,
    now: Moment,
) -> Option<GroupAction> {
    let wanted = observed.actions.transfer.as_ref()?;
    let successor = observed.member(&wanted.to)?.report.as_ref()?;
    let is_due = wanted.epoch == signed(leader.epoch.number)
        && leader.serving
        && successor.node != leader.node
        && !observed.is_fenced(&wanted.to)
        && memory.voters.includes(successor)
        && rollout::keeps_up(successor, leader);
    is_due.then(|| rollout::request_transfer(leader, successor.node, memory, now)).flatten()
}

/// Forgets the leader, and orders nothing. After the hibernation, an Async group then waits for all its members, since
/// any of them may have the longest log.
pub(super) fn hibernate(observed: &Observed, memory: &Memory, now: Moment) -> GroupDecision {
    let mut status = BrokerGroupStatus {
        leader: None,
        leader_node_id: None,
        ..status::build(observed, Leadership::Absent, &memory.voters, Waits::default())
    };
    let types = [READY, WRITABLE, FAILOVER_READY];
    let updates =
        types.map(|type_| ConditionUpdate::new(type_, false, HIBERNATED, "the cluster is hibernated"));
    let recorded = &observed.recorded;
    let conditions =
        status::conditions(updates.into(), &recorded.conditions, observed.generation, observed.wall_clock);
    status.conditions.retain(|condition| condition.type_ == QUARANTINED);
    status.conditions.splice(..0, conditions);
    let changed =
        (!equal_except_progress(&status, recorded)).then(|| GroupAction::Publish(Box::new(status.clone())));
    // As after a restart of the operator, no replica is promoted until earlier leases have expired.
    let memory = Memory { voters: memory.voters.clone(), ..Memory::new(now) };
    GroupDecision { actions: changed.into_iter().collect(), status, memory, requeue_after: HEALTHY_INTERVAL }
}

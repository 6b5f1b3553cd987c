//! Hand-made observations of groups, and accessors for decisions.

use std::time::Duration;

use k8s_openapi::{apimachinery::pkg::apis::meta::v1::Time, jiff::Timestamp};
use mainstay_crds::{
    BrokerGroupStatus,
    cluster::SpecMode,
    group::{ForcedMembership, OrderKind, RecordedOrder},
};
use mainstay_operator::group::decide::{
    GroupDecision,
    action::GroupAction,
    decide,
    memory::Memory,
    observed::{
        DiskState, Epoch, GroupReplication, Mode, Moment, NodeId, Observed, ObservedMember, Pod, PodState,
        Report, Role,
    },
};

pub(crate) const SYNC: Mode = Mode::Sync { min_in_sync: 2 };

pub(crate) fn at(millis: u64) -> Moment {
    Moment(Duration::from_millis(millis))
}

pub(crate) fn epoch(number: u64, candidate: u64) -> Epoch {
    Epoch { number, candidate }
}

pub(crate) fn node_id(raw: u64) -> NodeId {
    NodeId::new(raw).expect("is not zero")
}

pub(crate) fn report(node: u64, role: Role) -> Report {
    Report {
        node: node_id(node),
        role,
        epoch: epoch(0, 0),
        voted_epoch: epoch(0, 0),
        highest: epoch(0, 0),
        leader: None,
        last_epoch: epoch(0, 0),
        last_index: 0,
        persisted_index: 0,
        serving: false,
        writable: false,
        short_of_space: false,
        short_of_memory: None,
        disk: DiskState::Working,
        membership_version: 1,
        kind: SpecMode::None,
        write_quorum: 1,
        voters: Vec::new(),
        learners: Vec::new(),
        unheard: Vec::new(),
        changing: false,
        certificate_revision: None,
        knows_external: true,
        disk_use: None,
        version: String::new(),
        catching_up: false,
        handed_over: None,
        addresses_revision: None,
        quarantined: Vec::new(),
        problem: String::new(),
        clock_ms: 77_000,
        received: at(0),
    }
}

/// A group whose members have started and which has never had a leader.
pub(crate) fn fresh(mode: Mode, replicas: u64) -> Observed {
    let member = |ordinal: u64| ObservedMember {
        name: format!("orders-0-{ordinal}"),
        ordinal: ordinal as usize,
        pod: Some(Pod {
            uid: format!("uid-{ordinal}"),
            ready: true,
            deleting: false,
            outdated: false,
            role_label: None,
            routable: true,
            state: PodState::Running,
            node: None,
            zone: None,
        }),
        report: Some(report(ordinal + 1, Role::Follower)),
        refuses_credentials: false,
    };
    Observed {
        wanted: GroupReplication { replicas: replicas as usize, mode },
        addresses: None,
        actions: Default::default(),
        failover_delay: Duration::ZERO,
        members: (0..replicas).map(member).collect(),
        outdated_claims: Vec::new(),
        failure: None,
        stranded: Vec::new(),
        recorded: BrokerGroupStatus::default(),
        generation: Some(1),
        wall_clock: Timestamp::UNIX_EPOCH,
    }
}

/// A group whose member `leader` leads epoch `number`. All members have the same log up to index 100.
pub(crate) fn led(mode: Mode, replicas: u64, leader: usize, number: u64) -> Observed {
    let mut observed = fresh(mode, replicas);
    let node = leader as u64 + 1;
    for (ordinal, member) in observed.members.iter_mut().enumerate() {
        let report = member.report.as_mut().expect("answers");
        report.epoch = epoch(number, node);
        report.voted_epoch = report.epoch;
        report.highest = report.epoch;
        report.last_epoch = report.epoch;
        report.last_index = 100;
        report.persisted_index = 100;
        report.leader = Some(node_id(node));
        report.kind = observed.wanted.kind();
        report.write_quorum = mode.write_quorum(replicas as usize);
        if ordinal == leader {
            report.role = Role::Leader;
            report.serving = true;
            report.writable = true;
            report.voters = (1..=replicas).map(node_id).collect();
        }
    }
    observed
}

/// Applies labels, status, orders and forced memberships to the observation, as the executor would.
pub(crate) fn execute(observed: &mut Observed, actions: &[GroupAction]) {
    for action in actions {
        match action {
            GroupAction::Label { member, role, routable, .. } => {
                let member = observed.members.iter_mut().find(|m| m.name == *member).expect("known");
                let pod = member.pod.as_mut().expect("has a pod");
                pod.routable = *routable;
                if let Some(role) = role {
                    pod.role_label = Some((*role).to_owned());
                }
            }
            GroupAction::Publish(status) => {
                let (order, membership) =
                    (observed.recorded.order.clone(), observed.recorded.membership.clone());
                observed.recorded = (**status).clone();
                observed.recorded.order = order;
                observed.recorded.membership = membership;
            }
            GroupAction::Order { epoch, supersedes, member, kind, reason, .. } => {
                assert_eq!(*supersedes, observed.ordered_epoch(), "an order supersedes the recorded one");
                observed.recorded.order = Some(RecordedOrder {
                    epoch: *epoch as i64,
                    member: member.clone(),
                    kind: *kind,
                    reason: reason.clone(),
                    issued_at: Time(observed.wall_clock),
                });
            }
            GroupAction::RecordForcedMembership { version, voters, min_in_sync, reason } => {
                assert!(*version > observed.forced_version(), "a version is used once");
                observed.recorded.membership = Some(ForcedMembership {
                    version: *version as i64,
                    node_ids: voters.iter().map(ToString::to_string).collect(),
                    min_in_sync: *min_in_sync as i32,
                    reason: reason.clone(),
                    at: Time(observed.wall_clock),
                });
            }
            _ => {}
        }
    }
}

/// A healthy group whose labels and status are up to date.
pub(crate) fn converged(mode: Mode, replicas: u64) -> (Observed, Memory) {
    let mut observed = led(mode, replicas, 0, 1);
    let mut memory = Memory::new(at(0));
    for round in 0..3 {
        let decision = decide(&observed, &memory, at(round * 1000));
        execute(&mut observed, &decision.actions);
        memory = decision.memory;
    }
    (observed, memory)
}

/// Stops a member. The others do not hear it any more.
pub(crate) fn stop(observed: &mut Observed, ordinal: usize) {
    let node = observed.members[ordinal].report.take().expect("answered").node;
    observed.members[ordinal].pod = None;
    for member in &mut observed.members {
        if let Some(report) = member.report.as_mut().filter(|report| report.leader == Some(node)) {
            report.leader = None;
        }
    }
}

pub(crate) fn orders(decision: &GroupDecision) -> Vec<(u64, String, OrderKind)> {
    decision
        .actions
        .iter()
        .filter_map(|action| match action {
            GroupAction::Order { epoch, member, kind, .. } => Some((*epoch, member.clone(), *kind)),
            _ => None,
        })
        .collect()
}

/// The leases that are granted, each with the clock reading that it counts from.
pub(crate) fn granted_leases(decision: &GroupDecision) -> Vec<(NodeId, u64)> {
    decision
        .actions
        .iter()
        .filter_map(|action| match action {
            GroupAction::GrantLease { node, as_of_clock_ms, .. } => Some((*node, *as_of_clock_ms)),
            _ => None,
        })
        .collect()
}

pub(crate) fn events(decision: &GroupDecision) -> Vec<&'static str> {
    let reason = |action: &GroupAction| {
        if let GroupAction::Event { reason, .. } = action { Some(*reason) } else { None }
    };
    decision.actions.iter().filter_map(reason).collect()
}

pub(crate) fn published(decision: &GroupDecision) -> &BrokerGroupStatus {
    fn status(action: &GroupAction) -> Option<&BrokerGroupStatus> {
        if let GroupAction::Publish(status) = action { Some(status) } else { None }
    }
    decision.actions.iter().find_map(status).expect("publishes")
}

pub(crate) fn report_of(observed: &mut Observed, ordinal: usize) -> &mut Report {
    observed.members[ordinal].report.as_mut().expect("answers")
}

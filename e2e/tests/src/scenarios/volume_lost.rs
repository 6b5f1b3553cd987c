//! A follower loses its volume while messages flow. Its pod comes back as a new node, and the operator replaces the
//! lost node by it. Then the leader is killed, so the new node must have the acknowledged messages.

use std::time::Instant;

use anyhow::{Context, Result, ensure};

use super::{Scenario, Scope};
use crate::deployment::{Deployment, text};
use crate::log::log;
use crate::traffic::{Traffic, TrafficOptions};
use crate::wait::{LIMIT, first_answer};
use crate::world::World;

pub(super) const RAFT: Scenario = Scenario {
    name: "raft_volume_lost",
    description: "Raft, three replicas: a follower loses its volume and is replaced, then the leader is killed",
    scope: Scope::Namespace,
    run: |world| run(world, RAFT.name, RAFT_SPEC, Replacement::ThroughLog),
};

pub(super) const SYNC_PAIR: Scenario = Scenario {
    name: "sync_pair_volume_lost",
    description: "Sync, two replicas, both needed: one loses its volume, the operator forces the membership",
    scope: Scope::Namespace,
    run: |world| run(world, SYNC_PAIR.name, SYNC_PAIR_SPEC, Replacement::Forced),
};

const RAFT_SPEC: &str = "  replicas: 3
  replication: {mode: Raft}
  storage: {size: 1Gi, whenDeleted: Delete}
";
const SYNC_PAIR_SPEC: &str = "  replicas: 2
  replication: {mode: Sync, minInSync: 2}
  storage: {size: 1Gi, whenDeleted: Delete}
";

/// How the new node becomes a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Replacement {
    ThroughLog,
    Forced,
}

fn run(world: &World, name: &str, spec: &str, replacement: Replacement) -> Result<()> {
    let deployment = Deployment::start(world, name, spec)?;
    let options = TrafficOptions::moderate();
    deployment.create_topic(&options.topic, 8)?;
    let mut traffic = Traffic::start(&deployment, &options)?;
    traffic.wait_acknowledged(100, LIMIT)?;

    let leader = deployment.leader(0)?;
    let (pod, old) = first_answer("a follower", || {
        let members = deployment.members()?;
        let mut voters = members.iter().filter(|member| member.part == "voter");
        let follower = voters.find(|member| member.member.as_ref() != Some(&leader.pod));
        let named = follower.and_then(|member| member.member.clone().zip(member.node_id.clone()));
        named.with_context(|| format!("no follower has a name and a node id: {members:?}"))
    })?;
    let lost = Instant::now();
    deployment.lose_volume(&pod)?;
    let took = deployment.wait_replaced(&pod, &old)?;
    log(format_args!("{pod} was replaced by a new node after {:.1} s", took.as_secs_f64()));
    traffic.wait_more(100)?;
    check_reported(&deployment, replacement, lost)?;

    // After a freeze, the new node may have won an election, and its death would prove nothing.
    let before = deployment.make_leader(&leader.pod)?;
    let killed = deployment.kill(&before.pod)?;
    traffic.wait_acknowledged_after(killed, LIMIT)?;
    let new = deployment.wait_new_leader(0, &before, LIMIT)?;
    log(format_args!("{} was killed, the new leader is {} in epoch {}", before.pod, new.pod, new.epoch));
    traffic.wait_more(100)?;
    deployment.wait_healthy(LIMIT)?;
    traffic.finish_clean(300, &[killed])?;
    deployment.remove()
}

/// Checks the event about the replacement. A forced membership must also be in the status of the broker group.
fn check_reported(deployment: &Deployment<'_>, replacement: Replacement, since: Instant) -> Result<()> {
    let group = deployment.get("brokergroup/orders-0")?;
    let forced = &group["status"]["membership"];
    let expected = match replacement {
        Replacement::ThroughLog => "ReplacingMember",
        Replacement::Forced => "MembershipNamed",
    };
    ensure!(
        forced.is_null() == (replacement == Replacement::ThroughLog),
        "the forced membership in the status is {forced}"
    );
    if replacement == Replacement::Forced {
        let nodes = forced["nodeIds"].as_array().map_or(0, Vec::len);
        let copies = forced["minInSync"].as_i64();
        ensure!((nodes, copies) == (2, Some(2)), "the forced membership in the status is {forced}");
        log(format_args!("membership {} was forced: {}", forced["version"], text(&forced["reason"])));
    }
    deployment.wait_event(expected, since)
}

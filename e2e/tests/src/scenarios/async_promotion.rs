//! Mode `Async`: the leader fails and the operator promotes the replica with the longest log. Messages that the old
//! leader had acknowledged but not replicated are quarantined and reported.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use mainstay_checker::{Durability, Moment, Options};
use mainstay_clusters::wait_until;

use super::{ROLLOUT, Scenario, Scope, ensure_clean, manifest, namespace};
use crate::deployment::{Deployment, condition, text};
use crate::log::log;
use crate::traffic::{Traffic, TrafficOptions, failover};
use crate::world::World;

pub(super) const POD_DELETED: Scenario = Scenario {
    name: "async_pod_deleted",
    description: "Async, three replicas: the leader's pod is deleted, another is promoted, nothing is lost",
    scope: Scope::Namespace,
    run: |world| with_deployment(world, POD_DELETED.name, pod_deleted),
};

pub(super) const TAIL_NOT_REPLICATED: Scenario = Scenario {
    name: "async_tail_unreplicated",
    description: "Async, three replicas: messages that an isolated leader did not replicate are quarantined",
    scope: Scope::Cluster,
    run: |world| with_deployment(world, TAIL_NOT_REPLICATED.name, tail_not_replicated),
};

const SPEC: &str = "  replicas: 3
  replication: {mode: Async}
  flush: {type: Async, interval: 200ms}
  storage: {size: 1Gi, whenDeleted: Delete}
";

fn with_deployment(world: &World, name: &str, run: fn(&Deployment<'_>) -> Result<()>) -> Result<()> {
    let (deployment, _) = Deployment::apply(world, &namespace(name), &manifest(SPEC), ROLLOUT)?;
    run(&deployment)?;
    deployment.remove()
}

/// The broker of a deleted pod shuts down cleanly and replicates its whole log first.
fn pod_deleted(deployment: &Deployment<'_>) -> Result<()> {
    let options = TrafficOptions { topic: "deleted".into(), ..TrafficOptions::default() };
    deployment.create_topic(&options.topic, 8)?;
    let mut traffic = Traffic::start(deployment, &options)?;
    traffic.wait_acknowledged(500, Duration::from_secs(60))?;
    let old = deployment.leader(0)?;
    let deleted = Moment::now();
    let namespace = deployment.namespace();
    deployment.world().cluster().kubectl(&[
        "--namespace",
        namespace,
        "delete",
        "pod",
        &old.pod,
        "--wait=false",
    ])?;
    traffic.wait_acknowledged_after(deleted, Duration::from_secs(60))?;
    let new = deployment.wait_new_leader(0, &old, Duration::from_secs(60))?;
    log(format_args!("{} was deleted, {} was promoted in epoch {}", old.pod, new.pod, new.epoch));
    let so_far = traffic.acknowledged()?;
    traffic.wait_acknowledged(so_far + 500, Duration::from_secs(60))?;
    let (report, histories) = traffic.finish(&Options::default())?;
    ensure_clean(&report, 1000)?;
    let seen = failover(&histories, deleted);
    log(format_args!("longest pause {:.2} s", seen.longest_pause.unwrap_or_default().as_secs_f64()));
    Ok(())
}

/// In mode `Async`, an isolated leader acknowledges messages until its lease ends. These messages must be quarantined.
fn tail_not_replicated(deployment: &Deployment<'_>) -> Result<()> {
    let cluster = deployment.world().cluster();
    let options = TrafficOptions { topic: "unshipped".into(), ..TrafficOptions::default() };
    deployment.create_topic(&options.topic, 8)?;
    let old = deployment.leader(0)?;
    let mut traffic = Traffic::start(deployment, &options)?;
    let local = TrafficOptions { rate: Some(100), in_flight: 8, ..options };
    traffic.add_producer_on(deployment, &local, &old.node, &deployment.broker_address(&old.pod)?)?;
    traffic.wait_acknowledged(300, Duration::from_secs(60))?;

    let connected = Moment::now();
    cluster.isolate(&old.node)?;
    let isolated = Moment::now();
    let new = deployment.wait_new_leader(0, &old, Duration::from_secs(60))?;
    traffic.wait_acknowledged_after(isolated, Duration::from_secs(60))?;
    log(format_args!("{} was isolated, {} was promoted in epoch {}", old.pod, new.pod, new.epoch));
    let late: BTreeSet<String> = traffic.extra_acknowledged_after(connected)?.into_iter().collect();
    cluster.reconnect(&old.node)?;
    deployment.wait_healthy(Duration::from_secs(90))?;

    ensure!(!late.is_empty(), "the isolated leader acknowledged nothing, so nothing was tested");
    // Messages that were in flight meanwhile may be in the quarantined tail, in the new leader's log, or in both.
    let in_flight = traffic.in_flight_between(connected, isolated)?;
    let quarantined = late.iter().cloned().chain(in_flight.iter().map(|send| send.id.clone())).collect();
    let durability = Durability::TailMayBeTruncated { quarantined };
    let (report, _) = traffic.finish(&Options {
        durability,
        leader_lost: vec![connected, isolated],
        ..Options::default()
    })?;
    ensure_clean(&report, 300)?;
    // The old leader's last answers may arrive shortly after it is isolated. Later answers can only come from the new
    // leader.
    let by_new = Moment(isolated.0 + Duration::from_millis(300).as_nanos() as u64);
    let was_lost = |id: &String| report.groups.values().any(|group| group.quarantined.contains(id));
    let lost = in_flight.iter().find(|send| send.call.completed > Some(by_new) && was_lost(&send.id));
    ensure!(lost.is_none(), "the new leader acknowledged a message that was never received: {lost:?}");
    let missing: usize = report.groups.values().map(|group| group.quarantined.len()).sum();
    ensure!(missing > 0, "no message was quarantined, so nothing was tested");
    let reported = wait_reported(deployment, missing as u64)?;
    log(format_args!(
        "{} messages acknowledged by the isolated leader, {missing} never received, {reported} records quarantined",
        late.len()
    ));
    check_reported(deployment)
}

/// Waits until the brokers report the quarantined records, and returns their number. The old leader quarantines its
/// tail only after it has become a follower.
fn wait_reported(deployment: &Deployment<'_>, missing: u64) -> Result<u64> {
    let mut reported = 0;
    wait_until("the brokers to report the quarantined records", Duration::from_secs(30), || {
        reported = deployment.brokers()?.iter().map(|broker| broker.quarantined_records).sum();
        Ok((reported < missing)
            .then(|| format!("{missing} messages are missing, {reported} records are reported")))
    })?;
    Ok(reported)
}

/// Waits until a condition, an event and the status of the broker group report the quarantined tail.
fn check_reported(deployment: &Deployment<'_>) -> Result<()> {
    wait_until("the quarantined tail to be reported", Duration::from_secs(30), || {
        let object = deployment.get("brokercluster/orders")?;
        if text(&condition(&object, "Quarantined")["status"]) != "True" {
            return Ok(Some("the BrokerCluster has no condition Quarantined".into()));
        }
        let group = deployment.get("brokergroups")?;
        if group["items"][0]["status"]["quarantined"].as_array().is_none_or(Vec::is_empty) {
            return Ok(Some("the BrokerGroup's status lists no quarantined tail".into()));
        }
        let reported = deployment.events()?.iter().any(|(reason, note)| {
            reason.to_lowercase().contains("quarantine") || note.to_lowercase().contains("quarantine")
        });
        Ok((!reported).then(|| "no event reports it".into()))
    })
    .map(drop)
}

//! `kubectl mainstay promote` and `restart`. Neither forces anything, so neither can lose a message.

use anyhow::{Context, ensure};
use mainstay_proto::control::StepDownRequest;
use mainstay_record::NodeId;
use serde_json::json;

use super::{Cluster, items, name};
use crate::connect::{Target, rpc_error};
use crate::output::{Format, print_done};

/// How long the old leader waits for the new one, in milliseconds.
const TRANSFER_TIMEOUT_MS: u64 = 10_000;

pub(super) async fn promote(
    cluster: &Cluster<'_>,
    pod: &str,
    mut target: Target,
    format: Format,
) -> anyhow::Result<()> {
    let groups = cluster.groups()?;
    let found = groups.iter().find_map(|group| {
        Some((group, items(&group["status"]["members"]).find(|member| member["pod"] == pod)?))
    });
    let (group, member) =
        found.with_context(|| format!("{pod} is no broker of {}", name(&cluster.object)))?;
    let leader =
        group["status"]["leader"].as_str().context("its group has no leader that could hand over")?;
    if leader != pod {
        let node: NodeId =
            member["nodeId"].as_str().with_context(|| format!("{pod} does not answer"))?.parse()?;
        let _forward = cluster.connect_to(leader, &mut target)?;
        let request = StepDownRequest { to_node_id: Some(node.get()), timeout_ms: TRANSFER_TIMEOUT_MS };
        let answer = target.control().await?.step_down(request).await.map_err(|status| rpc_error(&status))?;
        let answer = answer.into_inner();
        ensure!(answer.reason.is_empty(), "{leader} has not handed over: {}", answer.reason);
        ensure!(
            answer.new_leader_node_id == Some(node.get()),
            "another broker than {pod} has become the leader"
        );
    }
    print_done(format, &format!("{pod} leads {}", name(group)), &json!({ "leader": pod }))
}

/// The operator replaces the pods of a changed template in a safe order.
pub(super) fn restart(cluster: &Cluster<'_>, format: Format) -> anyhow::Result<()> {
    let restarted = cluster.kubectl.run(&["rollout", "restart", "statefulsets", &cluster.selector()])?;
    let name = name(&cluster.object);
    ensure!(!restarted.trim().is_empty(), "{name} has no brokers yet");
    let sentence =
        format!("the brokers of {name} restart one after the other; `status` says RollingOut meanwhile");
    print_done(format, &sentence, &json!({ "restarting": name }))
}

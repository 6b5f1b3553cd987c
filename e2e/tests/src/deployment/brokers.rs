//! The brokers of a deployment report their roles, their leader and their members. Scenarios read and await these here.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mainstay_checker::timing;
use mainstay_clusters::wait_until;
use serde::Deserialize;
use serde_json::Value;

use super::{Deployment, text};
use crate::wait::{LIMIT, first_answer, first_answer_within, wait_for};

/// A broker in the output of `mainstay cluster status`.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Broker {
    pub(crate) group: u32,
    pub(crate) member: String,
    pub(crate) role: String,
    pub(crate) epoch: u64,
    pub(crate) serving: bool,
    pub(crate) quarantined_records: u64,
    pub(crate) problem: String,
}

/// A row in the output of `mainstay member list`: a member of a broker group, or a broker that waits to join.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Member {
    /// Missing if no broker uses this node id any more.
    pub(crate) member: Option<String>,
    pub(crate) node_id: Option<String>,
    pub(crate) part: String,
    pub(crate) changing: bool,
}

/// The leader of a broker group, and the Kubernetes node it runs on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leader {
    pub pod: String,
    pub node: String,
    pub epoch: u64,
}

/// The leader of the first broker group, and the last election that the operator has ordered there.
#[derive(Debug)]
pub(crate) struct Leadership {
    pub(crate) leader: Leader,
    order: Value,
}

impl Deployment<'_> {
    pub(crate) fn brokers(&self) -> Result<Vec<Broker>> {
        let printed = self.try_mainstay(&["cluster", "status", "--output", "json"])?;
        serde_json::from_str(&printed).context("parse `mainstay cluster status --output json`")
    }

    pub(crate) fn members(&self) -> Result<Vec<Member>> {
        let printed = self.try_mainstay(&["member", "list", "--output", "json"])?;
        serde_json::from_str(&printed).context("parse `mainstay member list --output json`")
    }

    /// The serving leader of a broker group, as the brokers report it.
    pub fn leader(&self, group: u32) -> Result<Leader> {
        first_answer("a serving leader", || self.leader_now(group))
    }

    /// The pod of a follower.
    pub(crate) fn follower(&self) -> Result<String> {
        first_answer("a follower", || {
            let follower = self.brokers()?.into_iter().find(|broker| broker.role == "follower");
            Ok(follower.context("no broker follows")?.member)
        })
    }

    fn leader_now(&self, group: u32) -> Result<Leader> {
        let brokers = self.brokers()?;
        let leading = brokers
            .iter()
            .filter(|broker| broker.group == group && broker.role == "leader" && broker.serving)
            .max_by_key(|broker| broker.epoch)
            .with_context(|| format!("group {group} has no serving leader: {brokers:?}"))?;
        let pod = self.get(&format!("pod/{}", leading.member))?;
        Ok(Leader { pod: leading.member.clone(), node: text(&pod["spec"]["nodeName"]), epoch: leading.epoch })
    }

    /// Waits for a leader other than `old`, or for the same pod as leader in a newer epoch.
    pub fn wait_new_leader(&self, group: u32, old: &Leader, deadline: Duration) -> Result<Leader> {
        first_answer_within(&format!("a leader other than {}", old.pod), deadline, || {
            let leader = self.leader_now(group)?;
            ensure!(leader.pod != old.pod || leader.epoch > old.epoch, "{} is still the leader", leader.pod);
            Ok(leader)
        })
    }

    /// Has the first broker group hand its leadership to this pod, unless it leads already.
    pub(crate) fn make_leader(&self, pod: &str) -> Result<Leader> {
        first_answer(&format!("{pod} to lead"), || {
            let leader = self.leader_now(0)?;
            if leader.pod != pod {
                // The request is for one epoch, so it must be made again after an election.
                let promote = format!("mainstay.dev/promote={pod}@{}", leader.epoch);
                self.kubectl(&[
                    "annotate",
                    "--overwrite",
                    &format!("brokercluster/{}", self.name),
                    &promote,
                ])?;
            }
            ensure!(leader.pod == pod, "{} leads", leader.pod);
            Ok(leader)
        })
    }

    pub(crate) fn leadership(&self) -> Result<Leadership> {
        Ok(Leadership { leader: self.leader(0)?, order: self.last_order()? })
    }

    fn last_order(&self) -> Result<Value> {
        Ok(self.get(&format!("brokergroup/{}-0", self.name))?["status"]["order"].take())
    }

    /// Checks that the operator has ordered no election since `before`. The spec needs `scenarios::steady_leader`.
    pub(crate) fn ensure_not_deposed(&self, event: &str, before: &Leadership) -> Result<()> {
        let order = self.last_order()?;
        ensure!(order == before.order, "the operator has deposed {:?}: {order}", before.leader);
        self.record_leader_changes(event, &before.leader).map(drop)
    }

    /// Records that the leader should still be `before`, and returns the current one. On a slow machine, brokers may
    /// change their leader by themselves.
    pub(crate) fn record_leader_changes(&self, event: &str, before: &Leader) -> Result<Leader> {
        let now = self.leader(0)?;
        timing::record_count(event, "changes of the leader", now.epoch.abs_diff(before.epoch), 0);
        Ok(now)
    }

    /// Waits until the pod runs with a new node id, and this node has replaced `old` as a member.
    pub(crate) fn wait_replaced(&self, pod: &str, old: &str) -> Result<Duration> {
        wait_until(&format!("a new node to replace {pod}"), LIMIT, || {
            let members = match self.members() {
                Ok(members) => members,
                Err(error) => return Ok(Some(format!("{error:#}"))),
            };
            let is = |member: &&Member| member.member.as_deref() == Some(pod);
            let counts = |member: &Member| member.part == "voter" && !member.changing;
            let replaced = members
                .iter()
                .filter(is)
                .any(|member| counts(member) && member.node_id.as_deref().is_some_and(|node| node != old));
            let gone = members.iter().all(|m| m.node_id.as_deref() != Some(old) || !counts(m));
            Ok((!replaced || !gone).then(|| format!("{members:?}")))
        })
    }

    /// Waits until all brokers are healthy: each broker group has one leader, and all other brokers follow it.
    pub fn wait_healthy(&self, deadline: Duration) -> Result<Duration> {
        wait_until("all brokers to be healthy", deadline, || {
            Ok(match self.brokers() {
                Ok(brokers) => self.unhealthy_broker(&brokers),
                Err(error) => Some(format!("{error:#}")),
            })
        })
    }

    /// Replaces the pod of a follower, and waits until it has joined the others. Its open connections would hide that
    /// they refuse its credentials.
    pub(crate) fn restart_follower(&self) -> Result<()> {
        self.delete_until_replaced(&format!("pod/{}", self.follower()?), &[])?;
        self.wait_healthy(LIMIT).map(drop)
    }

    /// Waits until the internal port refuses the credentials of the command line, with this text in the error.
    pub(crate) fn wait_credentials_refused(&self, reason: &str) -> Result<()> {
        wait_for("the old credentials to be refused", || {
            let answer = self.brokers().map_or_else(|error| format!("{error:#}"), |_| "they work".into());
            Ok((!answer.contains(reason)).then_some(answer))
        })
    }

    /// Describes the first unhealthy broker. A former leader that has not yet heard of the new one still reports the
    /// role `leader`, but in an older epoch.
    fn unhealthy_broker(&self, brokers: &[Broker]) -> Option<String> {
        if brokers.len() != self.brokers.len() {
            return Some(format!("only {} brokers answer", brokers.len()));
        }
        brokers.iter().find_map(|broker| {
            let group = || brokers.iter().filter(|other| other.group == broker.group);
            let leaders = group().filter(|other| other.role == "leader").count();
            let together = group().all(|other| other.epoch == broker.epoch);
            let is_active =
                matches!(broker.role.as_str(), "leader" | "follower") && broker.problem.is_empty();
            (leaders != 1 || !together || !is_active).then(|| {
                format!("{} is {} in epoch {} {}", broker.member, broker.role, broker.epoch, broker.problem)
            })
        })
    }
}

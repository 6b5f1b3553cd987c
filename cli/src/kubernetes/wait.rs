//! `--wait`: waits until an action of `kubectl mainstay` has taken effect.
//!
//! An annotation does not change the generation of the cluster, so a status from before the action looks current. Each
//! goal therefore asks for something that only its action brings about, in the broker groups or in the pods.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::Args;
use mainstay_proto::FENCED_ANSWER;
use mainstay_record::{format_duration, parse_duration};
use serde_json::Value;

use super::{ClusterResource, RESTART_AT, condition, items, name, text};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The port of every broker's pod that answers probes.
const HTTP_PORT: u16 = 8080;
const PROBE: &[u8] = b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);
const NOT_SEEN: &str = "the operator has not taken up the action; check that it runs";

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct Wait {
    /// Return only when the action has taken effect.
    #[arg(long)]
    wait: bool,
    /// How long --wait waits. The command then fails and says what is missing.
    #[arg(long, default_value = "15m", value_parser = parse_duration, requires = "wait")]
    timeout: Duration,
}

impl Wait {
    /// `None` without `--wait`.
    pub(super) fn timeout(self) -> Option<Duration> {
        self.wait.then_some(self.timeout)
    }
}

/// The state that an action leads to.
#[derive(Debug, Clone, Copy)]
pub(super) enum Goal<'a> {
    /// The cluster is ready, and neither paused nor hibernated.
    Running,
    /// As `Running`, and all pods are from the restart with this value of the annotation.
    Restarted(&'a str),
    Paused,
    Hibernated,
    Fenced(&'a str),
    Unfenced(&'a str),
    /// The group of this pod has a leader of an epoch other than `epoch`, and takes messages.
    HandedOver {
        pod: &'a str,
        epoch: &'a Value,
    },
}

/// The objects of a cluster at one moment.
struct Objects {
    cluster: Value,
    groups: Vec<Value>,
    pods: Vec<Value>,
}

impl ClusterResource<'_> {
    /// Polls until the goal is reached. After `timeout`, the error says what was missing at the last poll.
    pub(super) async fn wait_for(&self, goal: Goal<'_>, timeout: Duration) -> anyhow::Result<()> {
        let started = Instant::now();
        loop {
            // The API server may fail for a moment, so its errors do not end the wait.
            let Err(reason) = self.check(goal) else { return Ok(()) };
            ensure!(started.elapsed() < timeout, "not done after {}: {reason:#}", format_duration(timeout));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn check(&self, goal: Goal<'_>) -> anyhow::Result<()> {
        self.read()?.check(goal)?;
        let Goal::Fenced(pod) = goal else { return Ok(()) };
        let stopped = self.kubectl.forward(pod, [HTTP_PORT]).and_then(|way| check_stopped(&way.addresses[0]));
        stopped.with_context(|| format!("the broker in {pod} has not confirmed that it has stopped"))
    }

    fn read(&self) -> anyhow::Result<Objects> {
        let (groups, pods) = (self.groups()?, self.pods()?);
        let mut found = self.kubectl.get(&["brokerclusters.mainstay.dev", name(&self.object)])?;
        Ok(Objects { cluster: found.pop().context("the cluster was deleted")?, groups, pods })
    }
}

impl Objects {
    /// Fails with what is missing, and with the operator's own words if the cluster is not ready.
    fn check(&self, goal: Goal<'_>) -> anyhow::Result<()> {
        let Err(missing) = self.reach(goal) else { return Ok(()) };
        let ready = condition(&self.cluster, "Ready");
        if ready.is_null() || ready["status"] == "True" {
            return Err(missing);
        }
        bail!("{missing}; Ready says {}: {}", text(&ready["reason"]), text(&ready["message"]))
    }

    fn reach(&self, goal: Goal<'_>) -> anyhow::Result<()> {
        let reason = &condition(&self.cluster, "Ready")["reason"];
        match goal {
            Goal::Running => self.check_running()?,
            Goal::Restarted(at) => {
                ensure!(*restart_at(&self.cluster) == at, "somebody has changed {RESTART_AT} again");
                self.check_running()?;
            }
            Goal::Paused => {
                self.check_activity(&["Paused", "Hibernated"])?;
                ensure!(reason == "Paused" || reason == "Hibernated", NOT_SEEN);
            }
            Goal::Hibernated => {
                self.check_activity(&["Hibernated"])?;
                ensure!(reason == "Hibernated", NOT_SEEN);
                ensure!(self.pods.is_empty(), "{} pods are left", self.pods.len());
            }
            Goal::Fenced(pod) => {
                let (group, member) = self.member(pod)?;
                ensure!(is_observed(group) && fences(group, pod), NOT_SEEN);
                // A broker that answers has an epoch, also if it has fenced itself.
                let is_silent = member["role"] == "Fenced" && member["epoch"].is_null();
                ensure!(is_silent && member["ready"] == false, "the broker in {pod} still runs");
            }
            Goal::Unfenced(pod) => {
                let (group, member) = self.member(pod)?;
                ensure!(is_observed(group) && !fences(group, pod), NOT_SEEN);
                let takes_part = member["role"] == "Follower" || member["role"] == "Leader";
                ensure!(takes_part && member["ready"] == true, "{pod} is not ready");
            }
            Goal::HandedOver { pod, epoch } => {
                let status = &self.member(pod)?.0["status"];
                ensure!(
                    status["epoch"] != *epoch,
                    "the leader has not handed over: {pod} must be a follower that has caught up, and the operator must run"
                );
                ensure!(
                    status["writable"] == true,
                    "{} leads, but takes no messages",
                    text(&status["leader"])
                );
            }
        }
        Ok(())
    }

    fn check_running(&self) -> anyhow::Result<()> {
        self.check_activity(&["Running"])?;
        let wanted = restart_at(&self.cluster);
        for pod in &self.pods {
            ensure!(wanted.is_null() || restart_at(pod) == wanted, "{} has not restarted yet", name(pod));
            ensure!(condition(pod, "Ready")["status"] == "True", "{} is not ready", name(pod));
        }
        let brokers: u64 = self.groups.iter().filter_map(|group| group["spec"]["replicas"].as_u64()).sum();
        ensure!(self.pods.len() as u64 == brokers, "there are {} of {brokers} pods", self.pods.len());
        for object in self.groups.iter().chain([&self.cluster]) {
            let is_ready = is_observed(object) && condition(object, "Ready")["status"] == "True";
            ensure!(is_ready, "{} is not ready", name(object));
        }
        Ok(())
    }

    /// Fails unless the operator has given each group one of these activities, and has observed the group since.
    fn check_activity(&self, wanted: &[&str]) -> anyhow::Result<()> {
        for group in &self.groups {
            let activity = group["spec"]["actions"]["activity"].as_str().unwrap_or("Running");
            ensure!(wanted.contains(&activity), "{} is still {}", name(group), activity.to_lowercase());
            ensure!(is_observed(group), NOT_SEEN);
        }
        Ok(())
    }

    /// The group of a pod, and the pod's entry in its status.
    fn member(&self, pod: &str) -> anyhow::Result<(&Value, &Value)> {
        let found = self.groups.iter().find_map(|group| {
            Some((group, items(&group["status"]["members"]).find(|member| member["pod"] == pod)?))
        });
        found.with_context(|| format!("{pod} is in no broker group"))
    }
}

/// Asks the broker itself, because a broker that does not answer the operator may only be loading its log, crashing or
/// cut off.
fn check_stopped(address: &str) -> anyhow::Result<()> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(PROBE_TIMEOUT))?;
    stream.write_all(PROBE)?;
    let mut answer = String::new();
    // The answer counts even if the forwarded connection ends badly after it.
    let _ = stream.read_to_string(&mut answer);
    ensure!(answer.contains(FENCED_ANSWER), "its probe says: {}", answer.lines().last().unwrap_or("nothing"));
    Ok(())
}

fn is_observed(object: &Value) -> bool {
    object["status"]["observedGeneration"] == object["metadata"]["generation"]
}

fn fences(group: &Value, pod: &str) -> bool {
    items(&group["spec"]["actions"]["fenced"]).any(|fenced| fenced == pod)
}

fn restart_at(object: &Value) -> &Value {
    &object["metadata"]["annotations"][RESTART_AT]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A ready cluster with one broker, which was last restarted at "old".
    fn ready() -> Objects {
        let object = |name: &str| {
            json!({
                "metadata": { "name": name, "generation": 1, "annotations": { (RESTART_AT): "old" } },
                "spec": { "replicas": 1 },
                "status": {
                    "observedGeneration": 1, "epoch": 3, "writable": true,
                    "conditions": [{ "type": "Ready", "status": "True", "reason": "AsExpected" }],
                    "members": [{ "pod": "orders-0-0", "role": "Leader", "ready": true, "epoch": 3 }],
                },
            })
        };
        Objects {
            cluster: object("orders"),
            groups: vec![object("orders-0")],
            pods: vec![object("orders-0-0")],
        }
    }

    #[test]
    fn a_status_from_before_the_action_ends_no_wait() {
        let (mut objects, pod, epoch) = (ready(), "orders-0-0", json!(3));
        objects.check(Goal::Running).unwrap();
        for goal in
            [Goal::Paused, Goal::Hibernated, Goal::Fenced(pod), Goal::HandedOver { pod, epoch: &epoch }]
        {
            assert!(objects.check(goal).is_err(), "{goal:?}");
        }
        objects.groups[0]["spec"]["actions"] = json!({ "activity": "Paused", "fenced": [pod] });
        for goal in [Goal::Running, Goal::Unfenced(pod)] {
            assert!(objects.check(goal).is_err(), "{goal:?}");
        }
    }

    #[test]
    fn only_the_answer_of_a_fenced_broker_shows_that_it_has_stopped() {
        for (body, has_stopped) in [("", false), ("loading the log", false), (FENCED_ANSWER, true)] {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap().to_string();
            std::thread::spawn(move || {
                let (mut stream, _) = listener.accept().unwrap();
                stream.read_exact(&mut [0; PROBE.len()]).unwrap();
                stream.write_all(body.as_bytes()).unwrap();
            });
            assert_eq!(check_stopped(&address).is_ok(), has_stopped, "{body}");
        }
    }

    #[test]
    fn a_restart_ends_when_all_pods_are_from_it() {
        let mut objects = ready();
        objects.cluster["metadata"]["annotations"][RESTART_AT] = json!("new");
        let missing = |objects: &Objects| objects.check(Goal::Restarted("new")).unwrap_err().to_string();
        assert_eq!(missing(&objects), "orders-0-0 has not restarted yet");
        let mut pod = objects.pods.remove(0);
        assert_eq!(missing(&objects), "there are 0 of 1 pods");
        pod["metadata"]["annotations"][RESTART_AT] = json!("new");
        objects.pods.push(pod);
        objects.check(Goal::Restarted("new")).unwrap();
        objects.cluster["status"]["conditions"] =
            json!([{ "type": "Ready", "status": "False", "reason": "NoLeader", "message": "none serves" }]);
        assert_eq!(missing(&objects), "orders is not ready; Ready says NoLeader: none serves");
    }
}

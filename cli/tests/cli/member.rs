//! `mainstay member` against a group of three brokers. Every command goes to a follower.

use std::net::SocketAddr;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use mainstay_broker::{Broker, Ports};
use mainstay_node::config::{BrokerGroup, MemberConfig, ReplicationMode};
use mainstay_proto::control::control_client::ControlClient;
use mainstay_proto::control::{AdoptMembershipRequest, OrderResponse};
use mainstay_record::{GroupId, NodeId};
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tonic::transport::Endpoint;

use crate::server::{SLOW, TIMEOUT, attempt, config, json, mainstay, repeatable};

struct Cluster {
    brokers: Vec<Option<Broker>>,
    internal: Vec<SocketAddr>,
    /// Including those of lost volumes, which are deleted only at the end.
    folders: Vec<TempDir>,
}

impl Cluster {
    /// Three brokers in mode Sync with a write quorum of two. The first one leads.
    async fn start() -> Self {
        let mut listeners = Vec::new();
        for _ in 0..3 {
            listeners.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
        }
        let internal = listeners.iter().map(|listener| listener.local_addr().unwrap()).collect();
        let mut cluster = Self { brokers: Vec::new(), internal, folders: Vec::new() };
        for (number, listener) in listeners.into_iter().enumerate() {
            let broker = cluster.start_broker(number, listener).await;
            cluster.brokers.push(Some(broker));
        }
        until("the first broker leads", async || {
            let group = cluster.brokers[0].as_ref().unwrap().group();
            let _ = group.campaign(1, group.clock_now().plus(TIMEOUT)).await;
            group.view().serving
        })
        .await;
        // The leader serves as soon as one follower answers. It rejects changes that need the other one until then.
        until("both followers have the log", async || {
            cluster.list().iter().all(|row| row["leads"] == true || row["lag"] == 0)
        })
        .await;
        cluster
    }

    /// Starts a broker on an empty volume.
    async fn start_broker(&mut self, number: usize, internal: TcpListener) -> Broker {
        let folder = tempfile::tempdir().unwrap();
        let mut config = config(folder.path().join("data"));
        config.cluster = "trio".to_owned();
        config.member = format!("trio-{number}");
        config.replication.mode = ReplicationMode::Sync;
        config.replication.min_in_sync = Some(2);
        // The first broker leads throughout, however slow the machine is.
        config.replication.lease = TIMEOUT;
        (config.replication.election_min, config.replication.election_max) = (TIMEOUT, 2 * TIMEOUT);
        let members = self.internal.iter().enumerate().map(|(number, address)| MemberConfig {
            name: format!("trio-{number}"),
            address: address.to_string(),
        });
        let address = "trio.test:8081".to_owned();
        config.groups = vec![BrokerGroup {
            id: GroupId::METADATA,
            address,
            external_address: None,
            members: members.collect(),
        }];
        self.folders.push(folder);
        let ports = Ports::with_internal(&config, internal).await.unwrap();
        Broker::start(config, ports).await.unwrap()
    }

    /// Restarts the broker on an empty volume.
    async fn lose_volume(&mut self, number: usize) {
        drop(self.brokers[number].take());
        let mut listener = None;
        until("the port is free", async || {
            listener = TcpListener::bind(self.internal[number]).await.ok();
            listener.is_some()
        })
        .await;
        let broker = self.start_broker(number, listener.unwrap()).await;
        self.brokers[number] = Some(broker);
    }

    fn command(&self, arguments: &[&str]) -> Command {
        mainstay(&[&["--admin-endpoint", &self.internal[1].to_string(), "member"], arguments].concat())
    }

    /// Runs a command that must succeed, and returns the JSON that it printed. `None` if the command has changed the
    /// membership, but was too slow to learn that.
    async fn change(&self, arguments: &[&str]) -> Option<Value> {
        let state = || {
            let row = self.row(0);
            (row["membership_version"].clone(), row["changing"].clone())
        };
        let before = state();
        if let Some(output) = attempt(self.command(arguments)) {
            return Some(json(&output));
        }
        if state() == before {
            return Some(json(&self.command(arguments).output().unwrap()));
        }
        until("the change is complete", async || self.row(0)["changing"] == false).await;
        None
    }

    /// Runs a command that must fail, and returns its error message.
    fn refused(&self, arguments: &[&str]) -> String {
        let Output { status, stderr, .. } = repeatable(|| self.command(arguments));
        assert!(!status.success(), "{arguments:?}");
        String::from_utf8(stderr).unwrap()
    }

    /// Runs `mainstay member abandon`, which must report whether there was a change to abandon.
    async fn abandon(&self, expected: bool) {
        if let Some(answer) = self.change(&["abandon"]).await {
            assert_eq!(answer["abandoned"], expected);
        }
    }

    /// Forces a membership on a broker, as the operator does.
    async fn force_membership(&self, number: usize, request: AdoptMembershipRequest) -> OrderResponse {
        let address = format!("http://{}", self.internal[number]);
        let channel = Endpoint::from_shared(address).unwrap().connect().await.unwrap();
        ControlClient::new(channel).adopt_membership(request).await.unwrap().into_inner()
    }

    fn list(&self) -> Vec<Value> {
        let list = || self.command(&["list"]).output().unwrap();
        let (start, output) = (Instant::now(), list());
        // A slow list succeeds, but may lack the brokers that answered late.
        let output = if start.elapsed() < SLOW { output } else { list() };
        json(&output).as_array().unwrap().clone()
    }

    fn row(&self, number: usize) -> Value {
        let name = format!("trio-{number}");
        self.list().into_iter().find(|row| row["member"] == name.as_str()).unwrap_or_default()
    }

    fn node(&self, number: usize) -> String {
        self.brokers[number].as_ref().unwrap().group().view().node.to_string()
    }
}

async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition().await {
        assert!(Instant::now() < deadline, "not within {TIMEOUT:?}: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_are_listed_and_the_write_quorum_is_changed() {
    let cluster = Cluster::start().await;
    let rows = cluster.list();
    assert_eq!(rows.len(), 3, "{rows:?}");
    for (number, row) in rows.iter().enumerate() {
        assert_eq!(row["member"], format!("trio-{number}"));
        assert_eq!(row["node_id"], cluster.node(number).as_str());
        assert_eq!((&row["part"], &row["leads"]), (&"voter".into(), &(number == 0).into()), "{row}");
        assert_eq!((&row["membership_version"], &row["write_quorum"]), (&1.into(), &2.into()), "{row}");
        assert_eq!(row["changing"], false);
    }
    if let Some(changed) = cluster.change(&["min-in-sync", "3"]).await {
        assert_eq!((&changed["write_quorum"], &changed["version"]), (&3.into(), &3.into()), "{changed}");
    }
    assert_eq!(cluster.row(0)["write_quorum"], 3);
    let error = cluster.refused(&["min-in-sync", "4"]);
    assert!(error.contains("COPIES: 4 is not 1 to 3"), "{error}");
    let error = cluster.refused(&["remove", &cluster.node(1)]);
    assert!(error.contains("NODE") && error.contains("min-in-sync"), "{error}");
    cluster.change(&["min-in-sync", "2"]).await;
    cluster.abandon(false).await;
    let error = cluster.refused(&["abandon", "--group", "3"]);
    assert!(error.contains("--group 3"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_are_replaced_removed_and_added() {
    let mut cluster = Cluster::start().await;
    let lost = cluster.node(2);
    cluster.lose_volume(2).await;
    let new = cluster.node(2);
    assert_ne!(lost, new);
    until("the new node waits", async || cluster.row(2)["part"] == "waiting").await;
    assert_eq!(cluster.list().len(), 4, "the lost node is still a member");
    for (arguments, expected) in [
        (["replace", &new, &new], "OLD and NEW"),
        (["replace", &new, &lost], "OLD: "),
        (["replace", &lost, "00000000000000ff"], "NEW: no broker"),
        (["replace", &lost, "zz"], "'zz' for '<NEW>'"),
    ] {
        let error = cluster.refused(&arguments);
        assert!(error.contains(expected), "{error}");
    }
    if let Some(replaced) = cluster.change(&["replace", &lost, &new]).await {
        let voters = replaced["voters"].as_array().unwrap();
        assert!(
            voters.contains(&new.as_str().into()) && !voters.contains(&lost.as_str().into()),
            "{replaced}"
        );
    }
    assert_eq!(cluster.row(2)["part"], "voter");

    let second = cluster.node(1);
    if let Some(removed) = cluster.change(&["remove", &second]).await {
        assert_eq!(removed["voters"].as_array().unwrap().len(), 2, "{removed}");
    }
    let error = cluster.refused(&["remove", &second]);
    assert!(error.contains("NODE: ") && error.contains("is not a member"), "{error}");
    cluster.change(&["add", &second]).await;
    assert_eq!(cluster.row(1)["part"], "voter");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_membership_is_accepted_and_listed() {
    let mut cluster = Cluster::start().await;
    cluster.change(&["min-in-sync", "3"]).await;
    let lost = cluster.node(2);
    cluster.lose_volume(2).await;
    until("the new node waits", async || cluster.row(2)["part"] == "waiting").await;
    let nodes: Vec<u64> =
        (0..3).map(|number| u64::from_str_radix(&cluster.node(number), 16).unwrap()).collect();
    let forced = |version: u64, min_in_sync: Option<u32>, node_ids: &[u64]| AdoptMembershipRequest {
        version,
        node_ids: node_ids.to_vec(),
        min_in_sync,
    };
    let refused = [
        (forced(4, None, &nodes), "min_in_sync: required"),
        (forced(4, Some(4), &nodes), "min_in_sync is 4"),
        (forced(4, Some(3), &[nodes[0], 0]), "node_ids"),
        (forced(4, Some(1), &nodes[1..2]), "not a member"),
        (forced(3, Some(3), &nodes), "stale"),
    ];
    for (request, expected) in refused {
        let answer = cluster.force_membership(0, request).await;
        assert!(!answer.accepted && answer.reason.contains(expected), "{}", answer.reason);
    }
    for number in [0, 1] {
        let answer = cluster.force_membership(number, forced(4, Some(3), &nodes)).await;
        assert!(answer.accepted, "{}", answer.reason);
    }
    until("the new node is a voter", async || {
        cluster.row(2)["part"] == "voter" && cluster.row(2)["lag"] == 0
    })
    .await;
    // When all members have the forced membership, the leader writes it to the log as an ordinary change.
    until("the membership is committed", async || cluster.row(0)["membership_version"] == 5).await;
    let rows = cluster.list();
    assert!(rows.iter().all(|row| row["membership_version"] == 5 && row["write_quorum"] == 3), "{rows:?}");
    let leaving = rows.iter().find(|row| row["node_id"] == lost.as_str());
    assert!(leaving.is_none_or(|row| row["part"] == "leaving"), "{rows:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_that_waits_is_listed_and_can_be_abandoned() {
    let cluster = Cluster::start().await;
    let leader = cluster.brokers[0].as_ref().unwrap().group();
    let membership = leader.status().await.unwrap().consensus.unwrap().membership;
    // This node does not exist, so the change waits for it until it is abandoned.
    let missing = NodeId::new(0xff).unwrap();
    let members = [membership.members(), &[missing]].concat();
    until("the change is accepted", async || {
        leader.change_membership(membership.mode(), members.clone()).await.is_ok()
    })
    .await;
    let rows = cluster.list();
    let newcomer = rows.iter().find(|row| row["part"] == "newcomer").unwrap();
    assert_eq!((&newcomer["node_id"], &newcomer["member"]), (&"00000000000000ff".into(), &Value::Null));
    assert_eq!((&newcomer["heard_ms_ago"], &newcomer["changing"]), (&Value::Null, &true.into()));
    let error = cluster.refused(&["remove", &cluster.node(2)]);
    assert!(error.contains("in progress") && error.contains("abandon"), "{error}");
    cluster.abandon(true).await;
    assert_eq!((cluster.list().len(), &cluster.row(0)["changing"]), (3, &false.into()));
    cluster.abandon(false).await;
}

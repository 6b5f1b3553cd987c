//! `mainstay member` against a group of three brokers. Every command goes to a follower.

use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use mainstay_broker::config::{BrokerGroup, Config, Listen, Member, ReplicationMode};
use mainstay_broker::{Broker, Ports};
use mainstay_proto::control::control_client::ControlClient;
use mainstay_proto::control::{AdoptMembershipRequest, OrderResponse};
use mainstay_record::{GroupId, NodeId};
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tonic::transport::Endpoint;

/// Longest time that a test waits for a condition.
const TIMEOUT: Duration = Duration::from_secs(20);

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
        cluster
    }

    /// Starts a broker on an empty volume.
    async fn start_broker(&mut self, number: usize, internal: TcpListener) -> Broker {
        let folder = tempfile::tempdir().unwrap();
        let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
        let listen = Listen { client: any, classic: None, external: None, internal: any, http: any };
        let mut config = Config::single(folder.path().join("data"), listen);
        config.cluster = "trio".to_owned();
        config.member = format!("trio-{number}");
        config.replication.mode = ReplicationMode::Sync;
        config.replication.min_in_sync = Some(2);
        config.storage.segment_bytes = 16 << 20;
        let members = self
            .internal
            .iter()
            .enumerate()
            .map(|(number, address)| Member { name: format!("trio-{number}"), address: address.to_string() });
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

    /// Runs `mainstay member`. Returns the JSON that it printed, or its error message.
    fn member(&self, arguments: &[&str]) -> Result<Value, String> {
        let output = Command::new(env!("CARGO_BIN_EXE_mainstay"))
            .args(["--output", "json", "--admin-endpoint", &self.internal[1].to_string(), "member"])
            .args(arguments)
            .output()
            .unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        if output.status.success() { Ok(serde_json::from_slice(&output.stdout).unwrap()) } else { Err(error) }
    }

    /// Forces a membership on a broker, as the operator does.
    async fn force_membership(&self, number: usize, request: AdoptMembershipRequest) -> OrderResponse {
        let address = format!("http://{}", self.internal[number]);
        let channel = Endpoint::from_shared(address).unwrap().connect().await.unwrap();
        ControlClient::new(channel).adopt_membership(request).await.unwrap().into_inner()
    }

    fn list(&self) -> Vec<Value> {
        self.member(&["list"]).unwrap().as_array().unwrap().clone()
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
    let changed = cluster.member(&["min-in-sync", "3"]).unwrap();
    assert_eq!((&changed["write_quorum"], &changed["version"]), (&3.into(), &3.into()), "{changed}");
    assert_eq!(cluster.row(0)["write_quorum"], 3);
    let error = cluster.member(&["min-in-sync", "4"]).unwrap_err();
    assert!(error.contains("COPIES: 4 is not 1 to 3"), "{error}");
    let error = cluster.member(&["remove", &cluster.node(1)]).unwrap_err();
    assert!(error.contains("NODE") && error.contains("min-in-sync"), "{error}");
    cluster.member(&["min-in-sync", "2"]).unwrap();
    assert_eq!(cluster.member(&["abandon"]).unwrap()["abandoned"], false);
    let error = cluster.member(&["abandon", "--group", "3"]).unwrap_err();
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
        let error = cluster.member(&arguments).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    let replaced = cluster.member(&["replace", &lost, &new]).unwrap();
    let voters = replaced["voters"].as_array().unwrap();
    assert!(voters.contains(&new.as_str().into()) && !voters.contains(&lost.as_str().into()), "{replaced}");
    assert_eq!(cluster.row(2)["part"], "voter");

    let second = cluster.node(1);
    let removed = cluster.member(&["remove", &second]).unwrap();
    assert_eq!(removed["voters"].as_array().unwrap().len(), 2, "{removed}");
    let error = cluster.member(&["remove", &second]).unwrap_err();
    assert!(error.contains("NODE: ") && error.contains("is not a member"), "{error}");
    cluster.member(&["add", &second]).unwrap();
    assert_eq!(cluster.row(1)["part"], "voter");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forced_membership_is_accepted_and_listed() {
    let mut cluster = Cluster::start().await;
    cluster.member(&["min-in-sync", "3"]).unwrap();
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
    let error = cluster.member(&["remove", &cluster.node(2)]).unwrap_err();
    assert!(error.contains("in progress") && error.contains("abandon"), "{error}");
    assert_eq!(cluster.member(&["abandon"]).unwrap()["abandoned"], true);
    assert_eq!((cluster.list().len(), &cluster.row(0)["changing"]), (3, &false.into()));
    assert_eq!(cluster.member(&["abandon"]).unwrap()["abandoned"], false);
}

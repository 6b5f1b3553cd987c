//! A single broker in the test process, with free ports and a temporary data directory.

mod metrics;
mod stalls;

use std::net::SocketAddr;
use std::path::Path;

use mainstay_broker::{BoundAddresses, Broker, Ports};
use mainstay_messaging::{Command, CreateTopic, Outcome, QueueCount, TopicKind, TopicName};
use mainstay_node::config::{BrokerGroup, Config, Listen, MemberConfig};
use mainstay_node::host::GroupHandle;
use mainstay_proto::control::{BrokerAddress, Departure, GroupAddresses, SetAddressesRequest};
use mainstay_record::GroupId;
use md5::{Digest, Md5};
use tempfile::TempDir;
use tokio::net::TcpListener;

use crate::client::Client;
use crate::support::{TIMEOUT, control, soon, until};

pub(crate) use metrics::{polls_waiting, read_metric};
pub(crate) use stalls::repeat_if_stalled;

#[derive(Debug)]
pub(crate) struct Server {
    broker: Broker,
    addresses: BoundAddresses,
    data: TempDir,
    config: Config,
}

pub(crate) async fn start() -> Server {
    start_with(|_| {}).await
}

pub(crate) async fn start_with(change: impl FnOnce(&mut Config)) -> Server {
    let data = tempfile::tempdir().unwrap();
    let mut config = single(&data);
    change(&mut config);
    let ports = Ports::bind(&config).await.unwrap();
    run(config, ports, data).await
}

/// Starts the cluster `pair`: two broker groups with one member each.
pub(crate) async fn start_pair() -> [Server; 2] {
    start_pair_with(|_| {}).await
}

/// Like [`start_pair`], with changes to both configurations.
pub(crate) async fn start_pair_with(change: impl Fn(&mut Config)) -> [Server; 2] {
    let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
    let mut members = Vec::new();
    for _ in 0..2 {
        let data = tempfile::tempdir().unwrap();
        let internal = TcpListener::bind(any).await.unwrap();
        members.push((single(&data), internal, data));
    }
    let group = |(id, (_, internal, _)): (usize, &(Config, TcpListener, TempDir))| BrokerGroup {
        id: GroupId(id as u32),
        address: format!("pair-{id}.test:8081"),
        external_address: None,
        members: vec![MemberConfig {
            name: format!("pair-{id}-0"),
            address: internal.local_addr().unwrap().to_string(),
        }],
    };
    let groups: Vec<_> = members.iter().enumerate().map(group).collect();
    let mut servers = Vec::new();
    for (id, (mut config, internal, data)) in members.into_iter().enumerate() {
        config.cluster = "pair".to_owned();
        config.group = GroupId(id as u32);
        config.member = format!("pair-{id}-0");
        config.topics.queues = 4;
        config.groups = groups.clone();
        change(&mut config);
        let ports = Ports::with_internal(&config, internal).await.unwrap();
        servers.push(run(config, ports, data).await);
    }
    servers.try_into().unwrap()
}

/// Stops the metadata group last, because it would wait for the other group's long poll for metadata.
pub(crate) async fn stop_pair([first, second]: [Server; 2]) {
    second.stop().await;
    first.stop().await;
}

/// A broker group with one member.
fn group_of_one(id: u32, member: &str, addresses: BoundAddresses) -> BrokerGroup {
    let member = MemberConfig { name: member.to_owned(), address: addresses.internal.to_string() };
    BrokerGroup {
        id: GroupId(id),
        address: addresses.client.to_string(),
        external_address: None,
        members: vec![member],
    }
}

fn single(data: &TempDir) -> Config {
    let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
    let listen = Listen { client: any, classic: Some(any), external: None, internal: any, http: any };
    let mut config = Config::single(data.path().join("data"), listen);
    // Small files start faster, because each file is written in full when it is created.
    config.storage.segment_bytes = 16 << 20;
    // A frozen machine exceeds the defaults.
    config.flush.timeout = TIMEOUT;
    config.replication.ack_timeout = TIMEOUT;
    config
}

async fn run(config: Config, ports: Ports, data: TempDir) -> Server {
    let addresses = ports.addresses().unwrap();
    let broker = Broker::start(config.clone(), ports).await.unwrap();
    let serving = async { broker.group().watch().wait_for(|view| view.serving).await.map(drop) };
    tokio::time::timeout(TIMEOUT, serving).await.expect("serves in time").unwrap();
    Server { broker, addresses, data, config }
}

impl Server {
    pub(crate) fn client_port(&self) -> u16 {
        self.addresses.client.port()
    }

    pub(crate) fn classic(&self) -> SocketAddr {
        self.addresses.classic.unwrap()
    }

    pub(crate) fn external(&self) -> SocketAddr {
        self.addresses.external.unwrap()
    }

    pub(crate) fn http(&self) -> SocketAddr {
        self.addresses.http
    }

    /// The address for the command line and other brokers.
    pub(crate) fn internal(&self) -> SocketAddr {
        self.addresses.internal
    }

    /// Changes the first byte of `text` in the first segment of the log.
    pub(crate) fn damage(&self, text: &str) {
        let files = std::fs::read_dir(self.config.data.join("log")).unwrap().map(|file| file.unwrap().path());
        let segment =
            files.filter(|path| path.extension().is_some_and(|ending| ending == "seg")).min().unwrap();
        let bytes = std::fs::read(&segment).unwrap();
        let at = bytes.windows(text.len()).position(|bytes| bytes == text.as_bytes()).unwrap();
        let file = std::fs::OpenOptions::new().write(true).open(segment).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&file, &[!bytes[at]], at as u64).unwrap();
    }

    pub(crate) async fn metrics(&self) -> String {
        metrics::scrape(self.addresses.http).await
    }

    /// Reads one of the broker's metrics.
    pub(crate) async fn metric(&self, name: &str) -> u64 {
        read_metric(self.addresses.http, name).await
    }

    /// Starts a second broker group for the cluster of this broker, which does not know it yet.
    pub(crate) async fn start_second_group(&self) -> Self {
        let data = tempfile::tempdir().unwrap();
        let mut config = single(&data);
        let ports = Ports::bind(&config).await.unwrap();
        config.group = GroupId(1);
        config.member = "added".to_owned();
        config.initial_groups = Some(1);
        config.groups = vec![
            group_of_one(0, &self.config.member, self.addresses),
            group_of_one(1, &config.member, ports.addresses().unwrap()),
        ];
        run(config, ports, data).await
    }

    /// Tells this broker of all broker groups that the other one knows, and whether that one's group leaves.
    pub(crate) async fn learn_groups_of(&self, other: &Self, departure: Departure) {
        let member = |member: &MemberConfig| BrokerAddress {
            member: member.name.clone(),
            address: member.address.clone(),
        };
        let group = |group: &BrokerGroup| GroupAddresses {
            address: group.address.clone(),
            external_address: group.external_address.clone(),
            members: group.members.iter().map(member).collect(),
            departure: if group.id == other.config.group { departure } else { Departure::Staying }.into(),
        };
        let request = SetAddressesRequest { groups: other.config.groups.iter().map(group).collect() };
        let answer = control(self.internal(), None).await.set_addresses(request).await.unwrap().into_inner();
        assert!(answer.accepted, "{answer:?}");
    }

    pub(crate) fn group(&self) -> &GroupHandle {
        self.broker.group()
    }

    pub(crate) fn client(&self) -> Client {
        Client::plain(self.client_port())
    }

    pub(crate) async fn create_topic(&self, name: &str, queues: u32) {
        self.create_topic_of(TopicKind::Normal, name, queues).await;
    }

    pub(crate) async fn create_topic_of(&self, kind: TopicKind, name: &str, queues: u32) {
        let create = Command::CreateTopic(CreateTopic::new(
            TopicName::new(name).unwrap(),
            kind,
            QueueCount::new(queues).unwrap(),
        ));
        let outcome = self.broker.group().propose(create, soon()).await.unwrap();
        assert_eq!(outcome, Outcome::TopicCreated { created: true });
    }

    /// Waits until exactly `expected` long polls wait in the broker, according to its metrics.
    pub(crate) async fn until_polls_wait(&self, expected: u64) {
        until(&format!("{expected} long polls wait"), async || {
            (polls_waiting(self.addresses.http).await == expected).then_some(())
        })
        .await;
    }

    /// Writes a command to the broker's log.
    pub(crate) async fn propose(&self, command: Command) -> Outcome {
        self.broker.group().propose(command, soon()).await.unwrap()
    }

    /// Restarts the broker with its data and a new configuration.
    pub(crate) async fn restart(self, change: impl FnOnce(&mut Config)) -> Self {
        self.broker.stop().await;
        let mut config = single(&self.data);
        change(&mut config);
        let ports = Ports::bind(&config).await.unwrap();
        run(config, ports, self.data).await
    }

    /// Stops the broker, changes its data, and starts it again with the same configuration and internal port.
    pub(crate) async fn restart_after(self, change: impl FnOnce(&Path)) -> Self {
        let Self { broker, addresses, data, config } = self;
        broker.stop().await;
        // Another test could get the port while the data is changed.
        let internal = TcpListener::bind(addresses.internal).await.unwrap();
        change(&config.data);
        let ports = Ports::with_internal(&config, internal).await.unwrap();
        run(config, ports, data).await
    }

    pub(crate) async fn stop(self) {
        self.broker.stop().await;
    }
}

pub(crate) fn md5_upper_hex(body: &[u8]) -> String {
    Md5::digest(body).iter().map(|byte| format!("{byte:02X}")).collect()
}

//! A broker group in one process: real brokers on loopback, each with an in-memory disk, connected by a network that
//! tests can interrupt.

mod fake_leader;
mod network;
mod stall;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use mainstay_broker::config::Config;
use mainstay_broker::host::{GroupHandle, GroupView, Status};
use mainstay_broker::{Addresses, Broker, BrokerError, Ports};
use mainstay_messaging::{
    Command, CreateGroup, CreateTopic, Delivery, DeliveryOrder, Encoding, Filter, GroupName, MessageKind,
    Outcome, Publish, QueueCount, QueueId, QueueOffset, QueueSelection, Receive, RetryPolicy, StartPosition,
    TopicKind, TopicName,
};
use mainstay_proto::control::admin_client::AdminClient;
use mainstay_proto::control::control_client::ControlClient;
use mainstay_proto::replication::replication_client::ReplicationClient;
use mainstay_record::Timestamp;
use mainstay_storage::{FileSystem, MemFileSystem};
use tonic::transport::Channel;

pub(crate) use network::Network;
pub(crate) use stall::Stall;
use stall::StallingFileSystem;

/// Maximum time for every wait in a test.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);
pub(crate) const SECRET: &str = "a-test-secret";

pub(crate) fn soon() -> Instant {
    Instant::now() + TIMEOUT
}

/// Calls `probe` until it returns a value. The test fails after [`TIMEOUT`].
pub(crate) async fn until<T>(what: &str, mut probe: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = soon();
    loop {
        if let Some(found) = probe().await {
            return found;
        }
        assert!(Instant::now() < deadline, "not in time: {what}");
        tokio::time::sleep(Duration::from_millis(3)).await;
    }
}

/// How a group is configured.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    pub(crate) replication: &'static str,
    pub(crate) flush: &'static str,
    pub(crate) members: usize,
    /// How many of them form the group. The others are not in the configuration.
    pub(crate) first_members: usize,
    /// Additional lines for `[storage]`.
    pub(crate) storage: &'static str,
}

impl Plan {
    pub(crate) fn single() -> Self {
        Self { replication: "mode = \"none\"", members: 1, ..Self::raft() }
    }

    pub(crate) fn raft() -> Self {
        Self {
            replication: "mode = \"raft\"",
            flush: "type = \"sync\"",
            members: 3,
            first_members: usize::MAX,
            storage: "",
        }
    }

    /// Long timeouts, so that a busy machine causes no elections. For tests in which no call may fail.
    pub(crate) fn patient(mode: &str) -> Self {
        let times = "lease = \"4s\"\nelection_min = \"4s\"\nelection_max = \"5s\"";
        // Leaked on purpose: a plan needs static strings.
        let replication = Box::leak(format!("mode = \"{mode}\"\n{times}").into_boxed_str());
        Self { replication, ..Self::raft() }
    }
}

pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) fs: MemFileSystem,
    pub(crate) broker: Option<Broker>,
    pub(crate) addresses: Option<Addresses>,
    /// The folder with its certificate for the internal port, and whether it has a token. Both apply at its next start.
    pub(crate) tls_dir: Option<tempfile::TempDir>,
    pub(crate) has_token: bool,
}

pub(crate) struct Group {
    /// Applies to nodes that are started from now on.
    pub(crate) plan: Plan,
    /// The file with the token of each node.
    secrets: Vec<tempfile::NamedTempFile>,
    pub(crate) network: Network,
    pub(crate) nodes: Vec<Node>,
}

impl Group {
    /// Creates the nodes without starting them.
    pub(crate) async fn prepare(plan: Plan) -> Self {
        let (mut nodes, mut secrets) = (Vec::new(), Vec::new());
        for index in 0..plan.members {
            let fs = MemFileSystem::new(index as u64 + 1);
            nodes.push(Node {
                name: format!("node-{index}"),
                fs,
                broker: None,
                addresses: None,
                tls_dir: None,
                has_token: true,
            });
            let secret = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(secret.path(), SECRET).unwrap();
            secrets.push(secret);
        }
        Self { network: Network::between(plan.members).await, plan, secrets, nodes }
    }

    pub(crate) async fn start(plan: Plan) -> Self {
        let mut group = Self::prepare(plan).await;
        for index in 0..group.nodes.len() {
            group.start_node(index).await;
        }
        if group.plan.replication.contains("raft") && group.plan.first_members >= group.nodes.len() {
            group.until_all_follow().await;
        }
        group
    }

    /// Nodes that start together may campaign together, so the first leader may be deposed at once.
    async fn until_all_follow(&self) {
        until("all nodes follow one leader", async || {
            let epoch = self.view(self.leader().await).epoch;
            let follows = |view: GroupView| view.leader.is_some() && view.epoch == epoch;
            (0..self.nodes.len()).map(|index| self.view(index)).all(follows).then_some(())
        })
        .await;
    }

    /// The configuration of a node. It connects to the others through [`Self::network`].
    pub(crate) fn config(&self, index: usize) -> Config {
        let members: Vec<String> = (0..self.nodes.len())
            .take(self.plan.first_members)
            .map(|other| {
                let address = self.network.address(index, other).unwrap_or_else(|| "127.0.0.1:1".to_owned());
                format!("{{name = \"{}\", address = \"{address}\"}}", self.nodes[other].name)
            })
            .collect();
        let segments =
            if self.plan.storage.contains("segment_bytes") { "" } else { "segment_bytes = \"1MiB\"" };
        let text = format!(
            "cluster = \"test\"\ngroup = 0\nmember = \"{}\"\ndata = \"/data\"\n\
             [replication]\n{}\n[flush]\n{}\n[storage]\n{segments}\n{}\n\
             [listen]\nclient = \"127.0.0.1:0\"\ninternal = \"127.0.0.1:0\"\nhttp = \"127.0.0.1:0\"\n\
             classic = \"127.0.0.1:0\"\n[internal]\n{}\n\
             [[groups]]\nid = 0\naddress = \"127.0.0.1:1\"\nmembers = [{}]\n",
            self.nodes[index].name,
            self.plan.replication,
            self.plan.flush,
            self.plan.storage,
            self.credentials(index),
            members.join(", ")
        );
        Config::parse(&text, None).unwrap()
    }

    /// The lines for `[internal]`.
    fn credentials(&self, index: usize) -> String {
        let node = &self.nodes[index];
        let token = node.has_token.then(|| format!("secret_file = {:?}\n", self.secrets[index].path()));
        token
            .into_iter()
            .chain(node.tls_dir.iter().map(|folder| format!("tls_dir = {:?}", folder.path())))
            .collect()
    }

    /// Replaces the token in the node's file. It is [`SECRET`] at first.
    pub(crate) fn set_token(&self, index: usize, token: &str) {
        std::fs::write(self.secrets[index].path(), token).unwrap();
    }

    pub(crate) async fn start_node(&mut self, index: usize) {
        let fs: Arc<dyn FileSystem> = Arc::new(self.nodes[index].fs.clone());
        self.start_node_on(index, fs).await.unwrap();
    }

    /// Starts a node whose disk hangs while `stall` is set.
    pub(crate) async fn start_stalling(&mut self, index: usize, stall: &Stall) {
        let fs = StallingFileSystem::new(self.nodes[index].fs.clone(), stall);
        self.start_node_on(index, Arc::new(fs)).await.unwrap();
    }

    pub(crate) async fn start_node_on(
        &mut self,
        index: usize,
        fs: Arc<dyn FileSystem>,
    ) -> Result<(), BrokerError> {
        let config = self.config(index);
        let ports = Ports::bind(&config).await?;
        let addresses = ports.addresses().unwrap();
        self.nodes[index].addresses = Some(addresses);
        self.network.started(index, addresses.internal);
        self.nodes[index].broker = Some(Broker::start_on(config, ports, fs).await?);
        Ok(())
    }

    /// Kills the broker like `kill -9`. The disk keeps all writes.
    pub(crate) fn kill(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        node.fs = node.fs.kill();
        node.broker = None;
    }

    pub(crate) async fn stop(&mut self, index: usize) {
        self.nodes[index].broker.take().unwrap().stop().await;
    }

    pub(crate) fn handle(&self, index: usize) -> GroupHandle {
        self.nodes[index].broker.as_ref().unwrap().group().clone()
    }

    pub(crate) fn view(&self, index: usize) -> GroupView {
        self.handle(index).view()
    }

    pub(crate) async fn status(&self, index: usize) -> Status {
        self.handle(index).status().await.unwrap()
    }

    pub(crate) fn running(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|index| self.nodes[*index].broker.is_some()).collect()
    }

    /// Waits for a serving leader, and returns its index.
    pub(crate) async fn leader(&self) -> usize {
        until("a leader serves", async || {
            let serves = |index: &usize| {
                let view = self.view(*index);
                view.is_leader() && view.serving
            };
            self.running().into_iter().find(serves)
        })
        .await
    }

    pub(crate) async fn control(&self, index: usize) -> Control {
        control(self.nodes[index].addresses.unwrap().internal, Some(SECRET)).await
    }

    pub(crate) async fn admin(&self, index: usize) -> AdminClient<Authorised> {
        let channel = channel(self.nodes[index].addresses.unwrap().internal).await;
        AdminClient::with_interceptor(channel, Token(Some(SECRET.to_owned())))
    }

    /// A client for the service that other replicas use.
    pub(crate) async fn replication(&self, index: usize) -> ReplicationClient<Authorised> {
        let channel = channel(self.nodes[index].addresses.unwrap().internal).await;
        ReplicationClient::with_interceptor(channel, Token(Some(SECRET.to_owned())))
    }
}

type Authorised = tonic::service::interceptor::InterceptedService<Channel, Token>;
type Control = ControlClient<Authorised>;

#[derive(Clone)]
pub(crate) struct Token(Option<String>);

impl tonic::service::Interceptor for Token {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, tonic::Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
        }
        Ok(request)
    }
}

pub(crate) async fn control(address: SocketAddr, secret: Option<&str>) -> Control {
    ControlClient::with_interceptor(channel(address).await, Token(secret.map(str::to_owned)))
}

async fn channel(address: SocketAddr) -> Channel {
    Channel::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap()
}

pub(crate) fn create_topic(name: &str) -> Command {
    let name = TopicName::new(name).unwrap();
    Command::CreateTopic(CreateTopic { name, kind: TopicKind::Normal, queues: QueueCount::new(1).unwrap() })
}

pub(crate) fn create_group(name: &str) -> Command {
    let name = GroupName::new(name).unwrap();
    Command::CreateGroup(CreateGroup {
        name,
        start: StartPosition::Earliest,
        order: DeliveryOrder::Concurrent,
        max_attempts: 3,
        retry: RetryPolicy::default(),
    })
}

pub(crate) fn publish(topic: &str, body: &str) -> Command {
    Command::Publish(Publish {
        topic: TopicName::new(topic).unwrap(),
        queue: QueueId(0),
        kind: MessageKind::Normal,
        tag: None,
        message_id: body.to_owned(),
        keys: Vec::new(),
        properties: Vec::new(),
        classic: None,
        trace_context: None,
        born_at: Timestamp(0),
        born_host: String::new(),
        encoding: Encoding::Identity,
        body: Bytes::from(body.to_owned()),
    })
}

pub(crate) fn receive(topic: &str, group: &str, invisible_ms: u64) -> Receive {
    Receive {
        group: GroupName::new(group).unwrap(),
        topic: TopicName::new(topic).unwrap(),
        queues: QueueSelection::All,
        max: 32,
        filter: Filter::All,
        invisible_ms,
        attempt_id: None,
        by: String::new(),
    }
}

/// Creates topic `orders` and consumer group `readers`.
pub(crate) async fn prepare_topic(handle: &GroupHandle) {
    for command in [create_topic("orders"), create_group("readers")] {
        let outcome = handle.propose(command, soon()).await.unwrap();
        assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    }
}

pub(crate) async fn send(handle: &GroupHandle, body: &str) {
    let outcome = handle.propose(publish("orders", body), soon()).await.unwrap();
    assert!(matches!(outcome, Outcome::Published { .. }), "{outcome:?}");
}

/// The bodies of all messages in `orders` on this node, in order. Retries if the log is truncated meanwhile.
pub(crate) async fn bodies(handle: &GroupHandle) -> Vec<String> {
    until("every message can be read", async || {
        let located = handle.query(|state| {
            let range = state.queue_range("orders", QueueId(0));
            let range = range.map_or(0..0, |range| range.start.0..range.end.0);
            let locate = |at| state.locate("orders", QueueId(0), QueueOffset(at)).unwrap();
            range.map(locate).collect::<Vec<_>>()
        });
        let mut bodies = Vec::new();
        for record in located.await.unwrap() {
            let publish = handle.load(record).await.ok()?;
            bodies.push(String::from_utf8(publish.body.to_vec()).unwrap());
        }
        Some(bodies)
    })
    .await
}

pub(crate) async fn bodies_of(handle: &GroupHandle, deliveries: &[Delivery]) -> Vec<String> {
    let mut bodies = Vec::new();
    for delivery in deliveries {
        let publish = handle.load(delivery.record).await.unwrap();
        bodies.push(String::from_utf8(publish.body.to_vec()).unwrap());
    }
    bodies
}

/// A large message body that starts with `number`.
pub(crate) fn large(number: usize) -> String {
    format!("{number:05}-{}", "x".repeat(50_000))
}

/// A pseudo-random number for `seed`.
pub(crate) fn random(seed: u64) -> u64 {
    let mixed = seed.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed ^ (mixed >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 40
}

/// Makes the node campaign on an order of the operator, and waits until it leads.
pub(crate) async fn lead(group: &Group, node: usize, epoch: u64) {
    let handle = group.handle(node);
    until("the order is accepted", async || {
        handle.campaign(epoch, handle.clock_now().plus(TIMEOUT)).await.ok()
    })
    .await;
    until("it leads", async || (group.leader().await == node).then_some(())).await;
}

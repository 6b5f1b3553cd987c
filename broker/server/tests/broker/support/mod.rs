//! A broker group in one process: real brokers on loopback, each with an in-memory disk, connected by a network that
//! tests can interrupt.
//!
//! Tests must pass on a machine that freezes for five seconds at any moment. So a group has long leases and timeouts,
//! and its leader changes only when the test asks for it. [`Plan::failover`] is for tests that wait for a lease to end.

mod commands;
mod fake_leader;
mod leader;
mod network;
mod plan;
mod stall;

use std::fmt::Debug;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstay_broker::{BoundAddresses, Broker, BrokerError, Ports};
use mainstay_node::config::Config;
use mainstay_node::host::{GroupHandle, GroupView, Status};
use mainstay_proto::control::admin_client::AdminClient;
use mainstay_proto::control::control_client::ControlClient;
use mainstay_proto::replication::replication_client::ReplicationClient;
use mainstay_service::LeaderRouter;
use mainstay_storage::{FileSystem, MemFileSystem};
use tonic::transport::Channel;

pub(crate) use commands::{
    bodies, bodies_of, create_group, create_topic, large, prepare_topic, publish, receive, send,
};
pub(crate) use network::Network;
pub(crate) use plan::{Plan, SHORT_LEASE};
pub(crate) use stall::Stall;
use stall::StallingFileSystem;

/// A wait that takes longer than this hangs. It is the only upper bound on time that a test asserts.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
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

/// Repeats a call that has failed by one of the broker's fixed timeouts, which a frozen machine exceeds. The test fails
/// if a call fails sooner than `timeout`.
pub(crate) async fn repeat_if_late<T, E: Debug>(
    timeout: Duration,
    call: impl AsyncFn() -> Result<T, E>,
) -> T {
    until("a call is answered within its timeout", async || {
        let start = Instant::now();
        call().await.inspect_err(|error| assert!(start.elapsed() >= timeout, "{error:?}")).ok()
    })
    .await
}

pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) fs: MemFileSystem,
    pub(crate) broker: Option<Broker>,
    pub(crate) addresses: Option<BoundAddresses>,
    /// The directory with its certificate for the internal port, and whether it has a token. Both apply at its next start.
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
    /// The id of this broker group, and the cluster's other group as its entry in `[[groups]]`.
    id: u32,
    other_group: Option<String>,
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
        Self { network: Network::between(plan.members).await, plan, secrets, nodes, id: 0, other_group: None }
    }

    /// Creates the two broker groups of one cluster without starting them.
    pub(crate) async fn prepare_pair(plan: Plan) -> [Self; 2] {
        let (mut first, mut second) = (Self::prepare(plan.clone()).await, Self::prepare(plan).await);
        second.id = 1;
        second.nodes.iter_mut().for_each(|node| node.name = format!("second-{}", node.name));
        let entry = |group: &Self| group.entry(|node| (node + 1) % group.nodes.len());
        (first.other_group, second.other_group) = (Some(entry(&second)), Some(entry(&first)));
        [first, second]
    }

    /// Starts all nodes. In mode raft, node 0 is elected and the others follow it.
    pub(crate) async fn start(plan: Plan) -> Self {
        let mut group = Self::prepare(plan).await;
        group.start_all().await;
        group
    }

    pub(crate) async fn start_all(&mut self) {
        for index in 0..self.nodes.len() {
            self.start_node(index).await;
        }
        if self.plan.replication.contains("raft") && self.plan.first_members >= self.nodes.len() {
            self.lead(0).await;
            self.until_all_follow().await;
        }
    }

    /// This group in `[[groups]]`. Each member has the address at which the node `seen_by(member)` reaches it.
    fn entry(&self, seen_by: impl Fn(usize) -> usize) -> String {
        let members: Vec<String> = (0..self.nodes.len())
            .take(self.plan.first_members)
            .map(|node| {
                let address =
                    self.network.address(seen_by(node), node).unwrap_or_else(|| "127.0.0.1:1".to_owned());
                format!("{{name = \"{}\", address = \"{address}\"}}", self.nodes[node].name)
            })
            .collect();
        let (id, number) = (self.id, self.id + 1);
        format!(
            "[[groups]]\nid = {id}\naddress = \"127.0.0.1:{number}\"\nclassic_address = \"192.0.2.{number}:9876\"\n\
             members = [{}]\n",
            members.join(", ")
        )
    }

    /// The configuration of a node. It connects to the others through [`Self::network`].
    pub(crate) fn config(&self, index: usize) -> Config {
        let mut groups: Vec<String> = self.other_group.iter().cloned().collect();
        groups.insert(self.id as usize, self.entry(|_| index));
        let segments =
            if self.plan.storage.contains("segment_bytes") { "" } else { "segment_bytes = \"1MiB\"" };
        let text = format!(
            "cluster = \"test\"\ngroup = {}\nmember = \"{}\"\ndata = \"/data\"\n\
             [replication]\n{}\n[flush]\n{}\n[storage]\n{segments}\n{}\n\
             [listen]\nclient = \"127.0.0.1:0\"\ninternal = \"127.0.0.1:0\"\nhttp = \"127.0.0.1:0\"\n\
             classic = \"127.0.0.1:0\"\n[internal]\n{}\n{}",
            self.id,
            self.nodes[index].name,
            self.plan.replication,
            self.plan.flush,
            self.plan.storage,
            self.credentials(index),
            groups.concat()
        );
        let mut config = Config::parse(&text, None).unwrap();
        self.plan.set_times(&mut config);
        config.limits.state_memory = self.plan.state_memory.unwrap_or(config.limits.state_memory);
        config.topics.auto_create = self.plan.auto_create;
        if self.plan.auth {
            crate::users::with_auth(&mut config);
        }
        config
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
        self.network.stopped(index);
    }

    pub(crate) async fn stop(&mut self, index: usize) {
        self.nodes[index].broker.take().unwrap().stop().await;
        self.network.stopped(index);
    }

    /// Waits until the broker has failed, and returns the reason.
    pub(crate) async fn failure(&self, index: usize) -> String {
        let failed = self.nodes[index].broker.as_ref().unwrap().failed();
        tokio::time::timeout(TIMEOUT, failed).await.expect("the broker stops").to_string()
    }

    pub(crate) fn handle(&self, index: usize) -> GroupHandle {
        self.nodes[index].broker.as_ref().unwrap().group().clone()
    }

    pub(crate) fn router(&self, index: usize) -> &LeaderRouter {
        self.nodes[index].broker.as_ref().unwrap().router()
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

pub(crate) type Authorised = tonic::service::interceptor::InterceptedService<Channel, Token>;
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

/// A pseudo-random number for `seed`.
pub(crate) fn random(seed: u64) -> u64 {
    let mixed = seed.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed ^ (mixed >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 40
}

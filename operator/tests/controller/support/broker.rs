//! Fake brokers without messages. They serve the control protocol on real sockets on 127.0.0.1, .2 and .3, and follow
//! its rules about epochs.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex},
};

use mainstay_proto::{
    control::{
        AbandonChangeRequest, AdoptMembershipRequest, CampaignRequest, ChangeMembershipRequest,
        CheckDrainedRequest, CheckDrainedResponse, Disk, Epoch, GrantLeaseRequest, GrantLeaseResponse,
        MemberStatus, Mode, OrderResponse, Part, PromoteRequest, Role, SetAddressesRequest, StatusRequest,
        StatusResponse, StepDownRequest, StepDownResponse,
        control_server::{Control, ControlServer},
    },
    token,
};
use tokio::{net::TcpListener, task::JoinHandle};
use tonic::{Request, Response, Status, transport::Server};

use super::admin::FakeAdmin;

#[derive(Debug, Clone)]
struct Node {
    up: bool,
    voted_epoch: u64,
    /// The epoch that it leads.
    leads: Option<u64>,
    last_index: u64,
    short_of_space: bool,
    /// The addresses that the operator has told it.
    addresses: SetAddressesRequest,
    refuses_calls: bool,
}

#[derive(Debug)]
struct State {
    nodes: Vec<Node>,
    /// The node ids of the members.
    voters: Vec<u64>,
    mode: Mode,
    write_quorum: usize,
    membership_version: u64,
    /// Every requested change of the members.
    changes: Vec<ChangeMembershipRequest>,
    refuses_changes: bool,
    /// The answer to `CheckDrained`.
    backlog: Option<String>,
    backlog_checks: usize,
    /// Member and epoch of every order.
    orders: Vec<(usize, u64)>,
    /// Member and epoch of every lease.
    leases: Vec<(usize, u64)>,
    forced_memberships: Vec<(usize, AdoptMembershipRequest)>,
    election_quorum: usize,
    token: String,
    /// The caller's current token in every call, and whether the call was accepted.
    calls: Vec<(String, bool)>,
    admin: FakeAdmin,
}

/// A group of fake brokers.
#[derive(Debug)]
pub struct FakeGroup {
    state: Arc<Mutex<State>>,
    servers: Vec<Option<JoinHandle<()>>>,
    pub port: u16,
    name: String,
}

impl FakeGroup {
    /// Starts the brokers, which are members of one group. `election_quorum` of them must vote for a leader. If that is
    /// all of them, the mode is `Async`.
    pub async fn start(name: &str, replicas: usize, election_quorum: usize, token: &str) -> Self {
        Self::start_at(name, replicas, election_quorum, token, 0).await
    }

    /// Starts the second group of the same cluster, with three brokers.
    pub async fn start_second(&self) -> Self {
        Self::start_at("orders-1", 3, 2, "secret", self.port).await
    }

    pub fn ip(&self, ordinal: usize) -> IpAddr {
        ip(&self.name, ordinal)
    }

    pub fn number(&self) -> u8 {
        number(&self.name)
    }

    async fn start_at(name: &str, replicas: usize, election_quorum: usize, token: &str, port: u16) -> Self {
        super::limit_clock_steps();
        let node = Node {
            up: true,
            voted_epoch: 0,
            leads: None,
            last_index: 10,
            short_of_space: false,
            addresses: SetAddressesRequest::default(),
            refuses_calls: false,
        };
        let state = State {
            nodes: vec![node; replicas],
            voters: (1..=replicas as u64).collect(),
            mode: if election_quorum == replicas { Mode::Async } else { Mode::Sync },
            write_quorum: replicas + 1 - election_quorum,
            membership_version: 1,
            changes: Vec::new(),
            refuses_changes: false,
            backlog: None,
            backlog_checks: 0,
            orders: Vec::new(),
            leases: Vec::new(),
            forced_memberships: Vec::new(),
            election_quorum,
            token: token.to_owned(),
            calls: Vec::new(),
            admin: FakeAdmin::default(),
        };
        let state = Arc::new(Mutex::new(state));
        for _ in 0..100 {
            let first = TcpListener::bind((ip(name, 0), port)).await.expect("a free port");
            let port = first.local_addr().expect("bound").port();
            let mut listeners = vec![first];
            for ordinal in 1..replicas {
                if let Ok(listener) = TcpListener::bind((ip(name, ordinal), port)).await {
                    listeners.push(listener);
                }
            }
            if listeners.len() == replicas {
                let serve =
                    |(ordinal, listener)| Some(spawn(ordinal, listener, state.clone(), name.to_owned()));
                let servers = listeners.into_iter().enumerate().map(serve).collect();
                return Self { state, servers, port, name: name.to_owned() };
            }
        }
        panic!("no port is free on {replicas} loopback addresses");
    }

    pub fn admin(&self) -> FakeAdmin {
        self.state.lock().expect("lock").admin.clone()
    }

    pub fn pod(&self, ordinal: usize) -> String {
        format!("{}-{ordinal}", self.name)
    }

    /// Stops a broker. It accepts no connections any more.
    pub fn kill(&mut self, ordinal: usize) {
        if let Some(server) = self.servers[ordinal].take() {
            server.abort();
        }
        let mut state = self.state.lock().expect("lock");
        state.nodes[ordinal].up = false;
        state.nodes[ordinal].leads = None;
    }

    pub fn set_last_index(&self, ordinal: usize, index: u64) {
        self.state.lock().expect("lock").nodes[ordinal].last_index = index;
    }

    /// The first broker is the only member, and leads.
    pub fn lead_alone(&self) {
        let mut state = self.state.lock().expect("lock");
        (state.voters, state.mode, state.write_quorum) = (vec![1], Mode::Async, 1);
        state.nodes[0].leads = Some(1);
    }

    pub fn refuse_changes(&self, refuses: bool) {
        self.state.lock().expect("lock").refuses_changes = refuses;
    }

    pub fn changes(&self) -> Vec<ChangeMembershipRequest> {
        self.state.lock().expect("lock").changes.clone()
    }

    /// The addresses that the operator has told a broker.
    pub fn addresses(&self, ordinal: usize) -> SetAddressesRequest {
        self.state.lock().expect("lock").nodes[ordinal].addresses.clone()
    }

    pub fn backlog_checks(&self) -> usize {
        self.state.lock().expect("lock").backlog_checks
    }

    pub fn set_backlog(&self, backlog: Option<&str>) {
        self.state.lock().expect("lock").backlog = backlog.map(str::to_owned);
    }

    pub fn fill_disk(&self, ordinal: usize) {
        self.state.lock().expect("lock").nodes[ordinal].short_of_space = true;
    }

    /// From now on, the brokers know only this token.
    pub fn set_token(&self, token: &str) {
        self.state.lock().expect("lock").token = token.to_owned();
    }

    /// From now on, the broker knows no token.
    pub fn refuse_calls(&self, ordinal: usize) {
        self.state.lock().expect("lock").nodes[ordinal].refuses_calls = true;
    }

    /// The caller's current token in every call, and whether the call was accepted.
    pub fn calls(&self) -> Vec<(String, bool)> {
        self.state.lock().expect("lock").calls.clone()
    }

    pub fn leader(&self) -> Option<(usize, u64)> {
        let state = self.state.lock().expect("lock");
        state.leader()
    }

    pub fn orders(&self) -> Vec<(usize, u64)> {
        self.state.lock().expect("lock").orders.clone()
    }

    pub fn leases(&self) -> Vec<(usize, u64)> {
        self.state.lock().expect("lock").leases.clone()
    }

    /// The forced memberships that brokers have received, each with the number of the member.
    pub fn forced_memberships(&self) -> Vec<(usize, AdoptMembershipRequest)> {
        self.state.lock().expect("lock").forced_memberships.clone()
    }
}

impl State {
    fn leader(&self) -> Option<(usize, u64)> {
        let leading = self.nodes.iter().enumerate().filter(|(_, node)| node.up);
        leading.filter_map(|(ordinal, node)| Some((ordinal, node.leads?))).max_by_key(|(_, epoch)| *epoch)
    }

    fn elect(&mut self, ordinal: usize, epoch: u64, forced: bool) -> OrderResponse {
        self.orders.push((ordinal, epoch));
        let votes = self.nodes.iter().filter(|node| node.up && node.voted_epoch < epoch).count();
        let accepted = self.nodes[ordinal].voted_epoch < epoch && (forced || votes >= self.election_quorum);
        if accepted {
            for node in self.nodes.iter_mut().filter(|node| node.up) {
                node.voted_epoch = epoch;
                node.leads = None;
            }
            self.nodes[ordinal].leads = Some(epoch);
        }
        let granted = Epoch { number: self.nodes[ordinal].voted_epoch, candidate: 1 };
        OrderResponse {
            accepted,
            reason: if accepted { "" } else { "stale" }.to_owned(),
            granted: Some(granted),
        }
    }
}

fn number(group: &str) -> u8 {
    group.rsplit('-').next().and_then(|number| number.parse().ok()).expect("ends with its number")
}

/// Address of a broker.
fn ip(group: &str, ordinal: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(127, 0, number(group), u8::try_from(ordinal + 1).expect("few brokers")))
}

fn spawn(ordinal: usize, listener: TcpListener, state: Arc<Mutex<State>>, name: String) -> JoinHandle<()> {
    let _: SocketAddr = listener.local_addr().expect("bound");
    let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
    let admin = state.lock().expect("lock").admin.clone();
    let server = Server::builder().add_service(admin).add_service(ControlServer::new(FakeBroker {
        ordinal,
        state,
        name,
    }));
    tokio::spawn(async move {
        let _ = server.serve_with_incoming(incoming).await;
    })
}

struct FakeBroker {
    ordinal: usize,
    state: Arc<Mutex<State>>,
    name: String,
}

impl FakeBroker {
    fn authorized<T>(&self, request: Request<T>) -> Result<T, Box<Status>> {
        let given = token::attached(request.metadata());
        let mut state = self.state.lock().expect("lock");
        let accepted = given.iter().any(|token| token.expose() == state.token)
            && !state.nodes[self.ordinal].refuses_calls;
        let current = given.first().map(|token| token.expose().to_owned());
        state.calls.push((current.unwrap_or_default(), accepted));
        if accepted {
            Ok(request.into_inner())
        } else {
            Err(Box::new(Status::unauthenticated("wrong token")))
        }
    }
}

#[tonic::async_trait]
impl Control for FakeBroker {
    async fn status(&self, request: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        self.authorized(request).map_err(|status| *status)?;
        let state = self.state.lock().expect("lock");
        let node = &state.nodes[self.ordinal];
        let leader = state.leader();
        let member = |id: &u64| MemberStatus { node_id: *id, part: Part::Voter.into(), ..Default::default() };
        let voters = state.voters.iter().filter(|_| node.leads.is_some()).map(member).collect();
        let role = match node.leads {
            Some(_) => Role::Leader,
            None if state.voters.contains(&(self.ordinal as u64 + 1)) => Role::Follower,
            None => Role::Learner,
        };
        let epoch = |number: u64| Some(Epoch { number, candidate: 1 });
        Ok(Response::new(StatusResponse {
            cluster: "orders".to_owned(),
            member: format!("{}-{}", self.name, self.ordinal),
            node_id: self.ordinal as u64 + 1,
            mode: state.mode.into(),
            role: role.into(),
            members: voters,
            write_quorum: state.write_quorum as u32,
            membership_version: state.membership_version,
            addresses_revision: node.addresses.revision(),
            epoch: epoch(node.leads.or(leader.map(|(_, epoch)| epoch)).unwrap_or(0)),
            granted: epoch(node.voted_epoch),
            highest: epoch(node.voted_epoch),
            leader_node_id: leader.map(|(ordinal, _)| ordinal as u64 + 1),
            last_index: node.last_index,
            last_epoch: epoch(1),
            persisted_index: node.last_index,
            serving: node.leads.is_some(),
            writable: node.leads.is_some(),
            short_of_space: node.short_of_space,
            disk: Disk::Working.into(),
            clock_ms: 5,
            ..StatusResponse::default()
        }))
    }

    async fn check_drained(
        &self,
        request: Request<CheckDrainedRequest>,
    ) -> Result<Response<CheckDrainedResponse>, Status> {
        self.authorized(request).map_err(|status| *status)?;
        self.state.lock().expect("lock").backlog_checks += 1;
        Ok(Response::new(CheckDrainedResponse { backlog: self.state.lock().expect("lock").backlog.clone() }))
    }

    async fn campaign(&self, request: Request<CampaignRequest>) -> Result<Response<OrderResponse>, Status> {
        let order = self.authorized(request).map_err(|status| *status)?;
        Ok(Response::new(self.state.lock().expect("lock").elect(self.ordinal, order.epoch, false)))
    }

    async fn promote(&self, request: Request<PromoteRequest>) -> Result<Response<OrderResponse>, Status> {
        let order = self.authorized(request).map_err(|status| *status)?;
        Ok(Response::new(self.state.lock().expect("lock").elect(self.ordinal, order.epoch, true)))
    }

    async fn grant_lease(
        &self,
        request: Request<GrantLeaseRequest>,
    ) -> Result<Response<GrantLeaseResponse>, Status> {
        let grant = self.authorized(request).map_err(|status| *status)?;
        let epoch = grant.epoch.map_or(0, |epoch| epoch.number);
        let mut state = self.state.lock().expect("lock");
        let accepted = state.nodes[self.ordinal].leads == Some(epoch) && grant.as_of_clock_ms == 5;
        state.leases.push((self.ordinal, epoch));
        Ok(Response::new(GrantLeaseResponse { accepted, reason: String::new() }))
    }

    async fn change_membership(
        &self,
        request: Request<ChangeMembershipRequest>,
    ) -> Result<Response<OrderResponse>, Status> {
        let change = self.authorized(request).map_err(|status| *status)?;
        let mut state = self.state.lock().expect("lock");
        state.changes.push(change.clone());
        if state.refuses_changes || change.version != state.membership_version {
            let reason = "not now".to_owned();
            return Ok(Response::new(OrderResponse { accepted: false, reason, granted: None }));
        }
        if change.mode() != Mode::Unspecified {
            state.mode = change.mode();
        }
        state.write_quorum = match state.mode {
            Mode::Raft => change.node_ids.len() / 2 + 1,
            _ => change.min_in_sync.unwrap_or(1) as usize,
        };
        state.membership_version += 2;
        state.voters = change.node_ids;
        Ok(Response::new(OrderResponse { accepted: true, ..OrderResponse::default() }))
    }

    async fn set_addresses(
        &self,
        request: Request<SetAddressesRequest>,
    ) -> Result<Response<OrderResponse>, Status> {
        let addresses = self.authorized(request).map_err(|status| *status)?;
        self.state.lock().expect("lock").nodes[self.ordinal].addresses = addresses;
        Ok(Response::new(OrderResponse { accepted: true, ..OrderResponse::default() }))
    }

    async fn abandon_change(
        &self,
        request: Request<AbandonChangeRequest>,
    ) -> Result<Response<OrderResponse>, Status> {
        self.authorized(request).map_err(|status| *status)?;
        Err(Status::unimplemented("not in this test"))
    }

    async fn adopt_membership(
        &self,
        request: Request<AdoptMembershipRequest>,
    ) -> Result<Response<OrderResponse>, Status> {
        let membership = self.authorized(request).map_err(|status| *status)?;
        self.state.lock().expect("lock").forced_memberships.push((self.ordinal, membership));
        Ok(Response::new(OrderResponse { accepted: true, ..OrderResponse::default() }))
    }

    async fn step_down(
        &self,
        request: Request<StepDownRequest>,
    ) -> Result<Response<StepDownResponse>, Status> {
        self.authorized(request).map_err(|status| *status)?;
        Err(Status::unimplemented("not in this test"))
    }
}

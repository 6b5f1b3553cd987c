//! The gRPC service for the operator: status of this node, and orders to it. No call waits for another node, except
//! `StepDown`, which waits for the new leader, and `CheckDrained`.

use std::sync::Arc;
use std::time::Duration;

use mainstay_consensus::{MemberKind, Moment, View};
use mainstay_node::config::Config;
use mainstay_node::host::{GroupHandle, GroupView, OrderError, Role};
use mainstay_node::peers::AddressBook;
use mainstay_node::peers::replication::Directory;
use mainstay_proto::control as proto;
use mainstay_proto::control::control_server::{Control, ControlServer};
use mainstay_proto::control::{
    AbandonChangeRequest, AdoptMembershipRequest, CampaignRequest, ChangeMembershipRequest,
    CheckDrainedRequest, CheckDrainedResponse, GrantLeaseRequest, GrantLeaseResponse, MemberStatus,
    OrderResponse, PromoteRequest, QuarantineStatus, SetAddressesRequest, StatusRequest, StatusResponse,
    StepDownRequest, StepDownResponse,
};
use mainstay_record::{DiskState, Epoch, NodeId};
use mainstay_replica::order_deadline;
use tonic::{Request, Response, Status};

use crate::membership::ChangeError;
use crate::{AdminService, backlog, membership};

/// Longest time that `StepDown` waits for the new leader.
const MAX_STEP_DOWN_WAIT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone)]
pub struct ControlService {
    config: Arc<Config>,
    group: GroupHandle,
    directory: Arc<Directory>,
    addresses: Arc<AddressBook>,
    admin: AdminService,
}

impl ControlService {
    pub const fn new(
        config: Arc<Config>,
        group: GroupHandle,
        directory: Arc<Directory>,
        addresses: Arc<AddressBook>,
        admin: AdminService,
    ) -> Self {
        Self { config, group, directory, addresses, admin }
    }

    pub fn server(self) -> ControlServer<Self> {
        ControlServer::new(self)
    }

    async fn status_response(&self) -> Result<StatusResponse, Status> {
        let status = self.group.status().await.ok_or_else(|| Status::unavailable("shutting down"))?;
        let view = self.group.view();
        let certificate = self.config.current_certificate().get();
        let mut response = StatusResponse {
            cluster: self.config.cluster.clone(),
            group: self.config.group.0,
            member: self.config.member.clone(),
            node_id: view.node.get(),
            role: role(view.role).into(),
            leader_node_id: view.leader.as_ref().map(|leader| leader.node.get()),
            leader_member: view.leader.as_ref().and_then(|l| l.member.clone()).unwrap_or_default(),
            applied_index: status.applied.0,
            serving: view.serving,
            writable: view.writable,
            short_of_space: view.short_of_space,
            short_of_memory: view.short_of_memory.clone(),
            quarantined: self.quarantined(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            clock_ms: status.at.0.as_millis() as u64,
            addresses_revision: self.addresses.revision(),
            knows_external: true,
            log_bytes: self.group.log().size_bytes(),
            available_bytes: Some(self.group.log().available()).filter(|bytes| *bytes != u64::MAX),
            certificate_revision: Some(certificate.map(|own| own.files().revision()).unwrap_or_default()),
            ..StatusResponse::default()
        };
        response.problem = view.problem;
        let log = self.group.log_metrics();
        response.set_disk(disk(log.disk_state()));
        let hung = log.busy_for.filter(|_| log.disk_state() == DiskState::Hung);
        if let Some(busy) = hung.filter(|_| response.problem.is_empty()) {
            response.problem = format!("the disk has not answered for {} s", busy.as_secs());
        }
        if let Some(consensus) = &status.consensus {
            self.add_consensus_status(&mut response, consensus, &status);
        }
        let refusing = self.directory.refusing();
        if response.problem.is_empty() && !refusing.is_empty() {
            response.problem = format!("its credentials are refused by {}", refusing.join(", "));
        }
        Ok(response)
    }

    fn add_consensus_status(
        &self,
        response: &mut StatusResponse,
        view: &View,
        status: &mainstay_replica::Status,
    ) {
        response.set_mode(membership::wire_mode(view.membership.mode()));
        response.epoch = Some(epoch(view.epoch));
        response.granted = Some(epoch(view.voted_epoch));
        response.highest = Some(epoch(view.highest));
        response.last_index = view.last.index.0;
        response.last_epoch = Some(epoch(view.last.epoch));
        response.persisted_index = view.persisted.0;
        response.commit_index = view.commit.0;
        response.write_quorum = view.membership.write_quorum() as u32;
        response.membership_version = view.membership.version();
        response.changing = view.changing;
        response.renewing_lease = view.renewing_lease;
        response.handed_over = Some(view.handed_over);
        response.catching_up = !view.integrity.caught_up;
        response.lease_remaining_ms = u64::try_from(view.lease_remaining.as_millis()).unwrap_or(u64::MAX);
        response.members = view
            .members
            .iter()
            .map(|member| MemberStatus {
                node_id: member.id.get(),
                member: self.directory.member(member.id).unwrap_or_default(),
                persisted_index: member.matched.0,
                heard_ms_ago: member.heard_at.map(|heard| status.at.since(heard).as_millis() as u64),
                part: part(member.kind).into(),
            })
            .collect();
    }

    fn quarantined(&self) -> Vec<QuarantineStatus> {
        let to_wire = |file: mainstay_storage::QuarantineFile| QuarantineStatus {
            file: file.path.display().to_string(),
            batches: file.batches,
            records: file.records,
            bytes: file.bytes,
            first_index: file.first.0,
            last_index: file.last.0,
        };
        self.group.quarantined().into_iter().map(to_wire).collect()
    }

    async fn order_response(&self, changed: Result<(), ChangeError>) -> OrderResponse {
        membership::order_response(&self.group, changed.map_err(|error| error.to_string())).await
    }

    fn deadline(&self, as_of_clock_ms: u64, duration_ms: u64) -> Result<Moment, String> {
        order_deadline(as_of_clock_ms, Duration::from_millis(duration_ms), self.group.clock_now())
            .map_err(|error| error.to_string())
    }

    /// Waits until this node knows another node as the leader.
    async fn new_leader(&self, timeout: Duration) -> Option<NodeId> {
        let mut views = self.group.watch();
        let other = |view: &GroupView| {
            let leader = view.leader.as_ref()?.node;
            (leader != view.node).then_some(leader)
        };
        let seen = tokio::time::timeout(timeout, views.wait_for(|view| other(view).is_some())).await;
        seen.ok()?.ok().and_then(|view| other(&view))
    }
}

#[tonic::async_trait]
impl Control for ControlService {
    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        Ok(Response::new(self.status_response().await?))
    }

    async fn campaign(&self, request: Request<CampaignRequest>) -> Result<Response<OrderResponse>, Status> {
        let request = request.into_inner();
        let ordered = match self.deadline(request.as_of_clock_ms, request.valid_ms) {
            Ok(expires) => {
                self.group.campaign(request.epoch, expires).await.map_err(|error| error.to_string())
            }
            Err(reason) => Err(reason),
        };
        Ok(Response::new(membership::order_response(&self.group, ordered).await))
    }

    async fn promote(&self, request: Request<PromoteRequest>) -> Result<Response<OrderResponse>, Status> {
        let request = request.into_inner();
        let ordered = match self.deadline(request.as_of_clock_ms, request.valid_ms) {
            Ok(expires) => {
                self.group.promote(request.epoch, expires).await.map_err(|error| error.to_string())
            }
            Err(reason) => Err(reason),
        };
        Ok(Response::new(membership::order_response(&self.group, ordered).await))
    }

    async fn grant_lease(
        &self,
        request: Request<GrantLeaseRequest>,
    ) -> Result<Response<GrantLeaseResponse>, Status> {
        let request = request.into_inner();
        let epoch = request.epoch.ok_or_else(|| Status::invalid_argument("epoch is missing"))?;
        let until = match self.deadline(request.as_of_clock_ms, request.duration_ms) {
            Ok(until) => until,
            Err(reason) => return Ok(Response::new(GrantLeaseResponse { accepted: false, reason })),
        };
        let epoch = Epoch { number: epoch.number, candidate: epoch.candidate };
        let ordered = self.group.grant_lease(epoch, until).await;
        let (accepted, reason) = (ordered.is_ok(), reason(&ordered));
        Ok(Response::new(GrantLeaseResponse { accepted, reason }))
    }

    async fn change_membership(
        &self,
        request: Request<ChangeMembershipRequest>,
    ) -> Result<Response<OrderResponse>, Status> {
        let changed = membership::change(&self.group, request.into_inner()).await;
        Ok(Response::new(self.order_response(changed).await))
    }

    async fn abandon_change(
        &self,
        _: Request<AbandonChangeRequest>,
    ) -> Result<Response<OrderResponse>, Status> {
        Ok(Response::new(self.order_response(membership::abandon(&self.group).await).await))
    }

    async fn adopt_membership(
        &self,
        request: Request<AdoptMembershipRequest>,
    ) -> Result<Response<OrderResponse>, Status> {
        let forced = membership::force(&self.group, request.into_inner()).await;
        Ok(Response::new(self.order_response(forced).await))
    }

    async fn set_addresses(
        &self,
        request: Request<SetAddressesRequest>,
    ) -> Result<Response<OrderResponse>, Status> {
        let set = tokio::task::block_in_place(|| self.addresses.set(request.into_inner()));
        let set = set.map_err(|error| error.to_string());
        Ok(Response::new(membership::order_response(&self.group, set).await))
    }

    async fn check_drained(
        &self,
        _: Request<CheckDrainedRequest>,
    ) -> Result<Response<CheckDrainedResponse>, Status> {
        Ok(Response::new(CheckDrainedResponse { backlog: backlog::backlog(&self.admin).await? }))
    }

    async fn step_down(
        &self,
        request: Request<StepDownRequest>,
    ) -> Result<Response<StepDownResponse>, Status> {
        let request = request.into_inner();
        let to = match request.to_node_id {
            None => None,
            Some(raw) => {
                Some(NodeId::new(raw).ok_or_else(|| Status::invalid_argument("to_node_id is zero"))?)
            }
        };
        let ordered = self.group.step_down(to).await;
        if ordered.is_err() {
            let reason = reason(&ordered);
            return Ok(Response::new(StepDownResponse { accepted: false, reason, new_leader_node_id: None }));
        }
        let timeout = Duration::from_millis(request.timeout_ms).min(MAX_STEP_DOWN_WAIT);
        let leader = self.new_leader(timeout).await;
        let reason = if leader.is_some() { "" } else { "no new leader was seen in time" }.to_owned();
        let new_leader_node_id = leader.map(NodeId::get);
        Ok(Response::new(StepDownResponse { accepted: true, reason, new_leader_node_id }))
    }
}

fn reason(ordered: &Result<(), OrderError>) -> String {
    ordered.as_ref().err().map(ToString::to_string).unwrap_or_default()
}

fn epoch(epoch: Epoch) -> proto::Epoch {
    proto::Epoch { number: epoch.number, candidate: epoch.candidate }
}

const fn disk(state: DiskState) -> proto::Disk {
    match state {
        DiskState::Working => proto::Disk::Working,
        DiskState::Full => proto::Disk::Full,
        DiskState::Hung => proto::Disk::Hung,
    }
}

fn part(kind: MemberKind) -> proto::Part {
    match kind {
        MemberKind::Voter => proto::Part::Voter,
        MemberKind::Learner => proto::Part::Newcomer,
        MemberKind::Leaving => proto::Part::Leaving,
    }
}

fn role(role: Role) -> proto::Role {
    match role {
        Role::Bootstrapping => proto::Role::Bootstrapping,
        Role::Follower => proto::Role::Follower,
        Role::Candidate => proto::Role::Candidate,
        Role::Leader => proto::Role::Leader,
        Role::Learner => proto::Role::Learner,
        Role::Fenced => proto::Role::Fenced,
    }
}

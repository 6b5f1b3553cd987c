//! Makes the reconciler's calls to the control service of brokers.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use mainstay_crds::{
    cluster::SpecMode,
    group::{self, Departure, OrderKind},
};
use mainstay_proto::control::{
    AbandonChangeRequest, AdoptMembershipRequest, BrokerAddress, CampaignRequest, ChangeMembershipRequest,
    CheckDrainedRequest, Departure as WireDeparture, Disk as WireDisk, Epoch as WireEpoch, GrantLeaseRequest,
    GroupAddresses, Mode as WireMode, Part, PromoteRequest, Role as WireRole, SetAddressesRequest,
    StatusRequest, StatusResponse, StepDownRequest, control_client::ControlClient,
};
use mainstay_proto::dialer::{Dialer, Fallback, Refused};
use tonic::{
    Code, Request, Status,
    transport::{Channel, Endpoint},
};

use super::{
    credentials::ControlCredentials,
    decide::{
        action::{MembershipChange, NewMode},
        observed::{DiskState, Epoch, Mode, Moment, NodeId, Report, Role, Tail, UNHEARD_AFTER},
    },
    host::{BrokerRequest, HostError, HostResponse},
};
use crate::api_error::brief;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// For its backlog, a leader asks the other groups about every consumer group.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(10);

/// Connections to the brokers of one group.
#[derive(Debug)]
pub struct Brokers {
    credentials: ControlCredentials,
    port: u16,
    /// The connection of each member, with the address and the fallback that it was made for.
    channels: Mutex<BTreeMap<String, (String, Fallback, Channel)>>,
}

impl Brokers {
    pub fn new(credentials: ControlCredentials, port: u16) -> Self {
        Self { credentials, port, channels: Mutex::default() }
    }

    fn client(&self, member: &str, ip: &str) -> Result<ControlClient<Channel>, HostError> {
        self.channel(member, ip).map(ControlClient::new)
    }

    pub(crate) fn channel(&self, member: &str, ip: &str) -> Result<Channel, HostError> {
        let mut channels = self.channels.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let fallback = self.credentials.tokens.current().map_or(Fallback::None, |_| Fallback::Plaintext);
        if let Some((.., channel)) = channels.get(member).filter(|known| known.0 == ip && known.1 == fallback)
        {
            return Ok(channel.clone());
        }
        let host = if ip.contains(':') { format!("[{ip}]") } else { ip.to_owned() };
        let endpoint = Endpoint::from_shared(format!("http://{host}:{}", self.port))
            .map_err(|_| HostError::Failed(format!("invalid address {ip}")))?;
        let certificate = self.credentials.certificate.clone();
        let channel = endpoint
            .http2_keep_alive_interval(Duration::from_secs(5))
            .keep_alive_timeout(Duration::from_secs(2))
            .connect_with_connector_lazy(Dialer { certificate, fallback, timeout: CONNECT_TIMEOUT });
        channels.insert(member.to_owned(), (ip.to_owned(), fallback, channel.clone()));
        Ok(channel)
    }

    /// A request with the operator's tokens.
    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        self.credentials.tokens.attach(request.metadata_mut());
        request
    }

    /// Asks the leader of a group that leaves for messages that are still needed.
    pub(crate) async fn backlog(&self, member: &str, ip: &str) -> Result<Option<String>, HostError> {
        let mut request = self.request(CheckDrainedRequest {});
        request.set_timeout(BACKLOG_TIMEOUT);
        Ok(self.client(member, ip)?.check_drained(request).await?.into_inner().backlog)
    }

    /// Calls the member at this address.
    ///
    /// # Errors
    /// When the broker cannot be reached, or refuses the request.
    pub async fn call(
        &self,
        member: &str,
        ip: &str,
        request: BrokerRequest,
    ) -> Result<HostResponse, HostError> {
        let mut client = self.client(member, ip)?;
        let (accepted, reason) = match request {
            BrokerRequest::Status => {
                let status = client.status(self.request(StatusRequest {})).await?.into_inner();
                // Another broker may have the address by now.
                if status.member != member {
                    return Err(HostError::Failed(format!("{} answers at this address", status.member)));
                }
                let report = report(status);
                let no_node = || HostError::Failed("its status has no node id".to_owned());
                return Ok(HostResponse::Report(Box::new(report.ok_or_else(no_node)?)));
            }
            BrokerRequest::Elect { kind, epoch, as_of_clock_ms, valid } => {
                let valid_ms = millis(valid);
                let answer = match kind {
                    OrderKind::Campaign => {
                        let order = CampaignRequest { epoch, valid_ms, as_of_clock_ms };
                        client.campaign(self.request(order)).await?
                    }
                    OrderKind::Promote => {
                        let order = PromoteRequest { epoch, valid_ms, as_of_clock_ms };
                        client.promote(self.request(order)).await?
                    }
                };
                let answer = answer.into_inner();
                (answer.accepted, answer.reason)
            }
            BrokerRequest::GrantLease { epoch, as_of_clock_ms, duration } => {
                let epoch = Some(WireEpoch { number: epoch.number, candidate: epoch.candidate });
                let lease = GrantLeaseRequest { epoch, duration_ms: millis(duration), as_of_clock_ms };
                let answer = client.grant_lease(self.request(lease)).await?.into_inner();
                (answer.accepted, answer.reason)
            }
            BrokerRequest::StepDown { to, timeout } => {
                let transfer = StepDownRequest { to_node_id: Some(to.get()), timeout_ms: millis(timeout) };
                let answer = client.step_down(self.request(transfer)).await?.into_inner();
                (answer.accepted, answer.reason)
            }
            BrokerRequest::ChangeMembership(change) => {
                let change = membership_change(change);
                let answer = client.change_membership(self.request(change)).await?.into_inner();
                (answer.accepted, answer.reason)
            }
            BrokerRequest::AbandonChange => {
                let abandon = self.request(AbandonChangeRequest {});
                let answer = client.abandon_change(abandon).await?.into_inner();
                (answer.accepted, answer.reason)
            }
            BrokerRequest::ForceMembership { version, voters, min_in_sync } => {
                let (node_ids, min_in_sync) = (node_ids(&voters), Some(min_in_sync));
                let forced = AdoptMembershipRequest { version, node_ids, min_in_sync };
                let answer = client.adopt_membership(self.request(forced)).await?.into_inner();
                (answer.accepted, answer.reason)
            }
            BrokerRequest::SetAddresses(all) => {
                let answer = client.set_addresses(self.request(addresses(all.groups))).await?.into_inner();
                (answer.accepted, answer.reason)
            }
        };
        if accepted { Ok(HostResponse::Done) } else { Err(HostError::Failed(format!("refused: {reason}"))) }
    }
}

impl From<Status> for HostError {
    fn from(status: Status) -> Self {
        match status.code() {
            Code::Unauthenticated => Self::Unauthenticated,
            _ if Refused::among(&status).is_some() => Self::Unauthenticated,
            _ => Self::Failed(match std::error::Error::source(&status) {
                Some(cause) => brief(cause),
                None => format!("{} ({})", status.message(), status.code()),
            }),
        }
    }
}

fn node_ids(voters: &[NodeId]) -> Vec<u64> {
    voters.iter().map(|node| node.get()).collect()
}

fn membership_change(change: MembershipChange) -> ChangeMembershipRequest {
    let (mode, min_in_sync) = match change.mode {
        NewMode::Same => (WireMode::Unspecified, None),
        NewMode::WriteQuorum(voters) => (WireMode::Unspecified, Some(voters)),
        NewMode::Other(Mode::Sync { min_in_sync }) => (WireMode::Sync, Some(min_in_sync)),
        NewMode::Other(Mode::Raft) => (WireMode::Raft, None),
        NewMode::Other(Mode::Async) => (WireMode::Async, None),
    };
    let MembershipChange { version, voters, .. } = change;
    ChangeMembershipRequest { version, node_ids: node_ids(&voters), min_in_sync, mode: mode.into() }
}

/// The request that tells a broker these addresses.
pub fn addresses(groups: Vec<group::GroupAddresses>) -> SetAddressesRequest {
    let group = |group: group::GroupAddresses| GroupAddresses {
        address: group.address,
        external_address: group.external_address,
        departure: i32::from(match group.departure {
            None => WireDeparture::Staying,
            Some(Departure::Draining) => WireDeparture::Draining,
            Some(Departure::Unrouted | Departure::Deleting) => WireDeparture::Unrouted,
        }),
        members: group
            .members
            .into_iter()
            .map(|broker| BrokerAddress { member: broker.member, address: broker.address })
            .collect(),
    };
    SetAddressesRequest { groups: groups.into_iter().map(group).collect() }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Converts a broker's status for the rules. `None` without a node id.
fn report(answer: StatusResponse) -> Option<Report> {
    let role = match answer.role() {
        WireRole::Bootstrapping => Role::Bootstrapping,
        WireRole::Follower => Role::Follower,
        WireRole::Candidate => Role::Candidate,
        WireRole::Leader => Role::Leader,
        WireRole::Learner => Role::Learner,
        WireRole::Fenced | WireRole::Unspecified => Role::Fenced,
    };
    let reports_disk = answer.disk() != WireDisk::Unspecified;
    let disk = match answer.disk() {
        // Older brokers do not report it.
        WireDisk::Working | WireDisk::Unspecified => DiskState::Working,
        WireDisk::Full => DiskState::Full,
        WireDisk::Hung => DiskState::Hung,
    };
    let kind = match answer.mode() {
        WireMode::Async => SpecMode::Async,
        WireMode::Sync => SpecMode::Sync,
        WireMode::Raft => SpecMode::Raft,
        WireMode::Unspecified => SpecMode::None,
    };
    let epoch = |wire: Option<WireEpoch>| {
        wire.map_or_else(Epoch::default, |wire| Epoch { number: wire.number, candidate: wire.candidate })
    };
    let nodes = |part: Part| -> Vec<NodeId> {
        let members = answer.members.iter().filter(|member| member.part() == part);
        members.filter_map(|member| NodeId::new(member.node_id)).collect()
    };
    let is_heard = |ago: u64| Duration::from_millis(ago) < UNHEARD_AFTER;
    let unheard = answer.members.iter().filter(|member| !member.heard_ms_ago.is_some_and(is_heard));
    Some(Report {
        unheard: unheard.filter_map(|member| NodeId::new(member.node_id)).collect(),
        voters: nodes(Part::Voter),
        learners: nodes(Part::Newcomer),
        changing: answer.changing,
        membership_version: answer.membership_version,
        kind,
        // Brokers that do not report their disk are older than this call, too.
        addresses_revision: reports_disk.then_some(answer.addresses_revision),
        knows_external: answer.knows_external,
        disk_use: answer.available_bytes.map(|available| group::DiskUse::new(answer.log_bytes, available)),
        version: answer.version,
        catching_up: answer.catching_up,
        handed_over: answer.handed_over,
        certificate_revision: answer.certificate_revision,
        write_quorum: answer.write_quorum as usize,
        node: NodeId::new(answer.node_id)?,
        role,
        epoch: epoch(answer.epoch),
        voted_epoch: epoch(answer.granted),
        highest: epoch(answer.highest),
        leader: answer.leader_node_id.and_then(NodeId::new),
        last_epoch: epoch(answer.last_epoch),
        last_index: answer.last_index,
        persisted_index: answer.persisted_index,
        serving: answer.serving || answer.renewing_lease,
        writable: answer.writable,
        short_of_space: answer.short_of_space,
        short_of_memory: answer.short_of_memory,
        disk,
        quarantined: answer
            .quarantined
            .into_iter()
            .map(|tail| Tail {
                file: tail.file,
                records: tail.records,
                batches: tail.batches,
                bytes: tail.bytes,
                first_index: tail.first_index,
                last_index: tail.last_index,
            })
            .collect(),
        problem: answer.problem,
        clock_ms: answer.clock_ms,
        received: Moment::default(),
    })
}

//! Membership changes that the operator or the command line request. They are checked against what this node knows,
//! then given to the replica. No call waits for another node.

use mainstay_consensus::{Membership, Mode, StepError};
use mainstay_node::host::{GroupHandle, OrderError};
use mainstay_proto::control::{
    AdoptMembershipRequest, ChangeMembershipRequest, Epoch as WireEpoch, Mode as WireMode, OrderResponse,
};
use mainstay_replica::{ModeKind, RequestedMembership, RequestedMembershipError};

/// Why a membership change was rejected. Nothing has changed.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum ChangeError {
    #[error("this node has no membership yet")]
    NoMembership,
    #[error(transparent)]
    Invalid(#[from] RequestedMembershipError),
    #[error(transparent)]
    Order(#[from] OrderError),
}

impl ChangeError {
    /// The request belongs to the leader, which is another node.
    pub(crate) const fn is_not_leader(&self) -> bool {
        matches!(self, Self::Order(OrderError::Refused(StepError::NotLeader { .. })))
    }
}

/// Starts the requested change, if `request.version` is the version of the current membership.
pub(crate) async fn change(group: &GroupHandle, request: ChangeMembershipRequest) -> Result<(), ChangeError> {
    let mode = requested_mode(request.mode());
    let ChangeMembershipRequest { version, node_ids, min_in_sync, .. } = request;
    let requested = RequestedMembership { version, node_ids, mode, min_in_sync };
    let (mode, members) = requested.change(&current(group).await?)?;
    Ok(group.change_membership(mode, members).await?)
}

const fn requested_mode(mode: WireMode) -> Option<ModeKind> {
    match mode {
        WireMode::Unspecified => None,
        WireMode::Async => Some(ModeKind::Async),
        WireMode::Sync => Some(ModeKind::Sync),
        WireMode::Raft => Some(ModeKind::Raft),
    }
}

pub(crate) const fn wire_mode(mode: Mode) -> WireMode {
    match mode {
        Mode::Async => WireMode::Async,
        Mode::Sync { .. } => WireMode::Sync,
        Mode::Raft => WireMode::Raft,
    }
}

/// Cancels a change that still waits for new members to catch up.
pub(crate) async fn abandon(group: &GroupHandle) -> Result<(), ChangeError> {
    Ok(group.abandon_change().await?)
}

/// Forces the membership that the operator has chosen. Repeating the request has no further effect.
pub(crate) async fn force(group: &GroupHandle, request: AdoptMembershipRequest) -> Result<(), ChangeError> {
    let AdoptMembershipRequest { version, node_ids, min_in_sync } = request;
    let requested = RequestedMembership { version, node_ids, mode: None, min_in_sync };
    let membership = requested.force(&current(group).await?)?;
    Ok(group.force_membership(membership).await?)
}

/// The response to an order, with the highest epoch that this node has voted for.
pub(crate) async fn order_response(group: &GroupHandle, ordered: Result<(), String>) -> OrderResponse {
    let status = group.status().await.and_then(|status| status.consensus);
    let granted = status
        .map(|view| WireEpoch { number: view.voted_epoch.number, candidate: view.voted_epoch.candidate });
    OrderResponse { accepted: ordered.is_ok(), reason: ordered.err().unwrap_or_default(), granted }
}

async fn current(group: &GroupHandle) -> Result<Membership, ChangeError> {
    let status = group.status().await.and_then(|status| status.consensus);
    Ok(status.ok_or(ChangeError::NoMembership)?.membership)
}

//! Membership changes from the command line. Any broker forwards them to the leader of the broker group.

use mainstay_proto::control::{AbandonMemberChangeRequest, ChangeMembersRequest, OrderResponse};
use mainstay_service::{Error, RetryRule};
use tonic::{Request, Status};

use crate::leaders::{AdminCall, forward, known_group};
use crate::membership::ChangeError;
use crate::{AdminService, Answer, membership};

pub(crate) async fn change(
    admin: &AdminService,
    request: Request<ChangeMembersRequest>,
) -> Answer<OrderResponse> {
    let call = AdminCall::new(admin, request);
    let group = known_group(call.service, call.message.group)?;
    let change =
        call.message.change.clone().ok_or_else(|| Status::invalid_argument("change is not given"))?;
    let local =
        || async { order_response(admin, membership::change(&admin.replica, change.clone()).await).await };
    call.run(group, RetryRule::Never, local, forward!(change_members)).await
}

pub(crate) async fn abandon(
    admin: &AdminService,
    request: Request<AbandonMemberChangeRequest>,
) -> Answer<OrderResponse> {
    let call = AdminCall::new(admin, request);
    let local = || async { order_response(admin, membership::abandon(&admin.replica).await).await };
    call.run(
        known_group(call.service, call.message.group)?,
        RetryRule::Never,
        local,
        forward!(abandon_member_change),
    )
    .await
}

/// Turns a rejection into a response, except where another node is the leader.
async fn order_response(
    admin: &AdminService,
    changed: Result<(), ChangeError>,
) -> Result<OrderResponse, Error> {
    match changed {
        Err(error) if error.is_not_leader() => Err(Error::not_leader()),
        changed => {
            Ok(membership::order_response(&admin.replica, changed.map_err(|error| error.to_string())).await)
        }
    }
}

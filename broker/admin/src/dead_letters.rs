//! Counts the messages in the dead-letter queues of consumer groups.

use futures::TryFutureExt;
use mainstay_messaging::{GroupName, Refusal};
use mainstay_proto::control::{ListDeadLettersRequest, ListDeadLettersResponse};
use mainstay_service::{RetryRule, wire};
use tonic::{Request, Response, Status};

use crate::leaders::{AdminCall, forward, status_of};
use crate::{AdminService, Answer};

/// Counts the messages in all broker groups, or only in this broker's group if another broker forwarded the call.
pub(crate) async fn list(
    admin: &AdminService,
    request: Request<ListDeadLettersRequest>,
) -> Answer<ListDeadLettersResponse> {
    let call = AdminCall::new(admin, request);
    let named = Some(call.message.consumer_group.as_str()).filter(|name| !name.is_empty());
    let wanted = named.map(wire::group_name).transpose().map_err(status_of)?;
    let (mut groups, mut unknown) = (Vec::new(), None);
    for broker_group in call.groups() {
        let local = || {
            call.service
                .dead_letters
                .count(wanted.clone())
                .map_ok(|groups| ListDeadLettersResponse { groups })
        };
        match call.run(broker_group, RetryRule::ReadOnly, local, forward!(list_dead_letters)).await {
            Ok(found) => groups.extend(found.into_inner().groups),
            // This broker group does not know the consumer group yet, so it has no dead letters of it.
            Err(status) if status.code() == tonic::Code::NotFound => unknown = Some(status),
            Err(status) => return Err(status),
        }
    }
    if let Some(status) = unknown.filter(|_| groups.is_empty()) {
        return Err(status);
    }
    groups.sort_by(|a, b| (&a.consumer_group, a.group).cmp(&(&b.consumer_group, b.group)));
    Ok(Response::new(ListDeadLettersResponse { groups }))
}

/// Fails if the consumer group has unconsumed dead letters in any broker group.
pub(crate) async fn require_none(admin: &AdminService, group: &GroupName) -> Result<(), Status> {
    let request = ListDeadLettersRequest { consumer_group: group.to_string() };
    let groups = list(admin, Request::new(request)).await?.into_inner().groups;
    match groups.iter().map(|group| group.unconsumed).sum() {
        0 => Ok(()),
        messages => Err(status_of(Refusal::DeadLetters { group: group.clone(), messages }.into())),
    }
}

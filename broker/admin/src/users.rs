//! Users: create, list, describe, change, delete. Responses never contain a secret.

use futures::TryFutureExt;
use mainstay_messaging::{ChangeUser, CreateUser};
use mainstay_proto::control;
use mainstay_proto::control::{
    ChangeUserRequest, ChangeUserResponse, CreateUserRequest, CreateUserResponse, DeleteUserRequest,
    DeleteUserResponse, DescribeUserRequest, DescribeUserResponse, ListUsersRequest, ListUsersResponse,
};
use mainstay_record::GroupId;
use mainstay_service::{Error, Reason, RetryRule, Service, wire};
use tonic::{Request, Status};

use crate::leaders::{AdminCall, deadline, forward, status_of};
use crate::{AdminService, Answer};

pub(crate) async fn create(
    admin: &AdminService,
    request: Request<CreateUserRequest>,
) -> Answer<CreateUserResponse> {
    let call = AdminCall::new(admin, request);
    let missing = |text| Status::invalid_argument(text);
    let (user, definitions) =
        (call.message.user.as_ref().ok_or_else(|| missing("user is not given"))?, &call.service.definitions);
    let create = CreateUser {
        name: definitions.changeable_user(&user.name).map_err(status_of)?,
        secret: wire::secret(call.message.secret.as_ref().ok_or_else(|| missing("secret is not given"))?)
            .map_err(status_of)?,
        rights: wire::rights(user.rights.as_ref().ok_or_else(|| missing("user.rights are not given"))?)
            .map_err(status_of)?,
        quota: user.quota.as_ref().map(wire::user_quota).unwrap_or_default(),
    };
    let local = || {
        definitions.create_user(create.clone(), deadline()).map_ok(|created| CreateUserResponse { created })
    };
    call.run(GroupId::METADATA, RetryRule::Never, local, forward!(create_user)).await
}

pub(crate) async fn list(
    admin: &AdminService,
    request: Request<ListUsersRequest>,
) -> Answer<ListUsersResponse> {
    let call = AdminCall::new(admin, request);
    let local = || async {
        let users = call.service.catalog.metadata().users.iter().map(wire::user_to_wire).collect();
        Ok(ListUsersResponse { users, auth_enabled: call.service.access.is_enabled() })
    };
    call.run(GroupId::METADATA, RetryRule::ReadOnly, local, forward!(list_users)).await
}

pub(crate) async fn describe(
    admin: &AdminService,
    request: Request<DescribeUserRequest>,
) -> Answer<DescribeUserResponse> {
    let call = AdminCall::new(admin, request);
    let local = || async { Ok(DescribeUserResponse { user: Some(find(call.service, &call.message.name)?) }) };
    call.run(GroupId::METADATA, RetryRule::ReadOnly, local, forward!(describe_user)).await
}

pub(crate) async fn change(
    admin: &AdminService,
    request: Request<ChangeUserRequest>,
) -> Answer<ChangeUserResponse> {
    let call = AdminCall::new(admin, request);
    let change = ChangeUser {
        name: call.service.definitions.changeable_user(&call.message.name).map_err(status_of)?,
        secret: call.message.secret.as_ref().map(wire::secret).transpose().map_err(status_of)?,
        rights: call.message.rights.as_ref().map(wire::rights).transpose().map_err(status_of)?,
        quota: call.message.quota.as_ref().map(wire::user_quota),
    };
    let local = || async {
        call.service.definitions.change_user(change.clone(), deadline()).await?;
        Ok(ChangeUserResponse { user: Some(find(call.service, &call.message.name)?) })
    };
    call.run(GroupId::METADATA, RetryRule::Never, local, forward!(change_user)).await
}

pub(crate) async fn delete(
    admin: &AdminService,
    request: Request<DeleteUserRequest>,
) -> Answer<DeleteUserResponse> {
    let call = AdminCall::new(admin, request);
    let name = call.service.definitions.changeable_user(&call.message.name).map_err(status_of)?;
    let local =
        || call.service.definitions.delete_user(name.clone(), deadline()).map_ok(|()| DeleteUserResponse {});
    call.run(GroupId::METADATA, RetryRule::Never, local, forward!(delete_user)).await
}

fn find(service: &Service, name: &str) -> Result<control::User, Error> {
    let user = service.catalog.metadata().user(name).map(wire::user_to_wire);
    user.ok_or_else(|| Error::new(Reason::NotFound, format!("user '{}' does not exist", name.escape_debug())))
}

//! The signatures of classic requests. The service knows the users and their rights.
//!
//! The broker that holds the connection checks the signature. Rights are checked where a name is resolved (`names`),
//! so no handler gets a topic or a consumer group without them.

use mainstay_messaging::{GroupName, Resource, TopicName, UserAction, UserName};
use mainstay_node::connection::PeerInfo;
use mainstay_remoting::{Frame, response, signature};
use subtle::ConstantTimeEq;

use crate::ClassicApi;
use crate::exchange::{Failure, Request, reject};

/// The user that has signed the frame. `None` without access control.
pub(crate) fn authenticate(api: &ClassicApi, frame: &Frame) -> Result<Option<UserName>, Failure> {
    if !api.service.access.is_enabled() {
        return Ok(None);
    }
    let field = |name| {
        frame
            .fields
            .text(name)
            .map_err(|error| reject(response::NO_PERMISSION, format!("credentials are needed: {error}")))
    };
    let (access_key, given) = (field(signature::ACCESS_KEY)?, field(signature::SIGNATURE)?);
    let is_signed_by = |secret: &str| {
        signature::accepted(frame, secret).any(|expected| expected.as_bytes().ct_eq(given.as_bytes()).into())
    };
    Ok(Some(api.service.access.authenticate(access_key, is_signed_by, |rights| rights.user.clone())?))
}

/// As [`authenticate`]. Fails on a connection that the user's quota has no room for.
pub(crate) fn authenticate_on(
    api: &ClassicApi,
    frame: &Frame,
    peer: &PeerInfo,
) -> Result<Option<UserName>, Failure> {
    let user = authenticate(api, frame)?;
    if let Some(user) = user.as_ref().filter(|_| peer.account().is_none()) {
        api.service.quotas.admit_connection(user.as_str(), peer.connection())?;
        peer.admit(api.service.budget.accounts.of_user(user.as_str()));
    }
    Ok(user)
}

pub(crate) fn require(
    api: &ClassicApi,
    request: &Request,
    action: UserAction,
    resource: Resource<'_>,
) -> Result<(), Failure> {
    Ok(api.service.access.require(request.user.as_ref(), action, resource)?)
}

/// Checks a consumer's rights again, because they may have been revoked while its request was held.
pub(crate) fn require_again(
    api: &ClassicApi,
    request: &Request,
    group: &GroupName,
    topic: &TopicName,
) -> Result<(), Failure> {
    require(api, request, UserAction::Subscribe, Resource::Group(group.as_str()))?;
    require(api, request, UserAction::Subscribe, Resource::Topic(topic.as_str()))
}

pub(crate) fn require_admin(api: &ClassicApi, request: &Request) -> Result<(), Failure> {
    Ok(api.service.access.require_admin(request.user.as_ref())?)
}

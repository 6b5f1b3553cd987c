//! Access control with the users and rights of the gRPC API.
//!
//! The broker that holds the connection checks the signature. Rights are checked where a name is resolved (`names`),
//! so no handler gets a topic or a consumer group without them.

use mainstay_messaging::{Action, Resource, Rights, UserName};
use mainstay_remoting::{Frame, response, signature};
use subtle::ConstantTimeEq;

use super::exchange::{Failure, Request, refuse};
use crate::rocketmq::ClientApi;

impl ClientApi {
    /// The user that has signed the frame. `None` without access control.
    pub(super) fn authenticate(&self, frame: &Frame) -> Result<Option<UserName>, Failure> {
        let Some(authorizer) = &self.inner.authorizer else { return Ok(None) };
        let field = |name| {
            frame
                .fields
                .text(name)
                .map_err(|error| refuse(response::NO_PERMISSION, format!("credentials are needed: {error}")))
        };
        let (access_key, given) = (field(signature::ACCESS_KEY)?, field(signature::SIGNATURE)?);
        let is_signed_by = |secret: &str| {
            signature::accepted(frame, secret)
                .any(|expected| expected.as_bytes().ct_eq(given.as_bytes()).into())
        };
        let user = authorizer.signer(access_key, is_signed_by);
        user.map(Some).ok_or_else(|| {
            refuse(response::NO_PERMISSION, "the access key is unknown or the secret key is wrong")
        })
    }

    pub(super) fn allows(&self, user: Option<&UserName>, suffice: impl FnOnce(&Rights) -> bool) -> bool {
        self.inner
            .authorizer
            .as_ref()
            .is_none_or(|authorizer| user.is_some_and(|user| authorizer.allows(user, suffice)))
    }

    pub(super) fn require(
        &self,
        request: &Request,
        action: Action,
        resource: Resource<'_>,
    ) -> Result<(), Failure> {
        if self.allows(request.user.as_ref(), |rights| rights.allow(action, resource)) {
            return Ok(());
        }
        Err(denied(request, &format!("has no {} permission on {}", action.as_str(), resource.owner())))
    }

    pub(super) fn require_admin(&self, request: &Request) -> Result<(), Failure> {
        let is_admin = self.allows(request.user.as_ref(), |rights| *rights == Rights::Admin);
        if is_admin { Ok(()) } else { Err(denied(request, "is not an administrator")) }
    }
}

fn denied(request: &Request, why: &str) -> Failure {
    refuse(
        response::NO_PERMISSION,
        format!("user '{}' {why}", request.user.as_ref().map_or("", UserName::as_str)),
    )
}

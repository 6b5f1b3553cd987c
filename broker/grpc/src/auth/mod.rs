//! The signatures of gRPC calls, and the rights that each call needs. The service knows the users.
//!
//! - [`call`]: checks every call before it reaches its handler.
//! - [`required_rights`]: the rights that each request needs.
//! - [`date_check`], [`request_date`], [`replays`]: whether a signed date is current and was not replayed.
//!
//! Every rejection is `UNAUTHORIZED` with a cause.

pub(crate) mod call;
mod date_check;
mod replays;
mod request_date;
mod required_rights;

use mainstay_messaging::{Resource, UserAction, UserName};
use mainstay_node::config::AuthConfig;
use mainstay_proto::rocketmq::Code;
use mainstay_proto::signature::{AUTHORIZATION_HEADER, AuthorizationHeader, DATE_HEADER, SignedDate};
use mainstay_service::{Access, UserRights, wall_clock};
use tonic::metadata::MetadataMap;

use self::date_check::DateCheck;
use crate::names::full_name;
use crate::rejection::{Checked, Rejection};

pub(super) use self::required_rights::RequiredRights;

/// Seconds since 1970 of a date that a client signed, after checking it against several clocks.
#[cfg(feature = "fuzzing")]
pub(super) fn seconds_of(text: &str) -> Option<i64> {
    use self::request_date::RequestDate;
    let date = RequestDate::parse(text)?;
    let (RequestDate::Compact(seconds) | RequestDate::Rfc3339(seconds)) = date;
    for now in [0, 1_703_706_379, i64::MAX] {
        let _ =
            date.zone(now, std::time::Duration::from_secs(300), mainstay_node::config::ClientDates::AnyZone);
    }
    Some(seconds)
}

/// Checks the signature, the date and the rights of calls.
#[derive(Debug)]
pub(crate) struct Authorizer {
    access: Access,
    date_check: DateCheck,
}

/// The authenticated user of a call or stream, whose rights can be checked again later.
#[derive(Debug, Clone)]
pub(crate) struct AuthSession {
    access: Access,
    user: UserName,
    /// Checked again later: no longer valid once the user has another secret.
    signed_date: SignedDate,
}

/// An authorized call.
#[derive(Debug)]
pub(super) struct Authorized<'a> {
    pub(super) session: AuthSession,
    /// A topic that has to exist, because the user may not create it.
    pub(super) existing_topic: Option<&'a mainstay_proto::rocketmq::Resource>,
}

impl Authorizer {
    pub(super) fn new(auth: &AuthConfig, access: Access) -> Self {
        Self { access, date_check: DateCheck::new(auth.clock_skew, auth.dates) }
    }

    /// Checks the signature of a call and the user's right to make it.
    ///
    /// # Errors
    /// `UNAUTHORIZED`.
    pub(super) fn authorize<'a, T: RequiredRights>(
        &self,
        metadata: &MetadataMap,
        request: &'a T,
    ) -> Checked<Authorized<'a>> {
        self.authenticate(metadata, |user, signed_date| {
            request.check(user)?;
            let may_not_create =
                |topic: &&_| !user.allows(UserAction::Manage, Resource::Topic(&full_name(Some(*topic))));
            let session = AuthSession { access: self.access.clone(), user: user.user.clone(), signed_date };
            Ok(Authorized { session, existing_topic: request.topic_to_create().filter(may_not_create) })
        })
    }

    /// Checks the signature of a stream. The session checks the rights for each message on the stream.
    ///
    /// # Errors
    /// `UNAUTHORIZED`.
    pub(super) fn authenticate_stream(&self, metadata: &MetadataMap) -> Checked<AuthSession> {
        self.authenticate(metadata, |user, signed_date| {
            Ok(AuthSession { access: self.access.clone(), user: user.user.clone(), signed_date })
        })
    }

    fn authenticate<R>(
        &self,
        metadata: &MetadataMap,
        act: impl FnOnce(&UserRights<'_>, SignedDate) -> Checked<R>,
    ) -> Checked<R> {
        let text = |name: &str| metadata.get(name).and_then(|value| value.to_str().ok());
        let header = text(AUTHORIZATION_HEADER).ok_or_else(|| {
            unauthorized(format!("credentials are needed: metadata '{AUTHORIZATION_HEADER}' is missing"))
        })?;
        let date = text(DATE_HEADER)
            .ok_or_else(|| unauthorized(format!("the signed metadata '{DATE_HEADER}' is missing")))?;
        let header = AuthorizationHeader::parse(header).map_err(|error| {
            unauthorized(format!("metadata '{AUTHORIZATION_HEADER}' is not a signature: {error}"))
        })?;
        if header.access_key.is_empty() {
            return Err(unauthorized("credentials are needed: the access key is empty".to_owned()));
        }
        let is_signed_by = |secret: &str| header.is_signed_by(secret, date.as_bytes());
        self.access.authenticate(header.access_key, is_signed_by, |user| {
            self.date_check.check(user.user, date, now())?;
            act(&user, header.signed_date(date.as_bytes()))
        })?
    }
}

impl AuthSession {
    pub(super) fn user(&self) -> &str {
        self.user.as_str()
    }

    /// Whether the user currently has the rights for `request`.
    ///
    /// # Errors
    /// `UNAUTHORIZED`.
    pub(super) fn check(&self, request: &impl RequiredRights) -> Checked<()> {
        self.with_current_user(|user| request.check(user))?
    }

    /// Whether the user still exists and still has the secret that the call was signed with.
    ///
    /// # Errors
    /// `UNAUTHORIZED`.
    pub(super) fn check_valid(&self) -> Checked<()> {
        self.with_current_user(|_| ())
    }

    /// Whether the user may currently publish to `topic`, given by its full name.
    pub(super) fn may_publish(&self, topic: &str) -> bool {
        self.with_current_user(|user| user.allows(UserAction::Publish, Resource::Topic(topic)))
            .unwrap_or(false)
    }

    fn with_current_user<R>(&self, ask: impl FnOnce(&UserRights<'_>) -> R) -> Checked<R> {
        let is_signed_by = |secret: &str| self.signed_date.is_signed_by(secret);
        Ok(self.access.reauthenticate(&self.user, is_signed_by, |user| ask(&user))?)
    }
}

fn unauthorized(text: String) -> Rejection {
    Rejection::new(Code::Unauthorized, text)
}

/// Seconds since 1970.
fn now() -> i64 {
    (wall_clock().0 / 1000).cast_signed()
}

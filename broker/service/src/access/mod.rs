//! Users and their rights. A front end checks the signature of a request with the user's secret, and asks here whether
//! the user may do what the request wants.
//!
//! Every rejection is [`Reason::Unauthorized`] with a cause. No rejection tells whether an access key exists.

mod known_users;

use std::sync::{Arc, LazyLock};
use std::time::Instant;

use mainstay_messaging::{Resource, Rights, UserAction, UserName, UserSecret};
use mainstay_node::config::{AuthConfig, CurrentAdministrator};
use mainstay_node::host::GroupHandle;
use mainstay_node::peers::Cluster;
use tokio_util::sync::CancellationToken;

use self::known_users::KnownUsers;
use crate::error::{Error, Reason, Result};

/// Stands in for the secret of unknown access keys, so that rejecting them takes as long as a wrong secret.
static DUMMY_SECRET: LazyLock<UserSecret> = LazyLock::new(|| {
    let text: String = (0..4).map(|_| format!("{:016x}", rand::random::<u64>())).collect();
    UserSecret::new(&text).unwrap_or_else(|error| unreachable!("{error}"))
});

/// The users of this broker. Clones share them.
#[derive(Debug, Clone)]
pub struct Access(
    /// `None` when clients need no credentials.
    Option<Arc<Users>>,
);

#[derive(Debug)]
struct Users {
    admin: Option<CurrentAdministrator>,
    known: KnownUsers,
}

/// A user with the rights that it has now.
#[derive(Debug, Clone, Copy)]
pub struct UserRights<'a> {
    pub user: &'a UserName,
    rights: &'a Rights,
}

impl Access {
    pub(crate) fn start(
        auth: Option<&AuthConfig>,
        replica: GroupHandle,
        cluster: Cluster,
        stop: &CancellationToken,
    ) -> Self {
        let Some(auth) = auth else { return Self(None) };
        if let Some(admin) = auth.admin.clone() {
            tokio::spawn(admin.reload_on_change(stop.clone()));
        }
        let users = Arc::new(Users { admin: auth.admin.clone(), known: KnownUsers::new(replica) });
        let own = Arc::clone(&users);
        tokio::spawn(
            stop.clone().run_until_cancelled_owned(async move { own.known.catch_up(&cluster).await }),
        );
        Self(Some(users))
    }

    /// Whether clients need credentials.
    pub const fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// False just after a start, while this broker may lack a new user or still have a revoked right.
    pub fn knows_users(&self) -> bool {
        self.0.as_ref().is_none_or(|users| users.known.are_known())
    }

    /// Waits until [`Self::knows_users`].
    ///
    /// # Errors
    /// [`Reason::Timeout`] at the deadline.
    pub async fn until_users_known(&self, deadline: Instant) -> Result<()> {
        match &self.0 {
            Some(users) => users.known.wait(deadline).await,
            None => Ok(()),
        }
    }

    /// Runs `act` as the user with this access key, if `is_signed_by` accepts the user's secret.
    pub fn authenticate<R>(
        &self,
        access_key: &str,
        is_signed_by: impl FnOnce(&str) -> bool,
        act: impl FnOnce(UserRights<'_>) -> R,
    ) -> Result<R> {
        self.with_user(access_key, |found| {
            let is_genuine = is_signed_by(found.map_or_else(|| DUMMY_SECRET.expose(), |(_, secret)| secret));
            let (user, _) = found.filter(|_| is_genuine).ok_or_else(|| {
                unauthorized("the access key is unknown or the secret key is wrong".to_owned())
            })?;
            Ok(act(user))
        })
    }

    /// As [`Self::authenticate`], for a signature that was accepted earlier.
    pub fn reauthenticate<R>(
        &self,
        user: &UserName,
        is_signed_by: impl FnOnce(&str) -> bool,
        act: impl FnOnce(UserRights<'_>) -> R,
    ) -> Result<R> {
        self.with_user(user.as_str(), |found| match found {
            Some((rights, secret)) if is_signed_by(secret) => Ok(act(rights)),
            Some(_) => Err(unauthorized(format!("the secret key of user '{user}' has changed"))),
            None => Err(unauthorized(format!("user '{user}' no longer exists"))),
        })
    }

    /// Checks a right of an authenticated user. Without access control, everybody has every right.
    pub fn require(&self, user: Option<&UserName>, action: UserAction, resource: Resource<'_>) -> Result<()> {
        self.require_that(
            user,
            |rights| rights.allow(action, resource),
            || missing_right(&[action], resource),
        )
    }

    /// As [`Self::require`], for the rights of an administrator.
    pub fn require_admin(&self, user: Option<&UserName>) -> Result<()> {
        self.require_that(user, |rights| *rights == Rights::Admin, || "is not an administrator".to_owned())
    }

    fn require_that(
        &self,
        user: Option<&UserName>,
        suffice: impl FnOnce(&Rights) -> bool,
        why_not: impl FnOnce() -> String,
    ) -> Result<()> {
        let name = user.map_or("", UserName::as_str);
        if !self.is_enabled()
            || self.with_user(name, |found| found.is_some_and(|(user, _)| suffice(user.rights)))
        {
            return Ok(());
        }
        Err(unauthorized(format!("user '{name}' {}", why_not())))
    }

    /// Gives `act` the rights and the secret of a user, if this broker knows the user.
    fn with_user<R>(&self, name: &str, act: impl FnOnce(Option<(UserRights<'_>, &str)>) -> R) -> R {
        let Some(users) = &self.0 else { return act(None) };
        let (metadata, admin) =
            (users.known.newest(), users.admin.as_ref().and_then(CurrentAdministrator::now));
        act(match admin.as_deref().filter(|admin| admin.name.as_str() == name) {
            Some(admin) => {
                Some((UserRights { user: &admin.name, rights: &Rights::Admin }, admin.secret.expose()))
            }
            None => metadata
                .user(name)
                .map(|user| (UserRights { user: &user.name, rights: &user.rights }, user.secret.expose())),
        })
    }
}

impl UserRights<'_> {
    pub fn allows(&self, action: UserAction, resource: Resource<'_>) -> bool {
        self.rights.allow(action, resource)
    }

    /// Requires one of `actions`.
    pub fn require_any(&self, actions: &[UserAction], resource: Resource<'_>) -> Result<()> {
        if actions.iter().any(|action| self.allows(*action, resource)) {
            return Ok(());
        }
        Err(unauthorized(format!("user '{}' {}", self.user, missing_right(actions, resource))))
    }
}

/// The name of the resource comes from the client, so it is shortened and has no control characters.
fn missing_right(actions: &[UserAction], resource: Resource<'_>) -> String {
    let actions: Vec<_> = actions.iter().map(|action| action.as_str()).collect();
    let printable = |c: char| if c.is_control() { '?' } else { c };
    let resource: String = resource.owner().to_string().chars().take(160).map(printable).collect();
    format!("has no {} permission on {resource}", actions.join(" or "))
}

fn unauthorized(text: String) -> Error {
    Error::new(Reason::Unauthorized, text)
}

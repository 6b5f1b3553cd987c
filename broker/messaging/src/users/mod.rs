//! Users and their rights. They belong to the metadata, which is changed in the metadata group and copied to the other
//! broker groups.
//!
//! Invariant: only [`UserSecret::expose`] returns a secret, and `Debug` output never contains one.

mod codec;
mod rights;

use std::borrow::Borrow;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

pub use rights::{Grant, GrantError, MAX_GRANTS, Pattern, Resource, Rights, UserAction, UserActions};

pub(crate) use codec::{decode_change, decode_create, encode_change, encode_create, length, put_user, user};

use crate::quota::UserQuota;
use crate::types::Revision;

/// Maximum length of a user name, in characters.
pub const MAX_USER_LEN: usize = 64;
/// Minimum length of a secret, in characters. An attacker who sees signed requests could guess shorter ones.
pub const MIN_SECRET_LEN: usize = 8;
/// Maximum length of a secret, in characters.
pub const MAX_SECRET_LEN: usize = 256;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    /// The access key of clients.
    pub name: UserName,
    pub secret: UserSecret,
    pub rights: Rights,
    pub quota: UserQuota,
    /// The metadata version of the last change.
    pub revision: Revision,
}

/// The name of a user, which is the access key of clients. Cloning one is cheap.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UserName(Arc<str>);

/// An invalid user name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a user's name has 1 to {MAX_USER_LEN} characters of a-z A-Z 0-9 . _ @ -")]
pub struct UserNameError;

impl UserName {
    /// # Errors
    /// When the name is too long or has invalid characters.
    pub fn new(name: &str) -> Result<Self, UserNameError> {
        let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'@' | b'-');
        if name.is_empty() || name.len() > MAX_USER_LEN || !name.bytes().all(allowed) {
            return Err(UserNameError);
        }
        Ok(Self(name.into()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for UserName {
    type Err = UserNameError;

    fn from_str(name: &str) -> Result<Self, UserNameError> {
        Self::new(name)
    }
}

impl Borrow<str> for UserName {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for UserName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for UserName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&*self.0, f)
    }
}

/// The secret key with which a user signs requests. `Debug` output does not contain it.
#[derive(Clone, PartialEq, Eq)]
pub struct UserSecret(Arc<str>);

/// An invalid secret. The error does not contain the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a secret has {MIN_SECRET_LEN} to {MAX_SECRET_LEN} printable ASCII characters without spaces")]
pub struct UserSecretError;

impl UserSecret {
    /// # Errors
    /// When the length is out of range or a character is invalid.
    pub fn new(text: &str) -> Result<Self, UserSecretError> {
        let fits = (MIN_SECRET_LEN..=MAX_SECRET_LEN).contains(&text.len());
        if !fits || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(UserSecretError);
        }
        Ok(Self(text.into()))
    }

    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl FromStr for UserSecret {
    type Err = UserSecretError;

    fn from_str(text: &str) -> Result<Self, UserSecretError> {
        Self::new(text)
    }
}

impl fmt::Debug for UserSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("UserSecret(..)")
    }
}

/// Creates a user. Succeeds without effect if an equal one exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateUser {
    pub name: UserName,
    pub secret: UserSecret,
    pub rights: Rights,
    pub quota: UserQuota,
}

/// Changes the secret, the rights or the quota of a user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeUser {
    pub name: UserName,
    /// `None` keeps the secret.
    pub secret: Option<UserSecret>,
    /// `None` keeps the rights.
    pub rights: Option<Rights>,
    /// `None` keeps the quota.
    pub quota: Option<UserQuota>,
}

/// Deletes a user, whose requests are then refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteUser {
    pub name: UserName,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_have_limits() {
        for good in ["a", "LTAI5t.x_y@z-1", &"u".repeat(64)] {
            assert_eq!(UserName::new(good).unwrap().as_str(), good);
        }
        for bad in ["", "a/b", "a b", "a,b", "a=b", "größe", "*", &"u".repeat(65)] {
            assert_eq!(UserName::new(bad), Err(UserNameError), "{bad}");
        }
    }

    #[test]
    fn secrets_have_limits_and_are_not_printed() {
        for bad in ["", "seven77", "with space", "tab\tulator", "ümlaut-ümlaut", &"s".repeat(257)] {
            assert_eq!(UserSecret::new(bad), Err(UserSecretError), "{bad}");
        }
        let secret = UserSecret::new("s3cret-s3cret").unwrap();
        assert_eq!(secret.expose(), "s3cret-s3cret");
        let user = User {
            name: UserName::new("u").unwrap(),
            secret: secret.clone(),
            rights: Rights::Admin,
            revision: Revision(1),
            quota: Default::default(),
        };
        let change =
            ChangeUser { name: user.name.clone(), secret: Some(secret.clone()), rights: None, quota: None };
        let create = CreateUser {
            name: user.name.clone(),
            secret: secret.clone(),
            rights: Rights::Admin,
            quota: Default::default(),
        };
        for printed in
            [format!("{secret:?}"), format!("{user:?}"), format!("{change:?}"), format!("{create:?}")]
        {
            assert!(!printed.contains("s3cret"), "{printed}");
        }
    }
}

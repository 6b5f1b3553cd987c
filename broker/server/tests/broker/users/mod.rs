//! Authentication in tests: a broker that requires credentials, its administrator, and users.

use mainstay_messaging::{ChangeUser, Command, CreateUser, DeleteUser, Rights, UserName, UserSecret};
use mainstay_node::config::{Administrator, AuthConfig, Config};

use crate::client::Client;
use crate::server::Server;

const ADMIN: (&str, &str) = ("admin", "admin-secret");
pub(crate) const SECRET: &str = "secret-of-user";
pub(crate) const NEW_SECRET: &str = "a-new-secret";

pub(crate) fn with_auth(config: &mut Config) {
    let name = UserName::new(ADMIN.0).unwrap();
    let secret = UserSecret::new(ADMIN.1).unwrap();
    config.auth =
        Some(AuthConfig { admin: Some(Administrator { name, secret }.into()), ..AuthConfig::default() });
}

pub(crate) fn admin(server: &Server) -> Client {
    server.client().signed(ADMIN.0, ADMIN.1)
}

pub(crate) fn rights(grants: &[&str]) -> Rights {
    Rights::granted(grants.iter().map(|grant| grant.parse().unwrap()).collect()).unwrap()
}

/// Creates a user with the secret key [`SECRET`].
pub(crate) fn create(name: &str, rights: Rights) -> Command {
    let (name, secret) = (UserName::new(name).unwrap(), UserSecret::new(SECRET).unwrap());
    Command::CreateUser(CreateUser { name, secret, rights, quota: Default::default() })
}

/// Changes a user's secret key to [`NEW_SECRET`].
pub(crate) fn change_secret(name: &str) -> Command {
    let (name, secret) = (UserName::new(name).unwrap(), UserSecret::new(NEW_SECRET).unwrap());
    Command::ChangeUser(ChangeUser { name, secret: Some(secret), rights: None, quota: None })
}

pub(crate) fn change_rights(name: &str, rights: Rights) -> Command {
    let name = UserName::new(name).unwrap();
    Command::ChangeUser(ChangeUser { name, secret: None, rights: Some(rights), quota: None })
}

pub(crate) fn delete(name: &str) -> Command {
    Command::DeleteUser(DeleteUser { name: UserName::new(name).unwrap() })
}

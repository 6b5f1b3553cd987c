//! Where classic clients reach the brokers. Their requests do not name a broker group, so each group needs an address
//! of its own.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use mainstay_proto::dialer::DEFAULT_CLIENT_PORT;
use mainstay_record::GroupId;

use super::ConfigError;
use super::check::host_and_port;
use super::file;

/// The environment variable with the address of groups that have no `classic_address`.
pub const CLASSIC_ADDRESS_VARIABLE: &str = "MAINSTAY_CLASSIC_ADDRESS";

const CLASSIC_PORT: u16 = 9876;

/// The default of `listen.classic`. A broker on another client port has none, because it may share its machine.
pub fn default_classic_listen(client: SocketAddr) -> Option<SocketAddr> {
    (client.port() == DEFAULT_CLIENT_PORT).then(|| SocketAddr::new(client.ip(), CLASSIC_PORT))
}

/// Host and port that routes name for each broker group, as far as they are configured.
#[derive(Debug, Clone, Default)]
pub struct ClassicAddresses {
    by_group: BTreeMap<GroupId, String>,
    pattern: Option<String>,
}

impl ClassicAddresses {
    pub(super) fn check(groups: &[file::GroupSection]) -> Result<Self, ConfigError> {
        let mut by_group = BTreeMap::new();
        for group in groups {
            let Some(address) = &group.classic_address else { continue };
            let key = format!("groups[{}].classic_address", group.id);
            host_and_port(address).map_err(|problem| ConfigError::invalid(key, problem))?;
            by_group.insert(GroupId(group.id), address.clone());
        }
        Ok(Self { by_group, pattern: None })
    }

    /// Sets the address of all other groups. `{group}` stands for the id of the group.
    ///
    /// # Errors
    /// When that gives no host and port.
    pub fn set_pattern(&mut self, pattern: String) -> Result<(), ConfigError> {
        host_and_port(&expand(&pattern, GroupId::METADATA))
            .map_err(|problem| ConfigError::invalid(CLASSIC_ADDRESS_VARIABLE, problem))?;
        self.pattern = Some(pattern);
        Ok(())
    }

    pub fn of(&self, group: GroupId) -> Option<String> {
        self.by_group.get(&group).cloned().or_else(|| Some(expand(self.pattern.as_ref()?, group)))
    }
}

fn expand(pattern: &str, group: GroupId) -> String {
    pattern.replace("{group}", &group.0.to_string())
}

//! The addresses of all brokers of the cluster. They are those of the configuration file until the operator sends
//! others, which are stored in the data directory. A copy of the directory in another place, such as another Kubernetes
//! namespace, does not lead to the brokers of the first one.
//!
//! Invariant: all addresses are valid, and they include those of every broker group that the cluster was created with.

use std::sync::Arc;

use mainstay_proto::control::Departure;
use mainstay_proto::control::GroupAddresses;
use mainstay_proto::control::SetAddressesRequest;
use mainstay_record::GroupId;
use mainstay_storage::FileSystem;
use mainstay_storage::StateError;
use mainstay_storage::StateFile;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::watch;

use crate::config::BrokerGroup;
use crate::config::Config;
use crate::config::ConfigError;
use crate::config::MemberConfig;
use crate::config::check_addresses;

/// The state file holds a `SetAddressesRequest`.
const FILE: &str = "addresses";

/// The addresses at one time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterAddresses {
    /// Empty for those of the configuration file.
    pub revision: String,
    /// Every broker group, in the order of their ids.
    pub groups: Vec<BrokerGroup>,
    /// Only the last group can leave.
    departure_of_last: Departure,
}

/// Watches the current addresses.
pub(crate) type AddressWatch = watch::Receiver<Arc<ClusterAddresses>>;

/// Why new addresses were refused. The old ones stay in use.
#[derive(Debug, thiserror::Error)]
pub enum AddressError {
    #[error("groups: has {given} broker groups, but the cluster was created with {initial}")]
    TooFewGroups { given: usize, initial: u32 },
    #[error("groups[{0}].departure: only the last group can leave, and only if it was added later")]
    CannotLeave(usize),
    #[error("groups[{group}].members: does not contain this broker, '{member}'")]
    NotListed { group: GroupId, member: String },
    #[error("they are from another place: this broker has the address {configured}, not {stored}")]
    Elsewhere { configured: String, stored: String },
    #[error(transparent)]
    Invalid(#[from] ConfigError),
    #[error(transparent)]
    Store(#[from] StateError),
}

impl ClusterAddresses {
    pub(crate) fn configured(config: &Config) -> Self {
        Self { revision: String::new(), groups: config.groups.clone(), departure_of_last: Departure::Staying }
    }

    fn requested(request: SetAddressesRequest, config: &Config) -> Result<Self, AddressError> {
        let revision = request.revision();
        let (given, initial) = (request.groups.len(), config.initial_groups());
        if given < initial as usize {
            return Err(AddressError::TooFewGroups { given, initial });
        }
        let leaving = request.groups.iter().position(|group| group.departure() != Departure::Staying);
        if let Some(group) = leaving.filter(|group| group + 1 < given || *group < initial as usize) {
            return Err(AddressError::CannotLeave(group));
        }
        let departure_of_last = request.groups.last().map(GroupAddresses::departure).unwrap_or_default();
        let groups: Vec<_> = (0..).map(GroupId).zip(request.groups).map(broker_group).collect();
        check_addresses(&groups)?;
        let is_own = |group: &BrokerGroup| {
            group.id == config.group && group.members.iter().any(|member| member.name == config.member)
        };
        if !groups.iter().any(is_own) {
            return Err(AddressError::NotListed { group: config.group, member: config.member.clone() });
        }
        Ok(Self { revision, groups, departure_of_last })
    }

    /// As [`Self::requested`], for addresses from the data directory.
    fn stored(request: SetAddressesRequest, config: &Config) -> Result<Self, AddressError> {
        let addresses = Self::requested(request, config)?;
        let configured = Self::configured(config);
        match (configured.of_member(&config.member), addresses.of_member(&config.member)) {
            (Some(configured), Some(stored)) if configured != stored => {
                Err(AddressError::Elsewhere { configured: configured.to_owned(), stored: stored.to_owned() })
            }
            _ => Ok(addresses),
        }
    }

    pub fn group(&self, id: GroupId) -> Option<&BrokerGroup> {
        self.groups.get(id.0 as usize)
    }

    /// Whether this group takes no new messages.
    pub fn is_leaving(&self, id: GroupId) -> bool {
        self.departure_of_last != Departure::Staying && id.0 as usize + 1 == self.groups.len()
    }

    /// The groups that routes name.
    pub fn routed(&self) -> &[BrokerGroup] {
        match self.groups.split_last() {
            Some((_, others)) if self.departure_of_last == Departure::Unrouted => others,
            _ => &self.groups,
        }
    }

    /// Host and port of a broker's internal port.
    pub(crate) fn of_member(&self, name: &str) -> Option<&str> {
        let mut members = self.groups.iter().flat_map(|group| &group.members);
        members.find(|member| member.name == name).map(|member| member.address.as_str())
    }
}

fn broker_group((id, group): (GroupId, GroupAddresses)) -> BrokerGroup {
    let members = group.members.into_iter();
    let members = members.map(|broker| MemberConfig { name: broker.member, address: broker.address });
    BrokerGroup {
        id,
        address: group.address,
        external_address: group.external_address,
        members: members.collect(),
    }
}

/// Changes the addresses. Everybody else watches them.
#[derive(Debug)]
pub struct AddressBook {
    config: Arc<Config>,
    current: watch::Sender<Arc<ClusterAddresses>>,
    file: Mutex<StateFile>,
}

impl AddressBook {
    /// Publishes the stored addresses, if there are any. The data directory must be locked. Blocks on the disk.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub(crate) fn open(
        config: &Arc<Config>,
        fs: Arc<dyn FileSystem>,
        current: watch::Sender<Arc<ClusterAddresses>>,
    ) -> Result<Self, StateError> {
        let open = || StateFile::open(Arc::clone(&fs), config.data.join(FILE));
        let file = match open() {
            // The broker can do without it: the operator sends the addresses again.
            Err(StateError::Damaged { path, what }) => {
                tracing::warn!(path = %path.display(), what, "deleting the stored addresses, which are damaged");
                let _ = fs.remove(&path);
                open()?
            }
            opened => opened?,
        };
        let stored = file.load()?.and_then(|bytes| SetAddressesRequest::decode(&*bytes).ok());
        match stored.map(|request| ClusterAddresses::stored(request, config)) {
            Some(Ok(addresses)) => drop(current.send_replace(Arc::new(addresses))),
            Some(Err(error)) => {
                tracing::warn!(%error, "the stored addresses do not fit the configuration, which is used instead");
            }
            None => {}
        }
        Ok(Self { config: Arc::clone(config), current, file: Mutex::new(file) })
    }

    pub fn watch(&self) -> AddressWatch {
        self.current.subscribe()
    }

    pub fn revision(&self) -> String {
        self.current.borrow().revision.clone()
    }

    /// Stores new addresses, and then uses them. Blocks on the disk.
    pub fn set(&self, request: SetAddressesRequest) -> Result<(), AddressError> {
        let bytes = request.encode_to_vec();
        let addresses = ClusterAddresses::requested(request, &self.config)?;
        let mut file = self.file.lock();
        if **self.current.borrow() == addresses {
            return Ok(());
        }
        file.store(&bytes)?;
        tracing::info!(revision = addresses.revision, "new addresses of the cluster's brokers");
        self.current.send_replace(Arc::new(addresses));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use mainstay_proto::control::BrokerAddress;
    use mainstay_storage::MemFileSystem;

    use super::*;
    use crate::config::Listen;

    fn config() -> Arc<Config> {
        let local: SocketAddr = "127.0.0.1:8081".parse().unwrap();
        Arc::new(Config::single(
            "/data".into(),
            Listen { client: local, classic: None, external: None, internal: local, http: local },
        ))
    }

    fn request(members: &[(&str, &str)]) -> SetAddressesRequest {
        let broker = |(member, address): &(&str, &str)| BrokerAddress {
            member: (*member).to_owned(),
            address: (*address).to_owned(),
        };
        let members = members.iter().map(broker).collect();
        SetAddressesRequest {
            groups: vec![GroupAddresses {
                address: "group:8081".to_owned(),
                members,
                ..GroupAddresses::default()
            }],
        }
    }

    fn open(config: &Arc<Config>, fs: &MemFileSystem) -> AddressBook {
        let (current, _) = watch::channel(Arc::new(ClusterAddresses::configured(config)));
        AddressBook::open(config, Arc::new(fs.clone()), current).unwrap()
    }

    #[test]
    fn new_addresses_are_published_and_outlive_a_restart() {
        let (config, fs) = (config(), MemFileSystem::new(1));
        mainstay_storage::DataFolder::open(&fs, "/data").unwrap();
        let book = open(&config, &fs);
        let watch = book.watch();
        assert_eq!(watch.borrow().of_member("dev"), Some("127.0.0.1:8081"));
        let addresses = request(&[("dev", "127.0.0.1:8081"), ("new", "b:2")]);
        let revision = addresses.revision();
        book.set(addresses).unwrap();
        assert!(watch.has_changed().unwrap());
        drop(book);
        let book = open(&config, &fs.kill());
        assert_eq!(book.revision(), revision);
        let addresses = book.watch().borrow().clone();
        assert_eq!(addresses.of_member("new"), Some("b:2"));
        assert_eq!(addresses.group(GroupId(0)).unwrap().address, "group:8081");
        assert_eq!((addresses.of_member("old"), addresses.group(GroupId(1))), (None, None));
    }

    #[test]
    fn broker_groups_are_added() {
        let (config, fs) = (config(), MemFileSystem::new(1));
        mainstay_storage::DataFolder::open(&fs, "/data").unwrap();
        let mut addresses = request(&[("dev", "127.0.0.1:8081")]);
        addresses.groups.extend(request(&[("new", "b:2")]).groups);
        open(&config, &fs).set(addresses).unwrap();
        let known = open(&config, &fs).watch().borrow().clone();
        assert_eq!(known.group(GroupId(1)).unwrap().members[0].name, "new");
    }

    #[test]
    fn a_copied_or_damaged_file_does_not_count() {
        let (config, fs) = (config(), MemFileSystem::new(1));
        mainstay_storage::DataFolder::open(&fs, "/data").unwrap();
        open(&config, &fs).set(request(&[("dev", "first-namespace:1"), ("new", "b:2")])).unwrap();
        let book = open(&config, &fs);
        assert_eq!((book.revision(), &book.watch().borrow().groups), (String::new(), &config.groups));
        book.set(request(&[("dev", "127.0.0.1:8081")])).unwrap();
        drop(book);
        fs.flip_bit(&config.data.join(FILE), 30, 0).unwrap();
        let book = open(&config, &fs);
        assert_eq!(book.revision(), "");
        book.set(request(&[("dev", "127.0.0.1:8081")])).unwrap();
        drop(book);
        assert_ne!(open(&config, &fs).revision(), "");
    }

    #[test]
    fn invalid_requests_are_refused_with_the_field() {
        let (config, fs) = (config(), MemFileSystem::new(1));
        mainstay_storage::DataFolder::open(&fs, "/data").unwrap();
        let book = open(&config, &fs);
        let own = ("dev", "a:1");
        let mut no_port = request(&[own]);
        no_port.groups[0].address = "group".to_owned();
        for (request, expected) in [
            (
                SetAddressesRequest::default(),
                "groups: has 0 broker groups, but the cluster was created with 1",
            ),
            (no_port, "groups[0].address: 'group' is not host:port"),
            (request(&[]), "groups[0].members: must not be empty"),
            (request(&[("b", "b:1")]), "groups[0].members: does not contain this broker, 'dev'"),
            (request(&[own, own]), "groups[0].members: the name 'dev' is empty or used twice"),
            (request(&[own, ("b", "b")]), "groups[0].members.address: 'b' is not host:port"),
        ] {
            assert_eq!(book.set(request).unwrap_err().to_string(), expected);
        }
        assert_eq!(book.revision(), "");
    }
}

//! The broker's configuration. Every [`Config`] has been checked as a whole: the mode fits the number of replicas,
//! addresses are valid, and the secret has been read.
//!
//! Members and replication mode are those of a new group. Later ones are in the log and in `peers::addresses`, which
//! also has the broker groups that were added later.

mod administrator;
mod auth;
mod certificate;
mod check;
mod classic;
mod file;
mod tokens;
mod units;

use std::net::SocketAddr;
use std::path::Path;
use std::path::PathBuf;
use std::time::Duration;

use mainstay_proto::tls::CurrentCertificate;
use mainstay_record::GroupId;
use serde::Deserialize;

use crate::memory::connections_within;
use crate::memory::default_budget;
use crate::memory::state_limit;

pub use administrator::{Administrator, CurrentAdministrator};
pub use auth::{AuthConfig, ClientDates};
pub use certificate::InternalCertificate;
pub use check::ConfigError;
pub(crate) use check::check_addresses;
pub use classic::{CLASSIC_ADDRESS_VARIABLE, ClassicAddresses, default_classic_listen};
pub use tokens::Tokens;

/// The environment variable with the name of the member, if the file does not set it.
pub const MEMBER_VARIABLE: &str = "MAINSTAY_MEMBER";

/// Default of [`Limits::max_delay`].
pub(crate) const DEFAULT_MAX_DELAY: Duration = Duration::from_secs(7 * 24 * 3600);
/// Default of [`ConsumerGroups::delete_unused_after`].
const DELETE_UNUSED_AFTER: Duration = Duration::from_secs(7 * 24 * 3600);

#[derive(Debug, Clone)]
pub struct Config {
    pub cluster: String,
    /// The broker group this broker is a replica of.
    pub group: GroupId,
    /// This broker's name. If it is not among the members of its group, the broker waits until it is added.
    pub member: String,
    pub data: PathBuf,
    pub replication: ReplicationConfig,
    pub flush: FlushConfig,
    pub storage: StorageConfig,
    pub listen: Listen,
    pub topics: Topics,
    pub consumer_groups: ConsumerGroups,
    pub limits: Limits,
    /// The tokens of the internal port. It needs them or a certificate, unless it listens on a loopback address.
    pub secret: Option<Tokens>,
    pub certificate: Option<InternalCertificate>,
    pub tls: Option<TlsFiles>,
    /// `None` when clients need no credentials.
    pub auth: Option<AuthConfig>,
    /// Every broker group of the cluster, sorted by id, without gaps from 0. The members are those that form the group.
    pub groups: Vec<BrokerGroup>,
    /// See [`Self::initial_groups`]. `None` if the cluster has no other groups.
    pub initial_groups: Option<u32>,
    pub classic_addresses: ClassicAddresses,
    /// The ports of the lanes at the address of every group. Empty if there are none.
    pub lane_ports: Vec<u16>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReplicationMode {
    /// One replica.
    None,
    Async,
    Sync,
    Raft,
}

impl std::fmt::Display for ReplicationMode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::None => "None",
            Self::Async => "Async",
            Self::Sync => "Sync",
            Self::Raft => "Raft",
        })
    }
}

#[derive(Debug, Clone)]
pub struct ReplicationConfig {
    pub mode: ReplicationMode,
    /// `Some` in mode `Sync` only.
    pub min_in_sync: Option<u32>,
    pub ack_timeout: Duration,
    pub heartbeat: Duration,
    pub lease: Duration,
    pub election_min: Duration,
    pub election_max: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FlushMode {
    Sync,
    Async,
}

#[derive(Debug, Clone)]
pub struct FlushConfig {
    pub kind: FlushMode,
    pub timeout: Duration,
    pub interval: Duration,
}

#[derive(Debug, Clone)]
pub struct StorageConfig {
    pub segment_bytes: u64,
    pub cache_bytes: u64,
    /// Bytes of log between two snapshots.
    pub snapshot_every: u64,
    pub retention: RetentionConfig,
}

/// How much of the log is kept. Without limits, everything.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RetentionConfig {
    /// Messages older than this are deleted, consumed or not.
    pub time: Option<Duration>,
    /// Above this size of the log in bytes, the oldest messages are deleted after all consumer groups have consumed
    /// them.
    pub size: Option<u64>,
}

#[derive(Debug, Clone)]
pub struct Listen {
    pub client: SocketAddr,
    /// `None` if classic clients are not served.
    pub classic: Option<SocketAddr>,
    /// For clients of both protocols that get [`BrokerGroup::external_address`] in their routes.
    pub external: Option<SocketAddr>,
    pub internal: SocketAddr,
    pub http: SocketAddr,
}

#[derive(Debug, Clone)]
pub struct Topics {
    pub auto_create: bool,
    /// Number of queues of automatically created topics, over all broker groups.
    pub queues: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DeliveryStart {
    Earliest,
    Latest,
}

#[derive(Debug, Clone)]
pub struct ConsumerGroups {
    pub auto_create: bool,
    pub start: DeliveryStart,
    pub max_attempts: u32,
    /// `None` means never.
    pub delete_unused_after: Option<Duration>,
}

#[derive(Debug, Clone)]
pub struct Limits {
    /// Longest delay of a delayed message.
    pub max_delay: Duration,
    /// Memory budget for requests, answers and replication, in bytes.
    pub memory: u64,
    /// Memory for the state, in bytes. It follows from the budget and the memory that the process may use.
    pub state_memory: u64,
    /// What no port exceeds. It follows from the budget.
    pub ports: mainstay_port::ConnectionLimits,
}

#[derive(Debug, Clone)]
pub struct TlsFiles {
    pub cert_file: PathBuf,
    pub key_file: PathBuf,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BrokerGroup {
    pub id: GroupId,
    /// Host and port that clients get in routes.
    pub address: String,
    /// The same for clients of the external port.
    pub external_address: Option<String>,
    pub members: Vec<MemberConfig>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MemberConfig {
    pub name: String,
    /// Host and port of the internal port.
    pub address: String,
}

impl Config {
    /// Reads and checks the file at `path`. `member` is used if the file does not set the member.
    pub fn load(path: &Path, member: Option<String>) -> Result<Self, ConfigError> {
        let text = std::fs::read_to_string(path)
            .map_err(|error| ConfigError::Unreadable { path: path.to_owned(), error })?;
        Self::parse(&text, member).map_err(|error| error.at(path))
    }

    /// Checks the text of a configuration file.
    pub fn parse(text: &str, member: Option<String>) -> Result<Self, ConfigError> {
        check::check(toml::from_str(text).map_err(ConfigError::Syntax)?, member)
    }

    /// The configuration of a single broker that creates topics and consumer groups on first use.
    pub fn single(data: PathBuf, listen: Listen) -> Self {
        let member = "dev".to_owned();
        Self {
            cluster: "dev".to_owned(),
            group: GroupId::METADATA,
            member: member.clone(),
            data,
            replication: ReplicationConfig {
                mode: ReplicationMode::None,
                min_in_sync: None,
                ack_timeout: Duration::from_secs(3),
                heartbeat: Duration::from_millis(100),
                lease: Duration::from_secs(1),
                election_min: Duration::from_secs(1),
                election_max: Duration::from_millis(1600),
            },
            flush: FlushConfig {
                kind: FlushMode::Sync,
                timeout: Duration::from_secs(5),
                interval: Duration::from_millis(200),
            },
            storage: StorageConfig {
                segment_bytes: 64 << 20,
                cache_bytes: 16 << 20,
                snapshot_every: 256 << 20,
                retention: RetentionConfig::default(),
            },
            topics: Topics { auto_create: true, queues: 8 },
            consumer_groups: ConsumerGroups {
                auto_create: true,
                start: DeliveryStart::Earliest,
                max_attempts: 17,
                delete_unused_after: Some(DELETE_UNUSED_AFTER),
            },
            limits: Limits {
                max_delay: DEFAULT_MAX_DELAY,
                memory: default_budget(),
                state_memory: state_limit(None),
                ports: mainstay_port::ConnectionLimits::of(connections_within(default_budget())),
            },
            secret: None,
            certificate: None,
            tls: None,
            auth: None,
            groups: vec![BrokerGroup {
                id: GroupId::METADATA,
                address: listen.client.to_string(),
                external_address: None,
                members: vec![MemberConfig { name: member, address: listen.internal.to_string() }],
            }],
            initial_groups: None,
            classic_addresses: ClassicAddresses::default(),
            lane_ports: Vec::new(),
            listen,
        }
    }

    /// The number of broker groups that the cluster was created with. It must never change, because it decides where
    /// the queues of a topic and the messages of a message group are.
    pub fn initial_groups(&self) -> u32 {
        self.initial_groups.unwrap_or(self.groups.len() as u32)
    }

    /// Sets the addresses of a single broker once its ports are bound. Port 0 is replaced by the port that the system
    /// chose.
    pub fn set_addresses(&mut self, client: SocketAddr, internal: SocketAddr) {
        for group in &mut self.groups {
            group.address = client.to_string();
            for member in &mut group.members {
                member.address = internal.to_string();
            }
        }
    }

    /// The certificate for new connections to and from the internal port, if there is one.
    pub fn current_certificate(&self) -> CurrentCertificate {
        self.certificate.as_ref().map(|certificate| certificate.current.clone()).unwrap_or_default()
    }

    /// The broker group of this broker.
    pub fn own_group(&self) -> &BrokerGroup {
        &self.groups[self.group.0 as usize]
    }
}

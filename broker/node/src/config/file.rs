//! The configuration file as written, in TOML: its keys and their defaults. Unknown keys are refused. [`super::check`]
//! checks the values.

use std::path::PathBuf;
use std::time::Duration;

use serde::Deserialize;

use super::DeliveryStart;
use super::FlushMode;
use super::MemberConfig;
use super::ReplicationMode;
use super::units::HumanBytes;
use super::units::HumanDuration;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct UncheckedConfig {
    /// Name of the cluster. Brokers refuse connections from other clusters.
    pub(super) cluster: String,
    /// This broker's group.
    pub(super) group: u32,
    /// This broker's name in `[[groups]]`. The default is the environment variable MAINSTAY_MEMBER.
    pub(super) member: Option<String>,
    /// The broker's data directory.
    pub(super) data: PathBuf,
    pub(super) replication: ReplicationSection,
    #[serde(default)]
    pub(super) flush: FlushSection,
    #[serde(default)]
    pub(super) storage: StorageSection,
    #[serde(default)]
    pub(super) listen: ListenSection,
    #[serde(default)]
    pub(super) topics: TopicsSection,
    #[serde(default)]
    pub(super) consumer_groups: ConsumerGroupsSection,
    #[serde(default)]
    pub(super) limits: LimitsSection,
    #[serde(default)]
    pub(super) internal: InternalSection,
    #[serde(default)]
    pub(super) auth: AuthSection,
    pub(super) tls: Option<TlsSection>,
    /// Every broker group of the cluster.
    pub(super) groups: Vec<GroupSection>,
    /// The number of broker groups that the cluster was created with, if others were added later. It must never change.
    pub(super) initial_groups: Option<u32>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ReplicationSection {
    pub(super) mode: ReplicationMode,
    /// Replicas that must hold a message before it is acknowledged; `sync` only, default majority.
    pub(super) min_in_sync: Option<u32>,
    /// How long a send waits for replicas.
    #[serde(default = "seconds::<3>")]
    pub(super) ack_timeout: HumanDuration,
    #[serde(default = "millis::<100>")]
    pub(super) heartbeat: HumanDuration,
    /// How long a leader may serve after it last heard from a quorum.
    #[serde(default = "seconds::<1>")]
    pub(super) lease: HumanDuration,
    /// A replica campaigns after it has not heard from a leader for a random time between these two (`raft` only).
    #[serde(default = "seconds::<1>")]
    pub(super) election_min: HumanDuration,
    #[serde(default = "millis::<1600>")]
    pub(super) election_max: HumanDuration,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct FlushSection {
    /// `sync`: a replica acknowledges a message after fdatasync. `async`: it acknowledges the message after writing it,
    /// and flushes every `interval`.
    #[serde(rename = "type")]
    pub(super) kind: FlushMode,
    /// How long a send waits for the disk.
    pub(super) timeout: HumanDuration,
    /// `async` only.
    pub(super) interval: HumanDuration,
}

impl Default for FlushSection {
    fn default() -> Self {
        Self { kind: FlushMode::Sync, timeout: seconds::<5>(), interval: millis::<200>() }
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct StorageSection {
    /// Size of one log file.
    pub(super) segment_bytes: HumanBytes,
    /// How much of the log's end is cached in memory.
    pub(super) cache_bytes: HumanBytes,
    /// Size of the log between two snapshots. A restart replays the log after the newest snapshot.
    pub(super) snapshot_every: HumanBytes,
    pub(super) retention: RetentionSection,
}

/// Without limits, everything is kept. The log is deleted in whole files, so that slightly more is kept than
/// configured.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct RetentionSection {
    /// Messages older than this are deleted, consumed or not.
    pub(super) time: Option<HumanDuration>,
    /// Above this size of the log, the oldest messages are deleted after all consumer groups have consumed them.
    pub(super) size: Option<HumanBytes>,
}

impl Default for StorageSection {
    fn default() -> Self {
        Self {
            segment_bytes: HumanBytes(64 << 20),
            cache_bytes: HumanBytes(16 << 20),
            snapshot_every: HumanBytes(256 << 20),
            retention: RetentionSection::default(),
        }
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct ListenSection {
    /// Clients: gRPC with TLS or plaintext, detected by the first byte.
    pub(super) client: String,
    /// Classic clients, or `off`. The default is port 9876 if `client` has its default port.
    pub(super) classic: Option<String>,
    /// Clients in another network, of both protocols.
    pub(super) external: Option<String>,
    /// Replicas, operator and command line.
    pub(super) internal: String,
    /// Probes and metrics.
    pub(super) http: String,
}

impl Default for ListenSection {
    fn default() -> Self {
        Self {
            client: "0.0.0.0:8081".to_owned(),
            classic: None,
            external: None,
            internal: "0.0.0.0:8082".to_owned(),
            http: "0.0.0.0:8080".to_owned(),
        }
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct TopicsSection {
    /// Creates a topic when a client first uses it.
    pub(super) auto_create: bool,
    /// Number of queues of an automatically created topic, over all broker groups.
    pub(super) queues: u32,
}

impl Default for TopicsSection {
    fn default() -> Self {
        Self { auto_create: false, queues: 8 }
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct ConsumerGroupsSection {
    /// Creates a consumer group when a client first uses it.
    pub(super) auto_create: bool,
    /// Where an automatically created consumer group starts.
    pub(super) start: DeliveryStart,
    /// Maximum number of delivery attempts of a message in such a group.
    pub(super) max_attempts: u32,
    /// Such a group is deleted after this time without consumers, if no messages are kept for it. `0s` disables this.
    pub(super) delete_unused_after: HumanDuration,
}

impl Default for ConsumerGroupsSection {
    fn default() -> Self {
        let delete_unused_after = HumanDuration(super::DELETE_UNUSED_AFTER);
        Self { auto_create: true, start: DeliveryStart::Earliest, max_attempts: 17, delete_unused_after }
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct LimitsSection {
    /// Longest delay of a delayed message.
    pub(super) max_delay: HumanDuration,
    /// Memory budget for requests, answers and replication. The process needs about twice as much in total. The default
    /// is a third of the memory limit of the control group or the machine.
    pub(super) memory: Option<HumanBytes>,
}

impl Default for LimitsSection {
    fn default() -> Self {
        Self { max_delay: HumanDuration(super::DEFAULT_MAX_DELAY), memory: None }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct InternalSection {
    /// Folder with `tls.crt`, `tls.key` and `ca.crt`, for mutual TLS.
    pub(super) tls_dir: Option<PathBuf>,
    /// File with the token for callers without a certificate.
    pub(super) secret_file: Option<PathBuf>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct AuthSection {
    /// Requires credentials from clients.
    pub(super) enabled: bool,
    /// Access key of the administrator.
    pub(super) admin: String,
    /// File with the access key of the administrator, instead of `admin`.
    pub(super) admin_file: Option<PathBuf>,
    /// File with the secret key of the administrator. Without it there is no administrator.
    pub(super) admin_secret_file: Option<PathBuf>,
    /// Maximum difference between a client's clock and the broker's.
    pub(super) clock_skew: HumanDuration,
    /// Accepts signed dates in the local time of any time zone.
    pub(super) local_time: bool,
}

impl Default for AuthSection {
    fn default() -> Self {
        Self {
            enabled: false,
            admin: "admin".to_owned(),
            admin_file: None,
            admin_secret_file: None,
            clock_skew: seconds::<300>(),
            local_time: true,
        }
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct TlsSection {
    /// PEM file with the certificate chain of the client port.
    pub(super) cert_file: PathBuf,
    /// PEM file with its private key.
    pub(super) key_file: PathBuf,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct GroupSection {
    pub(super) id: u32,
    /// Host and port that clients get in routes.
    pub(super) address: String,
    /// The same for classic clients. The default is the host of `address` with the port of `listen.classic`.
    pub(super) classic_address: Option<String>,
    /// The same for clients of `listen.external`.
    pub(super) external_address: Option<String>,
    /// The replicas, each with its name and the address of its internal port.
    pub(super) members: Vec<MemberConfig>,
}

fn seconds<const N: u64>() -> HumanDuration {
    HumanDuration(Duration::from_secs(N))
}

fn millis<const N: u64>() -> HumanDuration {
    HumanDuration(Duration::from_millis(N))
}

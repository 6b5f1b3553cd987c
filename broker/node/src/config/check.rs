//! Turns a parsed configuration file into a [`Config`], or reports which key is wrong and why.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::path::PathBuf;
use std::time::Duration;

use mainstay_record::GroupId;
use mainstay_record::majority;

use super::BrokerGroup;
use super::ClassicAddresses;
use super::Config;
use super::ConsumerGroups;
use super::FlushConfig;
use super::InternalCertificate;
use super::Limits;
use super::Listen;
use super::MEMBER_VARIABLE;
use super::ReplicationConfig;
use super::ReplicationMode;
use super::RetentionConfig;
use super::StorageConfig;
use super::TlsFiles;
use super::Tokens;
use super::Topics;
use super::auth;
use super::default_classic_listen;
use super::file;
use super::file::UncheckedConfig;
use crate::memory::MIN_BUDGET;
use crate::memory::connections_within;
use crate::memory::default_budget;
use crate::memory::state_limit;

/// Why a configuration is invalid.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("cannot read {path}: {error}", path = path.display())]
    Unreadable { path: PathBuf, error: std::io::Error },
    #[error("{0}")]
    Syntax(toml::de::Error),
    #[error("{key}: {problem}")]
    Invalid { key: String, problem: String },
    #[error("{path}: {error}", path = path.display())]
    InFile { path: PathBuf, error: Box<ConfigError> },
}

impl ConfigError {
    pub(super) fn invalid(key: impl Into<String>, problem: impl Into<String>) -> Self {
        Self::Invalid { key: key.into(), problem: problem.into() }
    }

    pub(super) fn at(self, path: &Path) -> Self {
        Self::InFile { path: path.to_owned(), error: Box::new(self) }
    }
}

pub(super) fn check(file: UncheckedConfig, fallback_member: Option<String>) -> Result<Config, ConfigError> {
    if file.cluster.trim().is_empty() {
        return Err(ConfigError::invalid("cluster", "must not be empty"));
    }
    let classic_addresses = ClassicAddresses::check(&file.groups)?;
    let groups = groups(file.groups)?;
    let group = GroupId(file.group);
    let own = groups.get(group.0 as usize).ok_or_else(|| {
        ConfigError::invalid("group", format!("{group} is not among [[groups]] (0..{})", groups.len() - 1))
    })?;
    let member = file.member.or(fallback_member).filter(|name| !name.is_empty()).ok_or_else(|| {
        ConfigError::invalid(
            "member",
            format!("is not set, and neither is the environment variable {MEMBER_VARIABLE}"),
        )
    })?;
    let is_member = |other: &&BrokerGroup| other.members.iter().any(|known| known.name == member);
    if let Some(other) = groups.iter().find(is_member).filter(|other| other.id != group) {
        let problem = format!("'{member}' is a member of group {}, not of group {group}", other.id);
        return Err(ConfigError::invalid("member", problem));
    }
    let replication = replication(&file.replication, own.members.len())?;
    let initial_groups = file.initial_groups.unwrap_or(groups.len() as u32);
    if initial_groups == 0 || initial_groups as usize > groups.len() {
        let problem = format!("must be between 1 and the number of groups, {}", groups.len());
        return Err(ConfigError::invalid("initial_groups", problem));
    }
    let listen = listen(&file.listen)?;
    let secret = secret(&file.internal, listen.internal)?;
    Ok(Config {
        cluster: file.cluster,
        group,
        member,
        data: file.data,
        replication,
        flush: flush(&file.flush)?,
        storage: storage(&file.storage)?,
        listen,
        topics: topics(&file.topics, initial_groups)?,
        consumer_groups: consumer_groups(&file.consumer_groups)?,
        limits: limits(&file.limits)?,
        secret,
        certificate: file.internal.tls_dir.as_deref().map(InternalCertificate::load).transpose()?,
        tls: file.tls.map(|tls| TlsFiles { cert_file: tls.cert_file, key_file: tls.key_file }),
        auth: auth::check(&file.auth)?,
        groups,
        initial_groups: file.initial_groups,
        classic_addresses,
        lane_ports: Vec::new(),
    })
}

fn groups(mut groups: Vec<file::GroupSection>) -> Result<Vec<BrokerGroup>, ConfigError> {
    groups.sort_by_key(|group| group.id);
    if groups.is_empty() {
        return Err(ConfigError::invalid("groups", "must contain at least one group"));
    }
    for (expected, group) in (0..).zip(&groups) {
        if group.id != expected {
            let problem = format!(
                "ids must be 0, 1, 2, ... without gaps or repeats; expected {expected}, found {}",
                group.id
            );
            return Err(ConfigError::invalid("groups.id", problem));
        }
    }
    let checked = |group: file::GroupSection| {
        let file::GroupSection { id, address, external_address, members, .. } = group;
        BrokerGroup { id: GroupId(id), address, external_address, members }
    };
    let groups: Vec<_> = groups.into_iter().map(checked).collect();
    check_addresses(&groups)?;
    Ok(groups)
}

/// Checks the names and addresses of all brokers. The keys in errors are those of the configuration file, and also the
/// fields of `SetAddressesRequest`.
pub(crate) fn check_addresses(groups: &[BrokerGroup]) -> Result<(), ConfigError> {
    let mut names = BTreeSet::new();
    for group in groups {
        let invalid = |field: &str, problem: String| {
            ConfigError::invalid(format!("groups[{}].{field}", group.id), problem)
        };
        host_and_port(&group.address).map_err(|problem| invalid("address", problem))?;
        if let Some(address) = &group.external_address {
            host_and_port(address).map_err(|problem| invalid("external_address", problem))?;
        }
        if group.members.is_empty() {
            return Err(invalid("members", "must not be empty".to_owned()));
        }
        for member in &group.members {
            if member.name.is_empty() || !names.insert(&member.name) {
                return Err(invalid("members", format!("the name '{}' is empty or used twice", member.name)));
            }
            host_and_port(&member.address).map_err(|problem| invalid("members.address", problem))?;
        }
    }
    Ok(())
}

fn replication(file: &file::ReplicationSection, members: usize) -> Result<ReplicationConfig, ConfigError> {
    let mode = file.mode;
    match mode {
        ReplicationMode::None if members != 1 => {
            let problem = format!("'none' keeps one replica, but the group has {members} members");
            return Err(ConfigError::invalid("replication.mode", problem));
        }
        ReplicationMode::Async | ReplicationMode::Sync | ReplicationMode::Raft if members < 2 => {
            let problem = "needs at least 2 members; with one use 'none'";
            return Err(ConfigError::invalid("replication.mode", problem));
        }
        _ => {}
    }
    let min_in_sync = match (mode, file.min_in_sync) {
        (ReplicationMode::Sync, given) => {
            let wanted = given.unwrap_or(majority(members) as u32);
            if wanted < 2 || wanted as usize > members {
                let problem = format!("{wanted} is not between 2 and the number of members, {members}");
                return Err(ConfigError::invalid("replication.min_in_sync", problem));
            }
            Some(wanted)
        }
        (_, Some(_)) => {
            return Err(ConfigError::invalid("replication.min_in_sync", "is only valid with mode 'sync'"));
        }
        (_, None) => None,
    };
    let positive = |key: &str, value: Duration| {
        if value.is_zero() { Err(ConfigError::invalid(key, "must be above zero")) } else { Ok(value) }
    };
    let heartbeat = positive("replication.heartbeat", file.heartbeat.0)?;
    let ack_timeout = positive("replication.ack_timeout", file.ack_timeout.0)?;
    if file.lease.0 < heartbeat * 3 {
        return Err(ConfigError::invalid("replication.lease", "must be at least three heartbeats"));
    }
    if file.election_min.0 < file.lease.0 {
        return Err(ConfigError::invalid("replication.election_min", "must not be below replication.lease"));
    }
    if file.election_max.0 < file.election_min.0 + heartbeat {
        let problem = "must be at least one heartbeat above replication.election_min";
        return Err(ConfigError::invalid("replication.election_max", problem));
    }
    Ok(ReplicationConfig {
        mode,
        min_in_sync,
        ack_timeout,
        heartbeat,
        lease: file.lease.0,
        election_min: file.election_min.0,
        election_max: file.election_max.0,
    })
}

fn flush(file: &file::FlushSection) -> Result<FlushConfig, ConfigError> {
    for (key, value) in [("flush.timeout", file.timeout.0), ("flush.interval", file.interval.0)] {
        if value.is_zero() {
            return Err(ConfigError::invalid(key, "must be above zero"));
        }
    }
    Ok(FlushConfig { kind: file.kind, timeout: file.timeout.0, interval: file.interval.0 })
}

fn storage(file: &file::StorageSection) -> Result<StorageConfig, ConfigError> {
    const SMALLEST_SEGMENT: u64 = 1 << 20;
    const LARGEST_SEGMENT: u64 = 1 << 30;
    if !(SMALLEST_SEGMENT..=LARGEST_SEGMENT).contains(&file.segment_bytes.0) {
        return Err(ConfigError::invalid("storage.segment_bytes", "must be between 1MiB and 1GiB"));
    }
    if file.snapshot_every.0 < SMALLEST_SEGMENT {
        return Err(ConfigError::invalid("storage.snapshot_every", "must be at least 1MiB"));
    }
    let retention = RetentionConfig {
        time: file.retention.time.map(|time| time.0),
        size: file.retention.size.map(|size| size.0),
    };
    if retention.time.is_some_and(|time| time.is_zero()) {
        return Err(ConfigError::invalid("storage.retention.time", "must be above zero"));
    }
    if retention.size.is_some_and(|size| size < file.segment_bytes.0) {
        let problem = "must not be below storage.segment_bytes, because the log is deleted in whole files";
        return Err(ConfigError::invalid("storage.retention.size", problem));
    }
    Ok(StorageConfig {
        segment_bytes: file.segment_bytes.0,
        cache_bytes: file.cache_bytes.0,
        snapshot_every: file.snapshot_every.0,
        retention,
    })
}

fn listen(file: &file::ListenSection) -> Result<Listen, ConfigError> {
    let parse = |key: &str, text: &str| {
        text.parse::<SocketAddr>()
            .map_err(|_| ConfigError::invalid(key, format!("'{text}' is not an IP address and port")))
    };
    let client = parse("listen.client", &file.client)?;
    Ok(Listen {
        client,
        classic: match file.classic.as_deref() {
            None => default_classic_listen(client),
            Some("off") => None,
            Some(address) => Some(parse("listen.classic", address)?),
        },
        external: file.external.as_deref().map(|address| parse("listen.external", address)).transpose()?,
        internal: parse("listen.internal", &file.internal)?,
        http: parse("listen.http", &file.http)?,
    })
}

fn topics(file: &file::TopicsSection, groups: u32) -> Result<Topics, ConfigError> {
    if file.queues < groups {
        let problem = format!("must be at least the number of groups, {groups}");
        return Err(ConfigError::invalid("topics.queues", problem));
    }
    Ok(Topics { auto_create: file.auto_create, queues: file.queues })
}

fn consumer_groups(file: &file::ConsumerGroupsSection) -> Result<ConsumerGroups, ConfigError> {
    if file.max_attempts == 0 {
        return Err(ConfigError::invalid("consumer_groups.max_attempts", "must be at least 1"));
    }
    let file::ConsumerGroupsSection { auto_create, start, max_attempts, delete_unused_after } = *file;
    let delete_unused_after = Some(delete_unused_after.0).filter(|after| !after.is_zero());
    Ok(ConsumerGroups { auto_create, start, max_attempts, delete_unused_after })
}

fn limits(file: &file::LimitsSection) -> Result<Limits, ConfigError> {
    const LONGEST_DELAY: Duration = Duration::from_secs(366 * 24 * 3600);
    if file.max_delay.0.is_zero() || file.max_delay.0 > LONGEST_DELAY {
        return Err(ConfigError::invalid("limits.max_delay", "must be above zero and at most 8784h"));
    }
    let memory = file.memory.map_or_else(default_budget, |memory| memory.0);
    if memory < MIN_BUDGET {
        return Err(ConfigError::invalid("limits.memory", "must be at least 64MiB"));
    }
    let state_memory = state_limit(file.memory.map(|memory| memory.0));
    let ports = mainstay_port::ConnectionLimits::of(connections_within(memory));
    Ok(Limits { max_delay: file.max_delay.0, memory, state_memory, ports })
}

fn secret(file: &file::InternalSection, internal: SocketAddr) -> Result<Option<Tokens>, ConfigError> {
    match &file.secret_file {
        Some(path) => Tokens::load(path).map(Some),
        None if file.tls_dir.is_some() || internal.ip().is_loopback() => Ok(None),
        None => {
            let problem = format!(
                "is required without internal.tls_dir, since listen.internal ({internal}) is not a loopback address"
            );
            Err(ConfigError::invalid("internal.secret_file", problem))
        }
    }
}

pub(super) fn host_and_port(text: &str) -> Result<(), String> {
    let valid = text.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty()
            && port.parse::<u16>().is_ok()
            && http::Uri::try_from(format!("http://{text}")).is_ok()
    });
    if valid { Ok(()) } else { Err(format!("'{text}' is not host:port")) }
}

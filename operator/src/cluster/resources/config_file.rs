//! The brokers' configuration file, one per group. It contains only keys that brokers know, because they refuse others.
//!
//! It names every broker that may have data, so that a broker whose volume is lost never forms a group of its own.

use std::time::Duration;

use serde::Serialize;

use mainstay_crds::{
    cluster::{FlushType, SpecMode},
    group::{BrokerAddress, GroupAddresses},
};
use mainstay_record::format_duration;

use super::{Plan, addresses, secrets, settings::Setting};
use crate::names;

/// Where the file and the internal token are mounted.
pub const FOLDER: &str = "/etc/mainstay";
/// Where the certificate for clients is mounted.
pub const TLS_FOLDER: &str = "/etc/mainstay-tls";
/// Where the certificate for the internal port is mounted.
pub const INTERNAL_TLS_FOLDER: &str = "/etc/mainstay-internal";
/// Where the administrator's credentials are mounted.
pub const ADMINISTRATOR_FOLDER: &str = "/etc/mainstay-administrator";
/// Where the data volume is mounted.
pub const DATA_FOLDER: &str = "/var/lib/mainstay";
/// The brokers' default of `topics.queues`.
const DEFAULT_QUEUES: u32 = 8;

#[derive(Serialize)]
struct RootTable {
    cluster: String,
    group: u32,
    data: &'static str,
    listen: ListenTable,
    internal: InternalTable,
    #[serde(skip_serializing_if = "Option::is_none")]
    tls: Option<TlsTable>,
    #[serde(skip_serializing_if = "Option::is_none")]
    auth: Option<AuthTable>,
}

#[derive(Serialize)]
struct ListenTable {
    client: String,
    external: Option<String>,
    internal: String,
    http: String,
}

#[derive(Serialize)]
struct InternalTable {
    secret_file: Option<String>,
    tls_dir: Option<&'static str>,
}

#[derive(Serialize)]
struct TlsTable {
    cert_file: String,
    key_file: String,
}

#[derive(Serialize)]
struct AuthTable {
    enabled: bool,
    admin_file: String,
    admin_secret_file: String,
}

#[derive(Serialize)]
struct GroupTable {
    id: u32,
    address: String,
    members: Vec<MemberTable>,
}

#[derive(Serialize)]
struct MemberTable {
    name: String,
    address: String,
}

/// A rendered file.
#[derive(Clone, Debug)]
pub struct ConfigFile {
    pub text: String,
    /// Differs if running brokers have to restart. Members and mode are only for new groups, and the operator tells
    /// brokers the addresses of others. This must not depend on the version of the operator.
    pub restart_key: String,
}

/// Renders the file for the brokers of `group`, which has so many pods. `domain` is the DNS domain of the Kubernetes
/// cluster.
///
/// # Errors
/// When it cannot be serialized as TOML, which a test rules out.
pub fn render(plan: &Plan, group: u32, pods: u32, domain: &str) -> Result<ConfigFile, toml::ser::Error> {
    let all_interfaces = |port: u16| format!("0.0.0.0:{port}");
    let file = RootTable {
        cluster: plan.identity.name.clone(),
        group,
        data: DATA_FOLDER,
        listen: ListenTable {
            client: all_interfaces(names::CLIENT_PORT),
            external: plan.spec.external.as_ref().map(|_| all_interfaces(names::EXTERNAL_PORT)),
            internal: all_interfaces(names::INTERNAL_PORT),
            http: all_interfaces(names::HTTP_PORT),
        },
        internal: InternalTable {
            secret_file: plan
                .credentials
                .has_token()
                .then(|| format!("{FOLDER}/secret/{}", names::TOKEN_KEY)),
            tls_dir: plan.credentials.has_certificate().then_some(INTERNAL_TLS_FOLDER),
        },
        tls: plan.spec.tls.as_ref().map(|_| TlsTable {
            cert_file: format!("{TLS_FOLDER}/{}", secrets::CERTIFICATE),
            key_file: format!("{TLS_FOLDER}/{}", secrets::KEY),
        }),
        auth: plan.administrator_secret().map(|_| AuthTable {
            enabled: true,
            admin_file: format!("{ADMINISTRATOR_FOLDER}/{}", secrets::USERNAME),
            admin_secret_file: format!("{ADMINISTRATOR_FOLDER}/{}", secrets::PASSWORD),
        }),
    };
    let mut table = toml::Table::try_from(file)?;
    set(&mut table, "replication.ack_timeout", duration(plan.ack_timeout).into());
    set(&mut table, "flush.type", flush(plan.spec.flush.type_).into());
    set(&mut table, "flush.timeout", duration(plan.flush_timeout).into());
    set(&mut table, "flush.interval", duration(plan.flush_interval).into());
    if let Some(time) = plan.retention.time {
        set(&mut table, "storage.retention.time", duration(time).into());
    }
    if let Some(size) = plan.retention.size {
        set(&mut table, "storage.retention.size", format!("{}MiB", size >> 20).into());
    }
    // Brokers refuse fewer queues than groups. Smaller clusters do not get this key: it would only restart their
    // brokers.
    if plan.initial_groups > DEFAULT_QUEUES {
        set(&mut table, "topics.queues", i64::from(plan.initial_groups).into());
    }
    for (key, setting) in &plan.settings {
        let value = match setting {
            Setting::Bool(value) => (*value).into(),
            Setting::Number(number) => i64::from(*number).into(),
            Setting::Text(text) => text.clone().into(),
        };
        set(&mut table, key, value);
    }
    let restart_key = format!("{} groups\n{}", plan.initial_groups, toml::to_string(&table)?);
    // One broker of each other group is enough to find its leader, so only the spec matters there.
    let brokers = |id| if id == group { pods } else { plan.spec.replicas.unsigned_abs() };
    let known = plan.known_to(group);
    let groups: Vec<_> = (0..known).map(|id| broker_group(plan, id, brokers(id), domain)).collect();
    set(&mut table, "groups", toml::Value::try_from(groups)?);
    // Only brokers of this version or a newer one know this key.
    if plan.initial_groups != known {
        set(&mut table, "initial_groups", i64::from(plan.initial_groups).into());
    }
    set(&mut table, "replication.mode", mode(plan.mode, pods).into());
    if let Some(min) = plan.spec.min_in_sync() {
        set(&mut table, "replication.min_in_sync", i64::from(min).into());
    }
    let text = toml::to_string(&table)?;
    let text = format!("# Written by mainstay-operator; change the BrokerCluster instead.\n{text}");
    Ok(ConfigFile { text, restart_key })
}

fn set(table: &mut toml::Table, key: &str, value: toml::Value) {
    match key.split_once('.') {
        None => {
            table.insert(key.to_owned(), value);
        }
        Some((section, key)) => {
            let section = table.entry(section).or_insert_with(|| toml::Value::Table(toml::Table::new()));
            if let toml::Value::Table(section) = section {
                set(section, key, value);
            }
        }
    }
}

fn broker_group(plan: &Plan, id: u32, brokers: u32, domain: &str) -> GroupTable {
    let GroupAddresses { address, members, .. } = addresses::group(plan, id, brokers, domain);
    let member = |broker: BrokerAddress| MemberTable { name: broker.member, address: broker.address };
    GroupTable { id, address, members: members.into_iter().map(member).collect() }
}

/// A duration in seconds or milliseconds. The same spec must always give the same text, because another one restarts
/// the brokers.
pub(super) fn duration(duration: Duration) -> String {
    if duration.subsec_nanos() == 0 { format!("{}s", duration.as_secs()) } else { format_duration(duration) }
}

/// The mode of a new group. A group that shrinks to one member has several pods, but no mode for them in the spec.
fn mode(wanted: SpecMode, pods: u32) -> &'static str {
    match wanted {
        SpecMode::None if pods == 1 => "none",
        SpecMode::None | SpecMode::Raft => "raft",
        SpecMode::Async => "async",
        SpecMode::Sync => "sync",
    }
}

fn flush(flush: FlushType) -> &'static str {
    match flush {
        FlushType::Sync => "sync",
        FlushType::Async => "async",
    }
}

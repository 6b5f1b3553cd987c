//! Turns the spec of a `BrokerCluster` into Kubernetes objects. Pure.
//!
//! Errors in a spec are found here, before any object is changed. The same spec gives the same objects in every version
//! of the operator.

pub mod actions;
pub mod addresses;
pub mod client_services;
pub mod config_file;
pub mod config_map;
pub mod credentials;
pub mod external;
pub mod groups;
pub mod members;
mod memory;
pub mod network_policy;
pub mod objects;
mod pod_settings;
pub mod quantity;
pub mod retention;
pub mod revisions;
pub mod secrets;
pub mod settings;
pub mod workload;

use std::{collections::BTreeMap, time::Duration};

use mainstay_crds::{
    BrokerClusterSpec, BrokerGroup, BrokerGroupSpec,
    actions::GroupActions,
    cluster::{MAX_REPLICAS, SpecMode},
    group::Departure,
};
use mainstay_record::parse_duration;
use serde_json::Value;

use credentials::MountedCredentials;
use members::GroupPods;
use retention::RetentionLimits;
use settings::Setting;

/// A field of the spec with an invalid value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct FieldError {
    /// Path of the field, e.g. `spec.replication.ackTimeout`.
    pub field: String,
    pub problem: String,
}

impl FieldError {
    pub fn new(field: impl Into<String>, problem: impl Into<String>) -> Self {
        Self { field: field.into(), problem: problem.into() }
    }
}

/// Identity of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub name: String,
    pub namespace: String,
    pub uid: String,
}

/// A valid spec with its values parsed.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    pub identity: Identity,
    pub spec: BrokerClusterSpec,
    /// The number of broker groups to apply, which differs from the spec while groups are added or removed.
    pub groups: u32,
    /// The number of broker groups that the cluster was created with.
    pub initial_groups: u32,
    /// The memory of a broker if the spec names no limit. Clusters that were created without a default have none.
    pub default_memory: Option<String>,
    /// The number of broker groups that clients know.
    pub known_groups: u32,
    /// The last group and its progress, if it has begun to leave.
    pub departure: Option<(u32, Departure)>,
    /// The credentials for new pods.
    pub credentials: MountedCredentials,
    pub mode: SpecMode,
    /// The members of the existing broker groups, by their numbers.
    pub members: BTreeMap<u32, GroupPods>,
    /// The addresses for external clients, by the numbers of the groups that have one.
    pub external_addresses: BTreeMap<u32, String>,
    /// The last restart that an administrator has asked for.
    pub restart_at: Option<String>,
    pub ack_timeout: Duration,
    pub flush_timeout: Duration,
    pub flush_interval: Duration,
    pub failover_delay: Duration,
    pub retention: RetentionLimits,
    pub settings: BTreeMap<String, Setting>,
}

/// Parses a spec from the API server, which may be older than the current schema.
///
/// # Errors
/// Every field that does not have the right type.
pub fn read_spec(spec: &Value) -> Result<BrokerClusterSpec, Vec<FieldError>> {
    let error = match serde_json::from_value::<BrokerClusterSpec>(spec.clone()) {
        Ok(spec) => return Ok(spec),
        Err(error) => error,
    };
    let mut errors = Vec::new();
    for (key, value) in spec.as_object().into_iter().flatten() {
        let alone = serde_json::json!({ key: value });
        if let Err(error) = serde_json::from_value::<BrokerClusterSpec>(alone) {
            errors.push(FieldError::new(format!("spec.{key}"), error.to_string()));
        }
    }
    if errors.is_empty() {
        errors.push(FieldError::new("spec", error.to_string()));
    }
    Err(errors)
}

impl Plan {
    /// Validates a spec.
    ///
    /// # Errors
    /// Every field with an invalid value.
    pub fn new(identity: Identity, spec: BrokerClusterSpec) -> Result<Plan, Vec<FieldError>> {
        let mut errors = Vec::new();
        let mut check = |valid: bool, field: &str, problem: &str| {
            if !valid {
                errors.push(FieldError::new(field, problem));
            }
        };
        check((1..=64).contains(&spec.groups), "spec.groups", "must be between 1 and 64");
        let in_range = (1..=MAX_REPLICAS).contains(&spec.replicas);
        check(in_range, "spec.replicas", &format!("must be between 1 and {MAX_REPLICAS}"));
        let (mode, replicas) = (spec.mode(), spec.replicas);
        check(
            mode.fits(replicas),
            "spec.replication.mode",
            &format!("{mode} is not possible with {replicas} replicas"),
        );
        if let Some(min) = spec.replication.min_in_sync {
            let field = "spec.replication.minInSync";
            check(mode == SpecMode::Sync, field, "is for mode Sync only");
            check((2..=replicas).contains(&min), field, "must be between 2 and spec.replicas");
        }
        let mut parse = |field: &str, text: &str, zero_allowed: bool| match parse_duration(text) {
            Ok(duration) if zero_allowed || !duration.is_zero() => duration,
            _ => {
                errors.push(FieldError::new(
                    field,
                    format!("'{text}' is not a duration such as 500ms, 3s or 1m"),
                ));
                Duration::ZERO
            }
        };
        let ack_timeout = parse("spec.replication.ackTimeout", &spec.replication.ack_timeout, false);
        let flush_timeout = parse("spec.flush.timeout", &spec.flush.timeout, false);
        let flush_interval = parse("spec.flush.interval", &spec.flush.interval, false);
        let failover_delay = parse("spec.failover.delay", &spec.failover.delay, true);
        let retention = retention::read(&spec.storage.retention, &mut errors);
        let settings = settings::read(&spec.config, &mut errors);
        pod_settings::check(&spec.pod, &mut errors);
        external::check(&spec, &mut errors);
        if let Some(size) = retention.size
            && size < settings::segment_bytes(&settings)
        {
            let problem = "must not be below spec.config[\"storage.segment_bytes\"] (64MiB by default)";
            errors.push(FieldError::new("spec.storage.retention.size", problem));
        }
        if let Some(Setting::Number(queues)) = settings.get("topics.queues")
            && *queues < spec.groups.unsigned_abs()
        {
            let problem = format!("must be at least spec.groups, which is {}", spec.groups);
            errors.push(FieldError::new("spec.config[\"topics.queues\"]", problem));
        }
        if !errors.is_empty() {
            return Err(errors);
        }
        Ok(Plan {
            groups: spec.groups.unsigned_abs(),
            initial_groups: spec.groups.unsigned_abs(),
            known_groups: spec.groups.unsigned_abs(),
            default_memory: Some(memory::DEFAULT.to_owned()),
            departure: None,
            credentials: MountedCredentials::next(&spec.internal, &[]),
            mode,
            members: BTreeMap::new(),
            external_addresses: BTreeMap::new(),
            restart_at: None,
            ack_timeout,
            flush_timeout,
            flush_interval,
            failover_delay,
            retention,
            settings,
            identity,
            spec,
        })
    }

    /// Takes over the members that exist already, so that no pod is deleted that may have a member.
    pub fn continue_with(&mut self, existing: &[BrokerGroup]) {
        for group in existing {
            self.members.insert(
                group.spec.group.unsigned_abs(),
                GroupPods::new(self.spec.replicas, group.status.as_ref()),
            );
        }
    }

    /// The members of a broker group.
    pub fn members_of(&self, group: u32) -> GroupPods {
        self.members.get(&group).copied().unwrap_or_else(|| GroupPods::new(self.spec.replicas, None))
    }

    /// The spec of the group's `BrokerGroup`, without addresses and actions.
    pub fn group_spec(&self, group: u32) -> BrokerGroupSpec {
        BrokerGroupSpec {
            cluster: self.identity.name.clone(),
            group: i32::try_from(group).unwrap_or(i32::MAX),
            replicas: self.spec.replicas,
            mode: self.mode,
            min_in_sync: self.spec.min_in_sync(),
            addresses: None,
            actions: GroupActions::default(),
            failover_delay: config_file::duration(self.failover_delay),
        }
    }
}

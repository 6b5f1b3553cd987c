//! `spec.config`: settings of the broker's configuration file without a field of their own in the spec. Only known keys
//! are accepted, each with its type, so that brokers never get a file that they would refuse.

use std::{collections::BTreeMap, time::Duration};

use mainstay_record::{parse_duration, parse_size};
use serde::Serialize;
use serde_json::Value;

use super::{FieldError, config_file};

/// A valid value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum Setting {
    Bool(bool),
    Number(u32),
    Text(String),
}

#[derive(Clone, Copy)]
enum SettingKind {
    Bool,
    /// A whole number, at least 1.
    Count,
    Duration,
    Bytes,
    OneOf(&'static [&'static str]),
}

/// The accepted keys.
const KNOWN: &[(&str, SettingKind)] = &[
    ("auth.clock_skew", SettingKind::Duration),
    ("auth.local_time", SettingKind::Bool),
    ("consumer_groups.auto_create", SettingKind::Bool),
    ("consumer_groups.delete_unused_after", SettingKind::Duration),
    ("consumer_groups.max_attempts", SettingKind::Count),
    ("consumer_groups.start", SettingKind::OneOf(&["earliest", "latest"])),
    ("limits.max_delay", SettingKind::Duration),
    ("limits.memory", SettingKind::Bytes),
    ("replication.election_max", SettingKind::Duration),
    ("replication.election_min", SettingKind::Duration),
    ("replication.heartbeat", SettingKind::Duration),
    ("replication.lease", SettingKind::Duration),
    ("storage.cache_bytes", SettingKind::Bytes),
    ("storage.segment_bytes", SettingKind::Bytes),
    ("storage.snapshot_every", SettingKind::Bytes),
    ("topics.auto_create", SettingKind::Bool),
    ("topics.queues", SettingKind::Count),
];

/// Keys that a field of the spec sets.
const SET_BY_FIELD: &[(&str, &str)] = &[
    ("auth.admin", "spec.auth.administrator"),
    ("auth.admin_file", "spec.auth.administrator"),
    ("auth.admin_secret_file", "spec.auth.administrator"),
    ("auth.enabled", "spec.auth.enabled"),
    ("flush.interval", "spec.flush.interval"),
    ("flush.timeout", "spec.flush.timeout"),
    ("flush.type", "spec.flush.type"),
    ("replication.ack_timeout", "spec.replication.ackTimeout"),
    ("replication.min_in_sync", "spec.replication.minInSync"),
    ("replication.mode", "spec.replication.mode"),
    ("storage.retention.size", "spec.storage.retention.size"),
    ("storage.retention.time", "spec.storage.retention.time"),
];

/// Sections that the operator sets.
const SET_BY_OPERATOR: &[&str] =
    &["cluster", "group", "member", "data", "listen", "internal", "tls", "groups"];

/// Checks every entry and adds the invalid ones to `errors`.
pub(super) fn read(
    config: &BTreeMap<String, Value>,
    errors: &mut Vec<FieldError>,
) -> BTreeMap<String, Setting> {
    let mut settings = BTreeMap::new();
    for (key, value) in config {
        match check(key, value) {
            Ok(setting) => {
                settings.insert(key.clone(), setting);
            }
            Err(problem) => errors.push(FieldError::new(format!("spec.config[\"{key}\"]"), problem)),
        }
    }
    errors.extend(check_combinations(&settings));
    settings
}

fn check(key: &str, value: &Value) -> Result<Setting, String> {
    if let Some((_, field)) = SET_BY_FIELD.iter().find(|(name, _)| *name == key) {
        return Err(format!("is set by {field}"));
    }
    let section = key.split('.').next().unwrap_or(key);
    if SET_BY_OPERATOR.contains(&section) {
        return Err("is set by the operator".to_owned());
    }
    let Some((_, kind)) = KNOWN.iter().find(|(name, _)| *name == key) else {
        let known: Vec<&str> = KNOWN.iter().map(|(name, _)| *name).collect();
        return Err(format!("is not a known setting; known settings are {}", known.join(", ")));
    };
    let text = value.as_str();
    match kind {
        SettingKind::Bool => value
            .as_bool()
            .or_else(|| text.and_then(|text| text.parse().ok()))
            .map(Setting::Bool)
            .ok_or_else(|| "must be true or false".to_owned()),
        SettingKind::Count => value
            .as_u64()
            .or_else(|| text.and_then(|text| text.parse().ok()))
            .and_then(|number| u32::try_from(number).ok())
            .filter(|number| *number > 0)
            .map(Setting::Number)
            .ok_or_else(|| "must be a whole number of at least 1".to_owned()),
        SettingKind::Duration => text
            .and_then(|text| parse_duration(text).ok())
            .filter(|duration| !duration.is_zero())
            .map(|duration| Setting::Text(config_file::duration(duration)))
            .ok_or_else(|| "must be a duration such as 500ms or 3s".to_owned()),
        SettingKind::Bytes => text
            .filter(|text| parse_size(text).is_ok())
            .map(|text| Setting::Text(text.to_owned()))
            .ok_or_else(|| "must be a size such as 512KiB, 64MiB or 1GiB".to_owned()),
        SettingKind::OneOf(values) => text
            .filter(|text| values.contains(text))
            .map(|text| Setting::Text(text.to_owned()))
            .ok_or_else(|| format!("must be one of {}", values.join(", "))),
    }
}

/// Size of one log segment in bytes.
pub(super) fn segment_bytes(settings: &BTreeMap<String, Setting>) -> u64 {
    text_bytes(settings, "storage.segment_bytes", "64MiB")
}

fn text_bytes(settings: &BTreeMap<String, Setting>, key: &str, default: &str) -> u64 {
    let text = match settings.get(key) {
        Some(Setting::Text(text)) => text,
        _ => default,
    };
    parse_size(text).unwrap_or_default()
}

/// The budget for calls that the settings name, or else the smallest one.
pub(super) fn memory_budget(settings: &BTreeMap<String, Setting>) -> u64 {
    text_bytes(settings, "limits.memory", "64MiB")
}

/// Checks the limits and combinations that the broker checks at its start. Missing values have the broker's defaults.
fn check_combinations(settings: &BTreeMap<String, Setting>) -> Vec<FieldError> {
    let text = |key: &str, default: &str| match settings.get(key) {
        Some(Setting::Text(text)) => text.clone(),
        _ => default.to_owned(),
    };
    let duration = |key: &str, default: &str| parse_duration(&text(key, default)).unwrap_or_default();
    let heartbeat = duration("replication.heartbeat", "100ms");
    let lease = duration("replication.lease", "1s");
    let election_min = duration("replication.election_min", "1s");
    let election_max = duration("replication.election_max", "1600ms");
    let local_time = settings.get("auth.local_time") != Some(&Setting::Bool(false));
    let max_skew = Duration::from_secs(60 * if local_time { 7 } else { 60 });
    let skew = duration("auth.clock_skew", "5m");
    let skew_limits = if local_time {
        "must be between 1s and 7m with auth.local_time true"
    } else {
        "must be between 1s and 60m with auth.local_time false"
    };
    let segment = segment_bytes(settings);
    let snapshot_every = text_bytes(settings, "storage.snapshot_every", "256MiB");
    let memory = memory_budget(settings);
    let longest_delay = Duration::from_secs(366 * 24 * 3600);
    let rules = [
        (duration("limits.max_delay", "168h") <= longest_delay, "limits.max_delay", "must be at most 8784h"),
        (memory >= 64 << 20, "limits.memory", "must be at least 64MiB"),
        (skew >= Duration::from_secs(1) && skew <= max_skew, "auth.clock_skew", skew_limits),
        (lease >= heartbeat * 3, "replication.lease", "must be at least three times replication.heartbeat"),
        (election_min >= lease, "replication.election_min", "must not be below replication.lease"),
        (election_max > election_min, "replication.election_max", "must be above replication.election_min"),
        ((1 << 20..=1 << 30).contains(&segment), "storage.segment_bytes", "must be between 1MiB and 1GiB"),
        (snapshot_every >= 1 << 20, "storage.snapshot_every", "must be at least 1MiB"),
    ];
    rules
        .into_iter()
        .filter(|(met, ..)| !met)
        .map(|(_, key, problem)| FieldError::new(format!("spec.config[\"{key}\"]"), problem))
        .collect()
}

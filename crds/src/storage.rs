//! `spec.storage`: the volume of each broker, and how long messages are kept.

// KubeSchema repeats the types inside functions, where `pub` has no effect.
#![allow(unreachable_pub)]

use kube::KubeSchema;
use mainstay_record::DURATION_PATTERN;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::schema::absent_or;

/// Whether the volumes are kept when the cluster is deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum WhenDeleted {
    /// They are kept, and a new cluster of the same name uses them again.
    #[default]
    Retain,
    /// They are deleted with the cluster.
    Delete,
}

/// The volume of each broker.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("isQuantity(self.size)").message("storage.size must be a quantity such as 20Gi"),
    validation = Rule::new("!has(self.retention.size) || !isQuantity(self.size) || quantity(self.retention.size).compareTo(quantity(self.size)) < 0")
        .message("storage.retention.size must be below storage.size")
)]
pub struct Storage {
    /// Size of the volume, at least. Volumes grow while the brokers run, if their class allows it. They never shrink, so
    /// a smaller size than they have changes nothing.
    #[serde(default = "default_storage_size")]
    #[schemars(regex(pattern = "^[0-9]+(\\.[0-9]+)?(Ki|Mi|Gi|Ti|Pi|k|M|G|T|P)?$"), length(max = 20))]
    pub size: String,
    /// Brokers with a volume of another class get a new one, one after the other. Absent: new volumes have the default
    /// class of the Kubernetes cluster, and existing ones stay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<String>", length(max = 253))]
    pub storage_class_name: Option<String>,
    /// Whether the volumes are kept when the cluster is deleted.
    #[serde(default)]
    pub when_deleted: WhenDeleted,
    /// How long messages are kept, consumed or not.
    #[serde(default)]
    pub retention: Retention,
}

fn default_storage_size() -> String {
    "10Gi".to_owned()
}

impl Default for Storage {
    fn default() -> Self {
        Self {
            size: default_storage_size(),
            storage_class_name: None,
            when_deleted: WhenDeleted::Retain,
            retention: Retention::default(),
        }
    }
}

/// When old messages are deleted. Only these limits delete messages: a broker with a full volume refuses new ones.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Retention {
    /// Messages older than this, such as 72h, are deleted, consumed or not. `Forever` keeps them.
    #[serde(default = "default_retention_time")]
    #[schemars(regex(pattern = format!("^{FOREVER}$|{DURATION_PATTERN}")), length(max = 20))]
    pub time: String,
    /// Size of the log that each broker keeps, such as 15Gi. Beyond it, the oldest messages are deleted if every
    /// consumer group has consumed them. Others are kept until they are older than `time`. Absent: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<String>", regex(pattern = "^[1-9][0-9]{0,9}(Mi|Gi|Ti)$"))]
    pub size: Option<String>,
}

/// The value of `time` that keeps messages forever.
pub const FOREVER: &str = "Forever";

fn default_retention_time() -> String {
    "72h".to_owned()
}

impl Default for Retention {
    fn default() -> Self {
        Self { time: default_retention_time(), size: None }
    }
}

//! Actions of administrators. They are annotations of a `BrokerCluster`, and the operator copies them into the spec of
//! each `BrokerGroup`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `true`: the operator changes no object and no member, but still replaces lost leaders.
pub const PAUSED: &str = "mainstay.dev/paused";
/// `true`: the cluster has no pods, and keeps its volumes.
pub const HIBERNATED: &str = "mainstay.dev/hibernated";
/// Pods whose brokers must not run, separated by commas.
pub const FENCED_INSTANCES: &str = "mainstay.dev/fenced-instances";
/// `POD@EPOCH`: the leader of this epoch hands over to this pod. It has no effect on later leaders.
pub const PROMOTE: &str = "mainstay.dev/promote";
/// Each new value restarts the brokers one after the other.
pub const RESTART_AT: &str = "mainstay.dev/restart-at";

/// The actions that concern one broker group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GroupActions {
    /// Running, Paused or Hibernated.
    #[serde(default)]
    pub activity: Activity,
    /// Pods whose brokers must not run.
    #[serde(default)]
    pub fenced: Vec<String>,
    /// A leadership transfer that was asked for.
    #[serde(default)]
    pub transfer: Option<Transfer>,
}

impl GroupActions {
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

/// How much the operator does for a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Activity {
    #[default]
    Running,
    /// It only keeps a leader.
    Paused,
    /// It keeps the brokers stopped.
    Hibernated,
}

/// A leadership transfer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Transfer {
    /// Epoch of the leader that should hand over.
    pub epoch: i64,
    /// Pod of its successor.
    pub to: String,
}

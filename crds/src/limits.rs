//! The limits of declared topics and users: retention and quotas.

use mainstay_record::DURATION_PATTERN;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::schema::absent_or;
use crate::storage::FOREVER;

/// Every size that matches is above 0 and fits into 64 bits.
const SIZE_PATTERN: &str = "^[1-9][0-9]{0,6}(Ki|Mi|Gi|Ti)$";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopicRetention {
    /// Messages older than this, such as 7d, are deleted, consumed or not. `Forever` keeps them. Absent: the time of the
    /// cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        schema_with = "absent_or::<String>",
        regex(pattern = format!("^{FOREVER}$|{DURATION_PATTERN}")),
        length(max = 20)
    )]
    pub time: Option<String>,
    /// Size of the bodies in each broker group, such as 10Gi. Beyond it, the oldest messages are deleted if every
    /// consumer group has consumed them. Absent: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<String>", regex(pattern = SIZE_PATTERN))]
    pub size: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Rates {
    /// Sent messages a second. Absent: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<i32>", range(min = 1))]
    pub messages_in: Option<i32>,
    /// Sent bytes a second, such as 20Mi. Absent: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<String>", regex(pattern = SIZE_PATTERN))]
    pub bytes_in: Option<String>,
    /// Received messages a second. Absent: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<i32>", range(min = 1))]
    pub messages_out: Option<i32>,
    /// Received bytes a second, such as 20Mi. Absent: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<String>", regex(pattern = SIZE_PATTERN))]
    pub bytes_out: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UserQuota {
    #[serde(flatten)]
    pub rates: Rates,
    /// Open connections to each broker. Absent: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<i32>", range(min = 1))]
    pub connections: Option<i32>,
    /// Existing topics that the user has created. Absent: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<i32>", range(min = 1))]
    pub topics: Option<i32>,
    /// Existing consumer groups that the user has created. Absent: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<i32>", range(min = 1))]
    pub groups: Option<i32>,
}

//! The JSON bodies of requests. Unknown keys are ignored, and missing ones are empty: the clients differ in both.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use crate::WireError;
use crate::json_header::Scalar;

const MAX_BODY_BYTES: usize = 1 << 20;

/// # Errors
/// When the body is too long, or not a `T`.
pub fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, WireError> {
    WireError::at_most("body length", body.len(), MAX_BODY_BYTES)?;
    serde_json::from_slice(body).map_err(|error| WireError::json("body", &error))
}

/// All producers and consumers of one client.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Heartbeat {
    #[serde(rename = "clientID")]
    pub client_id: String,
    pub producer_data_set: Option<Vec<Producer>>,
    pub consumer_data_set: Option<Vec<Consumer>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Producer {
    pub group_name: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Consumer {
    pub group_name: String,
    #[serde(deserialize_with = "text")]
    pub consume_type: String,
    #[serde(deserialize_with = "text")]
    pub consume_from_where: String,
    #[serde(deserialize_with = "text")]
    message_model: String,
    pub subscription_data_set: Option<Vec<SubscriptionData>>,
}

impl Consumer {
    pub fn is_broadcasting(&self) -> bool {
        self.message_model.eq_ignore_ascii_case("BROADCASTING") || self.message_model == "0"
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SubscriptionData {
    pub topic: String,
    #[serde(deserialize_with = "text")]
    pub sub_string: String,
    /// `TAG`, `SQL92`, or empty for tags.
    #[serde(deserialize_with = "text")]
    pub expression_type: String,
    /// The client's time of its last subscribe or rebalance.
    #[serde(deserialize_with = "text")]
    pub sub_version: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CheckSubscription {
    pub subscription_data: SubscriptionData,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MessageQueue {
    pub broker_name: String,
    pub queue_id: i32,
    pub topic: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LockQueues {
    pub client_id: String,
    pub consumer_group: String,
    pub mq_set: Vec<MessageQueue>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct QueryAssignment {
    pub client_id: String,
    pub consumer_group: String,
    pub message_model: String,
    pub strategy_name: String,
    pub topic: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SetRequestMode {
    pub consumer_group: String,
    pub topic: String,
    /// `PULL` or `POP`.
    pub mode: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupConfig {
    pub group_name: String,
    pub consume_enable: Option<bool>,
    pub consume_broadcast_enable: Option<bool>,
    pub consume_from_min_enable: Option<bool>,
    pub consume_message_orderly: Option<bool>,
    pub retry_max_times: Option<u32>,
    pub retry_queue_nums: Option<u32>,
    pub group_retry_policy: Option<GroupRetryPolicy>,
    pub notify_consumer_ids_changed_enable: Option<bool>,
    pub broker_id: u64,
    pub which_broker_when_consume_slowly: u64,
    pub group_sys_flag: i32,
    pub attributes: BTreeMap<String, String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupRetryPolicy {
    #[serde(rename = "type")]
    pub kind: RetryPolicyType,
    pub customized_retry_policy: Option<CustomizedDelays>,
    pub exponential_retry_policy: Option<ExponentialDelays>,
}

#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum RetryPolicyType {
    #[default]
    Customized,
    Exponential,
}

/// In milliseconds.
#[derive(Debug, Deserialize)]
pub struct CustomizedDelays {
    pub next: Vec<u64>,
}

/// In milliseconds.
#[derive(Debug, Deserialize)]
pub struct ExponentialDelays {
    pub initial: u64,
    pub max: u64,
    pub multiplier: u32,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GroupConfigList {
    pub group_config_list: Vec<GroupConfig>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TopicConfig {
    pub topic_name: String,
    pub read_queue_nums: u32,
    pub write_queue_nums: u32,
    pub perm: u8,
    pub topic_sys_flag: i32,
    pub order: bool,
    pub attributes: BTreeMap<String, String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TopicConfigList {
    pub topic_config_list: Vec<TopicConfig>,
}

#[derive(Debug, Deserialize)]
pub struct BatchAck {
    pub acks: Vec<QueueAck>,
}

/// Messages that one POP has delivered from one queue.
#[derive(Debug, Deserialize)]
pub struct QueueAck {
    #[serde(rename = "c", alias = "consumerGroup")]
    pub consumer_group: String,
    #[serde(rename = "t", alias = "topic")]
    pub topic: String,
    #[serde(rename = "q", alias = "queueId")]
    pub queue_id: u32,
    #[serde(rename = "pt", alias = "popTime")]
    pub pop_time: u64,
    #[serde(rename = "so", alias = "startOffset")]
    start_offset: u64,
    /// Java's `BitSet` in base64. Bit 0 stands for `start_offset`.
    #[serde(rename = "b", alias = "bitSet")]
    bits: String,
}

impl QueueAck {
    /// The offsets of the acknowledged messages, ascending.
    ///
    /// # Errors
    /// When the bits are not base64.
    pub fn offsets(&self) -> Result<impl Iterator<Item = u64> + use<>, WireError> {
        let bytes = STANDARD.decode(&self.bits).map_err(|_| WireError::Invalid("bitSet"))?;
        let of_byte = |(at, byte): (u64, u8)| {
            (0..8).filter(move |bit| byte >> bit & 1 == 1).map(move |bit| 8 * at + bit)
        };
        let start = self.start_offset;
        Ok((0..).zip(bytes).flat_map(of_byte).map(move |distance| start.saturating_add(distance)))
    }
}

/// The C++ client sends the numbers of enum values, and its version as a string.
fn text<'de, D: Deserializer<'de>>(input: D) -> Result<String, D::Error> {
    Scalar::deserialize(input).map(|scalar| scalar.0.into_owned())
}

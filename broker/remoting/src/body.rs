//! The JSON bodies of requests. Unknown keys are ignored, and missing ones are empty: the clients differ in both.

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
    pub consume_message_orderly: bool,
    pub retry_max_times: Option<u32>,
}

/// The C++ client sends the numbers of enum values, and its version as a string.
fn text<'de, D: Deserializer<'de>>(input: D) -> Result<String, D::Error> {
    Scalar::deserialize(input).map(|scalar| scalar.0.into_owned())
}

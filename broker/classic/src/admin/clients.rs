//! Passes the questions of administrators on to classic consumers.

use futures::{StreamExt, stream};
use mainstay_messaging::GroupName;
use mainstay_proto::control::{Audience, ClientCall};
use mainstay_remoting::message::OffsetId;
use mainstay_remoting::{Frame, WireError, request, response};
use serde_json::json;

use super::lookup;
use crate::callbacks::client_call;
use crate::exchange::{Handled, Request, reject};
use crate::{ClassicApi, callbacks, relay};

/// Members that are asked for their offsets at the same time.
const MAX_ASKED: usize = 32;
/// The offsets of one member in one topic. Enough for 1,024 queues with the longest names.
const MAX_TABLE_BYTES: usize = 256 << 10;

pub(super) async fn ask_consumer(api: &ClassicApi, request: &Request) -> Handled {
    let client = request.fields.text("clientId")?;
    let receivers = api.service.members.receivers(&request.fields.required("consumerGroup")?);
    if receivers.iter().any(|receiver| receiver.client == client) {
        let why = format!("client '{client}' uses gRPC, and only classic consumers can be asked");
        return Err(reject(response::SYSTEM_ERROR, why));
    }
    // The consumer must not see the administrator's signature.
    let mut question = Frame::new(request.code).with("brokerName", api.service.topology.own_broker_name());
    for name in ["consumerGroup", "clientId", "jstackEnable", "msgId", "topic"] {
        if let Some(value) = request.fields.get(name) {
            question.fields.push(name, value);
        }
    }
    if request.code == request::CONSUME_MESSAGE_DIRECTLY {
        let offset =
            OffsetId::log_offset_in(request.fields.text("msgId")?).ok_or(WireError::Invalid("msgId"))?;
        question.body = lookup::message_at(api, request, offset).await?.frame.body;
    }
    let call = client_call(Audience::Client, client, Some(&question));
    let member_of = request.fields.text("consumerGroup")?.to_owned();
    Ok(callbacks::ask_client(api, ClientCall { member_of, ..call }).await?.into())
}

/// The offsets that the members of a group have in their own memory. A member that does not answer is left out.
pub(super) async fn consumer_offsets(api: &ClassicApi, request: &Request) -> Handled {
    let group: GroupName = request.fields.required("group")?;
    // Despite its name, this field has a client id.
    let only = request.fields.get("clientAddr").filter(|client| !client.is_empty());
    let known = api.service.members.of(&group).await?;
    if known.members.is_empty() {
        return Err(reject(
            response::SYSTEM_ERROR,
            format!("consumer group '{group}' has no classic consumer"),
        ));
    }
    let question = Frame::new(request::GET_CONSUMER_STATUS_FROM_CLIENT)
        .with("topic", request.fields.text("topic")?)
        .with("group", &group);
    let ask = |client: String| {
        let call = client_call(Audience::Client, &client, Some(&question));
        let call = ClientCall { member_of: group.to_string(), ..call };
        async move {
            let answer = callbacks::ask_client(api, call).await.ok()?;
            Some(format!("{}:{}", json!(client), queue_table_in(&answer.body)?))
        }
    };
    let clients: Vec<_> =
        known.members.keys().filter(|client| only.is_none_or(|only| only == *client)).cloned().collect();
    let mut answers = stream::iter(clients).map(ask).buffer_unordered(MAX_ASKED);
    let mut rows = String::new();
    while rows.len() <= relay::MAX_JSON_BYTES
        && let Some(answer) = answers.next().await
    {
        rows.extend(answer.map(|row| row + ","));
    }
    relay::large_json(api, request, format!(r#"{{"consumerTable":{{{}}}}}"#, rows.trim_end_matches(',')))
        .await
}

/// The map of offsets in a client's response. Its keys are objects, so no JSON parser reads it.
fn queue_table_in(body: &[u8]) -> Option<&str> {
    let (_, rest) = str::from_utf8(body).ok()?.split_once(r#""messageQueueTable":"#)?;
    let mut depth = 0;
    let end = rest.bytes().take(MAX_TABLE_BYTES).position(|byte| {
        depth += i32::from(byte == b'{') - i32::from(byte == b'}');
        depth <= 0
    })?;
    rest.get(..=end).filter(|table| table.starts_with('{'))
}

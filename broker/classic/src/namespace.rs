//! Clients with `namespaceV2`. They send bare names, and their namespace in a field of each request.
//!
//! The broker that holds the connection turns each name into `namespace%name`, as gRPC clients and `setNamespace` have
//! it, and back again in whatever goes to the client. So no handler and no other broker knows of namespaces.

use bytes::Bytes;
use mainstay_messaging::classic::RETRY_TOPIC;
use mainstay_messaging::{TRACE_TOPIC, TopicName};
use mainstay_remoting::message::{DeliveredMessage, properties};
use mainstay_remoting::request::*;
use mainstay_remoting::{Fields, Frame, WireError, body, response};
use serde_json::Value;

use crate::dispatch::is_send;
use crate::exchange::{Failure, reject};
use crate::message::{INNER_PRODUCER_GROUP, PRODUCER_GROUP};
use crate::reply::REPLY_TOPIC_SUFFIX;
use crate::route::DEFAULT_TOPIC;
use crate::send::SendFields;

/// The namespace comes after these prefixes.
const DERIVED_PREFIXES: [&str; 2] = ["%RETRY%", "%DLQ%"];
/// The fields of a header that hold a name, besides the short ones of a send.
const NAME_FIELDS: [&str; 4] = ["topic", "consumerGroup", "producerGroup", "group"];
/// The same for JSON bodies. `c` and `t` are in batch acknowledgements.
const NAME_KEYS: [&str; 6] = ["topic", "consumerGroup", "groupName", "group", "c", "t"];
const NAME_PROPERTIES: [&str; 2] = [PRODUCER_GROUP, RETRY_TOPIC];
/// A parsed body takes about 700 bytes for each object, and 32 for each other value.
const MAX_JSON_OBJECTS: usize = 4096;
const MAX_JSON_BYTES: usize = 256 << 10;

/// Where a frame has names, besides its header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Names {
    HeaderOnly,
    /// In the JSON of the request's body, and perhaps of the response's.
    Json,
    /// In the messages of the response.
    Messages,
}

/// `None` for the requests of administrators, which concern all namespaces.
const fn names_in(code: i32) -> Option<Names> {
    Some(match code {
        HEART_BEAT
        | CHECK_CLIENT_CONFIG
        | LOCK_BATCH_MQ
        | UNLOCK_BATCH_MQ
        | QUERY_ASSIGNMENT
        | SET_MESSAGE_REQUEST_MODE
        | BATCH_ACK_MESSAGE => Names::Json,
        PULL_MESSAGE | LITE_PULL_MESSAGE | POP_MESSAGE | PEEK_MESSAGE | VIEW_MESSAGE_BY_ID
        | QUERY_MESSAGE => Names::Messages,
        GET_ROUTEINFO_BY_TOPIC
        | GET_BROKER_CLUSTER_INFO
        | UPDATE_AND_CREATE_TOPIC
        | SEND_REPLY_MESSAGE
        | SEND_REPLY_MESSAGE_V2
        | END_TRANSACTION
        | RECALL_MESSAGE
        | UNREGISTER_CLIENT
        | GET_CONSUMER_LIST_BY_GROUP
        | CONSUMER_SEND_MSG_BACK
        | QUERY_CONSUMER_OFFSET
        | UPDATE_CONSUMER_OFFSET
        | GET_MIN_OFFSET
        | GET_MAX_OFFSET
        | SEARCH_OFFSET_BY_TIMESTAMP
        | GET_EARLIEST_MSG_STORETIME
        | ACK_MESSAGE
        | CHANGE_MESSAGE_INVISIBLETIME
        | NOTIFICATION => Names::HeaderOnly,
        code if is_send(code) => Names::HeaderOnly,
        _ => return None,
    })
}

/// A namespace, with the separator at its end.
#[derive(Debug, Clone)]
pub(crate) struct Namespace(Box<str>);

impl Namespace {
    /// The namespace that a request names.
    pub(crate) fn of(request: &Frame) -> Result<Option<Self>, WireError> {
        let Some(name) = request.fields.get("ns").filter(|_| request.fields.is_true("nsd")) else {
            return Ok(None);
        };
        TopicName::new(name).map_err(|_| WireError::Invalid("namespace"))?;
        Ok(Some(Self(format!("{name}%").into())))
    }

    /// Gives a request the full names. Its signature is no longer valid then.
    pub(crate) fn qualify(&self, request: &mut Frame, cluster: &str) -> Result<(), Failure> {
        let names = names_in(request.code).ok_or_else(|| {
            let why = "this request is not served with namespaceV2: leave that out, and write NAMESPACE%NAME";
            reject(response::INVALID_PARAMETER, why)
        })?;
        let full = |name: &str| self.full(name, cluster);
        let is_short = matches!(request.code, SEND_MESSAGE_V2 | SEND_BATCH_MESSAGE | SEND_REPLY_MESSAGE_V2);
        let send = if is_short { SendFields::of(request) } else { &SendFields::LONG };
        request.fields = map_fields(&request.fields, |field, value| {
            if field == send.properties {
                return Some(rename_properties(value, full));
            }
            (NAME_FIELDS.contains(&field) || [send.topic, send.producer_group].contains(&field))
                .then(|| full(value))
        });
        if names == Names::Json {
            let objects = request.body.iter().filter(|byte| **byte == b'{').count();
            require_within("number of JSON objects with namespaceV2", objects, MAX_JSON_OBJECTS)?;
            require_within("length of the body with namespaceV2", request.body.len(), MAX_JSON_BYTES)?;
            let mut json = body::decode(&request.body)?;
            rename_json(&mut json, &full);
            let renamed = json.to_string();
            // The request has reserved memory for its original size.
            require_within(
                "length of the body with full names",
                renamed.len(),
                4 * request.body.len() + 1024,
            )?;
            request.body = renamed.into();
        }
        Ok(())
    }

    /// Gives the response to a request with this `code` the bare names.
    pub(crate) fn strip_response(&self, code: i32, response: &mut Frame) {
        match names_in(code) {
            Some(Names::Json) => response.body = self.strip_queues(&response.body),
            Some(Names::Messages) => response.body = self.strip_messages(&response.body),
            Some(Names::HeaderOnly) | None => {}
        }
    }

    /// Gives a request from the broker to a client the bare names.
    pub(crate) fn strip_call(&self, call: &mut Frame) {
        call.fields =
            map_fields(&call.fields, |field, value| NAME_FIELDS.contains(&field).then(|| self.bare(value)));
        match call.code {
            CHECK_TRANSACTION_STATE | CONSUME_MESSAGE_DIRECTLY => call.body = self.strip_messages(&call.body),
            RESET_CONSUMER_CLIENT_OFFSET => call.body = self.strip_queues(&call.body),
            _ => {}
        }
    }

    /// RocketMQ's own topics and groups belong to no namespace.
    pub(crate) fn full(&self, name: &str, cluster: &str) -> String {
        if ["", DEFAULT_TOPIC, TRACE_TOPIC, INNER_PRODUCER_GROUP].contains(&name)
            || name.strip_prefix(cluster) == Some(REPLY_TOPIC_SUFFIX)
        {
            return name.to_owned();
        }
        let (prefix, rest) = split_derived(name);
        [prefix, &self.0, rest].concat()
    }

    fn bare(&self, name: &str) -> String {
        let (prefix, rest) = split_derived(name);
        [prefix, rest.strip_prefix(&*self.0).unwrap_or(rest)].concat()
    }

    /// Works on the text, because a map with queues as its keys is not JSON. No name needs an escape.
    fn strip_queues(&self, body: &Bytes) -> Bytes {
        let strip = |text: String, prefix: &str| {
            let start = format!(r#""topic":"{prefix}"#);
            text.replace(&format!("{start}{}", self.0), &start)
        };
        let text = String::from_utf8_lossy(body).into_owned();
        DERIVED_PREFIXES.into_iter().chain([""]).fold(text, strip).into()
    }

    fn strip_messages(&self, body: &Bytes) -> Bytes {
        let Ok(messages) = DeliveredMessage::decode_all(body) else { return body.clone() };
        let mut stripped = Vec::with_capacity(body.len());
        for message in messages {
            let topic = &self.bare(message.topic);
            let properties = &rename_properties(message.properties, |name| self.bare(name));
            DeliveredMessage { topic, properties, ..message }.encode(&mut stripped);
        }
        stripped.into()
    }
}

const fn require_within(field: &'static str, found: usize, max: usize) -> Result<(), WireError> {
    if found > max { Err(WireError::TooLarge { field, found, max }) } else { Ok(()) }
}

/// Splits a name after the prefix of a retry or dead-letter topic, which may be empty.
fn split_derived(name: &str) -> (&str, &str) {
    let split = |prefix| Some((prefix, name.strip_prefix(prefix)?));
    DERIVED_PREFIXES.into_iter().find_map(split).unwrap_or(("", name))
}

/// Replaces the values for which `replace` returns another one.
fn map_fields(fields: &Fields, replace: impl Fn(&str, &str) -> Option<String>) -> Fields {
    let mut mapped = Fields::default();
    for (field, value) in fields.iter() {
        mapped.push(field, replace(field, value).as_deref().unwrap_or(value));
    }
    mapped
}

/// Keeps properties of any length, so that the limits of a send reject what is too long.
fn rename_properties(text: &str, rename: impl Fn(&str) -> String) -> String {
    let mut renamed = String::with_capacity(text.len());
    // Only the first property of each name is renamed, so that repeating one does not multiply the text.
    let mut pending = NAME_PROPERTIES.map(Some);
    for (name, value) in properties(text) {
        let first = pending.iter_mut().find_map(|pending| pending.take_if(|pending| *pending == name));
        let new = first.map(|_| rename(value));
        renamed.extend([name, "\u{1}", new.as_deref().unwrap_or(value), "\u{2}"]);
    }
    renamed
}

/// The JSON parser has limited the depth.
fn rename_json(json: &mut Value, rename: &impl Fn(&str) -> String) {
    match json {
        Value::Array(items) => items.iter_mut().for_each(|item| rename_json(item, rename)),
        Value::Object(entries) => {
            for (key, value) in entries {
                match value {
                    Value::String(name) if NAME_KEYS.contains(&key.as_str()) => *name = rename(name),
                    value => rename_json(value, rename),
                }
            }
        }
        _ => {}
    }
}

//! Builds valid messages and requests. They are the protocol's own structs, so a caller can change any field.

use std::net::Ipv4Addr;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use mainstay_proto::rocketmq::{
    AckMessageEntry, AckMessageRequest, Address, AddressScheme, Encoding, Endpoints, FilterExpression,
    FilterType, ForwardMessageToDeadLetterQueueRequest, Message, MessageQueue, MessageType,
    QueryRouteRequest, ReceiveMessageRequest, Resource, SystemProperties,
};

/// The number of messages that [`receive`] asks for.
pub const RECEIVE_BATCH: i32 = 32;

/// A topic or a consumer group.
pub fn resource(name: &str) -> Resource {
    Resource { resource_namespace: String::new(), name: name.to_owned() }
}

/// 34 hexadecimal digits that begin with the format's version, like the ids of the official clients.
pub fn random_message_id() -> String {
    format!("01{:032X}", rand::random::<u128>())
}

/// An uncompressed message that is born now. Its type follows from the other properties in `system`.
pub fn message(topic: &str, id: String, body: Bytes, mut system: SystemProperties) -> Message {
    system.set_message_type(match system {
        SystemProperties { delivery_timestamp: Some(_), .. } => MessageType::Delay,
        SystemProperties { message_group: Some(_), .. } => MessageType::Fifo,
        SystemProperties { priority: Some(_), .. } => MessageType::Priority,
        _ => MessageType::Normal,
    });
    system.set_body_encoding(Encoding::Identity);
    system.message_id = id;
    system.born_timestamp = Some(SystemTime::now().into());
    Message { topic: Some(resource(topic)), system_properties: Some(system), body, ..Message::default() }
}

/// Asks for the queues of a topic. `host` and `port` are the address by which the client knows the brokers.
pub fn route(topic: &str, host: &str, port: u16) -> QueryRouteRequest {
    let scheme =
        if host.parse::<Ipv4Addr>().is_ok() { AddressScheme::IPv4 } else { AddressScheme::DomainName };
    let addresses = vec![Address { host: host.to_owned(), port: port.into() }];
    let endpoints = Endpoints { scheme: scheme.into(), addresses };
    QueryRouteRequest { topic: Some(resource(topic)), endpoints: Some(endpoints) }
}

/// Stands for all queues that the topic has in the called broker's group, so that no route is needed.
pub fn any_queue(topic: &str) -> MessageQueue {
    MessageQueue { topic: Some(resource(topic)), id: -1, ..MessageQueue::default() }
}

pub fn filter(kind: FilterType, expression: &str) -> FilterExpression {
    FilterExpression { r#type: kind.into(), expression: expression.to_owned() }
}

/// Waits up to `poll` for messages with any tag. `invisible` is their visibility timeout.
pub fn receive(
    group: &str,
    queue: MessageQueue,
    invisible: Duration,
    poll: Duration,
) -> ReceiveMessageRequest {
    ReceiveMessageRequest {
        group: Some(resource(group)),
        message_queue: Some(queue),
        filter_expression: Some(filter(FilterType::Tag, "*")),
        batch_size: RECEIVE_BATCH,
        invisible_duration: invisible.try_into().ok(),
        long_polling_timeout: poll.try_into().ok(),
        ..ReceiveMessageRequest::default()
    }
}

pub fn acknowledge(
    group: &str,
    topic: &str,
    received: impl IntoIterator<Item = Message>,
) -> AckMessageRequest {
    let entry = |message: Message| {
        let system = message.system_properties.unwrap_or_default();
        let receipt_handle = system.receipt_handle.unwrap_or_default();
        AckMessageEntry { message_id: system.message_id, receipt_handle, lite_topic: None }
    };
    let entries = received.into_iter().map(entry).collect();
    AckMessageRequest { group: Some(resource(group)), topic: Some(resource(topic)), entries }
}

/// Moves a received message to the dead-letter queue.
pub fn dead_letter(group: &str, topic: &str, receipt_handle: &str) -> ForwardMessageToDeadLetterQueueRequest {
    ForwardMessageToDeadLetterQueueRequest {
        group: Some(resource(group)),
        topic: Some(resource(topic)),
        receipt_handle: receipt_handle.to_owned(),
        ..ForwardMessageToDeadLetterQueueRequest::default()
    }
}

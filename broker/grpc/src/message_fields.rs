//! Decodes the message of a producer, and rejects what only this protocol can get wrong. The service checks the limits.
//!
//! Each rejection has its own status code and a text that names the field.

use mainstay_messaging::{Publish, QueueId, TopicName};
use mainstay_proto::rocketmq::{Code, Encoding, Message};
use mainstay_record::Timestamp;
use mainstay_service::{FieldSizes, MessageLimits};

use crate::message::to_publish;
use crate::message_type::message_kind;
use crate::rejection::{Checked, Rejection};

/// Property names that brokers and other RocketMQ servers use themselves, sorted.
const RESERVED_PROPERTIES: [&str; 47] = [
    "1ST_POP_TIME",
    "ARRIVE_TIME",
    "BORN_TIMESTAMP",
    "BUYER_ID",
    "CLUSTER",
    "CONSUME_START_TIME",
    "CORRECTION_FLAG",
    "CORRELATION_ID",
    "DELAY",
    "DUP_INFO",
    "EXTEND_UNIQ_INFO",
    "INNER_MULTI_QUEUE_OFFSET",
    "INSTANCE_ID",
    "KEYS",
    "MAX_OFFSET",
    "MAX_RECONSUME_TIMES",
    "MIN_OFFSET",
    "MQ2_FLAG",
    "MSG_REGION",
    "MSG_TYPE",
    "ORIGIN_MESSAGE_ID",
    "PGROUP",
    "POP_CK",
    "POP_CK_OFFSET",
    "PUSH_REPLY_TIME",
    "REAL_QID",
    "REAL_TOPIC",
    "RECONSUME_TIME",
    "REPLY_TO_CLIENT",
    "RETRY_TOPIC",
    "TAGS",
    "TIMER_DELAY_LEVEL",
    "TIMER_DELAY_MS",
    "TIMER_DELAY_SEC",
    "TIMER_DELIVER_MS",
    "TIMER_DEL_UNIQKEY",
    "TIMER_DEQUEUE_MS",
    "TIMER_ENQUEUE_MS",
    "TIMER_OUT_MS",
    "TIMER_ROLL_TIMES",
    "TRACE_ON",
    "TRANSFER_FLAG",
    "TRAN_MSG",
    "TRAN_PREPARED_QUEUE_OFFSET",
    "TTL",
    "UNIQ_KEY",
    "WAIT",
];
const RESERVED_PREFIX: &str = "__";
/// Rejected names with this prefix. Many applications use other names with two underscores.
const RESERVED_UNDERSCORED: [&str; 1] = ["__BORNHOST"];

/// The message as it will be stored, without its queue and its fingerprint. `now` is the time of day.
pub(crate) fn decode(message: &Message, topic: &TopicName, now: Timestamp) -> Checked<Publish> {
    let bad = |text: String| Err(Rejection::new(Code::BadRequest, text));
    let Some(system) = &message.system_properties else {
        return bad("system_properties are missing".to_owned());
    };
    if Encoding::try_from(system.body_encoding).is_err() {
        return bad(format!("body_encoding {} is unknown", system.body_encoding));
    }
    if let Some(wait) = system.orphaned_transaction_recovery_duration {
        MessageLimits::GRPC.first_check_after("orphaned_transaction_recovery_duration", wait.seconds)?;
    }
    MessageLimits::GRPC.check_field_sizes(FieldSizes {
        id: system.message_id.len(),
        body: message.body.len(),
        message_group: system.message_group().len(),
        born_host: system.born_host.len(),
        trace_context: system.trace_context().len(),
    })?;
    let properties = &message.user_properties;
    // An empty key counts, so that the size also bounds the number of keys that are copied.
    let names = system.tag.iter().chain(&system.keys).map(|text| text.len().max(1));
    let bytes = names.chain(properties.iter().map(|(name, value)| name.len() + value.len())).sum();
    MessageLimits::GRPC.check_property_size(properties.len(), bytes)?;
    if let Some(name) = properties.keys().find(|name| is_reserved(name)) {
        return Err(Rejection::new(
            Code::IllegalMessagePropertyKey,
            format!("user property key '{name}' is reserved"),
        ));
    }
    Ok(to_publish(message, system, topic, QueueId(0), message_kind(system, now)?, now))
}

/// Whether gRPC clients cannot use a property of this name.
pub(crate) fn is_reserved(name: &str) -> bool {
    if name.starts_with(RESERVED_PREFIX) {
        RESERVED_UNDERSCORED.contains(&name)
    } else {
        RESERVED_PROPERTIES.binary_search(&name).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use mainstay_proto::rocketmq::SystemProperties;
    use mainstay_service::MAX_PROPERTY_BYTES;
    use prost_types::Duration;

    use super::*;

    fn check(message: &Message) -> Checked<()> {
        let decoded = decode(message, &TopicName::new("orders").unwrap(), Timestamp(0))?;
        Ok(MessageLimits::GRPC.check(&decoded)?)
    }

    fn message(change: impl FnOnce(&mut Message, &mut SystemProperties)) -> Message {
        let mut system = SystemProperties { message_id: "01A".to_owned(), ..SystemProperties::default() };
        let mut message = Message { body: Bytes::from_static(b"x"), ..Message::default() };
        change(&mut message, &mut system);
        message.system_properties = Some(system);
        message
    }

    fn body(length: usize) -> Message {
        message(|message, _| message.body = Bytes::from(vec![0; length]))
    }

    fn property(name: &str, value: &str) -> Message {
        message(|message, _| {
            message.user_properties.insert(name.to_owned(), value.to_owned());
        })
    }

    fn properties(count: usize) -> Message {
        message(|message, _| {
            message.user_properties = (0..count).map(|i| (format!("p{i}"), "v".to_owned())).collect();
        })
    }

    fn tag(tag: &str) -> Message {
        message(|_, system| system.tag = Some(tag.to_owned()))
    }

    fn key(key: &str) -> Message {
        message(|_, system| system.keys = vec!["fine".to_owned(), key.to_owned()])
    }

    fn message_group(group: &str) -> Message {
        message(|_, system| system.message_group = Some(group.to_owned()))
    }

    /// Properties, tag and keys with 16 KiB minus `spare` bytes.
    fn filled(spare: usize) -> Message {
        message(|message, system| {
            system.tag = Some("t".repeat(100));
            system.keys = vec!["k".repeat(100)];
            message.user_properties.insert("n".repeat(84), "v".repeat(MAX_PROPERTY_BYTES - 284 - spare));
        })
    }

    fn recovery(seconds: i64) -> Message {
        message(|_, system| {
            system.orphaned_transaction_recovery_duration = Some(Duration { seconds, nanos: 0 });
        })
    }

    #[test]
    fn an_oversized_field_is_rejected_before_it_is_copied() {
        let long = "x".repeat(1 << 20);
        for oversized in [
            body(5 << 20),
            tag(&long),
            message_group(&long),
            message(|_, system| system.message_id.clone_from(&long)),
            message(|_, system| system.born_host.clone_from(&long)),
            message(|_, system| system.trace_context = Some(long.clone())),
        ] {
            assert!(decode(&oversized, &TopicName::new("orders").unwrap(), Timestamp(0)).is_err());
        }
    }

    #[test]
    fn unknown_body_encodings_are_refused() {
        let encoded = |encoding: i32| message(|_, system| system.body_encoding = encoding);
        for known in [Encoding::Unspecified, Encoding::Identity, Encoding::Gzip] {
            assert!(check(&encoded(known as i32)).is_ok(), "{known:?}");
        }
        for unknown in [-1, 3, 9] {
            let rejection = check(&encoded(unknown)).unwrap_err();
            assert_eq!(rejection.code, Code::BadRequest);
            assert!(rejection.message.starts_with("body_encoding "), "{}", rejection.message);
        }
    }

    #[test]
    fn every_limit_has_its_own_code_and_names_the_field() {
        use Code::{
            BadRequest, IllegalMessageGroup, IllegalMessageId, IllegalMessageKey, IllegalMessagePropertyKey,
            IllegalMessageTag, MessageBodyEmpty, MessageBodyTooLarge, MessagePropertiesTooLarge,
        };
        let row = |message: Message, expected: Option<(Code, &'static str)>| (message, expected);
        let rows = [
            row(body(1), None),
            row(body(4_194_304), None),
            row(body(4_194_305), Some((MessageBodyTooLarge, "body"))),
            row(body(0), Some((MessageBodyEmpty, "body"))),
            row(message(|_, system| system.message_id.clear()), Some((IllegalMessageId, "message_id"))),
            row(message(|_, system| system.message_id = " ".into()), Some((IllegalMessageId, "message_id"))),
            row(
                message(|_, system| system.message_id = "a\u{7f}".into()),
                Some((IllegalMessageId, "message_id")),
            ),
            row(
                message(|_, system| system.message_id = "a".repeat(257)),
                Some((IllegalMessageId, "message_id")),
            ),
            row(properties(128), None),
            row(properties(129), Some((MessagePropertiesTooLarge, "user_properties"))),
            row(filled(0), None),
            row(property("ü", &"v".repeat(16_382)), None),
            row(property("ü", &"v".repeat(16_383)), Some((MessagePropertiesTooLarge, "user_properties"))),
            row(property("KEYS", "v"), Some((IllegalMessagePropertyKey, "KEYS"))),
            row(property("TAGS", "v"), Some((IllegalMessagePropertyKey, "TAGS"))),
            row(property("DELAY", "v"), Some((IllegalMessagePropertyKey, "DELAY"))),
            row(property("UNIQ_KEY", "v"), Some((IllegalMessagePropertyKey, "UNIQ_KEY"))),
            row(property("__BORNHOST", "v"), Some((IllegalMessagePropertyKey, "__BORNHOST"))),
            row(property("__mine", "v"), None),
            row(property("", "v"), Some((IllegalMessagePropertyKey, "key"))),
            row(property("a\nb", "v"), Some((IllegalMessagePropertyKey, "a\\nb"))),
            row(property("name", "a\u{0}b"), Some((IllegalMessagePropertyKey, "name"))),
            row(tag("red"), None),
            row(tag("  "), Some((IllegalMessageTag, "tag"))),
            row(tag("a|b"), Some((IllegalMessageTag, "tag"))),
            row(tag("a\tb"), Some((IllegalMessageTag, "tag"))),
            row(key("order 1"), None),
            row(key(""), Some((IllegalMessageKey, "key"))),
            row(key("a\u{85}"), Some((IllegalMessageKey, "key"))),
            row(message_group(&"g".repeat(63)), None),
            row(message_group(&"g".repeat(64)), Some((IllegalMessageGroup, "message_group"))),
            row(message_group(&"ü".repeat(32)), Some((IllegalMessageGroup, "message_group"))),
            row(message_group(" "), Some((IllegalMessageGroup, "message_group"))),
            row(message_group("a\u{1}"), Some((IllegalMessageGroup, "message_group"))),
            row(
                message(|_, system| system.trace_context = Some("t\u{2}TAGS\u{1}x".into())),
                Some((BadRequest, "trace_context")),
            ),
            row(message(|_, system| system.born_host = "h\n".into()), Some((BadRequest, "born_host"))),
            row(recovery(3600), None),
            row(recovery(3601), Some((BadRequest, "orphaned_transaction_recovery_duration"))),
            row(recovery(-1), Some((BadRequest, "orphaned_transaction_recovery_duration"))),
            row(
                message(|_, system| system.trace_context = Some("t".repeat(1025))),
                Some((MessagePropertiesTooLarge, "trace_context")),
            ),
            row(
                message(|_, system| system.born_host = "h".repeat(1025)),
                Some((MessagePropertiesTooLarge, "born_host")),
            ),
            row(
                Message { body: Bytes::from_static(b"x"), ..Message::default() },
                Some((BadRequest, "system_properties")),
            ),
        ];
        for (index, (message, expected)) in rows.iter().enumerate() {
            match (check(message), expected) {
                (Ok(_), None) => {}
                (Err(rejection), Some((code, field))) => {
                    assert_eq!(rejection.code, *code, "row {index}");
                    assert!(rejection.message.contains(field), "row {index}: {rejection}");
                }
                (outcome, expected) => panic!("row {index}: {:?} instead of {expected:?}", outcome.err()),
            }
        }
    }

    #[test]
    fn reserved_names_are_sorted() {
        assert!(RESERVED_PROPERTIES.is_sorted());
    }
}

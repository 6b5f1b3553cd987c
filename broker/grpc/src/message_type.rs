//! The type of a message in this protocol.
//!
//! The properties of a message determine its type, not the declared type. Properties of two types conflict.

use std::time::Duration;

use mainstay_messaging::{MessageKind, TopicKind};
use mainstay_proto::rocketmq::{Code, MessageType, SystemProperties};
use mainstay_record::Timestamp;

use crate::rejection::{Checked, Rejection};
use crate::times::timestamp_rounded_up;

/// The type of a message according to its properties. The declared type counts only for transactions.
pub(crate) fn message_type(system: &SystemProperties) -> MessageType {
    if system.message_type == MessageType::Transaction as i32 {
        MessageType::Transaction
    } else if system.delivery_timestamp.is_some() {
        MessageType::Delay
    } else if system.message_group.is_some() {
        MessageType::Fifo
    } else if system.priority.is_some() {
        MessageType::Priority
    } else if system.lite_topic.is_some() {
        MessageType::Lite
    } else {
        MessageType::Normal
    }
}

/// The message types that a topic accepts, for its route.
pub(crate) fn accepted_types(kind: TopicKind) -> impl Iterator<Item = MessageType> {
    let types = [
        (TopicKind::Normal, MessageType::Normal),
        (TopicKind::Fifo, MessageType::Fifo),
        (TopicKind::Delay, MessageType::Delay),
        (TopicKind::Transaction, MessageType::Transaction),
        (TopicKind::Priority, MessageType::Priority),
    ];
    types.into_iter().filter(move |(found, _)| kind.accepts(*found)).map(|(_, wire)| wire)
}

/// The type of a message with the properties of that type.
///
/// # Errors
/// `BAD_REQUEST` for a negative priority, `MESSAGE_PROPERTY_CONFLICT_WITH_TYPE` for properties of two types,
/// `UNSUPPORTED` for a lite topic.
pub(crate) fn message_kind(system: &SystemProperties, now: Timestamp) -> Checked<MessageKind> {
    let found = message_type(system);
    check_conflicts(system, found)?;
    Ok(match found {
        MessageType::Fifo => {
            MessageKind::Fifo { message_group: system.message_group.clone().unwrap_or_default() }
        }
        MessageType::Delay => MessageKind::Delay {
            deliver_at: system.delivery_timestamp.as_ref().map_or(now, timestamp_rounded_up),
        },
        MessageType::Transaction => {
            let asked = system.orphaned_transaction_recovery_duration;
            let asked = asked.and_then(|wait| Duration::try_from(wait).ok()).filter(|wait| !wait.is_zero());
            MessageKind::Transaction { check_after_ms: asked.map(|wait| wait.as_millis() as u64) }
        }
        MessageType::Priority => {
            let priority = system.priority.unwrap_or_default();
            let priority = u32::try_from(priority).map_err(|_| {
                Rejection::new(Code::BadRequest, format!("priority is {priority}, it must not be negative"))
            })?;
            MessageKind::Priority { priority }
        }
        MessageType::Lite => {
            return Err(Rejection::new(
                Code::Unsupported,
                "lite_topic: messages of type LITE are not supported by this broker",
            ));
        }
        MessageType::Normal | MessageType::Unspecified => MessageKind::Normal,
    })
}

/// Rejects properties of another type, which would be lost silently otherwise.
fn check_conflicts(system: &SystemProperties, found: MessageType) -> Checked<()> {
    let others = [
        ("message_group", MessageType::Fifo, system.message_group.is_some()),
        ("delivery_timestamp", MessageType::Delay, system.delivery_timestamp.is_some()),
        ("priority", MessageType::Priority, system.priority.is_some()),
        ("lite_topic", MessageType::Lite, system.lite_topic.is_some()),
    ];
    match others.iter().find(|(_, kind, given)| *given && *kind != found) {
        None => Ok(()),
        Some((field, ..)) => Err(Rejection::new(
            Code::MessagePropertyConflictWithType,
            format!("{field} is not allowed in a message of type {}", found.as_str_name()),
        )),
    }
}

#[cfg(test)]
mod tests {
    use mainstay_proto::rocketmq::Message;
    use mainstay_service::MessageLimits;

    use super::*;
    use crate::message_fields::decode;

    #[test]
    fn properties_determine_the_type_in_a_fixed_order() {
        let stamp = Some(prost_types::Timestamp { seconds: 1, nanos: 0 });
        let base = SystemProperties::default();
        let fifo = SystemProperties { message_group: Some("g".to_owned()), ..base.clone() };
        let delay = SystemProperties { delivery_timestamp: stamp, ..fifo.clone() };
        let transaction = SystemProperties { message_type: MessageType::Transaction as i32, ..delay.clone() };
        let declared = SystemProperties { message_type: MessageType::Fifo as i32, ..base.clone() };
        for (system, expected) in [
            (&base, MessageType::Normal),
            (&declared, MessageType::Normal),
            (&fifo, MessageType::Fifo),
            (&delay, MessageType::Delay),
            (&transaction, MessageType::Transaction),
            (&SystemProperties { priority: Some(0), ..base.clone() }, MessageType::Priority),
            (&SystemProperties { lite_topic: Some("l".into()), ..base.clone() }, MessageType::Lite),
        ] {
            assert_eq!(message_type(system), expected);
        }
    }

    #[test]
    fn topics_accept_their_own_type_and_mixed_topics_all_except_priority() {
        use MessageType::{Delay, Fifo, Normal, Priority, Transaction};
        for (kind, expected) in [
            (TopicKind::Normal, &[Normal][..]),
            (TopicKind::Fifo, &[Fifo]),
            (TopicKind::Delay, &[Delay]),
            (TopicKind::Transaction, &[Transaction]),
            (TopicKind::Priority, &[Priority]),
            (TopicKind::Mixed, &[Normal, Fifo, Delay, Transaction]),
        ] {
            assert_eq!(accepted_types(kind).collect::<Vec<_>>(), expected);
        }
        let lite = SystemProperties { lite_topic: Some("l".into()), ..SystemProperties::default() };
        assert_eq!(message_kind(&lite, Timestamp(0)).unwrap_err().code, Code::Unsupported);
    }

    #[test]
    fn properties_of_each_type_are_kept_and_validated() {
        let now = Timestamp(1_000_000);
        let kind = |system: &SystemProperties| -> Checked<MessageKind> {
            let system_properties = Some(SystemProperties { message_id: "1".to_owned(), ..system.clone() });
            let message = Message { system_properties, body: "x".into(), ..Message::default() };
            let decoded = decode(&message, &"orders".parse().unwrap(), now)?;
            MessageLimits::GRPC.check_delay(&decoded, now, Duration::from_secs(10))?;
            Ok(decoded.kind)
        };
        let at = |seconds, nanos| SystemProperties {
            delivery_timestamp: Some(prost_types::Timestamp { seconds, nanos }),
            ..SystemProperties::default()
        };
        assert_eq!(kind(&at(1010, 0)), Ok(MessageKind::Delay { deliver_at: Timestamp(1_010_000) }));
        let late = kind(&at(1010, 1)).unwrap_err();
        assert_eq!(late.code, Code::IllegalDeliveryTime);
        assert!(late.message.contains("delivery_timestamp"), "{late}");
        assert_eq!(
            kind(&at(1, 0)),
            Ok(MessageKind::Delay { deliver_at: Timestamp(1000) }),
            "a time in the past is allowed"
        );
        assert_eq!(
            kind(&at(1001, 1)),
            Ok(MessageKind::Delay { deliver_at: Timestamp(1_001_001) }),
            "rounded up, so that it is never early"
        );
        let half = |wait| SystemProperties {
            message_type: MessageType::Transaction as i32,
            orphaned_transaction_recovery_duration: wait,
            ..SystemProperties::default()
        };
        let check = |wait| match kind(&half(wait)) {
            Ok(MessageKind::Transaction { check_after_ms }) => check_after_ms,
            other => panic!("{other:?}"),
        };
        assert_eq!(check(None), None);
        assert_eq!(check(Some(prost_types::Duration { seconds: 0, nanos: 0 })), None);
        assert_eq!(check(Some(prost_types::Duration { seconds: 2, nanos: 500_000_000 })), Some(2500));
        let priority =
            |priority| SystemProperties { priority: Some(priority), ..SystemProperties::default() };
        assert_eq!(kind(&priority(3)), Ok(MessageKind::Priority { priority: 3 }));
        assert_eq!(kind(&priority(-1)).unwrap_err().code, Code::BadRequest);
        for (system, field) in [
            (SystemProperties { message_group: Some("g".into()), ..at(1, 0) }, "message_group"),
            (SystemProperties { message_group: Some("g".into()), ..half(None) }, "message_group"),
            (SystemProperties { priority: Some(1), ..half(None) }, "priority"),
            (SystemProperties { delivery_timestamp: at(1, 0).delivery_timestamp, ..half(None) }, "delivery"),
        ] {
            let rejection = kind(&system).unwrap_err();
            assert_eq!(rejection.code, Code::MessagePropertyConflictWithType);
            assert!(rejection.message.contains(field), "{rejection}");
        }
    }
}

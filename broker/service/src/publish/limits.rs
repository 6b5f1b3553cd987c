//! The limits of a message that a producer sends. Every message passes [`MessageLimits::check`] before it is stored.
//!
//! Each error names the field, as the producer's protocol calls it.

use std::time::Duration;

use mainstay_messaging::{MessageKind, Publish, Refusal, Topic};
use mainstay_record::Timestamp;

use crate::error::{Error, MessageField, Reason, Result};

/// Bytes of one message body, as received.
pub const MAX_BODY_BYTES: usize = 4 << 20;
/// Bytes of the property names and values, the tag and the keys of a gRPC message together.
pub const MAX_PROPERTY_BYTES: usize = 16 << 10;
/// Longest time until the first check of a transaction.
const MAX_CHECK_DELAY_SECONDS: u64 = 3600;

/// Bytes of the fields of a message.
#[derive(Debug, Clone, Copy)]
pub struct FieldSizes {
    pub id: usize,
    pub body: usize,
    pub message_group: usize,
    pub born_host: usize,
    pub trace_context: usize,
}

/// The limits in which the protocols differ, because RocketMQ's own servers do.
#[derive(Debug, Clone, Copy)]
pub struct MessageLimits {
    id_field: &'static str,
    max_id_bytes: usize,
    properties_field: &'static str,
    max_properties: usize,
    max_property_bytes: usize,
    max_message_group_bytes: usize,
    /// Bytes of the born host, and of the trace context.
    max_origin_bytes: usize,
    delay_field: &'static str,
    /// Whether a longer time until the first check of a transaction is shortened, or rejected.
    shortens_check_delay: bool,
    max_batch_messages: usize,
    /// Keys and properties of all messages of one send.
    max_batch_fields: usize,
    /// Whether a topic takes messages of every type. Classic producers know no types of topics.
    allows_any_type: bool,
    allows_empty_body: bool,
    /// Whether ids, tags, keys and the like may be blank or have control characters.
    allows_any_text: bool,
}

impl MessageLimits {
    pub const GRPC: Self = Self {
        id_field: "message_id",
        max_id_bytes: 256,
        properties_field: "user_properties with tag and keys",
        max_properties: 128,
        max_property_bytes: MAX_PROPERTY_BYTES,
        max_message_group_bytes: 63,
        max_origin_bytes: 1024,
        delay_field: "delivery_timestamp",
        shortens_check_delay: false,
        max_batch_messages: 1024,
        max_batch_fields: usize::MAX,
        allows_any_type: false,
        allows_empty_body: false,
        allows_any_text: false,
    };
    pub const CLASSIC: Self = Self {
        id_field: "UNIQ_KEY",
        max_id_bytes: 128,
        properties_field: "the text of properties",
        max_properties: usize::MAX,
        // This leaves room for the properties that a retry adds.
        max_property_bytes: 32_000,
        // Both are properties in this protocol.
        max_message_group_bytes: usize::MAX,
        max_origin_bytes: usize::MAX,
        delay_field: "the end of the delay",
        shortens_check_delay: true,
        max_batch_messages: usize::MAX,
        max_batch_fields: 1 << 18,
        allows_any_type: true,
        allows_empty_body: true,
        allows_any_text: true,
    };
    /// For a message that a classic consumer sends to its retry topic or its dead-letter queue.
    pub const CLASSIC_RETRY: Self = Self { max_property_bytes: i16::MAX as usize, ..Self::CLASSIC };

    /// Checks the number of `messages` in one send, and of their keys and properties, before they are decoded.
    pub fn check_batch(&self, messages: usize, fields: usize) -> Result<()> {
        let field = MessageField::Batch;
        at_most(field, "messages", (messages, "entries"), self.max_batch_messages)?;
        at_most(field, "the batch", (fields, "keys and properties"), self.max_batch_fields)
    }

    /// Checks a body that is not that of one stored message: a classic batch, or a reply.
    pub fn check_payload(name: &str, bytes: usize) -> Result<()> {
        at_most(MessageField::BodySize, name, (bytes, "bytes"), MAX_BODY_BYTES)
    }

    /// The seconds until the first check of a transaction whose producer asks for `seconds` in the field `name`.
    pub fn first_check_after(&self, name: &str, seconds: i64) -> Result<u64> {
        match u64::try_from(seconds) {
            Ok(seconds) if seconds <= MAX_CHECK_DELAY_SECONDS || self.shortens_check_delay => {
                Ok(seconds.min(MAX_CHECK_DELAY_SECONDS))
            }
            _ => Err(Error::new(
                Reason::InvalidArgument,
                format!("{name} is not within 0 to {MAX_CHECK_DELAY_SECONDS} s"),
            )),
        }
    }

    /// Checks the size of the properties as the protocol counts it. A front end calls this before it copies them.
    pub fn check_property_size(&self, count: usize, bytes: usize) -> Result<()> {
        let (field, name) = (MessageField::PropertiesSize, self.properties_field);
        at_most(field, name, (count, "entries"), self.max_properties)?;
        at_most(field, name, (bytes, "bytes"), self.max_property_bytes)
    }

    /// A part of [`Self::check`], which a front end can call before it copies or hashes the fields.
    pub fn check_field_sizes(&self, sizes: FieldSizes) -> Result<()> {
        let limits = [
            (MessageField::Id, self.id_field, sizes.id, self.max_id_bytes),
            (MessageField::BodySize, "message body", sizes.body, MAX_BODY_BYTES),
            (MessageField::MessageGroup, "message_group", sizes.message_group, self.max_message_group_bytes),
            (MessageField::PropertiesSize, "born_host", sizes.born_host, self.max_origin_bytes),
            (MessageField::PropertiesSize, "trace_context", sizes.trace_context, self.max_origin_bytes),
        ];
        limits
            .into_iter()
            .try_for_each(|(field, name, bytes, max)| at_most(field, name, (bytes, "bytes"), max))
    }

    /// Checks all limits that depend neither on the topic nor on the time.
    pub fn check(&self, message: &Publish) -> Result<()> {
        self.check_field_sizes(FieldSizes {
            id: message.message_id.len(),
            body: message.body.len(),
            message_group: match &message.kind {
                MessageKind::Fifo { message_group } => message_group.len(),
                _ => 0,
            },
            born_host: message.born_host.len(),
            trace_context: message.trace_context.as_ref().map_or(0, String::len),
        })?;
        if message.body.is_empty() && !self.allows_empty_body {
            return Err(invalid(MessageField::EmptyBody, "message body is empty".to_owned()));
        }
        if self.allows_any_text { Ok(()) } else { self.check_texts(message) }
    }

    /// Checks the type before a queue is chosen by it.
    pub(super) fn check_type(&self, message: &Publish, topic: &Topic) -> Result<()> {
        // The state machine has rules of its own for the topics of a consumer group.
        if self.allows_any_type || topic.name.is_derived() {
            return Ok(());
        }
        Refusal::of_kind(&topic.name, topic.kind, message.kind.topic_kind())
            .map_or(Ok(()), |wrong| Err(wrong.into()))
    }

    /// `now` is the time of day.
    pub fn check_delay(&self, message: &Publish, now: Timestamp, max_delay: Duration) -> Result<()> {
        if let MessageKind::Delay { deliver_at } = message.kind {
            let (ahead, max) = (deliver_at.0.saturating_sub(now.0), max_delay.as_millis());
            if u128::from(ahead) > max {
                let text = format!("{} is {ahead} ms ahead, at most {max} ms are allowed", self.delay_field);
                return Err(invalid(MessageField::Delay, text));
            }
        }
        Ok(())
    }

    fn check_texts(&self, message: &Publish) -> Result<()> {
        check_name(MessageField::Id, self.id_field, &message.message_id)?;
        if let Some(tag) = &message.tag {
            if tag.contains('|') {
                return Err(invalid(MessageField::Tag, "message tag contains '|'".to_owned()));
            }
            check_name(MessageField::Tag, "message tag", tag)?;
        }
        message.keys.iter().try_for_each(|key| check_name(MessageField::Key, "message key", key))?;
        for (name, value) in &message.properties {
            check_name(MessageField::Property, "user property key", name)?;
            if value.chars().any(char::is_control) {
                let text = format!("user property '{name}' has a value with control characters");
                return Err(invalid(MessageField::Property, text));
            }
        }
        if let MessageKind::Fifo { message_group } = &message.kind {
            check_name(MessageField::MessageGroup, "message_group", message_group)?;
        }
        let trace_context = message.trace_context.as_deref().unwrap_or_default();
        for (name, text) in [("born_host", message.born_host.as_str()), ("trace_context", trace_context)] {
            if text.chars().any(char::is_control) {
                return Err(invalid(MessageField::Origin, format!("{name} has control characters")));
            }
        }
        Ok(())
    }
}

fn at_most(field: MessageField, name: &str, (found, unit): (usize, &str), max: usize) -> Result<()> {
    if found <= max {
        return Ok(());
    }
    Err(invalid(field, format!("{name} has {found} {unit}, at most {max} are allowed")))
}

/// Rejects blank text and control characters.
fn check_name(field: MessageField, name: &str, text: &str) -> Result<()> {
    if text.trim().is_empty() {
        return Err(invalid(field, format!("{name} is blank")));
    }
    if text.chars().any(char::is_control) {
        return Err(invalid(field, format!("{name} '{}' has control characters", text.escape_debug())));
    }
    Ok(())
}

fn invalid(field: MessageField, text: String) -> Error {
    Error::new(Reason::InvalidMessage(field), text)
}

#[cfg(test)]
mod tests {
    use mainstay_node::memory::{Budget, MIN_BUDGET};

    use super::*;

    #[test]
    fn the_largest_body_fits_into_the_smallest_budget() {
        assert!(Budget::new(MIN_BUDGET).requests.largest() >= MAX_BODY_BYTES);
    }
}

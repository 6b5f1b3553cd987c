//! The limits of a message that a producer sends. Every message passes [`MessageLimits::check`] before it is stored.
//!
//! Each error names the field, as the producer's protocol calls it.

use std::time::Duration;

use mainstay_messaging::{MessageKind, Publish};
use mainstay_record::Timestamp;

use crate::error::{Error, MessageField, Reason, Result};

/// Bytes of one message body, as received.
pub const MAX_BODY_BYTES: usize = 4 << 20;
/// Bytes of the property names and values, the tag and the keys of a gRPC message together.
pub const MAX_PROPERTY_BYTES: usize = 16 << 10;
/// Longest time until the first check of a transaction.
pub const MAX_CHECK_DELAY_SECONDS: u64 = 3600;
const MAX_MESSAGE_GROUP_BYTES: usize = 63;
/// Bytes of the born host, and of the trace context.
const MAX_ORIGIN_BYTES: usize = 1024;

/// The limits in which the protocols differ, because RocketMQ's own servers do.
#[derive(Debug, Clone, Copy)]
pub struct MessageLimits {
    id_field: &'static str,
    max_id_bytes: usize,
    properties_field: &'static str,
    max_properties: usize,
    max_property_bytes: usize,
    delay_field: &'static str,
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
        delay_field: "delivery_timestamp",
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
        delay_field: "the end of the delay",
        allows_empty_body: true,
        allows_any_text: true,
    };
    /// For a message that a classic consumer sends to its retry topic or its dead-letter queue.
    pub const CLASSIC_RETRY: Self = Self { max_property_bytes: i16::MAX as usize, ..Self::CLASSIC };

    /// Checks the size of the properties as the protocol counts it. A front end calls this before it copies them.
    pub fn check_property_size(&self, count: usize, bytes: usize) -> Result<()> {
        at_most(
            MessageField::PropertiesSize,
            self.properties_field,
            (count, "entries"),
            self.max_properties,
        )?;
        at_most(
            MessageField::PropertiesSize,
            self.properties_field,
            (bytes, "bytes"),
            self.max_property_bytes,
        )
    }

    /// Checks all limits that depend neither on the topic nor on the time.
    pub fn check(&self, message: &Publish) -> Result<()> {
        at_most(MessageField::Id, self.id_field, (message.message_id.len(), "bytes"), self.max_id_bytes)?;
        if message.body.is_empty() && !self.allows_empty_body {
            return Err(invalid(MessageField::EmptyBody, "message body is empty".to_owned()));
        }
        at_most(MessageField::BodySize, "message body", (message.body.len(), "bytes"), MAX_BODY_BYTES)?;
        if self.allows_any_text { Ok(()) } else { self.check_texts(message) }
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
            at_most(
                MessageField::MessageGroup,
                "message_group",
                (message_group.len(), "bytes"),
                MAX_MESSAGE_GROUP_BYTES,
            )?;
            check_name(MessageField::MessageGroup, "message_group", message_group)?;
        }
        let trace_context = message.trace_context.as_deref().unwrap_or_default();
        for (name, text) in [("born_host", message.born_host.as_str()), ("trace_context", trace_context)] {
            at_most(MessageField::PropertiesSize, name, (text.len(), "bytes"), MAX_ORIGIN_BYTES)?;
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

//! Retries of classic consumers. As in RocketMQ, a failed message is copied to the group's retry topic with a delay,
//! and at last to its dead-letter queue.

use mainstay_record::Timestamp;

use crate::message::{ClassicFields, MessageKind, Publish};
use crate::{ConsumerGroup, DEFAULT_MAX_ATTEMPTS, GroupName, QueueId, RetryPolicy, TopicName};

/// RocketMQ's `messageDelayLevel`, in seconds.
const DELAY_LEVELS: [u64; 18] =
    [1, 5, 10, 30, 60, 120, 180, 240, 300, 360, 420, 480, 540, 600, 1200, 1800, 3600, 7200];
const FIRST_RETRY_LEVEL: u32 = 3;
/// Clients show this property as the topic of a retry.
pub const RETRY_TOPIC: &str = "RETRY_TOPIC";
const ORIGIN_MESSAGE_ID: &str = "ORIGIN_MESSAGE_ID";

/// The delay of a level from 1 to 18, in milliseconds. Other levels count as the nearest one.
pub fn delay_of_level(level: u32) -> u64 {
    1000 * DELAY_LEVELS[(level as usize).clamp(1, DELAY_LEVELS.len()) - 1]
}

/// The request of a consumer that sends a message back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retry {
    /// 0 leaves the delay to the consumer group. A negative level asks for the dead-letter queue.
    pub delay_level: i32,
    pub max_reconsume_times: u32,
}

impl ConsumerGroup {
    /// The retries of a classic consumer that has asked for `requested`. Libraries ask for RocketMQ's default if the
    /// application has said nothing. If both the application and the group have another number, the lower one counts.
    pub fn classic_retries(&self, requested: Option<u32>) -> u32 {
        const DEFAULT: u32 = DEFAULT_MAX_ATTEMPTS - 1;
        let own = self.max_attempts.saturating_sub(1);
        match requested {
            None | Some(DEFAULT) => own,
            Some(requested) if own == DEFAULT => requested,
            Some(requested) => requested.min(own),
        }
    }
}

/// The delay of a retry, in milliseconds. A group without delays of its own has RocketMQ's.
fn delay_of_retry(delays: &RetryPolicy, reconsume_times: u32) -> u64 {
    match *delays == RetryPolicy::default() {
        true => delay_of_level(reconsume_times.saturating_add(FIRST_RETRY_LEVEL)),
        false => delays.delay(reconsume_times.saturating_add(1)).as_millis() as u64,
    }
}

impl Retry {
    /// The copy to publish for a message that has failed at `now`. `delays` are those of the consumer group.
    pub fn copy(
        self,
        mut message: Publish,
        group: &GroupName,
        delays: &RetryPolicy,
        now: Timestamp,
    ) -> Publish {
        // Only retries and dead letters have an origin. On any other message, its producer has set these properties.
        if !message.topic.is_derived() {
            message.properties.retain(|(name, _)| name != RETRY_TOPIC && name != ORIGIN_MESSAGE_ID);
        }
        for (name, value) in
            [(RETRY_TOPIC, message.topic.to_string()), (ORIGIN_MESSAGE_ID, message.message_id.clone())]
        {
            if message.property(name).is_none() {
                message.properties.push((name.to_owned(), value));
            }
        }
        let ClassicFields { flag, reconsume_times } = message.classic.unwrap_or_default();
        let (topic, kind) = match u32::try_from(self.delay_level) {
            Ok(level) if reconsume_times < self.max_reconsume_times => {
                let delay =
                    if level == 0 { delay_of_retry(delays, reconsume_times) } else { delay_of_level(level) };
                (TopicName::retry_topic_of(group), MessageKind::Delay { deliver_at: now.plus_millis(delay) })
            }
            _ => (TopicName::dead_letter_queue_of(group), MessageKind::Normal),
        };
        let classic = Some(ClassicFields { flag, reconsume_times: reconsume_times.saturating_add(1) });
        Publish { topic, queue: QueueId(0), kind, classic, ..message }
    }
}

impl Publish {
    pub fn property(&self, name: &str) -> Option<&str> {
        self.properties.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    /// The topic that the producer has sent the message to.
    pub fn original_topic(&self) -> &str {
        self.topic.is_derived().then(|| self.property(RETRY_TOPIC)).flatten().unwrap_or(self.topic.as_str())
    }
}

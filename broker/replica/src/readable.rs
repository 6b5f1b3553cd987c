//! Decides which messages a consumer gets if some cannot be read from the log.
//!
//! Invariant: in a FIFO consumer group and in a pull, no message passes one that cannot be read.

use std::collections::VecDeque;

use mainstay_messaging::{Delivery, DeliveryOrder, GroupName, MessageKind, ReceiptHandle, TopicName};
use tracing::error;

use super::error::LoadError;
use super::input::Seen;
use super::stored_message::StoredMessage;

/// The consumer group and the topic of deliveries.
#[derive(Debug, Clone)]
pub struct DeliveryTarget {
    pub group: GroupName,
    pub order: DeliveryOrder,
    pub topic: TopicName,
}

/// Deliveries that the consumer does not get. They have to be given back.
#[derive(Debug, Default)]
pub struct Withheld {
    /// Their messages cannot be read. That counts as an attempt, so that they become dead letters and block no others.
    pub unreadable: Vec<ReceiptHandle>,
    /// Their messages were not loaded for lack of memory, or must wait for an unreadable one.
    pub unloaded: Vec<ReceiptHandle>,
}

impl Withheld {
    /// The handles to give back, and whether their deliveries count as attempts.
    pub fn into_handles(self) -> impl Iterator<Item = (Vec<ReceiptHandle>, Seen)> {
        let both = [(self.unreadable, Seen::Maybe), (self.unloaded, Seen::Never)];
        both.into_iter().filter(|(handles, _)| !handles.is_empty())
    }
}

impl DeliveryTarget {
    /// `loaded` has the records of the first `deliveries`. Removes these deliveries, and passes each message that the
    /// consumer gets to `deliver`.
    pub fn deliver_readable(
        &self,
        deliveries: &mut VecDeque<Delivery>,
        loaded: Vec<Result<StoredMessage, LoadError>>,
        mut deliver: impl FnMut(&Delivery, StoredMessage),
    ) -> Withheld {
        let mut withheld = Withheld::default();
        for loaded in loaded {
            let Some(delivery) = deliveries.pop_front() else { break };
            match loaded {
                Ok(stored) if matches_delivery(&stored, &delivery, &self.topic) => {
                    deliver(&delivery, stored);
                    continue;
                }
                Ok(_) => {
                    error!(record = %delivery.record, "the log has another record in place of a delivered message")
                }
                Err(error) => error!(%error, "cannot read a delivered message from the log"),
            }
            withheld.unreadable.push(delivery.handle);
            if self.order == DeliveryOrder::Fifo {
                // Any later message may be in the same message group, and would overtake this one.
                withheld.unloaded.extend(deliveries.drain(..).map(|delivery| delivery.handle));
            }
        }
        withheld
    }
}

/// The messages of a pull: those before the first one that cannot be read.
///
/// # Errors
/// When the very first message cannot be read.
pub fn readable_prefix(
    loaded: Vec<Result<StoredMessage, LoadError>>,
) -> Result<Vec<StoredMessage>, LoadError> {
    match loaded.first() {
        Some(Err(error)) => Err(error.clone()),
        _ => Ok(loaded.into_iter().map_while(Result::ok).collect()),
    }
}

/// Whether `stored` is the message of a delivery from `topic`. After a forced promotion, the log may have another
/// record in its place.
pub fn matches_delivery(stored: &StoredMessage, delivery: &Delivery, topic: &TopicName) -> bool {
    let StoredMessage { publish, stored_at, .. } = stored;
    // A dead letter refers to the record of the original message.
    let is_in_queue = if topic.is_derived() {
        !publish.topic.is_derived() || publish.classic.is_some()
    } else {
        publish.topic == *topic && publish.queue == delivery.queue
    };
    let matches_time = match publish.kind {
        MessageKind::Normal | MessageKind::Fifo { .. } | MessageKind::Priority { .. }
            if !topic.is_derived() =>
        {
            *stored_at == delivery.stored_at
        }
        _ => *stored_at <= delivery.stored_at,
    };
    is_in_queue && matches_time
}

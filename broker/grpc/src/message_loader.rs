//! Loads delivered messages from the log in parts, as fast as the consumer reads them and the memory budget allows.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use mainstay_messaging::{Delivery, ReceiptHandle};
use mainstay_node::connection::ConnectionHandle;
use mainstay_node::memory::AnswerReservation;
use mainstay_proto::rocketmq::{Message, Resource};
use mainstay_service::{
    COPIES_PER_MESSAGE, Codecs, DeliveryTarget, LoadOptions, Loader, MAX_RELAYED_BYTES, Withheld,
};
use prost::Message as _;
use tracing::debug;

use crate::message::delivered_message;

/// How long a response waits for memory for its next part.
const NEXT_PART_TIMEOUT: Duration = Duration::from_secs(1);

/// Loads the messages of one receive call.
#[derive(Debug, Clone)]
pub(crate) struct MessageLoader {
    pub(crate) log: Loader,
    pub(crate) target: DeliveryTarget,
    /// The topic as the client named it.
    pub(crate) topic_resource: Resource,
    pub(crate) visibility_timeout: Duration,
    pub(crate) store_host: String,
    /// `None` if another broker relays the messages to the client.
    pub(crate) connection: Option<ConnectionHandle>,
    pub(crate) user: Option<String>,
    /// When the messages become visible to other consumers. `None` if the broker renews their visibility timeout.
    pub(crate) visible_again: Option<Instant>,
}

/// One part of a response.
#[derive(Debug, Default)]
pub(crate) struct LoadedPart {
    pub(crate) messages: Vec<(ReceiptHandle, Message)>,
    pub(crate) withheld: Withheld,
    /// Deliveries that are left for the next parts.
    pub(crate) remaining: VecDeque<Delivery>,
    /// Bytes of `messages`.
    pub(crate) bytes: usize,
    /// The memory reserved for `messages`.
    pub(crate) reservations: Vec<AnswerReservation>,
}

impl MessageLoader {
    /// Loads the first part of a response, with at least one message if any can be read. Waits for memory until `until`.
    pub(crate) async fn load_first(self, deliveries: Vec<Delivery>, until: Instant) -> LoadedPart {
        let mut part = self.clone().load(deliveries.into(), until).await;
        while part.messages.is_empty() && !part.remaining.is_empty() {
            let mut next = self.clone().load(part.remaining, until).await;
            next.withheld.unreadable.splice(0..0, part.withheld.unreadable);
            part = next;
        }
        part
    }

    /// Loads a complete response for another broker, which buffers it before it relays the first message. The response is
    /// limited to about [`MAX_RELAYED_BYTES`]; the remaining deliveries count as unloaded.
    pub(crate) async fn load_all(self, deliveries: Vec<Delivery>, until: Instant) -> LoadedPart {
        let mut answer = self.clone().load_first(deliveries, until).await;
        while !answer.remaining.is_empty() && answer.bytes < MAX_RELAYED_BYTES {
            let next = self.clone().load_next(std::mem::take(&mut answer.remaining)).await;
            answer.bytes += next.bytes;
            answer.messages.extend(next.messages);
            answer.withheld.unreadable.extend(next.withheld.unreadable);
            answer.withheld.unloaded.extend(next.withheld.unloaded);
            answer.reservations.extend(next.reservations);
            answer.remaining = next.remaining;
        }
        answer.withheld.unloaded.extend(answer.remaining.drain(..).map(|delivery| delivery.handle));
        answer
    }

    /// Loads the next part of a response. The response ends early if there is not enough memory.
    pub(crate) async fn load_next(self, deliveries: VecDeque<Delivery>) -> LoadedPart {
        self.load(deliveries, Instant::now() + NEXT_PART_TIMEOUT).await
    }

    async fn load(self, mut remaining: VecDeque<Delivery>, until: Instant) -> LoadedPart {
        let (mut messages, mut bytes) = (Vec::with_capacity(remaining.len()), 0);
        let convert = |delivery: &Delivery, stored| {
            let topic = (&self.target.topic, self.topic_resource.clone());
            let message =
                delivered_message(stored, delivery, topic, self.visibility_timeout, &self.store_host);
            bytes += message.encoded_len();
            messages.push((delivery.handle, message));
        };
        let reading = LoadOptions {
            connection: self.connection.as_ref(),
            user: self.user.as_deref(),
            codecs: Codecs::GRPC,
            until,
        };
        let Ok((withheld, mut reservation)) =
            self.log.load_deliveries(&self.target, &mut remaining, reading, convert).await
        else {
            debug!(topic = %self.target.topic, left = remaining.len(), "no memory for the remaining messages of an answer");
            let unloaded = remaining.iter().map(|delivery| delivery.handle).collect();
            return LoadedPart {
                withheld: Withheld { unloaded, ..Withheld::default() },
                ..LoadedPart::default()
            };
        };
        reservation.shrink(COPIES_PER_MESSAGE * bytes);
        LoadedPart { messages, withheld, remaining, bytes, reservations: vec![reservation] }
    }
}

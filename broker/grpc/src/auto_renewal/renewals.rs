//! Messages whose visibility timeout the broker renews for their consumer (`auto_renew`).
//!
//! The client-facing broker keeps this list in memory, because only it knows whether the consumer is alive. A consumer
//! keeps using the receipt handle that it was given, although each renewal creates a new one. After a restart of the
//! broker, unacknowledged messages are redelivered when their visibility timeout expires, and renewed handles are no
//! longer valid.
//!
//! A live consumer may still not have received a message. If its connection breaks soon after the delivery, the message
//! may be lost with it: its visibility is not renewed any more, and the handle stays valid until the timeout. A
//! connection that stays open for [`DEAD_CONNECTION_TIMEOUT`] has delivered the message. A response can also be lost
//! on an open connection, if it comes after the deadline of its call. The client then repeats the call's attempt id.

use std::borrow::Borrow;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use mainstay_messaging::ReceiptHandle;
use mainstay_node::connection::ConnectionHandle;
use mainstay_proto::rocketmq::Resource;
use parking_lot::Mutex;

use crate::auth::AuthSession;
use crate::clients::ClientKey;
use crate::transport::http2::DEAD_CONNECTION_TIMEOUT;

/// Visibility timeout of automatically renewed messages.
pub(crate) const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(60);
/// Visibility is renewed once less than this time is left.
const RENEW_BELOW: Duration = Duration::from_secs(30);
/// A message that is held for longer is not renewed any more.
const MAX_HOLD: Duration = Duration::from_secs(3 * 3600);

#[derive(Debug, Default)]
pub(crate) struct Renewals {
    /// Number of renewed messages, so that calls of other clients need no lock.
    count: AtomicUsize,
    /// Keyed by the receipt handle that the consumer knows.
    by_client: Mutex<HashMap<ClientKey<'static>, HashMap<ReceiptHandle, Renewal>>>,
}

/// The client that received the messages of one call.
#[derive(Debug)]
pub(crate) struct Recipient {
    pub(crate) client: ClientKey<'static>,
    pub(crate) group: Resource,
    pub(crate) topic: Resource,
    pub(crate) attempt_id: Option<String>,
    /// The connection that the messages were sent over, if known.
    pub(crate) connection: Option<ConnectionHandle>,
    /// `None` without authentication.
    pub(crate) session: Option<AuthSession>,
}

#[derive(Debug)]
struct Renewal {
    recipient: Arc<Recipient>,
    current: ReceiptHandle,
    delivered_at: Instant,
    expires_at: Instant,
    state: DeliveryState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DeliveryState {
    /// Written to a connection that is open.
    Sent,
    Delivered,
    /// May be lost with its connection or its call, and is not renewed any more.
    MaybeLost,
    /// The consumer has terminated. A new client with the same id does not inherit the message.
    ConsumerGone,
}

/// A message whose visibility has to be changed now.
#[derive(Debug)]
pub(crate) struct DueAction {
    pub(crate) recipient: Arc<Recipient>,
    /// The handle that the consumer knows.
    pub(crate) original: ReceiptHandle,
    pub(crate) current: ReceiptHandle,
    pub(crate) action: RenewalAction,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RenewalAction {
    Renew,
    /// The consumer is gone: redeliver the message to another one.
    Release,
    /// The consumer has not received the message: redeliver it without counting an attempt.
    ReturnUndelivered,
}

impl Renewals {
    /// Starts to renew the visibility of these messages.
    pub(crate) fn add(
        &self,
        recipient: &Arc<Recipient>,
        handles: impl Iterator<Item = ReceiptHandle>,
        now: Instant,
    ) {
        let mut by_client = self.by_client.lock();
        let renewals = by_client.entry(recipient.client.clone()).or_default();
        for handle in handles {
            let (recipient, expires_at) = (Arc::clone(recipient), now + VISIBILITY_TIMEOUT);
            let state = DeliveryState::Sent;
            let renewal = Renewal { recipient, current: handle, delivered_at: now, expires_at, state };
            if renewals.insert(handle, renewal).is_none() {
                self.count.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// The handle that is valid now for the one that `client` was given.
    pub(crate) fn current_handle(&self, client: &ClientKey<'_>, original: ReceiptHandle) -> ReceiptHandle {
        if self.count.load(Ordering::Relaxed) == 0 {
            return original;
        }
        let by_client = self.by_client.lock();
        by_client
            .get::<str>(client.borrow())
            .and_then(|renewals| renewals.get(&original))
            .map_or(original, |renewal| renewal.current)
    }

    /// Stops renewing a message. Returns its current handle if it was renewed.
    pub(crate) fn remove(&self, client: &ClientKey<'_>, original: ReceiptHandle) -> Option<ReceiptHandle> {
        if self.count.load(Ordering::Relaxed) == 0 {
            return None;
        }
        let mut by_client = self.by_client.lock();
        let renewals = by_client.get_mut::<str>(client.borrow())?;
        let removed = renewals.remove(&original);
        if removed.is_some() {
            self.count.fetch_sub(1, Ordering::Relaxed);
        }
        if renewals.is_empty() {
            by_client.remove::<str>(client.borrow());
        }
        removed.map(|renewal| renewal.current)
    }

    /// Stops renewing the messages of earlier calls with this attempt id. Clients repeat an id only if its call failed.
    pub(crate) fn begin_attempt(&self, client: &ClientKey<'_>, attempt_id: &str) {
        let mut by_client = self.by_client.lock();
        let renewals = by_client.get_mut::<str>(client.borrow()).into_iter().flat_map(HashMap::values_mut);
        for renewal in renewals.filter(|renewal| renewal.state != DeliveryState::ConsumerGone) {
            if renewal.recipient.attempt_id.as_deref() == Some(attempt_id) {
                renewal.state = DeliveryState::MaybeLost;
            }
        }
    }

    /// Records that the visibility of a message was renewed, which has created the handle `current`.
    pub(crate) fn record_renewal(
        &self,
        client: &ClientKey<'_>,
        original: ReceiptHandle,
        current: ReceiptHandle,
        now: Instant,
    ) {
        let mut by_client = self.by_client.lock();
        if let Some(renewal) =
            by_client.get_mut::<str>(client.borrow()).and_then(|renewals| renewals.get_mut(&original))
        {
            renewal.current = current;
            renewal.expires_at = now + VISIBILITY_TIMEOUT;
        }
    }

    /// Messages to renew or release now. A release stays due until [`Self::remove`] is called or the timeout expires.
    pub(crate) fn due(&self, now: Instant, is_alive: impl Fn(&ClientKey<'_>) -> bool) -> Vec<DueAction> {
        let mut due = Vec::new();
        if self.count.load(Ordering::Relaxed) == 0 {
            return due;
        }
        self.by_client.lock().retain(|client, renewals| {
            let is_alive = is_alive(client);
            renewals.retain(|original, renewal| {
                renewal.check_connection(now);
                let keep = now < renewal.expires_at && now.duration_since(renewal.delivered_at) < MAX_HOLD;
                let renew = renewal.state != DeliveryState::MaybeLost
                    && renewal.expires_at.saturating_duration_since(now) < RENEW_BELOW;
                if keep && (!is_alive || renewal.state == DeliveryState::ConsumerGone) {
                    due.push(renewal.due(*original, RenewalAction::Release));
                } else if keep && renew {
                    due.push(renewal.due(*original, RenewalAction::Renew));
                }
                if !keep {
                    self.count.fetch_sub(1, Ordering::Relaxed);
                }
                keep
            });
            !renewals.is_empty()
        });
        due
    }

    /// Returns all messages of a terminated client for release. They are not renewed any more.
    pub(crate) fn release_all(&self, client: &ClientKey<'_>) -> Vec<DueAction> {
        let mut by_client = self.by_client.lock();
        let renewals = by_client.get_mut::<str>(client.borrow()).into_iter().flatten();
        let release = |(original, renewal): (&ReceiptHandle, &mut Renewal)| {
            renewal.state = DeliveryState::ConsumerGone;
            renewal.due(*original, RenewalAction::Release)
        };
        renewals.map(release).collect()
    }
}

impl Renewal {
    fn due(&self, original: ReceiptHandle, action: RenewalAction) -> DueAction {
        DueAction { recipient: Arc::clone(&self.recipient), original, current: self.current, action }
    }

    fn check_connection(&mut self, now: Instant) {
        if self.state != DeliveryState::Sent {
            return;
        }
        if self.recipient.connection.as_ref().is_some_and(|connection| !connection.is_open()) {
            self.state = DeliveryState::MaybeLost;
        } else if now.duration_since(self.delivered_at) >= DEAD_CONNECTION_TIMEOUT {
            self.state = DeliveryState::Delivered;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: &str = "AQAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAABNyHQz";
    const SECOND: &str = "AQEAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAADnPBqX";

    fn key(id: &str) -> ClientKey<'_> {
        ClientKey::new(None, id)
    }

    fn handles() -> (ReceiptHandle, ReceiptHandle) {
        (FIRST.parse().unwrap(), SECOND.parse().unwrap())
    }

    fn name(name: &str) -> Resource {
        Resource { resource_namespace: String::new(), name: name.to_owned() }
    }

    fn renewals_at(now: Instant) -> Renewals {
        renewals_over(None, now)
    }

    fn renewals_over(connection: Option<ConnectionHandle>, now: Instant) -> Renewals {
        let renewals = Renewals::default();
        let (group, topic) = (name("g"), name("t"));
        let (client, attempt_id) = (key("c").to_owned(), Some("first".to_owned()));
        let recipient = Recipient { client, group, topic, attempt_id, connection, session: None };
        renewals.add(&Arc::new(recipient), [handles().0].into_iter(), now);
        renewals
    }

    #[test]
    fn messages_of_a_live_consumer_are_renewed_under_their_original_handle() {
        let (first, second) = handles();
        let start = Instant::now();
        let renewals = renewals_at(start);
        assert!(renewals.due(start + Duration::from_secs(30), |_| true).is_empty());
        let later = start + Duration::from_secs(31);
        let due = renewals.due(later, |_| true);
        assert_eq!(due.len(), 1);
        assert_eq!((due[0].original, due[0].current, due[0].action), (first, first, RenewalAction::Renew));
        renewals.record_renewal(&key("c"), first, second, later);
        assert_eq!(renewals.current_handle(&key("c"), first), second);
        assert_eq!(renewals.current_handle(&key("other"), first), first);
        assert!(renewals.due(later + Duration::from_secs(30), |_| true).is_empty());
        assert_eq!(renewals.due(later + Duration::from_secs(31), |_| true)[0].current, second);
        renewals.remove(&key("c"), first);
        assert_eq!(renewals.current_handle(&key("c"), first), first);
        assert_eq!(renewals.count.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn messages_of_a_dead_consumer_stay_due_until_they_are_released() {
        let start = Instant::now();
        let renewals = renewals_at(start);
        let due = renewals.due(start + Duration::from_secs(1), |_| false);
        assert_eq!(due.iter().map(|due| due.action).collect::<Vec<_>>(), vec![RenewalAction::Release]);
        assert_eq!(
            renewals.due(start + Duration::from_secs(6), |_| false).len(),
            1,
            "the first release may have failed"
        );
        renewals.remove(&key("c"), handles().0);
        assert!(renewals.due(start + Duration::from_secs(11), |_| false).is_empty());
        assert_eq!(renewals.count.load(Ordering::Relaxed), 0);

        let renewals = renewals_at(start);
        assert_eq!(renewals.release_all(&key("c")).len(), 1);
        let later = start + Duration::from_secs(35);
        assert_eq!(
            renewals.due(later, |_| true)[0].action,
            RenewalAction::Release,
            "a new client with the same id does not inherit them"
        );
        assert!(
            renewals.due(start + VISIBILITY_TIMEOUT, |_| false).is_empty(),
            "the visibility timeout has expired"
        );
        assert_eq!(renewals.count.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn messages_held_for_too_long_or_not_renewed_in_time_expire() {
        let (first, second) = handles();
        let start = Instant::now();
        let renewals = renewals_at(start);
        assert!(
            renewals.due(start + VISIBILITY_TIMEOUT, |_| true).is_empty(),
            "the visibility timeout has expired"
        );
        assert_eq!(renewals.count.load(Ordering::Relaxed), 0);

        let renewals = renewals_at(start);
        let mut now = start;
        while now < start + MAX_HOLD - Duration::from_secs(31) {
            now += Duration::from_secs(31);
            renewals.record_renewal(&key("c"), first, second, now);
        }
        now += Duration::from_secs(31);
        assert!(renewals.due(now, |_| true).is_empty());
        assert_eq!(renewals.count.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn a_message_that_may_be_lost_with_its_connection_keeps_its_handle_but_is_not_renewed() {
        let (first, second) = handles();
        let start = Instant::now();
        let (handle, connection) = ConnectionHandle::for_test();
        let renewals = renewals_over(Some(handle), start);
        let later = start + Duration::from_secs(31);
        assert_eq!(renewals.due(later, |_| true)[0].action, RenewalAction::Renew, "the connection is open");
        renewals.record_renewal(&key("c"), first, second, later);
        drop(connection);
        for seconds in [1, 31, 59] {
            assert!(renewals.due(later + Duration::from_secs(seconds), |_| true).is_empty(), "{seconds} s");
            assert_eq!(renewals.current_handle(&key("c"), first), second, "it can still be acknowledged");
        }
        assert!(renewals.due(later + VISIBILITY_TIMEOUT, |_| true).is_empty());
        assert_eq!(renewals.count.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn only_a_repeated_attempt_of_the_same_client_ends_the_renewal() {
        let start = Instant::now();
        let (renewals, later) = (renewals_at(start), start + Duration::from_secs(31));
        renewals.begin_attempt(&key("c"), "second");
        renewals.begin_attempt(&key("other"), "first");
        assert_eq!(renewals.due(later, |_| true).len(), 1);
        renewals.begin_attempt(&key("c"), "first");
        assert!(renewals.due(later, |_| true).is_empty());
    }

    #[test]
    fn a_message_counts_as_delivered_once_its_connection_has_lasted() {
        let (first, second) = handles();
        let start = Instant::now();
        let (handle, connection) = ConnectionHandle::for_test();
        let renewals = renewals_over(Some(handle), start);
        let later = start + Duration::from_secs(31);
        renewals.record_renewal(&key("c"), first, second, later);
        assert_eq!(renewals.due(start + DEAD_CONNECTION_TIMEOUT, |_| true).len(), 0);
        drop(connection);
        let due = renewals.due(later + Duration::from_secs(31), |_| true);
        assert_eq!((due.len(), due[0].action), (1, RenewalAction::Renew));
    }

    #[test]
    fn messages_of_a_dead_consumer_are_released_even_if_they_may_be_lost() {
        let start = Instant::now();
        let (handle, connection) = ConnectionHandle::for_test();
        let renewals = renewals_over(Some(handle), start);
        drop(connection);
        assert!(renewals.due(start, |_| true).is_empty());
        assert_eq!(renewals.due(start, |_| false)[0].action, RenewalAction::Release);
    }
}

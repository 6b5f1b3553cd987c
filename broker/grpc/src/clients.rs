//! Liveness of the clients of this broker: their open Telemetry streams and the time of their last call.
//!
//! The broker uses it to decide when a consumer is gone and how long its polls may wait. It is kept in memory only.

use std::borrow::{Borrow, Cow};
use std::collections::HashMap;
use std::time::{Duration, Instant};

use mainstay_proto::rocketmq::ClientType;
use parking_lot::Mutex;

/// Clients send a heartbeat every 10 s, so this allows for two missed heartbeats and some delay.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(25);
/// Clients without a stream are forgotten this long after their last call.
const EXPIRY: Duration = Duration::from_secs(300);

/// Occurs neither in user names nor in client ids, because text in headers cannot contain it.
const USER_SEPARATOR: char = '\n';

/// Identifies a client by its id and, with authentication, its user. Clients choose their ids freely, so the same id
/// under two users means two clients.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct ClientKey<'a>(Cow<'a, str>);

impl<'a> ClientKey<'a> {
    /// `user` is `None` without authentication.
    pub(crate) fn new(user: Option<&str>, id: &'a str) -> Self {
        Self(match user {
            Some(user) => Cow::Owned(format!("{user}{USER_SEPARATOR}{id}")),
            None => Cow::Borrowed(id),
        })
    }

    pub(crate) fn into_owned(self) -> ClientKey<'static> {
        ClientKey(Cow::Owned(self.0.into_owned()))
    }

    pub(crate) fn to_owned(&self) -> ClientKey<'static> {
        self.clone().into_owned()
    }

    /// The id that the client sent.
    pub(crate) fn id(&self) -> &str {
        self.0.rsplit(USER_SEPARATOR).next().unwrap_or_default()
    }
}

/// Allows lookups without an owned key.
impl Borrow<str> for ClientKey<'_> {
    fn borrow(&self) -> &str {
        &self.0
    }
}

#[derive(Debug, Default)]
pub(crate) struct Clients {
    by_key: Mutex<HashMap<ClientKey<'static>, KnownClient>>,
}

#[derive(Debug)]
struct KnownClient {
    kind: ClientType,
    /// Open Telemetry streams. A client may have several.
    streams: u32,
    last_call: Instant,
    /// The client's timeout for unary calls, if its settings contain one.
    request_timeout: Option<Duration>,
}

impl KnownClient {
    fn is_alive(&self, now: Instant) -> bool {
        self.streams > 0 || now.saturating_duration_since(self.last_call) < HEARTBEAT_TIMEOUT
    }
}

impl Clients {
    /// Records a call. `kind` is `Unspecified` if the call does not contain it.
    pub(crate) fn record_call(&self, key: &ClientKey<'_>, kind: ClientType, now: Instant) {
        self.update(key, now, |client| {
            if kind != ClientType::Unspecified {
                client.kind = kind;
            }
        });
    }

    /// Records a call for messages. A client that asks for automatic renewal counts as a push consumer until its
    /// settings say otherwise, which may be minutes after this broker has started.
    pub(crate) fn record_receive(&self, key: &ClientKey<'_>, auto_renew: bool, now: Instant) {
        self.update(key, now, |client| {
            if auto_renew && client.kind == ClientType::Unspecified {
                client.kind = ClientType::PushConsumer;
            }
        });
    }

    /// Stores the client's timeout for unary calls.
    pub(crate) fn set_request_timeout(
        &self,
        key: &ClientKey<'_>,
        request_timeout: Option<Duration>,
        now: Instant,
    ) {
        self.update(key, now, |client| client.request_timeout = request_timeout);
    }

    pub(crate) fn request_timeout(&self, key: &ClientKey<'_>) -> Option<Duration> {
        self.by_key.lock().get::<str>(key.borrow()).and_then(|client| client.request_timeout)
    }

    pub(crate) fn stream_opened(&self, key: &ClientKey<'_>, now: Instant) {
        self.update(key, now, |client| client.streams += 1);
    }

    pub(crate) fn stream_closed(&self, key: &ClientKey<'_>) {
        if let Some(client) = self.by_key.lock().get_mut::<str>(key.borrow()) {
            client.streams = client.streams.saturating_sub(1);
        }
    }

    /// Forgets a client that has announced its termination.
    pub(crate) fn remove(&self, key: &ClientKey<'_>) {
        self.by_key.lock().remove::<str>(key.borrow());
    }

    pub(crate) fn kind(&self, key: &ClientKey<'_>) -> ClientType {
        self.by_key.lock().get::<str>(key.borrow()).map_or(ClientType::Unspecified, |client| client.kind)
    }

    pub(crate) fn is_alive(&self, key: &ClientKey<'_>, now: Instant) -> bool {
        self.by_key.lock().get::<str>(key.borrow()).is_some_and(|client| client.is_alive(now))
    }

    /// Forgets clients without a stream whose last call is older than [`EXPIRY`].
    pub(crate) fn remove_expired(&self, now: Instant) {
        self.by_key.lock().retain(|_, client| {
            client.streams > 0 || now.saturating_duration_since(client.last_call) < EXPIRY
        });
    }

    fn update(&self, key: &ClientKey<'_>, now: Instant, change: impl FnOnce(&mut KnownClient)) {
        let mut clients = self.by_key.lock();
        if let Some(client) = clients.get_mut::<str>(key.borrow()) {
            client.last_call = now;
            change(client);
        } else {
            let mut client = KnownClient {
                kind: ClientType::Unspecified,
                streams: 0,
                last_call: now,
                request_timeout: None,
            };
            change(&mut client);
            clients.insert(key.to_owned(), client);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(id: &str) -> ClientKey<'_> {
        ClientKey::new(None, id)
    }

    #[test]
    fn the_same_id_under_two_users_means_two_clients() {
        let [ann, ben] = ["ann", "ben"].map(|user| ClientKey::new(Some(user), "c"));
        assert_eq!((ann.id(), ben.id(), key("c").id()), ("c", "c", "c"));
        let clients = Clients::default();
        let start = Instant::now();
        clients.record_call(&ann, ClientType::PushConsumer, start);
        clients.record_call(&ben, ClientType::Producer, start + HEARTBEAT_TIMEOUT);
        assert_eq!(clients.kind(&ann), ClientType::PushConsumer);
        assert!(!clients.is_alive(&ann, start + HEARTBEAT_TIMEOUT));
        clients.remove(&ann);
        assert!(clients.is_alive(&ben, start + HEARTBEAT_TIMEOUT));
        assert!(!clients.is_alive(&key("c"), start));
    }

    #[test]
    fn a_client_is_alive_with_an_open_stream_or_recent_heartbeats() {
        let clients = Clients::default();
        let start = Instant::now();
        assert!(!clients.is_alive(&key("c"), start));
        clients.record_call(&key("c"), ClientType::PushConsumer, start);
        assert!(clients.is_alive(&key("c"), start + HEARTBEAT_TIMEOUT - Duration::from_millis(1)));
        assert!(!clients.is_alive(&key("c"), start + HEARTBEAT_TIMEOUT));
        clients.stream_opened(&key("c"), start);
        clients.stream_opened(&key("c"), start);
        clients.stream_closed(&key("c"));
        assert!(clients.is_alive(&key("c"), start + EXPIRY), "one of two streams is still open");
        assert_eq!(
            clients.kind(&key("c")),
            ClientType::PushConsumer,
            "a stream does not change the client type"
        );
        clients.remove_expired(start + EXPIRY);
        assert!(clients.is_alive(&key("c"), start + EXPIRY));
        clients.stream_closed(&key("c"));
        clients.stream_closed(&key("c"));
        assert!(!clients.is_alive(&key("c"), start + HEARTBEAT_TIMEOUT));
        clients.remove_expired(start + EXPIRY);
        assert!(clients.by_key.lock().is_empty());
    }

    #[test]
    fn receive_calls_keep_a_client_alive_and_auto_renewal_implies_a_push_consumer() {
        let clients = Clients::default();
        let start = Instant::now();
        clients.record_receive(&key("simple"), false, start);
        assert_eq!(clients.kind(&key("simple")), ClientType::Unspecified);
        clients.record_receive(&key("push"), true, start);
        assert_eq!(clients.kind(&key("push")), ClientType::PushConsumer);
        for client in ["simple", "push"] {
            assert!(clients.is_alive(&key(client), start + HEARTBEAT_TIMEOUT - Duration::from_millis(1)));
            assert!(!clients.is_alive(&key(client), start + HEARTBEAT_TIMEOUT));
        }
        clients.record_call(&key("push"), ClientType::LitePushConsumer, start);
        clients.record_receive(&key("push"), true, start + HEARTBEAT_TIMEOUT);
        assert_eq!(clients.kind(&key("push")), ClientType::LitePushConsumer);
        assert!(clients.is_alive(&key("push"), start + HEARTBEAT_TIMEOUT));
    }

    #[test]
    fn a_terminated_client_is_forgotten_at_once() {
        let clients = Clients::default();
        let now = Instant::now();
        clients.stream_opened(&key("c"), now);
        clients.remove(&key("c"));
        assert!(!clients.is_alive(&key("c"), now));
        clients.stream_closed(&key("c"));
        assert!(!clients.is_alive(&key("c"), now));
    }
}

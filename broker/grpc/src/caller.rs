//! The client and the deadline of a call, read from its gRPC metadata.
//!
//! Every call is answered a little before its deadline, so that the response arrives in time.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstay_node::connection::{ConnectionHandle, Network};
use mainstay_node::memory::Account;
use mainstay_proto::rocketmq::Code;
use mainstay_service::{hops_of, next_hop};
use tonic::Request;
use tonic::metadata::{KeyAndValueRef, MetadataMap};

use crate::auth::AuthSession;
use crate::clients::ClientKey;
use crate::rejection::{Checked, Rejection};

/// The user of a forwarded call, as the first broker has authenticated it.
const USER_HEADER: &str = "x-mainstay-user";
/// The address of the client of a forwarded poll.
const ADDRESS_HEADER: &str = "x-mainstay-client-address";
/// Prefix of the metadata with which clients describe themselves.
const CLIENT_HEADERS: &str = "x-mq-";
const CLIENT_ID_HEADER: &str = "x-mq-client-id";
const LANGUAGE_HEADER: &str = "x-mq-language";
const VERSION_HEADER: &str = "x-mq-client-version";
const TIMEOUT_HEADER: &str = "grpc-timeout";

/// Deadline of a unary call without a timeout.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(3);
/// Unary calls are answered within this time even if the client would wait longer.
const MAX_TIMEOUT: Duration = Duration::from_secs(30);
/// Time reserved for sending the response, at most a tenth of the timeout.
const RESPONSE_MARGIN: Duration = Duration::from_millis(150);

/// Which status codes a client understands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dialect {
    Current,
    /// The published Rust client 5.0.0, which panics on status codes that it does not know, and never retries a send.
    Rust500,
}

impl Dialect {
    /// Replaces a code that this client does not know by a more general one.
    pub(crate) const fn code(self, code: Code) -> Code {
        match (self, code) {
            (Self::Rust500, Code::IllegalOffset | Code::IllegalLiteTopic | Code::InvalidClientProperties) => {
                Code::BadRequest
            }
            (Self::Rust500, Code::OffsetNotFound) => Code::NotFound,
            (Self::Rust500, Code::MessageBodyEmpty) => Code::PayloadTooLarge,
            (Self::Rust500, Code::LiteTopicQuotaExceeded | Code::LiteSubscriptionQuotaExceeded) => {
                Code::TooManyRequests
            }
            _ => code,
        }
    }
}

/// The sender of a call: a client or another broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Client,
    /// Another broker that forwards calls of its clients.
    Broker,
}

/// The client and the metadata of one call.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    metadata: MetadataMap,
    pub(crate) dialect: Dialect,
    pub(crate) received: Instant,
    /// The client's own timeout, if it sent one.
    timeout: Option<Duration>,
    /// How often the call was forwarded. Always 0 for calls of clients, whatever their metadata says.
    pub(crate) hops: u32,
    /// The client's connection, if it is connected to this broker.
    pub(crate) connection: Option<ConnectionHandle>,
    /// The other end of `connection`.
    pub(crate) peer: Option<SocketAddr>,
    /// Pays for the filter of a poll. Other calls have none.
    pub(crate) account: Option<Arc<Account>>,
    pub(crate) network: Network,
    /// The authenticated user, if this broker has checked the signature.
    pub(crate) session: Option<AuthSession>,
}

impl Caller {
    pub(crate) fn new(metadata: MetadataMap, origin: Origin) -> Self {
        let text = |name: &str| metadata.get(name).and_then(|value| value.to_str().ok());
        let rust_500 = text(LANGUAGE_HEADER).is_some_and(|language| language.eq_ignore_ascii_case("RUST"))
            && text(VERSION_HEADER) == Some("5.0.0");
        let hops = match origin {
            Origin::Client => 0,
            Origin::Broker => hops_of(&metadata),
        };
        Self {
            dialect: if rust_500 { Dialect::Rust500 } else { Dialect::Current },
            received: Instant::now(),
            timeout: text(TIMEOUT_HEADER).and_then(parse_timeout),
            hops,
            connection: None,
            peer: None,
            account: None,
            network: Network::Local,
            session: None,
            metadata,
        }
    }

    /// A call that the broker itself makes under the given client id.
    pub(crate) fn on_behalf_of(client: &str) -> Self {
        let mut metadata = MetadataMap::new();
        if let Ok(id) = client.parse() {
            metadata.insert(CLIENT_ID_HEADER, id);
        }
        Self::new(metadata, Origin::Client)
    }

    pub(crate) const fn metadata(&self) -> &MetadataMap {
        &self.metadata
    }

    /// Whether the metadata contains this key, whatever its value.
    pub(crate) fn has_header(&self, header: &str) -> bool {
        self.metadata.contains_key(header)
    }

    /// `None` if the id is missing or blank, which only some calls allow.
    pub(crate) fn client_id(&self) -> Option<&str> {
        let id = self.metadata.get(CLIENT_ID_HEADER)?.to_str().ok()?;
        (!id.trim().is_empty()).then_some(id)
    }

    /// The client id as it is recorded in the log, or an empty text.
    pub(crate) fn client_name(&self) -> String {
        self.client_id().unwrap_or_default().to_owned()
    }

    /// The language that the client library names, or an empty text.
    pub(crate) fn language(&self) -> &str {
        self.metadata.get(LANGUAGE_HEADER).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }

    /// The client's address, also in a forwarded call if the other broker has passed it on.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        match self.hops {
            0 => self.peer,
            _ => self.metadata.get(ADDRESS_HEADER)?.to_str().ok()?.parse().ok(),
        }
    }

    /// Adds the client's address to the metadata of a forwarded call.
    pub(crate) fn pass_address(&self, metadata: &mut MetadataMap) {
        if let Some(Ok(address)) = self.address().map(|address| address.to_string().parse()) {
            metadata.insert(ADDRESS_HEADER, address);
        }
    }

    /// The authenticated user, also of a forwarded call. A client cannot name it in its metadata.
    pub(crate) fn user(&self) -> Option<&str> {
        match &self.session {
            Some(session) => Some(session.user()),
            None if self.hops > 0 => self.metadata.get(USER_HEADER)?.to_str().ok(),
            None => None,
        }
    }

    /// The request that forwards this call: with the client's metadata and user, one more hop, and the remaining time.
    pub(crate) fn forwarded<T>(&self, message: T, until: Instant) -> Request<T> {
        let mut request = next_hop(message, self.hops, until);
        let metadata = request.metadata_mut();
        for entry in self.metadata.iter() {
            if let KeyAndValueRef::Ascii(name, value) = entry
                && name.as_str().starts_with(CLIENT_HEADERS)
            {
                metadata.insert(name, value.clone());
            }
        }
        if let Some(Ok(user)) = self.user().map(str::parse) {
            metadata.insert(USER_HEADER, user);
        }

        request
    }

    /// # Errors
    /// `CLIENT_ID_REQUIRED` if the client id is missing or blank.
    pub(crate) fn require_client_id(&self) -> Checked<&str> {
        self.client_id().ok_or_else(|| {
            Rejection::new(
                Code::ClientIdRequired,
                format!("metadata '{CLIENT_ID_HEADER}' is missing or blank"),
            )
        })
    }

    /// As [`Caller::client_id`], combined with the user.
    pub(crate) fn client(&self) -> Option<ClientKey<'_>> {
        let user = self.session.as_ref().map(AuthSession::user);
        self.client_id().map(|id| ClientKey::new(user, id))
    }

    /// # Errors
    /// As [`Caller::require_client_id`].
    pub(crate) fn require_client(&self) -> Checked<ClientKey<'_>> {
        let user = self.session.as_ref().map(AuthSession::user);
        self.require_client_id().map(|id| ClientKey::new(user, id))
    }

    /// When the response to a unary call has to be sent.
    pub(crate) fn deadline(&self) -> Instant {
        self.received + minus_margin(self.timeout.unwrap_or(DEFAULT_TIMEOUT).min(MAX_TIMEOUT))
    }

    /// When the response to a long poll has to be sent; `None` if the client sets no limit.
    pub(crate) fn poll_deadline(&self) -> Option<Instant> {
        self.timeout.and_then(|timeout| self.received.checked_add(minus_margin(timeout)))
    }
}

/// When the headers of a call arrived. Kept in the request's extensions, because the message may have waited for memory
/// since then.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ReceivedAt(pub(crate) Instant);

/// When the response to a unary call has to be sent, if its headers arrived at `received`.
pub(crate) fn unary_deadline(headers: &http::HeaderMap, received: Instant) -> Instant {
    let timeout = headers.get(TIMEOUT_HEADER).and_then(|value| value.to_str().ok()).and_then(parse_timeout);
    received + minus_margin(timeout.unwrap_or(DEFAULT_TIMEOUT).min(MAX_TIMEOUT))
}

fn minus_margin(timeout: Duration) -> Duration {
    timeout - RESPONSE_MARGIN.min(timeout / 10)
}

/// Parses a `grpc-timeout` header: up to eight digits and a unit.
pub(crate) fn parse_timeout(text: &str) -> Option<Duration> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.is_empty() || digits.len() > 8 || !digits.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let value: u64 = digits.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(value * 3600),
        "M" => Duration::from_secs(value * 60),
        "S" => Duration::from_secs(value),
        "m" => Duration::from_millis(value),
        "u" => Duration::from_micros(value),
        "n" => Duration::from_nanos(value),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caller(headers: &[(&'static str, &str)]) -> Caller {
        let mut metadata = MetadataMap::new();
        for (name, value) in headers {
            metadata.insert(*name, value.parse().unwrap());
        }
        Caller::new(metadata, Origin::Client)
    }

    #[test]
    fn timeouts_are_parsed_in_every_unit() {
        for (text, expected) in [
            ("3S", Some(Duration::from_secs(3))),
            ("2999m", Some(Duration::from_millis(2999))),
            ("2999999u", Some(Duration::from_micros(2_999_999))),
            ("99999999H", Some(Duration::from_secs(99_999_999 * 3600))),
            ("1M", Some(Duration::from_secs(60))),
            ("7n", Some(Duration::from_nanos(7))),
            ("", None),
            ("S", None),
            ("123456789S", None),
            ("-1S", None),
            ("3s", None),
            ("3é", None),
        ] {
            assert_eq!(parse_timeout(text), expected, "{text}");
        }
    }

    #[test]
    fn the_deadline_leaves_time_for_the_response() {
        let named = caller(&[("grpc-timeout", "3S")]);
        assert_eq!(named.deadline() - named.received, Duration::from_millis(2850));
        let short = caller(&[("grpc-timeout", "100m")]);
        assert_eq!(short.deadline() - short.received, Duration::from_millis(90));
        let silent = caller(&[]);
        assert_eq!(silent.deadline() - silent.received, Duration::from_millis(2850));
        assert_eq!(silent.poll_deadline(), None);
        let decades = caller(&[("grpc-timeout", "99999999H")]);
        assert!(decades.deadline() - decades.received <= MAX_TIMEOUT);
    }

    #[test]
    fn forwarded_calls_keep_the_client_and_count_hops() {
        let first =
            caller(&[("x-mq-client-id", "a@1"), ("authorization", "secret"), ("x-mainstay-hops", "7")]);
        assert_eq!(first.hops, 0, "a client cannot set its hops");
        let passed = first.forwarded((), Instant::now() + Duration::from_secs(2)).metadata().clone();
        assert!(!passed.contains_key("authorization"));
        let second = Caller::new(passed, Origin::Broker);
        assert_eq!((second.client_id(), second.hops), (Some("a@1"), 1));
        assert!(second.deadline() <= second.received + Duration::from_secs(2));
        let third = Caller::new(second.forwarded((), Instant::now()).metadata().clone(), Origin::Broker);
        assert_eq!(third.hops, 2);
    }

    #[test]
    fn only_a_broker_can_name_the_user_of_a_call() {
        let forwarded = |caller: &Caller| {
            Caller::new(caller.forwarded((), Instant::now()).metadata().clone(), Origin::Broker)
        };
        let client = caller(&[("x-mainstay-user", "ann"), ("x-mainstay-hops", "1")]);
        assert_eq!((client.user(), forwarded(&client).user()), (None, None));
        let broker = Caller::new(client.metadata, Origin::Broker);
        assert_eq!((broker.user(), forwarded(&broker).user()), (Some("ann"), Some("ann")));
    }

    #[test]
    fn a_blank_client_id_counts_as_missing() {
        let rejection = caller(&[("x-mq-client-id", "  ")]).require_client_id().unwrap_err();
        assert_eq!(rejection.code, Code::ClientIdRequired);
        assert_eq!(caller(&[("x-mq-client-id", "a@1")]).require_client_id(), Ok("a@1"));
    }

    #[test]
    fn the_published_rust_client_gets_only_codes_that_it_knows() {
        let old = caller(&[("x-mq-language", "RUST"), ("x-mq-client-version", "5.0.0")]).dialect;
        for (code, general) in [
            (Code::IllegalOffset, Code::BadRequest),
            (Code::IllegalLiteTopic, Code::BadRequest),
            (Code::InvalidClientProperties, Code::BadRequest),
            (Code::OffsetNotFound, Code::NotFound),
            (Code::MessageBodyEmpty, Code::PayloadTooLarge),
            (Code::LiteTopicQuotaExceeded, Code::TooManyRequests),
            (Code::LiteSubscriptionQuotaExceeded, Code::TooManyRequests),
            (Code::MessageBodyTooLarge, Code::MessageBodyTooLarge),
        ] {
            assert_eq!(old.code(code), general);
        }
        let young = caller(&[("x-mq-language", "RUST"), ("x-mq-client-version", "5.1.0")]).dialect;
        assert_eq!(young.code(Code::MessageBodyEmpty), Code::MessageBodyEmpty);
    }
}

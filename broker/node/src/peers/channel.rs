//! Channels to the internal port of other brokers, with the credentials of this broker.

use std::time::Duration;

use mainstay_proto::dialer::Dialer;
use mainstay_proto::dialer::Fallback;
use mainstay_proto::tls::CurrentCertificate;
use mainstay_proto::token;
use tonic::Request;
use tonic::Status;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::transport::Endpoint;

use crate::config::Config;
use crate::config::Tokens;

/// A channel to the internal port of another broker.
pub type PeerChannel = InterceptedService<Channel, PeerCredentials>;

/// With these windows, it takes 256 consumers that stop reading to block the others that use the same broker.
const MESSAGES_STREAM_WINDOW: u32 = 64 << 10;
const MESSAGES_CONNECTION_WINDOW: u32 = 16 << 20;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The current certificate and tokens of this broker. It has both only while its cluster changes from one to the other.
#[derive(Debug, Clone, Default)]
pub struct PeerCredentials {
    pub certificate: CurrentCertificate,
    pub tokens: Option<Tokens>,
}

impl PeerCredentials {
    pub fn of(config: &Config) -> Self {
        Self { certificate: config.current_certificate(), tokens: config.secret.clone() }
    }

    fn dialer(&self) -> Dialer {
        let fallback = if self.tokens.is_some() { Fallback::Plaintext } else { Fallback::None };
        Dialer { certificate: self.certificate.clone(), fallback, timeout: CONNECT_TIMEOUT }
    }
}

impl Interceptor for PeerCredentials {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(tokens) = &self.tokens {
            token::attach(&tokens.all(), request.metadata_mut());
        }
        Ok(request)
    }
}

/// The channels to one broker, connected on first use and reconnected when needed. Messages for consumers have a
/// channel of their own, because slow consumers may fill its window.
#[derive(Debug, Clone)]
pub(super) struct BrokerChannels {
    pub(super) calls: PeerChannel,
    pub(super) messages: PeerChannel,
}

impl BrokerChannels {
    pub(super) fn new(address: &str, credentials: &PeerCredentials) -> Result<Self, tonic::transport::Error> {
        let messages = endpoint(address)?
            .initial_stream_window_size(MESSAGES_STREAM_WINDOW)
            .initial_connection_window_size(MESSAGES_CONNECTION_WINDOW);
        let channel = |endpoint: Endpoint| {
            InterceptedService::new(
                endpoint.connect_with_connector_lazy(credentials.dialer()),
                credentials.clone(),
            )
        };
        Ok(Self { calls: channel(endpoint(address)?), messages: channel(messages) })
    }
}

/// Opens a new connection.
pub(crate) async fn connect(
    address: &str,
    credentials: PeerCredentials,
) -> Result<PeerChannel, tonic::transport::Error> {
    Ok(InterceptedService::new(
        endpoint(address)?.connect_with_connector(credentials.dialer()).await?,
        credentials,
    ))
}

fn endpoint(address: &str) -> Result<Endpoint, tonic::transport::Error> {
    Ok(Endpoint::from_shared(format!("http://{address}"))?
        .initial_stream_window_size(4 << 20)
        .initial_connection_window_size(8 << 20)
        .http2_keep_alive_interval(Duration::from_secs(2))
        .keep_alive_timeout(Duration::from_secs(2))
        .keep_alive_while_idle(true))
}

//! The ports for clients, each with TLS and plaintext. The classic, the VIP and the external port serve both protocols.

mod accept;
mod certificate;
mod tls;

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use futures::{StreamExt, stream};
use mainstay_classic::ClassicApi;
use mainstay_grpc::Dispatcher;
use mainstay_node::connection::Network;
use mainstay_port::Port;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::warn;

use self::certificate::Certificate;

pub(crate) use accept::accept;
pub use tls::{TlsError, TlsSource};

/// Time for open calls to finish when the broker stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The client port, bound.
pub struct ClientPort {
    listener: TcpListener,
    pub(crate) classic: Option<TcpListener>,
    /// A second way to the classic port.
    pub(crate) vip: Option<TcpListener>,
    pub(crate) external: Option<TcpListener>,
    certificate: Arc<Certificate>,
}

impl fmt::Debug for ClientPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientPort").field("listener", &self.listener).finish_non_exhaustive()
    }
}

/// Why the client port could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    #[error("cannot listen for clients on {address}: {error}")]
    Bind { address: SocketAddr, error: io::Error },
    #[error(transparent)]
    Tls(#[from] TlsError),
}

impl ClientPort {
    /// Binds `address`, and loads or creates the certificate.
    pub async fn bind(address: SocketAddr, tls: &TlsSource) -> Result<Self, ListenError> {
        let certificate = Arc::new(Certificate::load(tls)?);
        let listener =
            TcpListener::bind(address).await.map_err(|error| ListenError::Bind { address, error })?;
        Ok(Self { listener, classic: None, vip: None, external: None, certificate })
    }

    /// # Errors
    /// When the system does not report the address.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves until `stop`. Then open calls have five seconds to finish.
    pub(crate) async fn serve(
        self,
        port: Port,
        dispatcher: Arc<Dispatcher>,
        classic_api: ClassicApi,
        stop: CancellationToken,
    ) {
        let Self { listener, classic, vip, external, certificate } = self;
        tokio::spawn(Arc::clone(&certificate).reload_on_change(stop.clone()));
        let tls = move |stream| certificate.acceptor().accept(stream);
        let connections = |listener: Option<TcpListener>, network| {
            let accepted = listener.map(|listener| accept(port.clone(), listener, tls.clone(), stop.clone()));
            stream::iter(accepted).flatten().map(move |connection| connection.of_client(network))
        };
        let grpc = connections(Some(listener), Network::Local).map(|mut connection| {
            connection.is_http2 = true;
            connection
        });
        let local = stream::select(connections(classic, Network::Local), connections(vip, Network::Local));
        let others = stream::select(local, connections(external, Network::External));
        let mut incoming = pin!(stream::select(grpc, others).take_until(stop.cancelled()));
        let tasks = TaskTracker::new();
        while let Some(connection) = incoming.next().await {
            if connection.is_http2 {
                tasks.spawn(Arc::clone(&dispatcher).serve(connection));
            } else {
                tasks.spawn(classic_api.clone().serve(connection));
            }
        }
        tasks.close();
        if tokio::time::timeout(DRAIN_TIMEOUT, tasks.wait()).await.is_err() {
            warn!("calls were still open {} s after the stop", DRAIN_TIMEOUT.as_secs());
        }
    }
}

//! The ports for clients, each with TLS and plaintext. The classic and the external port serve both protocols.

mod accept;
mod certificate;
mod connection;
mod tls;

use std::fmt;
use std::future::ready;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use futures::{StreamExt, stream};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::service::Routes;
use tonic::transport::Server;
use tracing::warn;

use self::certificate::Certificate;
use crate::memory::{Budget, MemoryLimitLayer};
use crate::spans;

pub(crate) use accept::accept;
pub(crate) use connection::ConnectionHandle;
pub use connection::{Connection, Network, PeerInfo};
pub use tls::{TlsError, TlsSource};

/// Time for open calls to finish when the broker stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Bytes of one call that a client may send before the broker reads them.
pub(crate) const STREAM_WINDOW: u32 = 64 << 10;
const CONNECTION_WINDOW: u32 = 4 << 20;
/// Limit for calls that clients cancelled before the server accepted them. After a pause of the broker, a client
/// cancels all calls of its connection at once. The library's default of 20 would treat that as an attack and close the
/// connection.
pub(crate) const MAX_RESET_STREAMS: usize = 4096;
const MAX_STREAMS: u32 = 4096;
const MAX_FRAME: u32 = 64 << 10;
const KEEPALIVE: Duration = Duration::from_secs(30);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(15);
/// A dead connection is closed within this time: an answer under way, silence, and a ping without an answer. Data that
/// was written longer ago to a connection that is still open has therefore arrived.
pub(crate) const DEAD_CONNECTION_TIMEOUT: Duration =
    Duration::from_secs(KEEPALIVE.as_secs() + 2 * KEEPALIVE_TIMEOUT.as_secs());

/// The client port, bound.
pub struct ClientPort {
    listener: TcpListener,
    pub(crate) classic: Option<TcpListener>,
    pub(crate) external: Option<TcpListener>,
    certificate: Arc<Certificate>,
    open: Arc<AtomicUsize>,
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
        Ok(Self { listener, classic: None, external: None, certificate, open: Arc::default() })
    }

    /// # Errors
    /// When the system does not report the address.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// The current number of client connections.
    pub(crate) fn open_connections(&self) -> Arc<AtomicUsize> {
        Arc::clone(&self.open)
    }

    /// Serves until `stop`. Then open calls have five seconds to finish.
    ///
    /// # Errors
    /// When the HTTP server fails as a whole.
    pub(crate) async fn serve<Served: Future<Output = ()> + Send + 'static>(
        self,
        routes: Routes,
        serve_classic: impl Fn(Connection) -> Served,
        budget: Budget,
        stop: CancellationToken,
    ) -> Result<(), tonic::transport::Error> {
        let Self { listener, classic, external, certificate, open } = self;
        tokio::spawn(Arc::clone(&certificate).reload_on_change(stop.clone()));
        let tls = move |stream| certificate.acceptor().accept(stream);
        let open = &open;
        let connections = |listener: Option<TcpListener>, network| {
            let accepted = listener.map(|listener| accept(listener, tls.clone(), stop.clone()));
            stream::iter(accepted).flatten().map(move |connection| connection.of_client(network, open))
        };
        let classic_tasks = TaskTracker::new();
        let others =
            stream::select(connections(classic, Network::Local), connections(external, Network::External));
        let others = others.filter_map(|connection| {
            if connection.is_http2 {
                return ready(Some(connection));
            }
            classic_tasks.spawn(serve_classic(connection));
            ready(None)
        });
        let incoming =
            stream::select(connections(Some(listener), Network::Local), others).map(io::Result::Ok);
        let server = Server::builder()
            .trace_fn(spans::of_call)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_concurrent_streams(MAX_STREAMS)
            .max_frame_size(MAX_FRAME)
            .http2_max_pending_accept_reset_streams(Some(MAX_RESET_STREAMS))
            .http2_keepalive_interval(Some(KEEPALIVE))
            .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
            .layer(MemoryLimitLayer::new(budget))
            .add_routes(routes);
        let serving = async {
            let served = server.serve_with_incoming_shutdown(incoming, stop.cancelled()).await;
            classic_tasks.close();
            classic_tasks.wait().await;
            served
        };
        tokio::pin!(serving);
        tokio::select! {
            outcome = &mut serving => outcome,
            () = drain_timeout(stop.clone()) => {
                warn!("calls were still open {} s after the stop", DRAIN_TIMEOUT.as_secs());
                Ok(())
            }
        }
    }
}

async fn drain_timeout(stop: CancellationToken) {
    stop.cancelled().await;
    tokio::time::sleep(DRAIN_TIMEOUT).await;
}

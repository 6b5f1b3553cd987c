//! An accepted connection, with or without TLS, and what the front ends know about its peer.

use std::io;
use std::io::IoSlice;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::Weak;
use std::task::Context;
use std::task::Poll;

use mainstay_port::Socket;
use mainstay_port::Visitor;
use tokio::io::AsyncRead;
use tokio::io::AsyncWrite;
use tokio::io::ReadBuf;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::server::Connected;

use crate::memory::Account;

/// Bytes of all calls of an HTTP/2 connection that a client may send before the broker reads them.
pub const CONNECTION_WINDOW: u32 = 4 << 20;

/// Where a client is, which decides the addresses in its routes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Network {
    /// In the network of the brokers.
    Local,
    /// It has come in by the external port.
    External,
}

/// A connection that has completed its handshake.
#[derive(Debug)]
pub struct Connection {
    transport: Transport,
    network: Network,
    pub is_http2: bool,
    closing: Arc<CancellationToken>,
    window: Arc<Semaphore>,
    account: Arc<OnceLock<Arc<Account>>>,
}

/// Shows whether a connection is still open, and can close it.
#[derive(Debug, Clone)]
pub struct ConnectionHandle(Weak<CancellationToken>);

impl ConnectionHandle {
    pub fn is_open(&self) -> bool {
        self.0.strong_count() > 0
    }

    /// Closes the connection, as if the client had disconnected.
    pub fn close(&self) {
        if let Some(closing) = self.0.upgrade() {
            closing.cancel();
        }
    }

    /// A handle to a connection that is open until the second value is dropped.
    pub fn for_test() -> (Self, Arc<CancellationToken>) {
        let closing = Arc::default();
        (Self(Arc::downgrade(&closing)), closing)
    }

    #[cfg(test)]
    pub(crate) fn is_closing(&self) -> bool {
        self.0.upgrade().is_some_and(|closing| closing.is_cancelled())
    }
}

#[derive(Debug)]
enum Transport {
    Plain(Socket),
    Tls(Box<TlsStream<Socket>>),
}

impl Transport {
    fn socket(&self) -> &Socket {
        match self {
            Self::Plain(socket) => socket,
            Self::Tls(stream) => stream.get_ref().0,
        }
    }
}

/// The connection that a call came in by. It is among the extensions of the request.
#[derive(Debug, Clone)]
pub struct PeerInfo {
    pub address: SocketAddr,
    pub tls: bool,
    pub network: Network,
    pub visitor: Visitor,
    connection: ConnectionHandle,
    window: Arc<Semaphore>,
    account: Arc<OnceLock<Arc<Account>>>,
}

impl PeerInfo {
    /// The account that this client's requests count against. `None` for a stranger.
    pub fn account(&self) -> Option<&Arc<Account>> {
        self.account.get()
    }

    /// The client has proved who it is, or does not have to. The connection keeps its first account.
    pub fn admit(&self, account: Arc<Account>) -> &Arc<Account> {
        self.visitor.trust();
        self.account.get_or_init(|| account)
    }

    /// The part of the connection's window, in KiB, that calls may use while they wait for memory. The rest is reserved
    /// for calls that have memory.
    pub fn window(&self) -> Arc<Semaphore> {
        Arc::clone(&self.window)
    }

    pub fn connection(&self) -> ConnectionHandle {
        self.connection.clone()
    }
}

impl Connection {
    pub fn plain(socket: Socket, first_byte: u8) -> Self {
        // HTTP/2 starts with `PRI`.
        Self { is_http2: first_byte == b'P', ..Self::new(Transport::Plain(socket)) }
    }

    pub fn tls(stream: TlsStream<Socket>) -> Self {
        Self {
            is_http2: stream.get_ref().1.alpn_protocol().is_some(),
            ..Self::new(Transport::Tls(Box::new(stream)))
        }
    }

    fn new(transport: Transport) -> Self {
        let closing = Arc::new(transport.socket().visitor().closing().clone());
        let window = Arc::new(Semaphore::new(CONNECTION_WINDOW as usize / 2 / 1024));
        Self { transport, network: Network::Local, is_http2: true, closing, window, account: Arc::default() }
    }

    pub fn socket(&self) -> &TcpStream {
        self.transport.socket().tcp()
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket().local_addr()
    }

    /// Makes the connection end with a TCP reset, also when the process is killed. Bytes that are still in the socket's
    /// send buffer are then dropped.
    pub fn reset_on_close(&self) -> io::Result<()> {
        self.socket().set_zero_linger()
    }

    pub fn of_client(self, network: Network) -> Self {
        Self { network, ..self }
    }
}

impl Connected for Connection {
    type ConnectInfo = PeerInfo;

    fn connect_info(&self) -> PeerInfo {
        let visitor = self.transport.socket().visitor().clone();
        PeerInfo {
            address: visitor.address(),
            visitor,
            account: Arc::clone(&self.account),
            tls: matches!(self.transport, Transport::Tls(_)),
            network: self.network,
            connection: ConnectionHandle(Arc::downgrade(&self.closing)),
            window: Arc::clone(&self.window),
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut self.get_mut().transport {
            Transport::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Transport::Tls(stream) => Pin::new(stream).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match &mut self.get_mut().transport {
            Transport::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Transport::Tls(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut self.get_mut().transport {
            Transport::Plain(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            Transport::Tls(stream) => Pin::new(stream).poll_write_vectored(context, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match &self.transport {
            Transport::Plain(stream) => stream.is_write_vectored(),
            Transport::Tls(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().transport {
            Transport::Plain(stream) => Pin::new(stream).poll_flush(context),
            Transport::Tls(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().transport {
            Transport::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Transport::Tls(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}

//! Accepts connections with and without TLS on one port. The first byte of a connection shows which one it is.
//!
//! Each handshake has a task of its own, so that a silent peer does not affect others.

use std::io;

use mainstay_node::connection::Connection;
use mainstay_port::{Port, PortRefusal, Socket, Visitor};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tracing::debug;

/// First byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;
/// Number of accepted connections that may wait for the HTTP server.
const ACCEPTED_AHEAD: usize = 64;

/// The connections that have completed their handshake. `tls` does a TLS handshake. The port is closed at `stop`, or
/// when the stream is dropped.
pub(crate) fn accept<Handshake>(
    port: Port,
    listener: TcpListener,
    tls: impl FnOnce(Socket) -> Handshake + Clone + Send + 'static,
    stop: CancellationToken,
) -> ReceiverStream<Connection>
where
    Handshake: Future<Output = io::Result<TlsStream<Socket>>> + Send + 'static,
{
    let (connections, incoming) = mpsc::channel(ACCEPTED_AHEAD);
    tokio::spawn(async move {
        loop {
            let socket = tokio::select! {
                socket = port.accept(&listener) => socket,
                () = stop.cancelled() => return,
                () = connections.closed() => return,
            };
            let visitor = socket.visitor().clone();
            tokio::spawn(open(Box::pin(handshake(socket, tls.clone())), visitor, connections.clone()));
        }
    });
    ReceiverStream::new(incoming)
}

/// Gives a connection to the HTTP server when its handshake is complete.
async fn open(
    handshake: impl Future<Output = io::Result<Option<Connection>>>,
    visitor: Visitor,
    connections: mpsc::Sender<Connection>,
) {
    match handshake.await {
        Ok(Some(connection)) => drop(connections.send(connection).await),
        Ok(None) => {}
        Err(error) => {
            debug!(peer = %visitor.address(), %error, "handshake failed");
            if error.kind() == io::ErrorKind::InvalidData {
                visitor.report(PortRefusal::Invalid);
            }
        }
    }
}

/// Returns `None` for a connection that was closed without sending a byte, as port probes do.
async fn handshake<Handshake: Future<Output = io::Result<TlsStream<Socket>>>>(
    mut socket: Socket,
    tls: impl FnOnce(Socket) -> Handshake,
) -> io::Result<Option<Connection>> {
    // With Nagle's algorithm, the end of a response may wait 40 ms for the acknowledgement of its beginning.
    socket.tcp().set_nodelay(true)?;
    let Some(first) = socket.peek().await? else { return Ok(None) };
    Ok(Some(if first == TLS_HANDSHAKE {
        Connection::tls(tls(socket).await?)
    } else {
        Connection::plain(socket, first)
    }))
}

#[cfg(test)]
mod tests {
    use mainstay_port::ConnectionLimits;
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn connections_have_nodelay() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        client.write_all(b"PRI").await.unwrap();
        let socket = Port::new("test", ConnectionLimits::of(1)).accept(&listener).await;
        let connection = handshake(socket, |_| std::future::pending()).await.unwrap().unwrap();
        assert!(connection.socket().nodelay().unwrap());
    }
}

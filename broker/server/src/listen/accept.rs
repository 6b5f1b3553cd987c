//! Accepts connections with and without TLS on one port. The first byte of a connection shows which one it is.
//!
//! Each handshake has a task of its own, so that a silent peer does not affect others.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::Connection;

/// First byte of a TLS handshake.
const TLS_HANDSHAKE: u8 = 0x16;
/// Time for a new connection to send its first byte and complete its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of accepted connections that may wait for the HTTP server.
const ACCEPTED_AHEAD: usize = 64;
/// Pause after `accept` has failed, for example because of too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The connections that have completed their handshake. `tls` does a TLS handshake. The port is closed at `stop`, or
/// when the stream is dropped.
pub(crate) fn accept<Handshake>(
    listener: TcpListener,
    tls: impl FnOnce(TcpStream) -> Handshake + Clone + Send + 'static,
    stop: CancellationToken,
) -> ReceiverStream<Connection>
where
    Handshake: Future<Output = io::Result<TlsStream<TcpStream>>> + Send + 'static,
{
    let (connections, incoming) = mpsc::channel(ACCEPTED_AHEAD);
    tokio::spawn(async move {
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept() => accepted,
                () = stop.cancelled() => return,
                () = connections.closed() => return,
            };
            match accepted {
                Ok((stream, peer)) => {
                    tokio::spawn(open(
                        Box::pin(handshake(stream, peer, tls.clone())),
                        peer,
                        connections.clone(),
                    ));
                }
                Err(error) => {
                    warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    });
    ReceiverStream::new(incoming)
}

/// Gives a connection to the HTTP server when its handshake is complete.
async fn open(
    handshake: impl Future<Output = io::Result<Option<Connection>>>,
    peer: SocketAddr,
    connections: mpsc::Sender<Connection>,
) {
    match timeout(HANDSHAKE_TIMEOUT, handshake).await {
        Ok(Ok(Some(connection))) => drop(connections.send(connection).await),
        Ok(Ok(None)) => {}
        Ok(Err(error)) => debug!(%peer, %error, "handshake failed"),
        Err(_) => debug!(%peer, "handshake timed out"),
    }
}

/// Returns `None` for a connection that was closed without sending a byte, as port probes do.
async fn handshake<Handshake: Future<Output = io::Result<TlsStream<TcpStream>>>>(
    stream: TcpStream,
    peer: SocketAddr,
    tls: impl FnOnce(TcpStream) -> Handshake,
) -> io::Result<Option<Connection>> {
    // With Nagle's algorithm, the end of an answer may wait 40 ms for the acknowledgement of its beginning.
    stream.set_nodelay(true)?;
    let mut first = [0; 1];
    if stream.peek(&mut first).await? == 0 {
        return Ok(None);
    }
    Ok(Some(if first[0] == TLS_HANDSHAKE {
        Connection::tls(tls(stream).await?, peer)
    } else {
        Connection::plain(stream, peer, first[0])
    }))
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[tokio::test]
    async fn connections_have_nodelay() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        client.write_all(b"PRI").await.unwrap();
        let (stream, peer) = listener.accept().await.unwrap();
        let socket = stream.into_std().unwrap();
        let stream = TcpStream::from_std(socket.try_clone().unwrap()).unwrap();
        handshake(stream, peer, |_| std::future::pending()).await.unwrap();
        assert!(socket.nodelay().unwrap());
    }
}

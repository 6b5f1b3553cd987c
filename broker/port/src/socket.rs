//! A TCP connection that fails when its peer stalls. It lies below TLS, so its limits cover every handshake.
//!
//! A timer counts only when the socket has nothing to offer. So a process that was frozen first takes what has arrived.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::sync::WaitForCancellationFutureOwned;

use crate::{ConnectionLimits, PortRefusal, Visitor};

/// A connection within the limits of its port. One task must do both the reading and the writing.
#[derive(Debug)]
pub struct Socket {
    stream: TcpStream,
    visitor: Visitor,
    patience: Duration,
    closed: Pin<Box<WaitForCancellationFutureOwned>>,
    /// What is left of [`ConnectionLimits::first_bytes`].
    first_bytes: u64,
    first_request: Pin<Box<Sleep>>,
    /// Runs while `is_blocked`.
    next_write: Pin<Box<Sleep>>,
    is_blocked: bool,
}

impl Socket {
    pub(crate) fn new(stream: TcpStream, visitor: Visitor, limits: ConnectionLimits) -> Self {
        Self {
            stream,
            patience: limits.patience,
            closed: Box::pin(visitor.closing().clone().cancelled_owned()),
            visitor,
            first_bytes: limits.first_bytes,
            first_request: Box::pin(sleep(limits.patience)),
            next_write: Box::pin(sleep(limits.patience)),
            is_blocked: false,
        }
    }

    /// For addresses and options.
    pub const fn tcp(&self) -> &TcpStream {
        &self.stream
    }

    pub const fn visitor(&self) -> &Visitor {
        &self.visitor
    }

    /// The first byte, which stays in the socket. `None` if the peer has closed the connection without one.
    ///
    /// # Errors
    /// Those of a read.
    pub async fn peek(&mut self) -> io::Result<Option<u8>> {
        let mut first = [0; 1];
        let count = tokio::select! {
            biased;
            () = &mut self.closed => Err(io::ErrorKind::ConnectionAborted.into()),
            count = self.stream.peek(&mut first) => count,
            () = &mut self.first_request => Err(give_up(&self.visitor, PortRefusal::SlowRequest)),
        }?;
        Ok((count > 0).then_some(first[0]))
    }

    fn poll_open(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        match self.closed.as_mut().poll(context) {
            Poll::Ready(()) => Err(io::ErrorKind::ConnectionAborted.into()),
            Poll::Pending => Ok(()),
        }
    }

    fn limit_write(
        &mut self,
        context: &mut Context<'_>,
        written: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        let was_blocked = std::mem::replace(&mut self.is_blocked, written.is_pending());
        if written.is_ready() {
            return written;
        }
        self.poll_open(context)?;
        if !was_blocked {
            self.next_write.as_mut().reset(Instant::now() + self.patience);
        }
        ready!(self.next_write.as_mut().poll(context));
        Poll::Ready(Err(give_up(&self.visitor, PortRefusal::SlowReader)))
    }
}

fn give_up(visitor: &Visitor, reason: PortRefusal) -> io::Error {
    visitor.turn_away(reason);
    io::ErrorKind::ConnectionAborted.into()
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.visitor.leave();
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.poll_open(context)?;
        if this.first_bytes == 0 && !this.visitor.has_spoken() {
            this.visitor.wake_when_accepted(context.waker());
        }
        if this.visitor.has_spoken() {
            return Pin::new(&mut this.stream).poll_read(context, buffer);
        }
        if this.first_bytes > 0 {
            let mut limited = (&mut this.stream).take(this.first_bytes);
            let read = Pin::new(&mut limited).poll_read(context, buffer);
            this.first_bytes = limited.limit();
            if read.is_ready() {
                return read;
            }
        }
        ready!(this.first_request.as_mut().poll(context));
        Poll::Ready(Err(give_up(&this.visitor, PortRefusal::SlowRequest)))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.stream).poll_write(context, bytes);
        this.limit_write(context, written)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = Pin::new(&mut this.stream).poll_write_vectored(context, slices);
        this.limit_write(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;
    use crate::Port;

    const PATIENCE: Duration = Duration::from_millis(20);

    async fn connect(limits: ConnectionLimits) -> (Port, Socket, TcpStream) {
        let (port, listener) = (Port::new("test", limits), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let peer = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let socket = port.accept(&listener).await;
        (port, socket, peer)
    }

    #[tokio::test]
    async fn after_its_first_request_a_peer_may_be_idle_but_has_to_read() {
        let (port, mut socket, _peer) =
            connect(ConnectionLimits { patience: PATIENCE, ..ConnectionLimits::of(1) }).await;
        socket.visitor().trust();
        assert!(tokio::time::timeout(2 * PATIENCE, socket.read_u8()).await.is_err());
        let bytes = vec![0; 1 << 20];
        while socket.write_all(&bytes).await.is_ok() {}
        drop(socket);
        assert_eq!(PortRefusal::ALL.map(|reason| port.refusals(reason)), [0, 0, 0, 1, 0, 0]);
        assert_eq!(port.open(), 0);
    }

    #[tokio::test]
    async fn only_the_first_bytes_of_a_stranger_are_read() {
        let patience = Duration::from_secs(3600);
        let (_port, mut socket, mut peer) =
            connect(ConnectionLimits { first_bytes: 1, patience, connections: 1 }).await;
        peer.write_all(b"ab").await.unwrap();
        assert_eq!(socket.read(&mut [0; 2]).await.unwrap(), 1);
        assert!(socket.read_u8().now_or_never().is_none());
        socket.visitor().trust();
        assert_eq!(socket.read_u8().await.unwrap(), b'b');
    }
}

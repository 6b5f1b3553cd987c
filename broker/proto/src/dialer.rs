//! Opens connections to the internal port of a broker, each with the certificate of that moment.
//!
//! Invariant: a caller with a certificate uses plaintext only while its cluster changes from or to tokens.

use std::error::Error;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tonic::transport::Uri;

use crate::tls::CurrentCertificate;

/// The default client port of all brokers.
pub const DEFAULT_CLIENT_PORT: u16 = 8081;
/// The internal port of a `dev` broker on [`DEFAULT_CLIENT_PORT`]. Other brokers use 8082, which rocketmq-dashboard
/// takes on the machine where it runs.
pub const DEV_INTERNAL_PORT: u16 = 18082;

/// A connector for tonic's channels.
#[derive(Debug, Clone)]
pub struct Dialer {
    /// Without a certificate, connections are plaintext.
    pub certificate: CurrentCertificate,
    pub fallback: Fallback,
    /// Longest time until a connection is open, with its handshake.
    pub timeout: Duration,
}

/// The next attempt after a failed TLS handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fallback {
    None,
    /// For callers that also have a token: the broker may have nothing else.
    Plaintext,
}

/// The broker runs, but it or the caller does not accept the certificate of the other.
#[derive(Debug, thiserror::Error)]
#[error("the TLS handshake was refused: {0}")]
pub struct Refused(io::Error);

impl Refused {
    /// The refusal among the causes of an error, if there is one.
    pub fn among<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a Self> {
        std::iter::successors(Some(error), |&error| error.source()).find_map(|error| error.downcast_ref())
    }
}

/// An open connection, with or without TLS.
pub trait DialedSocket: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> DialedSocket for T {}

impl Dialer {
    async fn dial(&self, address: &str) -> Result<Box<dyn DialedSocket>, tower::BoxError> {
        let stream = connect(address).await?;
        let Some(certificate) = self.certificate.get() else { return Ok(Box::new(stream)) };
        match certificate.connect(stream).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(_) if self.fallback == Fallback::Plaintext => Ok(Box::new(connect(address).await?)),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(Refused(error).into()),
            Err(error) => Err(error.into()),
        }
    }
}

async fn connect(address: &str) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

impl tower::Service<Uri> for Dialer {
    type Response = TokioIo<Box<dyn DialedSocket>>;
    type Error = tower::BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let dialer = self.clone();
        Box::pin(async move {
            let address = uri.authority().map_or("", |authority| authority.as_str());
            tokio::time::timeout(dialer.timeout, dialer.dial(address)).await?.map(TokioIo::new)
        })
    }
}

//! The internal port (8082): replication, control, administration and forwarded client calls, for callers with a
//! certificate or a token.

use std::io;
use std::time::Duration;

use futures::StreamExt;
use mainstay_grpc::{MAX_HEADER_BYTES, MAX_RESET_STREAMS};
use mainstay_node::connection::PeerInfo;
use mainstay_node::peers::PeerCredentials;
use mainstay_node::spans;
use mainstay_port::Port;
use mainstay_proto::token;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tonic::service::interceptor::InterceptorLayer;
use tonic::service::{Interceptor, Routes};
use tonic::transport::Server;
use tonic::transport::server::Connected;
use tonic::{Request, Status};

use crate::listen::accept;

const STREAM_WINDOW: u32 = 8 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;
const MAX_FRAME: u32 = 1 << 20;
/// Detects connections to brokers that are gone. Responses to those brokers would otherwise keep their memory.
const KEEPALIVE: Duration = Duration::from_secs(10);
/// Another broker forwards all calls of its clients over one connection. Their long polls must not block other calls.
const MAX_STREAMS: u32 = 1 << 20;
/// Time for a caller to read a rejection before its connection is closed.
const REFUSAL_TIME: Duration = Duration::from_secs(1);

/// Accepts calls over mutual TLS, and calls with a token that this broker knows. A broker without credentials accepts
/// all calls; the configuration allows that on loopback addresses only.
#[derive(Debug, Clone)]
struct Authenticate(PeerCredentials);

impl Interceptor for Authenticate {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        // The services must not see the connection, or they would close it because of one slow consumer.
        let peer = request.extensions_mut().remove::<PeerInfo>();
        let request = self.check(request, peer.as_ref())?;
        if let Some(peer) = peer {
            peer.visitor.trust();
        }
        Ok(request)
    }
}

impl Authenticate {
    fn check(&self, request: Request<()>, peer: Option<&PeerInfo>) -> Result<Request<()>, Status> {
        if peer.is_some_and(|peer| peer.tls) {
            return Ok(request);
        }
        let Some(tokens) = &self.0.tokens else {
            return match self.0.certificate.get() {
                Some(_) => {
                    peer.into_iter().for_each(close_soon);
                    Err(Status::unauthenticated("the internal port needs a certificate"))
                }
                None => Ok(request),
            };
        };
        let caller = token::attached(request.metadata());
        if tokens.accept(&caller) {
            Ok(request)
        } else if caller.is_empty() {
            Err(Status::unauthenticated("the internal port needs a token"))
        } else {
            Err(Status::unauthenticated("the token is wrong"))
        }
    }
}

/// A caller that has fallen back to plaintext tries TLS again only on its next connection.
fn close_soon(peer: &PeerInfo) {
    let connection = peer.connection();
    tokio::spawn(async move {
        tokio::time::sleep(REFUSAL_TIME).await;
        connection.close();
    });
}

/// Serves until `stop`.
pub(crate) async fn serve(
    port: Port,
    listener: TcpListener,
    routes: Routes,
    credentials: PeerCredentials,
    stop: CancellationToken,
) -> Result<(), tonic::transport::Error> {
    let certificate = credentials.certificate.clone();
    let tls = move |stream| async move {
        certificate.get().ok_or_else(|| io::Error::other("internal.tls_dir is not set"))?.accept(stream).await
    };
    let incoming = accept(port, listener, tls, stop.clone()).map(|connection| {
        let peer = connection.connect_info();
        if peer.tls {
            peer.visitor.trust();
        }
        io::Result::Ok(connection)
    });
    Server::builder()
        .trace_fn(spans::of_call)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(MAX_FRAME)
        .http2_max_header_list_size(MAX_HEADER_BYTES)
        .max_concurrent_streams(MAX_STREAMS)
        .http2_max_pending_accept_reset_streams(Some(MAX_RESET_STREAMS))
        .http2_keepalive_interval(Some(KEEPALIVE))
        .http2_keepalive_timeout(Some(KEEPALIVE))
        .layer(InterceptorLayer::new(Authenticate(credentials)))
        .add_routes(routes)
        .serve_with_incoming_shutdown(incoming, stop.cancelled_owned())
        .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use mainstay_node::config::Tokens;

    fn code(token: Option<&str>, header: Option<&str>) -> Option<tonic::Code> {
        let mut request = Request::new(());
        if let Some(header) = header {
            request.metadata_mut().insert("authorization", header.parse().unwrap());
        }
        let tokens = token.map(|token| {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), token).unwrap();
            Tokens::load(file.path()).unwrap()
        });
        Authenticate(PeerCredentials { tokens, ..PeerCredentials::default() })
            .call(request)
            .err()
            .map(|status| status.code())
    }

    #[test]
    fn only_the_right_token_passes() {
        let refused = Some(tonic::Code::Unauthenticated);
        assert_eq!(code(Some("s3cret"), Some("Bearer s3cret")), None);
        assert_eq!(code(Some("s3cret"), Some("Bearer s3cre")), refused);
        assert_eq!(code(Some("s3cret"), Some("Bearer s3cretx")), refused);
        assert_eq!(code(Some("s3cret"), Some("Basic s3cret")), refused);
        assert_eq!(code(Some("s3cret"), None), refused);
        assert_eq!(code(None, None), None);
    }
}

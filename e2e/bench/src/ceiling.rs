//! The ceilings of gRPC: servers that answer `SendMessage` at once, without storing anything.

use std::convert::Infallible;
use std::future::{Future, Ready, ready};
use std::pin::Pin;
use std::task::{Context, Poll};

use anyhow::Context as _;
use bytes::{Bytes, BytesMut};
use futures::TryStreamExt;
use h2::RecvStream;
use h2::server::SendResponse;
use mainstay_proto::rocketmq::{Code, SendMessageRequest, SendMessageResponse, SendResultEntry, Status};
use tokio::net::TcpStream;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::server::{Grpc, NamedService, UnaryService};
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response};
use tonic_prost::ProstCodec;

use crate::connection::{decode_all, frame};

#[derive(Debug, Clone)]
struct CeilingService;

impl NamedService for CeilingService {
    const NAME: &'static str = "apache.rocketmq.v2.MessagingService";
}

impl Service<http::Request<Body>> for CeilingService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        Box::pin(async move { Ok(Grpc::new(ProstCodec::default()).unary(SendMessage, request).await) })
    }
}

struct SendMessage;

impl UnaryService<SendMessageRequest> for SendMessage {
    type Response = SendMessageResponse;
    type Future = Ready<Result<Response<SendMessageResponse>, tonic::Status>>;

    fn call(&mut self, request: Request<SendMessageRequest>) -> Self::Future {
        ready(Ok(Response::new(answer(request.into_inner()))))
    }
}

fn answer(request: SendMessageRequest) -> SendMessageResponse {
    let status = Status { code: Code::Ok.into(), message: String::new() };
    let entries = request.messages.into_iter().map(|message| SendResultEntry {
        status: Some(status.clone()),
        message_id: message.system_properties.map(|system| system.message_id).unwrap_or_default(),
        ..SendResultEntry::default()
    });
    let entries = entries.collect();
    SendMessageResponse { status: Some(status), entries }
}

/// The libraries that a ceiling is made of.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub(crate) enum Stack {
    /// The usual gRPC server.
    Tonic,
    /// Only HTTP/2 and protobuf, with one task for each connection. No broker on these libraries can be cheaper.
    H2,
}

/// Serves on a free port and prints the address.
pub(crate) async fn serve(stack: Stack) -> anyhow::Result<()> {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.context("cannot listen on a port")?;
    println!("{}", listener.local_addr()?);
    match stack {
        Stack::Tonic => {
            let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
            Ok(Server::builder().add_service(CeilingService).serve_with_incoming(incoming).await?)
        }
        Stack::H2 => loop {
            tokio::spawn(serve_h2(listener.accept().await?.0));
        },
    }
}

async fn serve_h2(socket: TcpStream) -> anyhow::Result<()> {
    socket.set_nodelay(true)?;
    let mut connection =
        h2::server::Builder::new().initial_connection_window_size(4 << 20).handshake(socket).await?;
    let answer_call = |(request, mut respond): (http::Request<RecvStream>, SendResponse<Bytes>)| async move {
        let (mut body, mut received) = (request.into_body(), BytesMut::new());
        while let Some(data) = body.data().await.transpose()? {
            body.flow_control().release_capacity(data.len())?;
            received.extend_from_slice(&data);
        }
        let request = decode_all(received.freeze())?.pop().context("a call has no message")?;
        let head = http::Response::builder().header("content-type", "application/grpc").body(())?;
        let mut stream = respond.send_response(head, false)?;
        stream.send_data(frame(&answer(request)), false)?;
        let status = (http::HeaderName::from_static("grpc-status"), http::HeaderValue::from_static("0"));
        anyhow::Ok(stream.send_trailers(http::HeaderMap::from_iter([status]))?)
    };
    let calls = futures::stream::poll_fn(|context| connection.poll_accept(context));
    calls.err_into().try_for_each_concurrent(None, answer_call).await
}

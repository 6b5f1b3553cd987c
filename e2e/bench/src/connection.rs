//! A gRPC connection that costs little, so that the load leaves the CPUs to the broker. It sends the metadata of
//! the official clients.

use std::cell::Cell;

use anyhow::{Context, ensure};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::client::SendRequest;
use http::{HeaderMap, HeaderName, HeaderValue, Request};
use prost::Message;
use tokio::net::TcpStream;

const PREFIX_LEN: usize = 5;
const WINDOW: u32 = 16 << 20;
const GRPC_HEADERS: [(&str, &str); 3] =
    [("content-type", "application/grpc"), ("te", "trailers"), ("grpc-timeout", "10S")];
/// How a client describes itself.
pub(crate) const CLIENT_METADATA: [(&str, &str); 5] = [
    ("x-mq-client-id", "mainstay-bench"),
    ("x-mq-language", "JAVA"),
    ("x-mq-client-version", "5.0.8"),
    ("x-mq-protocol", "v2"),
    ("x-mq-date-time", "20260101T000000Z"),
];

pub(crate) struct Connection {
    /// The address of all methods, up to their names.
    service: String,
    sender: SendRequest<Bytes>,
    metadata: HeaderMap,
    calls: Cell<u64>,
}

impl Connection {
    /// The connection is served by a task of the current runtime.
    pub(crate) async fn open(address: &str) -> anyhow::Result<Self> {
        let socket =
            TcpStream::connect(address).await.with_context(|| format!("cannot connect to {address}"))?;
        socket.set_nodelay(true)?;
        let mut settings = h2::client::Builder::new();
        settings.initial_window_size(WINDOW).initial_connection_window_size(WINDOW);
        let (sender, connection) = settings.handshake(socket).await?;
        tokio::spawn(connection);
        let header = |(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value));
        let metadata = GRPC_HEADERS.into_iter().chain(CLIENT_METADATA).map(header).collect();
        let service = format!("http://{address}/apache.rocketmq.v2.MessagingService/");
        Ok(Self { service, sender, metadata, calls: Cell::new(0) })
    }

    /// Returns all messages of the response.
    pub(crate) async fn call<R: Message + Default>(
        &self,
        method: &str,
        message: &impl Message,
    ) -> anyhow::Result<Vec<R>> {
        let mut request = Request::post([&self.service, method].concat()).body(())?;
        request.headers_mut().clone_from(&self.metadata);
        let id = self.calls.replace(self.calls.get() + 1);
        request.headers_mut().insert(HeaderName::from_static("x-mq-request-id"), id.into());
        let (response, mut stream) = self.sender.clone().ready().await?.send_request(request, false)?;
        stream.send_data(frame(message), true)?;
        let (head, mut body) = response.await?.into_parts();
        let mut received = BytesMut::new();
        while let Some(data) = body.data().await.transpose()? {
            body.flow_control().release_capacity(data.len())?;
            received.extend_from_slice(&data);
        }
        let trailers = body.trailers().await?.unwrap_or(head.headers);
        ensure!(trailers.get("grpc-status").is_some_and(|code| code == "0"), "{method} failed: {trailers:?}");
        decode_all(received.freeze())
    }
}

/// A message with its gRPC prefix.
pub(crate) fn frame(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut bytes = Vec::with_capacity(PREFIX_LEN + length);
    bytes.put_u8(0);
    bytes.put_u32(length as u32);
    message.encode_raw(&mut bytes);
    bytes.into()
}

pub(crate) fn decode_all<M: Message + Default>(mut bytes: Bytes) -> anyhow::Result<Vec<M>> {
    let mut messages = Vec::new();
    while bytes.try_get_u8().is_ok() {
        let length = bytes.try_get_u32()? as usize;
        ensure!(length <= bytes.len(), "a gRPC message is cut off");
        messages.push(M::decode(bytes.split_to(length))?);
    }
    Ok(messages)
}

//! gRPC requests and responses with a single message, without the buffers of a stream.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use bytes::{BufMut, Bytes};
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use http_body::{Body as HttpBody, Frame, SizeHint};
use prost::Message;
use tonic::Status;
use tonic::body::Body;

/// Compression flag and length in front of each message of a gRPC stream.
pub(crate) const PREFIX_LEN: usize = 5;
const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");

/// The body of a request. Frames that were looked at are still part of it.
pub(crate) struct RequestBody<B: HttpBody> {
    seen: [Option<Result<Frame<Bytes>, B::Error>>; 2],
    rest: B,
}

impl<B: HttpBody<Data = Bytes> + Unpin> RequestBody<B> {
    pub(crate) const fn new(body: B) -> Self {
        Self { seen: [None, None], rest: body }
    }

    /// Returns the request's message without waiting. `None` unless its first frame is one message without compression,
    /// and nothing follows. `admit` gets the message before more is read.
    pub(crate) fn try_message<A>(&mut self, admit: impl FnOnce(&[u8]) -> Option<A>) -> Option<(Bytes, A)> {
        let [first, second] = &mut self.seen;
        let frame = peek(&mut self.rest, first)?;
        let (prefix, message) = frame.split_first_chunk::<PREFIX_LEN>()?;
        let [0, length @ ..] = *prefix else { return None };
        if u32::from_be_bytes(length) as usize != message.len() {
            return None;
        }
        let admission = admit(message)?;
        // Some clients end the stream with an empty frame.
        let is_complete = self.rest.is_end_stream()
            || (peek(&mut self.rest, second)?.is_empty() && self.rest.is_end_stream());
        is_complete.then(|| (frame.slice(PREFIX_LEN..), admission))
    }
}

/// Decodes a copy, because the bodies would otherwise keep the connection's whole read buffer in memory.
///
/// # Errors
/// The status that the generated server has for an invalid message.
pub(crate) fn decode<M: Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(&message[..]).map_err(|error| Status::internal(error.to_string()))
}

/// Moves the next frame into `slot` if it has arrived, and returns its data.
fn peek<'a, B: HttpBody<Data = Bytes> + Unpin>(
    body: &mut B,
    slot: &'a mut Option<Result<Frame<Bytes>, B::Error>>,
) -> Option<&'a Bytes> {
    if let Poll::Ready(frame) = Pin::new(body).poll_frame(&mut Context::from_waker(Waker::noop())) {
        *slot = frame;
    }
    slot.as_ref()?.as_ref().ok()?.data_ref()
}

impl<B: HttpBody<Data = Bytes, Error: Unpin> + Unpin> HttpBody for RequestBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = self.get_mut();
        match this.seen.iter_mut().find_map(Option::take) {
            Some(frame) => Poll::Ready(Some(frame)),
            None => Pin::new(&mut this.rest).poll_frame(context),
        }
    }
}

/// A successful response with this message.
pub(crate) fn response(message: &impl Message) -> Response<Body> {
    let length = message.encoded_len();
    let mut bytes = Vec::with_capacity(PREFIX_LEN + length);
    bytes.put_u8(0);
    bytes.put_u32(length as u32);
    message.encode_raw(&mut bytes);
    let mut response =
        Response::new(Body::new(ResponseBody { message: Some(bytes.into()), is_ended: false }));
    response.headers_mut().insert(http::header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

struct ResponseBody {
    message: Option<Bytes>,
    is_ended: bool,
}

impl HttpBody for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        if let Some(message) = this.message.take() {
            return Poll::Ready(Some(Ok(Frame::data(message))));
        }
        if std::mem::replace(&mut this.is_ended, true) {
            return Poll::Ready(None);
        }
        let trailers = HeaderMap::from_iter([(GRPC_STATUS, HeaderValue::from_static("0"))]);
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }

    /// Only an upper bound: with an exact size, the response would get a `content-length`.
    fn size_hint(&self) -> SizeHint {
        let mut hint = SizeHint::new();
        hint.set_upper(self.message.as_ref().map_or(0, Bytes::len) as u64);
        hint
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use mainstay_proto::rocketmq::Resource;

    use super::*;

    /// Frames that have arrived. Without `is_closed`, more may follow.
    struct Arrived {
        frames: VecDeque<&'static [u8]>,
        is_closed: bool,
    }

    impl HttpBody for Arrived {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            match self.frames.pop_front() {
                None if !self.is_closed => Poll::Pending,
                frame => Poll::Ready(frame.map(|data| Ok(Frame::data(data.into())))),
            }
        }

        fn is_end_stream(&self) -> bool {
            self.is_closed && self.frames.is_empty()
        }
    }

    const WHOLE: &[u8] = b"\0\0\0\0\x03\x12\x01t";

    fn body(frames: &[&'static [u8]], is_closed: bool) -> RequestBody<Arrived> {
        RequestBody::new(Arrived { frames: frames.iter().copied().collect(), is_closed })
    }

    #[test]
    fn a_complete_request_is_decoded_at_once() {
        for frames in [&[WHOLE][..], &[WHOLE, b""]] {
            let (message, length) = body(frames, true).try_message(|message| Some(message.len())).unwrap();
            assert_eq!((decode::<Resource>(message).unwrap().name.as_str(), length), ("t", 3));
        }
        let invalid = decode::<Resource>(Bytes::from_static(b"\x12\x09t")).unwrap_err();
        assert_eq!(invalid.code(), tonic::Code::Internal);
    }

    #[test]
    fn every_other_request_keeps_all_its_frames() {
        let cases: [(&[&'static [u8]], bool, bool); 7] = [
            (&[], false, true),
            (&[WHOLE], false, true),
            (&[WHOLE], true, false),
            (&[WHOLE, WHOLE], true, true),
            (&[WHOLE, b"", WHOLE], true, true),
            (&[&WHOLE[..6], &WHOLE[6..]], true, true),
            (&[b"\x01\0\0\0\x03\x12\x01t"], true, true),
        ];
        for (frames, is_closed, has_memory) in cases {
            let mut body = body(frames, is_closed);
            assert_eq!(body.try_message(|_| has_memory.then_some(())), None, "{frames:?}");
            let left: Vec<Bytes> = std::iter::from_fn(|| peek(&mut body, &mut None).cloned()).collect();
            assert_eq!(left, frames);
        }
    }
}

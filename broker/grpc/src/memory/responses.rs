//! Keeps the memory of a gRPC call while its response waits for a client that does not read.

use std::sync::Arc;

use bytes::Bytes;
use http::Response;
use http_body::Body as _;
use http_body_util::BodyExt;
use mainstay_node::memory::Held;
use tonic::body::Body;

use super::requests::CALL_BYTES;

/// Keeps the memory of a call until the client has read the response, if that is large.
pub(crate) fn pay_for_response(response: Response<Body>, memory: Held) -> Response<Body> {
    if response.body().size_hint().upper().is_some_and(|bytes| bytes <= CALL_BYTES as u64) {
        return response;
    }
    keep_until_read(response, memory, CALL_BYTES)
}

/// Keeps `memory` for as long as the connection has a part of the response with more than `above` bytes. It takes these
/// parts at once, also if flow control lets it send only their first byte.
pub(super) fn keep_until_read(
    response: Response<Body>,
    memory: impl Send + Sync + 'static,
    above: usize,
) -> Response<Body> {
    struct Paid<M>(Bytes, #[expect(dead_code, reason = "released on drop")] Arc<M>);
    impl<M> AsRef<[u8]> for Paid<M> {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    let memory = Arc::new(memory);
    let pay = move |data: Bytes| {
        if data.len() > above { Bytes::from_owner(Paid(data, Arc::clone(&memory))) } else { data }
    };
    response.map(|body| Body::new(body.map_frame(move |frame| frame.map_data(&pay))))
}

//! The metadata of a client's call between brokers: how often it was forwarded, and the size of a response with
//! messages, so that the client's broker can reserve memory before it reads them.

use std::time::Instant;

use tonic::Response;
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::publish::limits::{MAX_BODY_BYTES, MAX_PROPERTY_BYTES};

/// A leader adds no more messages to a response of this many bytes.
pub const MAX_RELAYED_BYTES: usize = 1 << 20;
/// Metadata with the size of a response in bytes.
const SIZE_HEADER: &str = "x-mainstay-answer-bytes";

/// A response stream and the size of its messages in bytes.
#[derive(Debug)]
pub struct SizedStream<S> {
    pub stream: S,
    pub bytes: usize,
}

impl<S> SizedStream<S> {
    pub const fn empty(stream: S) -> Self {
        Self { stream, bytes: 0 }
    }

    pub fn response(self) -> Response<S> {
        let mut response = Response::new(self.stream);
        response.metadata_mut().insert(SIZE_HEADER, MetadataValue::from(self.bytes));
        response
    }
}

/// Bytes of a response according to its metadata, or the maximum if the metadata does not contain them.
pub fn size_in(metadata: &MetadataMap) -> usize {
    let size = metadata.get(SIZE_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
    size.unwrap_or(MAX_RELAYED_BYTES + MAX_BODY_BYTES + MAX_PROPERTY_BYTES)
}

/// How often a call was forwarded between brokers.
const HOPS_HEADER: &str = "x-mainstay-hops";

/// The request that forwards a call once more, with the time that remains until `deadline`.
pub fn next_hop<T>(message: T, hops: u32, deadline: Instant) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.metadata_mut().insert(HOPS_HEADER, MetadataValue::from(hops + 1));
    request.set_timeout(deadline.saturating_duration_since(Instant::now()));
    request
}

/// How often a call was forwarded that another broker has sent.
pub fn hops_of(metadata: &MetadataMap) -> u32 {
    metadata.get(HOPS_HEADER).and_then(|hops| hops.to_str().ok()?.parse().ok()).unwrap_or(1)
}

//! Decoders of small files beside the log, for fuzz tests.

use bytes::Bytes;

use super::startup::{decode_identity, encode_identity};
use super::state_files::{decode_marker, encode_marker};

pub fn marker(bytes: Bytes) -> Option<()> {
    let transfer = decode_marker(bytes)?;
    assert_eq!(decode_marker(encode_marker(&transfer).into()).as_ref(), Some(&transfer));
    Some(())
}

pub fn identity(bytes: &[u8]) -> Option<()> {
    let (node, group, cluster) = decode_identity(bytes)?;
    assert_eq!(encode_identity(node, group, cluster), bytes);
    Some(())
}

//! Decoders of small files beside the log, for fuzz tests.

use bytes::Bytes;

use super::snapshot_transfer::marker;
use super::startup::{decode_identity, encode_identity};

pub fn marker(bytes: Bytes) -> Option<()> {
    let transfer = marker::decode(bytes)?;
    assert_eq!(marker::decode(marker::encode(&transfer).into()).as_ref(), Some(&transfer));
    Some(())
}

pub fn identity(bytes: &[u8]) -> Option<()> {
    let (node, group, cluster) = decode_identity(bytes)?;
    assert_eq!(encode_identity(node, group, cluster), bytes);
    Some(())
}

//! The decoders of what replicas send and store, for the fuzz targets. Each accepts arbitrary bytes, returns `None` if
//! they are invalid, and panics if a decoded value changes when it is encoded and decoded again.

use bytes::Bytes;
use mainstay_consensus::Message;
use mainstay_proto::replication::Envelope;
use mainstay_proto::replication::RefillBatches;
use mainstay_proto::replication::RefillBegin;
use mainstay_record::NodeId;
use mainstay_record::Timestamp;
use mainstay_replica::PeerHealth;
use mainstay_storage::Space;
use prost::Message as _;

use crate::peers::replication;

const VITALS: PeerHealth = PeerHealth {
    clock: Some(Timestamp(1_000_000)),
    space: Space::Low,
    needs_record: false,
    state_limit: None,
};

/// A message from another replica.
pub fn envelope(bytes: Bytes) -> Option<(NodeId, Message)> {
    let decode = |bytes: Bytes| replication::decode(Envelope::decode(bytes).ok()?).ok();
    let (from, message) = decode(bytes)?;
    let again = decode(replication::encode(from, from, VITALS, message.clone()).encode_to_vec().into());
    assert_eq!(again.as_ref(), Some(&(from, message.clone())));
    Some((from, message))
}

/// Encodes a message for [`envelope`].
pub fn envelope_of(from: NodeId, to: NodeId, message: Message) -> Vec<u8> {
    replication::encode(from, to, VITALS, message).encode_to_vec()
}

/// The first message of a snapshot transfer.
pub fn transfer_begin(bytes: Bytes) -> Option<()> {
    let offer = replication::decode_offer(RefillBegin::decode(bytes).ok()?).ok()?;
    let again = replication::decode_offer(replication::encode_offer(offer.from, &offer)).ok();
    assert_eq!(format!("{again:?}"), format!("{:?}", Some(offer)));
    Some(())
}

/// Batches in a snapshot transfer.
pub fn transfer_batches(bytes: Bytes) -> Option<()> {
    let bytes = RefillBatches::decode(bytes).ok()?.batches;
    let batches = replication::decode_batches(&bytes).ok()?;
    assert!(batches.iter().map(mainstay_record::Batch::bytes).eq(&bytes));
    Some(())
}

/// The value of the state file that marks an unfinished snapshot transfer.
pub fn transfer_marker(bytes: Bytes) -> Option<()> {
    mainstay_replica::fuzzing::marker(bytes)
}

/// The value of the state file that identifies the owner of a data directory.
pub fn identity(bytes: &[u8]) -> Option<()> {
    mainstay_replica::fuzzing::identity(bytes)
}

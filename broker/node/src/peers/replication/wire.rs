//! Converts between the consensus core's messages and their protobuf form. Batches stay as they are in the log; each
//! one is verified on arrival.

use std::time::Duration;

use bytes::Bytes;
use mainstay_consensus::Append;
use mainstay_consensus::AppendHeader;
use mainstay_consensus::AppendResponse;
use mainstay_consensus::LogIntegrity;
use mainstay_consensus::Message;
use mainstay_consensus::TimeoutNow;
use mainstay_consensus::VoteRequest;
use mainstay_consensus::VoteResponse;
use mainstay_proto::replication as proto;
use mainstay_proto::replication::envelope;
use mainstay_record::Batch;
use mainstay_record::BatchError;
use mainstay_record::EntryId;
use mainstay_record::Epoch;
use mainstay_record::LogIndex;
use mainstay_record::NodeId;
use mainstay_record::Timestamp;
use mainstay_replica::PeerHealth;
use mainstay_storage::LogBase;
use mainstay_storage::Space;

use crate::host::SnapshotOffer;

/// Why a message is malformed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MalformedMessage {
    #[error("{0} is missing")]
    Missing(&'static str),
    #[error("batch {position} of the message: {error}")]
    Batch { position: usize, error: BatchError },
    #[error("entry {0} is out of range")]
    OutOfRange(EntryId),
    #[error("{0} is not a valid start of a log")]
    Base(&'static str),
}

pub(crate) fn encode(from: NodeId, to: NodeId, health: PeerHealth, message: Message) -> proto::Envelope {
    let message = match message {
        Message::VoteRequest(request) => envelope::Message::VoteRequest(proto::VoteRequest {
            epoch: Some(epoch(request.epoch)),
            pre_vote: request.pre_vote,
            membership: request.membership,
            last: Some(entry(request.last)),
            released: request.released.map(epoch),
            forced: request.forced,
        }),
        Message::VoteResponse(response) => envelope::Message::VoteResponse(proto::VoteResponse {
            epoch: Some(epoch(response.epoch)),
            pre_vote: response.pre_vote,
            granted: response.granted,
            if_all: response.if_all,
            highest: Some(epoch(response.highest)),
            last: Some(entry(response.last)),
        }),
        Message::Append(append) => envelope::Message::AppendRequest(proto::AppendRequest {
            epoch: Some(epoch(append.header.epoch)),
            prev: Some(entry(append.header.prev)),
            commit: append.header.commit.0,
            losses: append.header.losses,
            membership: append.header.membership,
            round: append.header.round,
            lease_ms: append.header.lease.map(|lease| lease.as_nanos().div_ceil(1_000_000) as u64),
            batches: append.batches.iter().map(|batch| batch.bytes().clone()).collect(),
        }),
        Message::AppendResponse(response) => envelope::Message::AppendResponse(proto::AppendResponse {
            epoch: Some(epoch(response.epoch)),
            accepted: response.accepted,
            round: response.round,
            index: response.index.0,
            index_epoch: Some(epoch(response.index_epoch)),
            floor: response.floor,
            losses: response.integrity.losses,
            catching_up: !response.integrity.caught_up,
        }),
        Message::TimeoutNow(timeout) => {
            envelope::Message::TimeoutNow(proto::TimeoutNow { epoch: Some(epoch(timeout.epoch)) })
        }
    };
    proto::Envelope {
        from: from.get(),
        to: to.get(),
        clock_ms: health.clock.map_or(0, |clock| clock.0),
        space: health.space as u32,
        needs_record: health.needs_record,
        state_limit: health.state_limit,
        message: Some(message),
    }
}

/// The condition of the sending replica.
pub(crate) fn health(envelope: &proto::Envelope) -> PeerHealth {
    let space = match envelope.space {
        0 => Space::Plenty,
        1 => Space::Low,
        2 => Space::Scarce,
        _ => Space::Exhausted,
    };
    let clock = (envelope.clock_ms > 0).then_some(Timestamp(envelope.clock_ms));
    PeerHealth { clock, space, needs_record: envelope.needs_record, state_limit: envelope.state_limit }
}

/// The sender and its message.
pub(crate) fn decode(envelope: proto::Envelope) -> Result<(NodeId, Message), MalformedMessage> {
    let from = NodeId::new(envelope.from).ok_or(MalformedMessage::Missing("from"))?;
    let message = match envelope.message.ok_or(MalformedMessage::Missing("message"))? {
        envelope::Message::VoteRequest(request) => Message::VoteRequest(VoteRequest {
            epoch: epoch_of(request.epoch)?,
            pre_vote: request.pre_vote,
            membership: request.membership,
            last: entry_of(request.last)?,
            released: request.released.map(|epoch| epoch_of(Some(epoch))).transpose()?,
            forced: request.forced,
        }),
        envelope::Message::VoteResponse(response) => Message::VoteResponse(VoteResponse {
            epoch: epoch_of(response.epoch)?,
            pre_vote: response.pre_vote,
            granted: response.granted,
            if_all: response.if_all,
            highest: epoch_of(response.highest)?,
            last: entry_of(response.last)?,
        }),
        envelope::Message::AppendRequest(request) => Message::Append(append_of(&request)?),
        envelope::Message::AppendResponse(response) => Message::AppendResponse(AppendResponse {
            epoch: epoch_of(response.epoch)?,
            accepted: response.accepted,
            round: response.round,
            index: index_of(response.index)?,
            index_epoch: epoch_of(response.index_epoch)?,
            floor: response.floor,
            integrity: LogIntegrity { losses: response.losses, caught_up: !response.catching_up },
        }),
        envelope::Message::TimeoutNow(timeout) => {
            Message::TimeoutNow(TimeoutNow { epoch: epoch_of(timeout.epoch)? })
        }
    };
    Ok((from, message))
}

pub(crate) fn encode_offer(to: NodeId, offer: &SnapshotOffer) -> proto::RefillBegin {
    proto::RefillBegin {
        from: offer.from.get(),
        to: to.get(),
        epoch: Some(epoch(offer.epoch)),
        round: offer.round,
        log_base: offer.log_base.to_bytes(),
        snapshot_base: offer.snapshot_base.to_bytes(),
    }
}

pub(crate) fn decode_offer(begin: proto::RefillBegin) -> Result<SnapshotOffer, MalformedMessage> {
    let base = |what, bytes| LogBase::from_bytes(bytes).ok_or(MalformedMessage::Base(what));
    Ok(SnapshotOffer {
        from: NodeId::new(begin.from).ok_or(MalformedMessage::Missing("from"))?,
        epoch: epoch_of(begin.epoch)?,
        round: begin.round,
        log_base: base("log_base", begin.log_base)?,
        snapshot_base: base("snapshot_base", begin.snapshot_base)?,
    })
}

fn append_of(request: &proto::AppendRequest) -> Result<Append, MalformedMessage> {
    let header = AppendHeader {
        epoch: epoch_of(request.epoch)?,
        prev: entry_of(request.prev)?,
        commit: index_of(request.commit)?,
        losses: request.losses,
        membership: request.membership,
        round: request.round,
        lease: request.lease_ms.map(Duration::from_millis),
    };
    Ok(Append { header, batches: decode_batches(&request.batches)? })
}

/// Decodes and verifies each batch.
pub(crate) fn decode_batches(batches: &[Bytes]) -> Result<Vec<Batch>, MalformedMessage> {
    let batches = batches.iter().enumerate().map(|(position, bytes)| {
        let batch = Batch::decode(bytes).map_err(|error| MalformedMessage::Batch { position, error })?;
        if batch.bytes().len() == bytes.len() {
            Ok(batch)
        } else {
            Err(MalformedMessage::Batch { position, error: BatchError::BadRecords })
        }
    });
    batches.collect()
}

fn epoch(epoch: Epoch) -> proto::Epoch {
    proto::Epoch { number: epoch.number, candidate: epoch.candidate }
}

fn entry(id: EntryId) -> proto::EntryId {
    proto::EntryId { epoch: Some(epoch(id.epoch)), index: id.index.0 }
}

fn epoch_of(epoch: Option<proto::Epoch>) -> Result<Epoch, MalformedMessage> {
    let epoch = epoch.ok_or(MalformedMessage::Missing("epoch"))?;
    let epoch = Epoch { number: epoch.number, candidate: epoch.candidate };
    in_range(EntryId { epoch, index: LogIndex::ZERO }).map(|id| id.epoch)
}

fn entry_of(id: Option<proto::EntryId>) -> Result<EntryId, MalformedMessage> {
    let id = id.ok_or(MalformedMessage::Missing("entry id"))?;
    in_range(EntryId { epoch: epoch_of(id.epoch)?, index: LogIndex(id.index) })
}

fn index_of(index: u64) -> Result<LogIndex, MalformedMessage> {
    in_range(EntryId { epoch: Epoch::ZERO, index: LogIndex(index) }).map(|id| id.index)
}

/// Checks that the core can still increase the epoch and the index without an overflow.
const fn in_range(id: EntryId) -> Result<EntryId, MalformedMessage> {
    if id.is_in_range() { Ok(id) } else { Err(MalformedMessage::OutOfRange(id)) }
}

#[cfg(test)]
mod tests {
    use mainstay_record::{BatchBuilder, BatchKind, GroupId, LogPosition};
    use prost::Message as _;

    use super::*;

    fn node(raw: u64) -> NodeId {
        NodeId::new(raw).unwrap()
    }

    fn messages() -> Vec<Message> {
        let (old, new) = (Epoch::new(6, node(1)), Epoch::new(7, node(2)));
        let last = EntryId { epoch: old, index: LogIndex(41) };
        let mut builder = BatchBuilder::default();
        builder.push(b"a record");
        let id = EntryId { epoch: new, index: LogIndex(42) };
        let batch = builder.seal(BatchKind::Data, GroupId(3), id, LogPosition(99), Timestamp(5));
        let header = AppendHeader {
            epoch: new,
            membership: 7,
            prev: last,
            commit: LogIndex(40),
            losses: 3,
            round: 12,
            lease: Some(Duration::from_millis(300)),
        };
        let request = |released| VoteRequest {
            epoch: new,
            pre_vote: true,
            membership: 5,
            last,
            released,
            forced: released.is_none(),
        };
        vec![
            Message::VoteRequest(request(Some(old))),
            Message::VoteRequest(request(None)),
            Message::VoteResponse(VoteResponse {
                epoch: new,
                pre_vote: false,
                granted: true,
                if_all: false,
                highest: new,
                last,
            }),
            Message::VoteResponse(VoteResponse {
                epoch: new,
                pre_vote: true,
                granted: false,
                if_all: true,
                highest: old,
                last,
            }),
            Message::Append(Append { header, batches: vec![batch] }),
            Message::Append(Append { header, batches: vec![] }),
            Message::AppendResponse(AppendResponse {
                epoch: Epoch::ZERO,
                accepted: false,
                round: 12,
                index: LogIndex(39),
                index_epoch: old,
                floor: true,
                integrity: LogIntegrity { losses: 3, caught_up: false },
            }),
            Message::TimeoutNow(TimeoutNow { epoch: new }),
        ]
    }

    const VITALS: PeerHealth = PeerHealth {
        clock: Some(Timestamp(77)),
        space: Space::Scarce,
        needs_record: true,
        state_limit: Some(9),
    };

    #[test]
    fn messages_survive_encoding() {
        for message in messages() {
            let bytes = encode(node(1), node(2), VITALS, message.clone()).encode_to_vec();
            let envelope = proto::Envelope::decode(bytes::Bytes::from(bytes)).unwrap();
            assert_eq!((envelope.from, envelope.to), (1, 2));
            assert_eq!(health(&envelope), VITALS);
            assert_eq!(decode(envelope).unwrap(), (node(1), message));
        }
    }

    #[test]
    fn a_corrupt_batch_is_refused() {
        for flip in [0, 70] {
            let append = messages().swap_remove(4);
            let mut envelope = encode(node(1), node(2), VITALS, append);
            let Some(envelope::Message::AppendRequest(request)) = &mut envelope.message else {
                unreachable!()
            };
            let mut bytes = request.batches[0].to_vec();
            bytes[flip] ^= 1;
            request.batches[0] = bytes.into();
            assert!(matches!(decode(envelope), Err(MalformedMessage::Batch { position: 0, .. })));
        }
    }
}

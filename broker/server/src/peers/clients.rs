//! gRPC clients for the services on the internal port.
//!
//! Their size limit admits the largest messages between brokers: a client's call with its messages, and all metadata,
//! which has to fit into one batch of the log.

use mainstay_proto::control::admin_client::AdminClient;
use mainstay_proto::control::classic_client::ClassicClient;
use mainstay_proto::control::control_client::ControlClient;
use mainstay_proto::rocketmq::messaging_service_client::MessagingServiceClient;
use mainstay_record::MAX_BATCH_BYTES;

use super::PeerChannel;
use crate::rocketmq::limits::MAX_CALL_BYTES;

/// Largest gRPC message between two brokers, in bytes.
const MAX_BYTES: usize = MAX_CALL_BYTES;
// Metadata takes about as many bytes in a gRPC message as in the log.
const _: () = assert!(MAX_BYTES >= 2 * MAX_BATCH_BYTES);

pub(crate) fn admin(channel: PeerChannel) -> AdminClient<PeerChannel> {
    AdminClient::new(channel).max_decoding_message_size(MAX_BYTES).max_encoding_message_size(MAX_BYTES)
}

pub(crate) fn control(channel: PeerChannel) -> ControlClient<PeerChannel> {
    ControlClient::new(channel).max_decoding_message_size(MAX_BYTES).max_encoding_message_size(MAX_BYTES)
}

/// For client calls that are forwarded to another broker.
pub(crate) fn rocketmq(channel: PeerChannel) -> MessagingServiceClient<PeerChannel> {
    let client = MessagingServiceClient::new(channel);
    client.max_decoding_message_size(MAX_BYTES).max_encoding_message_size(MAX_BYTES)
}

pub(crate) fn classic(channel: PeerChannel) -> ClassicClient<PeerChannel> {
    ClassicClient::new(channel).max_decoding_message_size(MAX_BYTES)
}

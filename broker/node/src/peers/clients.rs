//! gRPC clients for the services on the internal port.
//!
//! Their size limit admits the largest messages between brokers: a client's call with its messages, and all metadata,
//! which has to fit into one batch of the log.

use mainstay_proto::control::admin_client::AdminClient;
use mainstay_proto::control::control_client::ControlClient;
use mainstay_record::MAX_BATCH_BYTES;

use super::PeerChannel;

/// Largest gRPC message in bytes: enough for 32 messages with the largest body.
pub const MAX_CALL_BYTES: usize = 130 << 20;

// Metadata takes about as many bytes in a gRPC message as in the log.
const _: () = assert!(MAX_CALL_BYTES >= 2 * MAX_BATCH_BYTES);

pub fn admin(channel: PeerChannel) -> AdminClient<PeerChannel> {
    AdminClient::new(channel)
        .max_decoding_message_size(MAX_CALL_BYTES)
        .max_encoding_message_size(MAX_CALL_BYTES)
}

pub fn control(channel: PeerChannel) -> ControlClient<PeerChannel> {
    ControlClient::new(channel)
        .max_decoding_message_size(MAX_CALL_BYTES)
        .max_encoding_message_size(MAX_CALL_BYTES)
}

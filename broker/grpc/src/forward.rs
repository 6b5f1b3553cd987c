//! Forwards a call to its leader as the same call of the same protocol, so that brokers of any version understand it.

use futures::TryFutureExt;
use mainstay_node::peers::PeerChannel;
use mainstay_node::peers::clients::MAX_CALL_BYTES;
use mainstay_proto::rocketmq::messaging_service_client::MessagingServiceClient;
use mainstay_record::GroupId;
use mainstay_service::{Error, Forwarding, NoResponse, RetryRule};

use crate::GrpcApi;
use crate::caller::Caller;
use crate::rejection::{CallError, Checked};

/// gRPC client for the client API of another broker.
pub(crate) type PeerClient = MessagingServiceClient<PeerChannel>;

pub(crate) fn peer_client(channel: PeerChannel) -> PeerClient {
    MessagingServiceClient::new(channel)
        .max_decoding_message_size(MAX_CALL_BYTES)
        .max_encoding_message_size(MAX_CALL_BYTES)
}

/// Runs a unary call on the leader of `target`. `remote` returns the rejection in the leader's response, if any.
pub(crate) async fn on_leader<T, Local, Remote>(
    api: &GrpcApi,
    caller: &Caller,
    target: GroupId,
    retry: RetryRule<Checked<T>>,
    local: impl Fn() -> Local,
    remote: impl Fn(PeerClient) -> Remote,
) -> Result<T, CallError>
where
    Local: Future<Output = Result<T, Error>>,
    Remote: Future<Output = Result<Checked<T>, NoResponse>>,
{
    let call = mainstay_service::Call {
        target,
        hops: caller.hops,
        deadline: caller.deadline(),
        retry,
        forwarding: Forwarding::Plain,
    };
    Ok(api.service.router.run(call, || local().map_ok(Ok), |leader| remote(peer_client(leader))).await??)
}

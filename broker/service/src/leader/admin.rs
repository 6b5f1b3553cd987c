//! Forwards calls of Mainstay's own admin API. Their rejections are gRPC statuses, as the errors of the transport are.

use std::error::Error as _;
use std::time::Duration;

use futures::{FutureExt, TryFutureExt};
use mainstay_node::peers::{PeerChannel, clients};
use mainstay_proto::control::admin_client::AdminClient;
use mainstay_proto::outcome::of_change;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Request, Status};

use super::{Call, LeaderRouter, MAX_HOPS, NoResponse, RetryRule};
use crate::error::Result;

/// Timeout of an admin call, including the search for the leader.
pub const ADMIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Marks a call that another broker has forwarded. The call concerns only the broker group of the receiver.
const FORWARDED_HEADER: &str = "x-mainstay-passed-on";

/// The response of a leader to an admin call.
type Responded<T> = std::result::Result<T, Status>;

/// A request that is marked as forwarded.
pub fn forwarded<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(FORWARDED_HEADER, MetadataValue::from_static("1"));
    request.set_timeout(ADMIN_TIMEOUT);
    request
}

/// The [`Call::hops`] of an admin call with this metadata. An admin call is forwarded only once.
pub fn admin_hops(metadata: &MetadataMap) -> u32 {
    if metadata.contains_key(FORWARDED_HEADER) { MAX_HOPS } else { 0 }
}

impl LeaderRouter {
    /// As [`Self::run`], for a call that `remote` forwards with the admin API. The inner error is the rejection by
    /// another broker.
    pub async fn run_admin<T, Local, Remote>(
        &self,
        call: Call<Responded<T>>,
        local: impl Fn() -> Local,
        remote: impl Fn(AdminClient<PeerChannel>) -> Remote,
    ) -> Result<Responded<T>>
    where
        Local: Future<Output = Result<T>>,
        Remote: Future<Output = Responded<T>>,
    {
        let is_read = matches!(call.retry, RetryRule::ReadOnly);
        let remote =
            |channel| remote(clients::admin(channel)).map(move |response| responded(response, is_read));
        self.run(call, || local().map_ok(Ok), remote).await
    }
}

fn responded<T>(response: Responded<T>, is_read: bool) -> std::result::Result<Responded<T>, NoResponse> {
    let status = match response {
        Ok(response) => return Ok(Ok(response)),
        // The connection has failed.
        Err(status) if is_read && status.source().is_some() => return Err(NoResponse::NotExecuted),
        Err(status) if is_read => status,
        Err(status) => of_change(status),
    };
    match status.code() {
        Code::Unavailable | Code::Unimplemented => Err(NoResponse::NotExecuted),
        Code::Cancelled | Code::DeadlineExceeded => Err(NoResponse::Unknown(status.message().to_owned())),
        _ => Ok(Err(status)),
    }
}

//! Forwards calls of Mainstay's own admin API. Their rejections are gRPC statuses, as the errors of the transport are.

use std::error::Error as _;
use std::time::{Duration, Instant};

use futures::{FutureExt, TryFutureExt};
use mainstay_node::peers::{PeerChannel, clients};
use mainstay_proto::control::admin_client::AdminClient;
use mainstay_proto::outcome::{NOT_UPGRADED, of_change};
use mainstay_record::GroupId;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Request, Status};

use super::{Call, Forwarding, LeaderRouter, MAX_HOPS, NoResponse, RetryRule};
use crate::error::{Error, Reason, Result};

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
        target: GroupId,
        hops: u32,
        deadline: Instant,
        retry: RetryRule<Responded<T>>,
        local: impl Fn() -> Local,
        remote: impl Fn(AdminClient<PeerChannel>) -> Remote,
    ) -> Result<Responded<T>>
    where
        Local: Future<Output = Result<T>>,
        Remote: Future<Output = Responded<T>>,
    {
        let is_read = matches!(retry, RetryRule::ReadOnly);
        let is_idempotent = matches!(retry, RetryRule::Idempotent);
        let judge = move |response| match responded(response, is_read)? {
            // The brokers may be changing their credentials, or the leader may have room in a moment.
            Err(status)
                if is_idempotent
                    && matches!(status.code(), Code::Unauthenticated | Code::ResourceExhausted) =>
            {
                Err(NoResponse::Busy(rejection(&status)))
            }
            response => Ok(response),
        };
        let remote = |channel| remote(clients::admin(channel)).map(judge);
        let forwarding = if is_read || is_idempotent { Forwarding::Plain } else { Forwarding::AdminChange };
        self.run(Call { target, hops, deadline, retry, forwarding }, || local().map_ok(Ok), remote).await
    }
}

/// The rejection by another broker, for a client of this broker.
pub(crate) fn rejection(status: &Status) -> Error {
    let reason = match status.code() {
        Code::InvalidArgument => Reason::InvalidArgument,
        Code::ResourceExhausted => Reason::Overloaded,
        Code::FailedPrecondition => Reason::FailedPrecondition,
        Code::NotFound => Reason::NotFound,
        Code::Unavailable => Reason::NoQuorum,
        // The client's own credentials are right, and clients try again after a timeout.
        Code::Unauthenticated => Reason::Timeout,
        _ => Reason::Internal,
    };
    Error::new(reason, status.message().to_owned())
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
        // The leader itself has answered, and the caller needs its reason.
        Code::Unavailable if status.message().starts_with(NOT_UPGRADED) => Ok(Err(status)),
        Code::Unavailable | Code::Unimplemented => Err(NoResponse::NotExecuted),
        Code::Cancelled | Code::DeadlineExceeded => Err(NoResponse::Unknown(status.message().to_owned())),
        _ => Ok(Err(status)),
    }
}

//! ChangeInvisibleDuration: changes the visibility timeout of a delivered message, which creates a new receipt handle.
//!
//! A change that fails returns the handle of the request.

use mainstay_messaging::ReceiptHandle;
use mainstay_proto::rocketmq::{ChangeInvisibleDurationRequest, ClientType, Code};
use mainstay_service::{RetryRule, VisibilityChange};
use tonic::metadata::MetadataValue;

use crate::caller::Caller;
use crate::forward::{PeerClient, on_leader};
use crate::rejection::{CallError, Rejection, check_remote};
use crate::times::{new_visibility_timeout, wire_duration};
use crate::{GrpcApi, names, receipt_handles};

/// Marks a forwarded [`VisibilityChange::Failed`].
const FAILED_HEADER: &str = "x-mainstay-failed";
/// Marks a forwarded [`VisibilityChange::Undelivered`].
const UNDELIVERED_HEADER: &str = "x-mainstay-unseen";

/// Returns the new handle.
pub(crate) async fn change_visibility(
    api: &GrpcApi,
    caller: &Caller,
    request: &ChangeInvisibleDurationRequest,
) -> Result<ReceiptHandle, CallError> {
    let client = &caller.require_client()?;
    let timeout = new_visibility_timeout(request.invisible_duration.as_ref())?;
    names::subscription(api, request.group.as_ref(), request.topic.as_ref())?;
    let original = receipt_handles::parse_receipt_handle(api, &request.receipt_handle)?;
    // Push consumers make this call when a message has failed. The Node client then sends a timeout of zero.
    let has_failed = match caller.hops {
        0 => api.clients.kind(client) == ClientType::PushConsumer,
        _ => caller.has_header(FAILED_HEADER),
    };
    let change = match has_failed {
        true => VisibilityChange::Failed(timeout),
        false if caller.hops > 0 && caller.has_header(UNDELIVERED_HEADER) => {
            VisibilityChange::Undelivered(timeout)
        }
        false => VisibilityChange::Set(timeout),
    };
    let call = |handle| change_visibility_on_leader(api, caller, request, handle, change);
    let changed = receipt_handles::with_current_handle(api, caller, client, original, call).await;
    if caller.hops == 0 && changed.is_ok() {
        api.renewals.remove(client, original);
    }
    changed
}

/// Changes the visibility of the message with this handle. `request` names its topic and consumer group.
pub(crate) async fn change_visibility_on_leader(
    api: &GrpcApi,
    caller: &Caller,
    request: &ChangeInvisibleDurationRequest,
    handle: ReceiptHandle,
    change: VisibilityChange,
) -> Result<ReceiptHandle, CallError> {
    let subscription = names::subscription(api, request.group.as_ref(), request.topic.as_ref())?;
    let (deliveries, deadline) = (&api.service.deliveries, caller.deadline());
    let local =
        || deliveries.change_visibility(subscription.clone(), handle, change, caller.client_name(), deadline);
    let remote = |mut leader: PeerClient| async move {
        let (receipt_handle, invisible_duration) =
            (handle.to_string(), Some(wire_duration(change.timeout())));
        let mut request = caller.forwarded(
            ChangeInvisibleDurationRequest { receipt_handle, invisible_duration, ..request.clone() },
            deadline,
        );
        let header = match change {
            VisibilityChange::Set(_) => None,
            VisibilityChange::Failed(_) => Some(FAILED_HEADER),
            VisibilityChange::Undelivered(_) => Some(UNDELIVERED_HEADER),
        };
        if let Some(header) = header {
            request.metadata_mut().insert(header, MetadataValue::from_static("1"));
        }
        let response = leader.change_invisible_duration(request).await?.into_inner();
        let unreadable = |_| {
            Rejection::new(
                Code::InternalServerError,
                "the leader's receipt handle cannot be read; outcome unknown",
            )
        };
        Ok(check_remote(response.status).and_then(|()| response.receipt_handle.parse().map_err(unreadable)))
    };
    // A change replaces the handle, so its repetition fails.
    on_leader(api, caller, handle.broker_group(), RetryRule::UnlessRejected(Result::is_err), local, remote)
        .await
}

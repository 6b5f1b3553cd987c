//! RecallMessage: withdraws a delayed message before it is delivered.

use mainstay_messaging::{Recall, RecallHandle};
use mainstay_proto::rocketmq::{Code, RecallMessageRequest};
use mainstay_service::RetryRule;

use crate::caller::Caller;
use crate::forward::{PeerClient, on_leader};
use crate::names::full_name;
use crate::rejection::{CallError, check_remote};
use crate::{GrpcApi, receipt_handles};

/// Returns the message id.
pub(crate) async fn recall(
    api: &GrpcApi,
    caller: &Caller,
    request: &RecallMessageRequest,
) -> Result<String, CallError> {
    caller.require_client_id()?;
    let (topic, deadline) =
        (api.service.catalog.topic_name(&full_name(request.topic.as_ref()))?, caller.deadline());
    let handle = receipt_handles::parse_id(
        api,
        &request.recall_handle,
        "recall_handle",
        Code::BadRequest,
        RecallHandle::broker_group,
    )?;
    let local = || {
        api.service
            .publisher
            .recall(Recall { topic: topic.clone(), handle, by: caller.client_name() }, deadline)
    };
    let remote = |mut leader: PeerClient| async move {
        let response = leader.recall_message(caller.forwarded(request.clone(), deadline)).await?.into_inner();
        Ok(check_remote(response.status).map(|()| response.message_id))
    };
    // A second recall would fail, because the message is already withdrawn.
    on_leader(api, caller, handle.broker_group(), RetryRule::Never, local, remote).await
}

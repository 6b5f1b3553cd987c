//! ForwardMessageToDeadLetterQueue: a consumer gives up on a message, which moves it to the dead-letter queue.

use mainstay_messaging::{DeadLetter, ReceiptHandle};
use mainstay_proto::rocketmq::ForwardMessageToDeadLetterQueueRequest;
use mainstay_service::RetryRule;

use crate::caller::Caller;
use crate::forward::{PeerClient, on_leader};
use crate::receipt_handles::is_invalid_handle;
use crate::rejection::{CallError, check_remote};
use crate::{GrpcApi, names, receipt_handles};

pub(crate) async fn forward_to_dead_letter_queue(
    api: &GrpcApi,
    caller: &Caller,
    request: &ForwardMessageToDeadLetterQueueRequest,
) -> Result<(), CallError> {
    let (client, deadline) = (&caller.require_client()?, caller.deadline());
    let (group, topic) = &names::subscription(api, request.group.as_ref(), request.topic.as_ref())?;
    let original = receipt_handles::parse_receipt_handle(api, &request.receipt_handle)?;
    let call = |handle: ReceiptHandle| {
        let local = move || {
            let dead =
                DeadLetter { group: group.clone(), topic: topic.clone(), handle, by: caller.client_name() };
            api.service.deliveries.dead_letter(dead, deadline)
        };
        let remote = move |mut leader: PeerClient| async move {
            let request = ForwardMessageToDeadLetterQueueRequest {
                receipt_handle: handle.to_string(),
                ..request.clone()
            };
            let response =
                leader.forward_message_to_dead_letter_queue(caller.forwarded(request, deadline)).await?;
            Ok(check_remote(response.into_inner().status))
        };
        on_leader(api, caller, handle.broker_group(), RetryRule::Idempotent, local, remote)
    };
    let moved = receipt_handles::with_current_handle(api, caller, client, original, call).await;
    if caller.hops == 0 && (moved.is_ok() || is_invalid_handle(&moved)) {
        api.renewals.remove(client, original);
    }
    moved
}

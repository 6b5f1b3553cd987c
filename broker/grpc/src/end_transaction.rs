//! EndTransaction: a producer commits or rolls back its half message, through any broker.

use mainstay_messaging::{Decision, EndTransaction, TransactionId};
use mainstay_proto::rocketmq::{Code, EndTransactionRequest, TransactionResolution};
use mainstay_service::RetryRule;

use crate::caller::Caller;
use crate::forward::{PeerClient, on_leader};
use crate::names::full_name;
use crate::rejection::{CallError, check_remote};
use crate::{GrpcApi, receipt_handles};

pub(crate) async fn end_transaction(
    api: &GrpcApi,
    caller: &Caller,
    request: &EndTransactionRequest,
) -> Result<(), CallError> {
    let (client, deadline) = (&caller.require_client()?, caller.deadline());
    let topic = api.service.catalog.topic_name(&full_name(request.topic.as_ref()))?;
    let transaction = receipt_handles::parse_id(
        api,
        &request.transaction_id,
        "transaction_id",
        Code::InvalidTransactionId,
        TransactionId::broker_group,
    )?;
    if caller.hops == 0 {
        api.producers.record_topic(client, topic.as_str());
    }
    let decision = match TransactionResolution::try_from(request.resolution) {
        Ok(TransactionResolution::Commit) => Decision::Commit,
        Ok(TransactionResolution::Rollback) => Decision::Rollback,
        // The producer has not decided yet. It is asked again later.
        _ => return Ok(()),
    };
    let local = || {
        let end = EndTransaction { topic: topic.clone(), transaction, decision, by: caller.client_name() };
        api.service.transactions.end(end, deadline)
    };
    let remote = |mut leader: PeerClient| async move {
        Ok(check_remote(
            leader.end_transaction(caller.forwarded(request.clone(), deadline)).await?.into_inner().status,
        ))
    };
    on_leader(api, caller, transaction.broker_group(), RetryRule::Idempotent, local, remote).await
}

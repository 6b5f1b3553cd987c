//! AckMessage: consumers acknowledge messages by their receipt handles.
//!
//! The response always has one result for each entry of the request, in the same order.

use mainstay_messaging::{Ack, AckError, ReceiptHandle};
use mainstay_proto::rocketmq::{
    AckMessageEntry, AckMessageRequest, AckMessageResponse, AckMessageResultEntry, Code, Status,
};
use mainstay_record::GroupId;
use mainstay_service::{Error, RetryRule};

use crate::caller::Caller;
use crate::clients::ClientKey;
use crate::forward::{PeerClient, on_leader};
use crate::rejection::{CallError, Rejection, combined, ok};
use crate::{GrpcApi, names, receipt_handles};

/// An acknowledgement that has no result yet.
#[derive(Debug, Clone, Copy)]
struct PendingAck {
    /// Index of the entry in the request.
    index: usize,
    /// The handle that the consumer knows.
    original: ReceiptHandle,
    /// The handle that is valid after renewals.
    current: ReceiptHandle,
}

pub(crate) async fn acknowledge(
    api: &GrpcApi,
    caller: &Caller,
    request: &AckMessageRequest,
) -> Result<AckMessageResponse, CallError> {
    let client = &caller.require_client()?;
    if request.entries.is_empty() {
        return Err(Rejection::new(Code::BadRequest, "entries is empty").into());
    }
    names::subscription(api, request.group.as_ref(), request.topic.as_ref())?;
    let mut results: Vec<_> = request.entries.iter().map(result_entry).collect();
    let mut pending: Vec<PendingAck> = Vec::with_capacity(results.len());
    for (index, entry) in request.entries.iter().enumerate() {
        match receipt_handles::parse_receipt_handle(api, &entry.receipt_handle) {
            Ok(original) => {
                let current = receipt_handles::current_handle(api, caller, client, original);
                pending.push(PendingAck { index, original, current });
            }
            Err(rejection) => results[index].status = Some(rejection.status(caller.dialect)),
        }
    }
    while let Some(first) = pending.first() {
        let target = first.original.broker_group();
        let (entries, rest): (Vec<_>, Vec<_>) =
            pending.into_iter().partition(|entry| entry.original.broker_group() == target);
        pending = rest;
        let mut statuses = acknowledge_at(api, caller, request, target, &entries).await?;
        retry_renewed(api, caller, client, request, target, &entries, &mut statuses).await?;
        for (entry, status) in entries.iter().zip(statuses) {
            if caller.hops == 0 && is_final(&status) {
                api.renewals.remove(client, entry.original);
            }
            results[entry.index].status = Some(status);
        }
    }
    let status = combined(results.iter().filter_map(|entry| entry.status.as_ref()));
    Ok(AckMessageResponse { status: Some(status), entries: results })
}

/// Acknowledges messages again whose handle was renewed during the first attempt.
async fn retry_renewed(
    api: &GrpcApi,
    caller: &Caller,
    client: &ClientKey<'_>,
    request: &AckMessageRequest,
    target: GroupId,
    entries: &[PendingAck],
    statuses: &mut [Status],
) -> Result<(), CallError> {
    for (entry, status) in entries.iter().zip(statuses) {
        let current = receipt_handles::current_handle(api, caller, client, entry.original);
        if status.code == Code::InvalidReceiptHandle as i32 && current != entry.current {
            let retry = [PendingAck { current, ..*entry }];
            if let Some(retried) = acknowledge_at(api, caller, request, target, &retry).await?.pop() {
                *status = retried;
            }
        }
    }
    Ok(())
}

/// One status for each of `entries`, which all belong to `target`.
async fn acknowledge_at(
    api: &GrpcApi,
    caller: &Caller,
    request: &AckMessageRequest,
    target: GroupId,
    entries: &[PendingAck],
) -> Result<Vec<Status>, CallError> {
    let (group, topic) = &names::subscription(api, request.group.as_ref(), request.topic.as_ref())?;
    let local = || async {
        let handles = entries.iter().map(|entry| entry.current).collect();
        let ack = Ack { group: group.clone(), topic: topic.clone(), handles, by: caller.client_name() };
        let results = api.service.deliveries.acknowledge(ack, caller.deadline()).await?;
        let invalid = |error: AckError| Rejection::from(Error::from(error)).status(caller.dialect);
        Ok(results.into_iter().map(|result| result.map_or_else(invalid, |()| ok())).collect())
    };
    let remote = |mut leader: PeerClient| async move {
        let response = leader
            .ack_message(caller.forwarded(part_of(request, entries), caller.deadline()))
            .await?
            .into_inner();
        let overall = response.status.unwrap_or_default();
        let mut statuses = response.entries.into_iter().map(|entry| entry.status);
        Ok(Ok(entries.iter().map(|_| statuses.next().flatten().unwrap_or_else(|| overall.clone())).collect()))
    };
    match on_leader(api, caller, target, RetryRule::Idempotent, local, remote).await {
        // A failure concerns only the entries of this broker group.
        Err(CallError::Rejected(rejection)) => Ok(vec![rejection.status(caller.dialect); entries.len()]),
        other => other,
    }
}

/// The response to a call that was rejected as a whole. It still has one result for each entry.
pub(crate) fn rejected(request: &AckMessageRequest, status: Status) -> AckMessageResponse {
    let with_status = |entry| AckMessageResultEntry { status: Some(status.clone()), ..result_entry(entry) };
    AckMessageResponse { entries: request.entries.iter().map(with_status).collect(), status: Some(status) }
}

fn result_entry(entry: &AckMessageEntry) -> AckMessageResultEntry {
    AckMessageResultEntry {
        message_id: entry.message_id.clone(),
        receipt_handle: entry.receipt_handle.clone(),
        status: None,
    }
}

/// The request with only these entries and their current handles.
fn part_of(request: &AckMessageRequest, entries: &[PendingAck]) -> AckMessageRequest {
    let entry = |ack: &PendingAck| AckMessageEntry {
        receipt_handle: ack.current.to_string(),
        ..request.entries[ack.index].clone()
    };
    AckMessageRequest {
        group: request.group.clone(),
        topic: request.topic.clone(),
        entries: entries.iter().map(entry).collect(),
    }
}

/// Whether the visibility of the message need not be renewed any more: it is acknowledged, or its handle is invalid.
fn is_final(status: &Status) -> bool {
    status.code == Code::Ok as i32 || status.code == Code::InvalidReceiptHandle as i32
}

//! Handles and ids that brokers give to clients: parsing them, and replacing renewed receipt handles.
//!
//! Every handle and id contains the broker group that issued it, so a call reaches that group through any broker.

use std::fmt::Display;
use std::str::FromStr;

use mainstay_messaging::ReceiptHandle;
use mainstay_proto::rocketmq::Code;
use mainstay_record::GroupId;

use crate::GrpcApi;
use crate::caller::Caller;
use crate::clients::ClientKey;
use crate::rejection::{CallError, Checked, Rejection};

/// # Errors
/// `INVALID_RECEIPT_HANDLE` if the text is not a handle or its broker group does not exist.
pub(crate) fn parse_receipt_handle(api: &GrpcApi, text: &str) -> Checked<ReceiptHandle> {
    let invalid = |why: String| Rejection::new(Code::InvalidReceiptHandle, why);
    let handle: ReceiptHandle = text.parse().map_err(|error| invalid(format!("receipt_handle: {error}")))?;
    if !api.service.topology.has_group(handle.broker_group()) {
        return Err(invalid("receipt_handle belongs to a broker group that does not exist".to_owned()));
    }
    Ok(handle)
}

/// Parses another id that a broker has issued, from the request's `field`.
///
/// # Errors
/// `code` if the text is not such an id or its broker group does not exist.
pub(crate) fn parse_id<T: FromStr<Err: Display>>(
    api: &GrpcApi,
    text: &str,
    field: &'static str,
    code: Code,
    broker_group: impl FnOnce(&T) -> GroupId,
) -> Checked<T> {
    let invalid = |why: &str| Rejection::new(code, format!("{field} {why}"));
    if text.trim().is_empty() {
        return Err(invalid("is blank"));
    }
    let id = text.parse().map_err(|error| invalid(&format!("was not issued by a broker: {error}")))?;
    if !api.service.topology.has_group(broker_group(&id)) {
        return Err(invalid("belongs to a broker group that does not exist"));
    }
    Ok(id)
}

/// The handle that is valid now for the `original` one, which automatic renewal may have replaced.
pub(crate) fn current_handle(
    api: &GrpcApi,
    caller: &Caller,
    client: &ClientKey<'_>,
    original: ReceiptHandle,
) -> ReceiptHandle {
    if caller.hops == 0 { api.renewals.current_handle(client, original) } else { original }
}

/// Runs `call` with the current handle, and again if the handle was renewed in the meantime.
pub(crate) async fn with_current_handle<R, Calling>(
    api: &GrpcApi,
    caller: &Caller,
    client: &ClientKey<'_>,
    original: ReceiptHandle,
    call: impl Fn(ReceiptHandle) -> Calling,
) -> Result<R, CallError>
where
    Calling: Future<Output = Result<R, CallError>>,
{
    let handle = current_handle(api, caller, client, original);
    let result = call(handle).await;
    let current = current_handle(api, caller, client, original);
    if current != handle && is_invalid_handle(&result) { call(current).await } else { result }
}

/// Whether a call failed because its receipt handle is no longer valid.
pub(crate) fn is_invalid_handle<R>(result: &Result<R, CallError>) -> bool {
    matches!(result, Err(CallError::Rejected(rejection)) if rejection.code == Code::InvalidReceiptHandle)
}

//! Heartbeat and NotifyClientTermination: whether a client is alive.
//!
//! Each broker answers both calls itself, without the leader.

use std::sync::Arc;
use std::time::Instant;

use mainstay_proto::rocketmq::{ClientType, Code, HeartbeatRequest};

use crate::caller::Caller;
use crate::names::full_name;
use crate::rejection::{Checked, Rejection};
use crate::{GrpcApi, auto_renewal};

/// The Go client also sends heartbeats without a client id, which are ignored.
pub(crate) fn heartbeat(api: &GrpcApi, caller: &Caller, request: &HeartbeatRequest) -> Checked<()> {
    let Some(client) = &caller.client() else { return Ok(()) };
    let kind = ClientType::try_from(request.client_type)
        .map_err(|unknown| Rejection::new(Code::UnrecognizedClientType, format!("client_type: {unknown}")))?;
    if request.group.is_some() {
        api.service.catalog.group_name(&full_name(request.group.as_ref()))?;
    }
    api.clients.record_call(client, kind, Instant::now());
    Ok(())
}

/// Releases the messages of a client that is shutting down.
pub(crate) fn terminate(api: &Arc<GrpcApi>, caller: &Caller) -> Checked<()> {
    let client = &caller.require_client()?;
    api.clients.remove(client);
    let due = api.renewals.release_all(client);
    if !due.is_empty() {
        let api = api.clone();
        tokio::spawn(async move { auto_renewal::run_due(&api, due).await });
    }
    Ok(())
}

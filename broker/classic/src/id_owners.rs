//! Tells apart the processes that have joined a consumer group with the same client id.
//!
//! Such twins compute the same share of the queues and hold the same locks, so each would get every message. The leader
//! therefore serves only the connection that had the id first, and rejects the others while that one is open. Each
//! broker group decides for its own queues. None of this is in the log: a new leader decides again.

use std::collections::HashMap;
use std::time::Instant;

use mainstay_messaging::GroupName;
use mainstay_proto::control::{Audience, ClientCall};
use mainstay_remoting::response;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tracing::warn;

use crate::callbacks::client_call;
use crate::exchange::{ConnectionEnds, Failure, Request, reject};
use crate::liveness::{CONNECTION_TIMEOUT, MEMBER_TIMEOUT, MemberId};
use crate::{ClassicApi, callbacks};

/// Owners, and twins. Further ones are served without a check. Each takes 700 bytes at most.
const MAX_ENTRIES: usize = 8192;

#[derive(Debug, Default)]
pub(crate) struct IdOwners(Mutex<Claims>);

/// Each entry has the time of its last claim.
#[derive(Debug, Default)]
struct Claims {
    owners: HashMap<MemberId, (ConnectionEnds, Instant)>,
    twins: HashMap<(GroupName, ConnectionEnds), (MemberId, Instant)>,
}

impl Claims {
    /// The connection that has the id, unless that is `asking`.
    fn rival(&self, member: &MemberId, asking: ConnectionEnds) -> Option<ConnectionEnds> {
        let (owner, at) = self.owners.get(member)?;
        (*owner != asking && at.elapsed() < CONNECTION_TIMEOUT).then_some(*owner)
    }
}

impl IdOwners {
    /// Rejects a connection that was found to be a twin, while its id still belongs to another one.
    pub(crate) fn reject_twin(&self, group: &GroupName, ends: ConnectionEnds) -> Result<(), Failure> {
        let claims = self.0.lock();
        let twin = claims.twins.get(&(group.clone(), ends));
        match twin.and_then(|(member, _)| Some((member, claims.rival(member, ends)?))) {
            Some((member, owner)) => Err(id_in_use(member, owner)),
            None => Ok(()),
        }
    }

    /// Forgets a connection that leaves. Returns whether it was a twin, so that the member stays.
    pub(crate) fn release(&self, member: &MemberId, ends: ConnectionEnds) -> bool {
        let mut claims = self.0.lock();
        let was_twin = claims.twins.remove(&(member.0.clone(), ends)).is_some();
        if claims.rival(member, ends).is_some() {
            return was_twin;
        }
        claims.owners.remove(member);
        false
    }

    pub(crate) fn forget_silent(&self) {
        let mut claims = self.0.lock();
        claims.owners.retain(|_, (_, at)| at.elapsed() < CONNECTION_TIMEOUT);
        claims.twins.retain(|_, (_, at)| at.elapsed() < MEMBER_TIMEOUT);
    }
}

/// Gives the id to the request's connection, unless another open connection to this broker group has it.
pub(crate) async fn claim_id(api: &ClassicApi, request: &Request, member: MemberId) -> Result<(), Failure> {
    let (claims, ends) = (&api.id_owners.0, request.ends);
    let connection = (member.0.clone(), ends);
    let rival = claims.lock().rival(&member, ends);
    if let Some(owner) = rival {
        let call = client_call(Audience::Client, &member.1, None);
        let open =
            Box::pin(callbacks::call_all(api, ClientCall { member_of: member.0.to_string(), ..call })).await;
        if is_among(&open, owner) {
            // The metadata group also hears of the connections that a client has to other broker groups.
            if !is_among(&open, ends) {
                return Ok(());
            }
            let failure = id_in_use(&member, owner);
            let mut claims = claims.lock();
            let has_room = claims.twins.len() < MAX_ENTRIES;
            if has_room && claims.twins.insert(connection, (member, Instant::now())).is_none() {
                warn!(refused = %ends.client, "{failure}");
            }
            return Err(failure);
        }
    }
    let mut claims = claims.lock();
    // Another connection has taken the id in the meantime. This one is checked again with its next heartbeat.
    if claims.rival(&member, ends).is_some_and(|owner| Some(owner) != rival) {
        return Ok(());
    }
    claims.twins.remove(&connection);
    if claims.owners.len() < MAX_ENTRIES || claims.owners.contains_key(&member) {
        claims.owners.insert(member, (ends, Instant::now()));
    }
    Ok(())
}

/// Whether one of these descriptions of clients is that of the connection.
fn is_among(descriptions: &[String], ends: ConnectionEnds) -> bool {
    let address = json!(ends.client);
    descriptions
        .iter()
        .filter_map(|text| text.parse::<Value>().ok())
        .any(|client| client["clientAddr"] == address)
}

fn id_in_use((group, client): &MemberId, owner: ConnectionEnds) -> Failure {
    let why = format!(
        "client id '{}' is in use in consumer group '{group}' by another process, at {}: give each process its own \
         instance name",
        client.escape_debug(),
        owner.client
    );
    reject(response::NO_PERMISSION, why)
}

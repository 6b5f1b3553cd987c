//! Requests from the broker to clients, whichever replica they are connected to.
//!
//! A client has a connection to every broker group that it uses, so each group calls only through its own replicas.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use mainstay_messaging::{Resource, UserAction};
use mainstay_proto::control::{Audience, ClientCall, ClientCallResult};
use mainstay_remoting::{Frame, response};
use rand::seq::SliceRandom;
use serde_json::Value;
use tokio::time::timeout;

use crate::ClassicApi;
use crate::exchange::{Failure, reject};
use crate::relay::peer_client;
use crate::session::{ANSWER_TIMEOUT, ClientIdentity, Session};

/// How long another broker may take to pass on a one-way request.
const ONE_WAY_TIMEOUT: Duration = Duration::from_millis(500);
/// The name in a call that lists the producers of all groups.
pub(crate) const ALL_PRODUCERS: &str = "";
/// A broker lists no more producers. A client may claim any number of groups.
const MAX_LISTED_PRODUCERS: usize = 10_000;

pub(crate) fn client_call(audience: Audience, name: &str, frame: Option<&Frame>) -> ClientCall {
    ClientCall {
        audience: audience.into(),
        name: name.to_owned(),
        frame: frame.map(Frame::encode).unwrap_or_default(),
        ..ClientCall::default()
    }
}

/// Calls clients on all replicas. Returns their descriptions.
pub(crate) async fn call_all(api: &ClassicApi, call: ClientCall) -> Vec<String> {
    let (own, others) =
        tokio::join!(call_own(api, &call), call_others(api, &call, ONE_WAY_TIMEOUT).collect::<Vec<_>>());
    others.into_iter().chain([own]).flat_map(|result| result.clients).collect()
}

/// Calls a client of this broker, or else those of the other replicas. Returns the first encoded response, which is
/// empty for a one-way request.
pub(crate) async fn call_any(api: &ClassicApi, call: ClientCall) -> Option<Bytes> {
    let limit = if call.audience() == Audience::Client { ANSWER_TIMEOUT } else { ONE_WAY_TIMEOUT };
    let (mut result, mut others) = (call_own(api, &call).await, call_others(api, &call, limit));
    while result.clients.is_empty() {
        result = others.next().await?;
    }
    Some(result.frame)
}

/// Sends a request to one client, and returns its response.
pub(crate) async fn ask_client(api: &ClassicApi, call: ClientCall) -> Result<Frame, Failure> {
    let client = call.name.clone();
    let answer = call_any(api, call).await;
    let failed = |what| reject(response::SYSTEM_ERROR, format!("client '{client}' {what}"));
    Frame::decode(&answer.ok_or_else(|| failed("is not online"))?)
        .map_err(|_| failed("did not answer in time"))
}

fn call_others(
    api: &ClassicApi,
    call: &ClientCall,
    limit: Duration,
) -> FuturesUnordered<impl Future<Output = ClientCallResult> + use<>> {
    let (config, addresses) = (&api.service.config, api.service.cluster.addresses());
    let members = addresses.group(config.group).into_iter().flat_map(|group| &group.members);
    let channels = members
        .filter(|member| member.name != config.member)
        .filter_map(|member| api.service.cluster.member(&member.name));
    let ask = |channel| {
        let call = call.clone();
        async move {
            let answer = timeout(limit, peer_client(channel).call_clients(call)).await;
            answer.ok().and_then(Result::ok).map(tonic::Response::into_inner).unwrap_or_default()
        }
    };
    channels.map(ask).collect()
}

/// Calls clients that are connected to this broker.
pub(crate) async fn call_own(api: &ClassicApi, call: &ClientCall) -> ClientCallResult {
    if call.audience() == Audience::Producer && call.name == ALL_PRODUCERS && call.frame.is_empty() {
        return ClientCallResult { clients: own_producers(api), ..ClientCallResult::default() };
    }
    let mut sessions = api.sessions.matching(|identity| is_called(api, identity, call));
    sessions.shuffle(&mut rand::rng());
    let description = |session: &Arc<Session>| session.identity.lock().description.clone();
    let mut result = ClientCallResult::default();
    let Ok(frame) = Frame::decode(&call.frame) else {
        return ClientCallResult { clients: sessions.iter().map(description).collect(), ..result };
    };
    let share = api.service.budget.answers.of(call.frame.len()).share();
    for session in sessions {
        let Ok(memory) = timeout(ONE_WAY_TIMEOUT, share.reserve(call.frame.len())).await else { break };
        let Some(answer) = session.call(frame.clone(), memory) else { continue };
        result.clients.push(description(&session));
        if let Ok(Ok(answer)) = timeout(ANSWER_TIMEOUT, answer).await {
            result.frame = answer.encode();
        }
        if call.audience() != Audience::Consumers {
            break;
        }
    }
    result
}

/// The description of each client with each of its producer groups.
fn own_producers(api: &ClassicApi) -> Vec<String> {
    let mut producers = Vec::new();
    for session in api.sessions.matching(|identity| !identity.producer_groups.is_empty()) {
        let identity = session.identity.lock();
        let Ok(mut description) = identity.description.parse::<Value>() else { continue };
        for group in identity.producer_groups.keys().take(MAX_LISTED_PRODUCERS - producers.len()) {
            description["producerGroup"] = group.as_str().into();
            producers.push(description.to_string());
        }
    }
    producers
}

fn is_called(api: &ClassicApi, identity: &ClientIdentity, call: &ClientCall) -> bool {
    let topic = Resource::Topic(&call.publisher_of);
    match call.audience() {
        Audience::Consumers => identity.consumer_groups.contains_key(&call.name),
        // Anybody can claim a client id.
        Audience::Client => {
            let mut users = identity.producer_groups.values().flatten();
            identity.client == call.name
                && (call.member_of.is_empty() || identity.consumer_groups.contains_key(&call.member_of))
                && (call.user.is_empty() || users.any(|user| user.as_str() == call.user))
        }
        Audience::Producer => identity.producer_groups.get(&call.name).is_some_and(|user| {
            call.publisher_of.is_empty()
                || api.service.access.require(user.as_ref(), UserAction::Publish, topic).is_ok()
        }),
    }
}

//! The members of consumer groups: they join with a heartbeat, and leave when they say so or disconnect.
//!
//! Invariant: the list by which members divide the queues comes from the log of the metadata group, whichever broker is
//! asked. Each other broker group records its members as well, for their filters.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstay_messaging::classic::{Expression, GroupChange, Member, MessageModel, Selector};
use mainstay_messaging::{GroupName, Resource, TopicName, UserAction, UserName};
use mainstay_proto::control::Audience;
use mainstay_record::GroupId;
use mainstay_remoting::{Frame, body, request, response};
use serde_json::json;
use tracing::warn;

use crate::callbacks::client_call;
use crate::exchange::{Failure, Handled, Request, TIMEOUT, ok, ok_json, reject};
use crate::names::client_id;
use crate::session::{ClientIdentity, Session, describe};
use crate::{ClassicApi, access, callbacks, id_owners, names, relay, session};

/// Marks a leave that the broker sends for a closed connection.
const DISCONNECTED: &str = "disconnected";
/// A leave is repeated for this long. Until it succeeds, nobody consumes the member's queues.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(60);
const LEAVE_RETRY_INTERVAL: Duration = Duration::from_millis(500);

// On the broker that holds the connection.

pub(crate) async fn register(api: &ClassicApi, request: &Request, session: &Arc<Session>) -> Handled {
    let heartbeat: body::Heartbeat = body::decode(&request.body)?;
    let client = client_id(&heartbeat.client_id)?;
    let consumers = heartbeat.consumer_data_set.unwrap_or_default();
    let permitted = consumers
        .iter()
        .map(|consumer| consumer.group_name.clone())
        .filter(|group| access::require(api, request, UserAction::Subscribe, Resource::Group(group)).is_ok());
    let producers = heartbeat.producer_data_set.into_iter().flatten().map(|producer| producer.group_name);
    let with_user = |group| (group, request.user.clone());
    session::identify(api, session, request, |identity| {
        identity.client = client;
        identity.consumer_groups = permitted.map(with_user).collect();
        identity.producer_groups = producers.map(with_user).collect();
    })?;
    if consumers.is_empty() { Ok(ok().into()) } else { relay_to_registries(api, request).await }
}

pub(crate) async fn unregister(api: &ClassicApi, request: &Request, session: &Arc<Session>) -> Handled {
    if let Some(group) = request.fields.get("producerGroup") {
        session.identity.lock().producer_groups.remove(group);
    }
    let Some(group) = request.fields.get("consumerGroup") else { return Ok(ok().into()) };
    let user = session.identity.lock().consumer_groups.remove(group);
    let left = relay_to_registries(api, request).await;
    // Clients do not repeat this request.
    if let Some(user) = user.filter(|_| may_succeed_later(&left)) {
        let client = session.identity.lock().client.clone();
        let (api, session, group) = (api.clone(), Arc::clone(session), group.to_owned());
        tokio::spawn(async move {
            leave_for(&api, &session, &client, &group, user, Instant::now() + LEAVE_TIMEOUT).await;
        });
    }
    left
}

/// Lets the consumers of a closed connection leave.
pub(crate) async fn disconnected(api: &ClassicApi, session: &Session) {
    let ClientIdentity { client, consumer_groups, .. } = std::mem::take(&mut *session.identity.lock());
    let until = Instant::now() + LEAVE_TIMEOUT;
    for (group, user) in consumer_groups {
        leave_for(api, session, &client, &group, user, until).await;
    }
}

/// Leaves on behalf of a client, unless it has joined again. A member that has not left by `until` expires later.
async fn leave_for(
    api: &ClassicApi,
    session: &Session,
    client: &str,
    group: &str,
    user: Option<UserName>,
    until: Instant,
) {
    let frame = Frame::new(request::UNREGISTER_CLIENT)
        .with("clientID", client)
        .with("consumerGroup", group)
        .with(DISCONNECTED, true);
    let has_joined_again = || session.identity.lock().consumer_groups.contains_key(group);
    while !has_joined_again() && !api.service.stop.is_cancelled() {
        let leave = Request::new(frame.clone(), session.ends, user.clone());
        if !may_succeed_later(&relay_to_registries(api, &leave).await) || Instant::now() >= until {
            return;
        }
        tokio::time::sleep(LEAVE_RETRY_INTERVAL).await;
    }
}

/// Runs a request in the metadata group and in this broker's group. The metadata group comes first, because the
/// second one tells its clients to ask for the new list.
pub(crate) async fn relay_to_registries(api: &ClassicApi, request: &Request) -> Handled {
    let first = relay::relay(api, GroupId::METADATA, request).await;
    if api.service.config.group == GroupId::METADATA {
        return first;
    }
    // The first request may have used up the timeout, so the second gets a little more. The client still waits.
    let second = relay::relay(
        api,
        api.service.config.group,
        &Request { received: request.received + TIMEOUT / 10, ..request.clone() },
    )
    .await;
    if first.as_ref().is_ok_and(|first| first.frame.code == response::SUCCESS) { second } else { first }
}

// On the leader.

/// A consumer that is rejected does not keep the other consumers of its process from joining.
pub(crate) async fn join(api: &ClassicApi, request: &Request) -> Handled {
    let heartbeat: body::Heartbeat = body::decode(&request.body)?;
    let mut joined = Ok(());
    let consumers = heartbeat.consumer_data_set.into_iter().flatten();
    for consumer in consumers.filter(|consumer| consumer.group_name != names::TOOLS_GROUP) {
        joined = joined.and(join_group(api, request, client_id(&heartbeat.client_id)?, consumer).await);
    }
    joined.map(|()| ok().into())
}

async fn join_group(
    api: &ClassicApi,
    request: &Request,
    client: String,
    consumer: body::Consumer,
) -> Result<(), Failure> {
    let group = names::group(api, request, &consumer.group_name).await?.name;
    let (member, known) = (member(request, &client, consumer), api.service.members.of(&group).await?);
    if member.model == MessageModel::Clustering {
        api.service.members.require_classic_style(&group, &known)?;
        id_owners::claim_id(api, request, (group.clone(), client.clone())).await?;
    }
    let retries = TopicName::retry_topic_of(&group);
    if member.subscriptions.contains_key(&retries) {
        names::permitted_topic(api, request, retries.as_str()).await?;
    }
    if known.members.get(&client) != Some(&member) {
        if !known.members.contains_key(&client)
            && known.members.values().any(|other| subscribes_differently(other, &member))
        {
            warn!(%group, client, "members of a consumer group subscribe differently: each skips messages that another wants");
        }
        change_group(api, &group, GroupChange::Join { client: client.clone(), member }, request.deadline())
            .await?;
    }
    api.heartbeats.note((group, client), request.ends);
    Ok(())
}

pub(crate) async fn leave(api: &ClassicApi, request: &Request) -> Handled {
    let name = request.fields.text("consumerGroup")?;
    access::require(api, request, UserAction::Subscribe, Resource::Group(name))?;
    let (group, client): (GroupName, _) =
        (request.fields.required("consumerGroup")?, client_id(request.fields.text("clientID")?)?);
    let member = (group.clone(), client.clone());
    let was_twin = api.id_owners.release(&member, request.ends);
    let remains = request.fields.is_true(DISCONNECTED) && api.heartbeats.remains_after(&member, request.ends);
    if !was_twin && !remains && api.service.members.of(&group).await?.members.contains_key(&client) {
        change_group(api, &group, GroupChange::Leave { client }, request.deadline()).await?;
    }
    Ok(ok().into())
}

pub(crate) async fn consumer_list(api: &ClassicApi, request: &Request) -> Handled {
    let group = names::group_name(api, request, request.fields.text("consumerGroup")?)?;
    let known = api.service.members.of(&group).await?;
    // After an error, clients keep their queues.
    if known.members.is_empty() {
        return Err(reject(response::SYSTEM_ERROR, format!("no consumer for this group, {group}")));
    }
    Ok(ok_json(json!({ "consumerIdList": known.members.keys().collect::<Vec<_>>() })))
}

/// Writes a change, and tells the members if they have to rebalance. One that misses this rebalances within 20 s.
pub(crate) async fn change_group(
    api: &ClassicApi,
    group: &GroupName,
    change: GroupChange,
    deadline: Instant,
) -> Result<(), Failure> {
    if api.service.members.change(group, change, deadline).await? {
        let notice = Frame::one_way(request::NOTIFY_CONSUMER_IDS_CHANGED).with("consumerGroup", group);
        let (api, call) = (api.clone(), client_call(Audience::Consumers, group.as_str(), Some(&notice)));
        tokio::spawn(async move { callbacks::call_all(&api, call).await });
    }
    Ok(())
}

fn may_succeed_later(handled: &Handled) -> bool {
    let code = handled.as_ref().map_or_else(Failure::code, |answer| answer.frame.code);
    matches!(code, response::SYSTEM_ERROR | response::SERVICE_NOT_AVAILABLE)
}

fn member(request: &Request, client: &str, consumer: body::Consumer) -> Member {
    let model =
        if consumer.is_broadcasting() { MessageModel::Broadcasting } else { MessageModel::Clustering };
    let mut description = describe(request, client);
    // The port differs between the client's connections, and each difference would be written to the log.
    description["clientAddr"] = json!(SocketAddr::new(request.ends.client.ip(), 0));
    description["consumeType"] = consumer.consume_type.into();
    description["consumeFromWhere"] = consumer.consume_from_where.into();
    let subscription = |given: body::SubscriptionData| {
        let expression = expression(&given.expression_type, &given.sub_string);
        Some((
            given.topic.parse().ok()?,
            Selector { expression, version: given.sub_version.parse().unwrap_or(0) },
        ))
    };
    Member {
        model,
        subscriptions: consumer
            .subscription_data_set
            .into_iter()
            .flatten()
            .filter_map(subscription)
            .collect(),
        description: description.to_string(),
    }
}

pub(crate) fn expression(kind: &str, text: &str) -> Expression {
    if kind == "SQL92" { Expression::Sql(text.to_owned()) } else { Expression::Tags(text.to_owned()) }
}

fn subscribes_differently(a: &Member, b: &Member) -> bool {
    let [of_a, of_b] = [a, b]
        .map(|member| member.subscriptions.iter().map(|(topic, selector)| (topic, &selector.expression)));
    a.model == MessageModel::Clustering && !of_a.eq(of_b)
}

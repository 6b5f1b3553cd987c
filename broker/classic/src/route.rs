//! The name server: which broker groups have queues of a topic, and their addresses.
//!
//! Invariant: a group has one address, with broker id 0. Consumers would send heartbeats to further ones.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use mainstay_messaging::{TRACE_TOPIC, TopicPermission};
use mainstay_node::config::{BrokerGroup, Config};
use mainstay_node::connection::Network;
use mainstay_record::GroupId;
use mainstay_remoting::response;
use mainstay_service::{broker_name, seen_from};
use serde_json::{Value, json};

use crate::exchange::{ConnectionEnds, Handled, Request, ok_json, reject};
use crate::reply::REPLY_TOPIC_SUFFIX;
use crate::session::Session;
use crate::{ClassicApi, names};

/// Producers use the route of this topic to send to a topic that does not exist yet.
pub(crate) const DEFAULT_TOPIC: &str = "TBW102";
/// Bits of `perm`.
pub(crate) const INHERIT: u8 = 1;
const WRITE: u8 = 2;
const READ: u8 = 4;

pub(crate) const fn perm(permission: TopicPermission) -> u8 {
    match permission {
        TopicPermission::ReadWrite => READ | WRITE,
        TopicPermission::ReadOnly => READ,
        TopicPermission::WriteOnly => WRITE,
    }
}

/// The numbers of queues in one broker group.
#[derive(Debug, Clone, Copy)]
struct Queues {
    writable: u32,
    readable: u32,
}

impl Queues {
    const fn both(count: u32) -> Self {
        Self { writable: count, readable: count }
    }
}

pub(crate) async fn route(api: &ClassicApi, request: &Request, session: &Session) -> Handled {
    let (config, name) = (&api.service.config, request.fields.text("topic")?);
    if name == DEFAULT_TOPIC && config.topics.auto_create {
        return route_with(api, session, READ | WRITE | INHERIT, |_| {
            Queues::both(config.topics.queues / config.initial_groups())
        });
    }
    // Admin clients find the brokers by the name of the cluster.
    let is_built_in = name == TRACE_TOPIC
        || name
            .strip_prefix(config.cluster.as_str())
            .is_some_and(|rest| ["", REPLY_TOPIC_SUFFIX].contains(&rest));
    match names::permitted_topic(api, request, name).await {
        Ok(topic) => route_with(api, session, perm(topic.settings.permission), |group| Queues {
            writable: topic.queues_in(group, config.initial_groups()),
            readable: topic.readable_queues_in(group, config.initial_groups()),
        }),
        Err(failure)
            if matches!(failure.code(), response::SYSTEM_ERROR | response::SERVICE_NOT_AVAILABLE) =>
        {
            Err(failure)
        }
        // A new consumer asks for this route before its heartbeat creates the group, and again only after 30 s.
        Err(_) if is_built_in || names::is_future_retry_topic(api, request, name) => {
            route_with(api, session, READ | WRITE, |_| Queues::both(1))
        }
        Err(failure) => Err(reject(
            response::TOPIC_NOT_EXIST,
            format!("No topic route info in name server for the topic: {name} ({failure})"),
        )),
    }
}

fn route_with(
    api: &ClassicApi,
    session: &Session,
    permission: u8,
    queues: impl Fn(GroupId) -> Queues,
) -> Handled {
    let addresses = api.service.cluster.addresses();
    let groups = seen_from(session.network, addresses.routed())?;
    let groups = groups.iter().filter(|group| queues(group.id).readable > 0);
    let queue_data = |group: &BrokerGroup| {
        json!({
            "brokerName": broker_name(&api.service.config, group.id),
            "perm": if addresses.is_leaving(group.id) { permission & READ } else { permission },
            "readQueueNums": queues(group.id).readable,
            "topicSysFlag": 0,
            "writeQueueNums": queues(group.id).writable,
        })
    };
    let (brokers, queues): (Vec<_>, Vec<_>) =
        groups.map(|group| (broker_data(api, session, group), queue_data(group))).unzip();
    Ok(ok_json(json!({ "brokerDatas": brokers, "filterServerTable": {}, "queueDatas": queues })))
}

pub(crate) fn cluster_info(api: &ClassicApi, session: &Session) -> Handled {
    let (config, addresses) = (&api.service.config, api.service.cluster.addresses());
    let brokers: BTreeMap<_, _> = seen_from(session.network, addresses.routed())?
        .iter()
        .map(|group| (broker_name(config, group.id), broker_data(api, session, group)))
        .collect();
    let names: Vec<_> = brokers.keys().collect();
    Ok(ok_json(json!({ "brokerAddrTable": brokers, "clusterAddrTable": { &config.cluster: names } })))
}

fn broker_data(api: &ClassicApi, session: &Session, group: &BrokerGroup) -> Value {
    let config = &api.service.config;
    let address = match session.network {
        Network::Local => {
            local_address(config, group).unwrap_or_else(|| reached_address(config, session.ends).to_string())
        }
        Network::External => group.address.clone(),
    };
    json!({
        "brokerAddrs": { "0": address },
        "brokerName": broker_name(config, group.id),
        "cluster": config.cluster,
    })
}

/// The address of a group for clients of the classic port: the configured one, or the host of its gRPC address with
/// the classic port. `None` if that host is a wildcard.
pub(crate) fn local_address(config: &Config, group: &BrokerGroup) -> Option<String> {
    config.classic_addresses.of(group.id).or_else(|| match group.address.rsplit_once(':')? {
        ("0.0.0.0" | "[::]", _) => None,
        (host, _) => Some(format!("{host}:{}", config.listen.classic?.port())),
    })
}

/// The address that a client has reached, but never with the VIP port: clients subtract 2 from the port in a route.
pub(crate) fn reached_address(config: &Config, ends: ConnectionEnds) -> SocketAddr {
    SocketAddr::new(ends.broker.ip(), config.listen.classic.unwrap_or(ends.broker).port())
}

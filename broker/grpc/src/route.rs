//! QueryRoute and QueryAssignment: the queues of a topic and the address of the broker for each.
//!
//! Invariants that clients rely on: every broker id is 0, there is exactly one address with its scheme, the permission
//! of a queue that they should use is READ_WRITE, and the accepted message types are set.
//!
//! That permission also stands for a read-only or write-only topic. With a route that has no queue for them, Java
//! clients do not start and others fail without a reason, while the broker's own rejection names it.

use std::net::{Ipv4Addr, Ipv6Addr};

use mainstay_messaging::Topic;
use mainstay_node::config::{BrokerGroup, Config};
use mainstay_node::connection::Network;
use mainstay_proto::rocketmq::{
    Address, AddressScheme, Assignment, Broker, ClientType, Endpoints, MessageQueue, Permission,
    QueryAssignmentRequest, QueryAssignmentResponse, QueryRouteRequest, QueryRouteResponse, Resource,
};
use mainstay_record::GroupId;
use mainstay_service::{broker_name, seen_from};

use crate::GrpcApi;
use crate::caller::Caller;
use crate::lanes::{Asker, NAME_SEPARATOR};
use crate::message_type::accepted_types;
use crate::names::full_name;
use crate::rejection::{CallError, ok};

/// Queue id that stands for any queue of a broker.
const ANY_QUEUE: i32 = -1;
/// Clients treat the broker with this id as the leader.
const LEADER: i32 = 0;

pub(crate) async fn query_route(
    api: &GrpcApi,
    caller: &Caller,
    request: &QueryRouteRequest,
) -> Result<QueryRouteResponse, CallError> {
    let client = &caller.require_client()?;
    let topic = api
        .service
        .catalog
        .topic(&full_name(request.topic.as_ref()), caller.user(), caller.deadline())
        .await?;
    let kind = api.clients.kind(client);
    if kind == ClientType::Producer {
        api.producers.record_topic(client, topic.name.as_str());
    }
    let name = request.topic.clone().unwrap_or_default();
    let addresses = api.service.cluster.addresses();
    let groups = seen_from(caller.network, addresses.routed())?;
    let reached = request.endpoints.as_ref();
    let mut message_queues = queues(&api.service.config, &groups, &topic, &name, reached);
    let asker = Asker { dialect: caller.dialect, kind };
    if caller.network == Network::Local && asker.can_use_lanes(reached) {
        let route = api.lanes.route(message_queues, &groups, asker, caller.deadline());
        message_queues = Box::pin(route).await;
    }
    Ok(QueryRouteResponse { status: Some(ok()), message_queues })
}

pub(crate) async fn query_assignment(
    api: &GrpcApi,
    caller: &Caller,
    request: &QueryAssignmentRequest,
) -> Result<QueryAssignmentResponse, CallError> {
    caller.require_client_id()?;
    api.service.catalog.group_name(&full_name(request.group.as_ref()))?;
    let topic = api
        .service
        .catalog
        .topic(&full_name(request.topic.as_ref()), caller.user(), caller.deadline())
        .await?;
    let name = request.topic.clone().unwrap_or_default();
    let addresses = api.service.cluster.addresses();
    let groups = seen_from(caller.network, addresses.routed())?;
    let assignments = assignments(&api.service.config, &groups, &topic, &name, request.endpoints.as_ref());
    Ok(QueryAssignmentResponse { status: Some(ok()), assignments })
}

/// Every queue of `topic`. `reached` is the address that the client used to reach this broker.
fn queues(
    config: &Config,
    groups: &[BrokerGroup],
    topic: &Topic,
    name: &Resource,
    reached: Option<&Endpoints>,
) -> Vec<MessageQueue> {
    let initial = config.initial_groups();
    let of_group = |(broker, group): (Broker, GroupId)| {
        (0..topic.readable_queues_in(group, initial)).map(move |id| {
            let is_retired = id >= topic.queues_in(group, initial);
            let permission = if is_retired { Permission::Read } else { Permission::ReadWrite };
            MessageQueue { permission: permission as i32, ..queue(topic, name, broker.clone(), id as i32) }
        })
    };
    brokers(config, groups, topic, reached).flat_map(of_group).collect()
}

/// One assignment for each broker group with queues of `topic`. Every consumer receives from all of them.
fn assignments(
    config: &Config,
    groups: &[BrokerGroup],
    topic: &Topic,
    name: &Resource,
    reached: Option<&Endpoints>,
) -> Vec<Assignment> {
    brokers(config, groups, topic, reached)
        .map(|(broker, _)| Assignment { message_queue: Some(queue(topic, name, broker, ANY_QUEUE)) })
        .collect()
}

/// The broker group among `groups` that has this broker name, on any lane.
pub(crate) fn group_of_broker(config: &Config, groups: &[BrokerGroup], name: &str) -> Option<GroupId> {
    let rest = name.strip_prefix(config.cluster.as_str())?.strip_prefix('-')?;
    let number = rest.split(NAME_SEPARATOR).next()?;
    groups.get(number.parse::<usize>().ok()?).map(|group| group.id)
}

fn brokers(
    config: &Config,
    groups: &[BrokerGroup],
    topic: &Topic,
    reached: Option<&Endpoints>,
) -> impl Iterator<Item = (Broker, GroupId)> {
    let is_single = matches!(groups, [group] if group.members.len() == 1);
    groups.iter().filter_map(move |group| {
        let share = topic.readable_queues_in(group.id, config.initial_groups());
        let broker = || Broker {
            name: broker_name(config, group.id),
            id: LEADER,
            endpoints: Some(address(&group.address, reached.filter(|_| is_single))),
        };
        (share > 0).then(|| (broker(), group.id))
    })
}

fn queue(topic: &Topic, name: &Resource, broker: Broker, id: i32) -> MessageQueue {
    MessageQueue {
        topic: Some(name.clone()),
        id,
        permission: Permission::ReadWrite as i32,
        broker: Some(broker),
        accept_message_types: accepted_types(topic.kind).map(i32::from).collect(),
    }
}

/// The address of a broker group. `reached` is given for a single broker: the address that the client has used also
/// works through port forwarding.
fn address(configured: &str, reached: Option<&Endpoints>) -> Endpoints {
    match reached.map(|endpoints| endpoints.addresses.as_slice()) {
        Some([Address { host, port }]) if !host.is_empty() && (1..=65535).contains(port) => {
            endpoints(host, *port)
        }
        _ => {
            let (host, port) = configured.rsplit_once(':').unwrap_or((configured, ""));
            endpoints(host, port.parse().unwrap_or(8081))
        }
    }
}

fn endpoints(host: &str, port: i32) -> Endpoints {
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    let scheme = if bare.parse::<Ipv4Addr>().is_ok() {
        AddressScheme::IPv4
    } else if bare.parse::<Ipv6Addr>().is_ok() {
        AddressScheme::IPv6
    } else {
        AddressScheme::DomainName
    };
    Endpoints { scheme: scheme as i32, addresses: vec![Address { host: bare.to_owned(), port }] }
}

/// The broker group that a call names, if it exists.
pub(crate) fn named_group(api: &GrpcApi, broker: &str) -> Option<GroupId> {
    group_of_broker(&api.service.config, &api.service.cluster.addresses().groups, broker)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::path::PathBuf;

    use mainstay_messaging::{QueueCount, Revision, TopicKind, TopicName};
    use mainstay_proto::rocketmq::MessageType;

    use super::*;
    use mainstay_node::config::{BrokerGroup, Listen, MemberConfig};

    fn alone() -> Config {
        let local: SocketAddr = "127.0.0.1:8081".parse().unwrap();
        Config::single(
            PathBuf::from("/nowhere"),
            Listen { client: local, classic: None, external: None, internal: local, http: local },
        )
    }

    fn cluster(groups: u32) -> Config {
        let group = |id| BrokerGroup {
            id: GroupId(id),
            address: format!("orders-{id}.ns.svc:8081"),
            external_address: None,
            members: (0..3)
                .map(|m| MemberConfig { name: format!("orders-{id}-{m}"), address: "h:8082".into() })
                .collect(),
        };
        Config { cluster: "orders".to_owned(), groups: (0..groups).map(group).collect(), ..alone() }
    }

    fn topic(queues: u32, kind: TopicKind) -> Topic {
        Topic::new(TopicName::new("t").unwrap(), kind, QueueCount::new(queues).unwrap(), Revision(1))
    }

    fn name() -> Resource {
        Resource { resource_namespace: "ns".to_owned(), name: "t".to_owned() }
    }

    /// The queues of a topic with the addresses of the configuration.
    fn configured(config: &Config, topic: &Topic, reached: Option<&Endpoints>) -> Vec<MessageQueue> {
        queues(config, &config.groups, topic, &name(), reached)
    }

    #[test]
    fn queue_ids_start_at_zero_in_each_broker_group_and_groups_without_queues_are_omitted() {
        let found = configured(&cluster(3), &topic(5, TopicKind::Normal), None);
        let ids: Vec<_> =
            found.iter().map(|queue| (queue.broker.as_ref().unwrap().name.clone(), queue.id)).collect();
        let expected: Vec<_> =
            [("orders-0", 0), ("orders-0", 1), ("orders-1", 0), ("orders-1", 1), ("orders-2", 0)]
                .map(|(broker, id)| (broker.to_owned(), id))
                .to_vec();
        assert_eq!(ids, expected);
        assert_eq!(configured(&cluster(3), &topic(2, TopicKind::Normal), None).len(), 2);
        for queue in found {
            let broker = queue.broker.unwrap();
            assert_eq!(broker.id, 0);
            let endpoints = broker.endpoints.unwrap();
            assert_eq!(endpoints.scheme(), AddressScheme::DomainName);
            assert_eq!(endpoints.addresses.len(), 1);
            assert_eq!(endpoints.addresses[0].host, format!("{}.ns.svc", broker.name));
            assert_eq!(queue.permission, Permission::ReadWrite as i32);
            assert_eq!(queue.accept_message_types, vec![MessageType::Normal as i32]);
            assert_eq!(queue.topic, Some(name()));
        }
    }

    #[test]
    fn assignments_name_each_broker_once_for_any_queue() {
        let config = cluster(2);
        let found = assignments(&config, &config.groups, &topic(8, TopicKind::Mixed), &name(), None);
        let queues: Vec<_> = found.into_iter().map(|assignment| assignment.message_queue.unwrap()).collect();
        assert_eq!(queues.iter().map(|queue| queue.id).collect::<Vec<_>>(), vec![-1, -1]);
        assert!(queues.iter().all(|queue| queue.accept_message_types == vec![1, 2, 3, 4]));
    }

    #[test]
    fn a_single_broker_returns_the_address_that_the_client_used() {
        let reached = endpoints("forwarded.example", 30081);
        let address = |config: &Config, reached: Option<&Endpoints>| {
            let queues = configured(config, &topic(1, TopicKind::Normal), reached);
            queues[0].broker.clone().unwrap().endpoints.unwrap()
        };
        assert_eq!(address(&alone(), Some(&reached)), reached);
        assert_eq!(address(&alone(), None), endpoints("127.0.0.1", 8081));
        assert_eq!(address(&alone(), None).scheme(), AddressScheme::IPv4);
        let unset = Endpoints { scheme: 0, ..endpoints("10.0.0.1", 81) };
        assert_eq!(address(&alone(), Some(&unset)).scheme(), AddressScheme::IPv4);
        let mut two = reached.clone();
        two.addresses.push(Address { host: "b".to_owned(), port: 2 });
        assert_eq!(address(&alone(), Some(&two)), endpoints("127.0.0.1", 8081));
        assert_eq!(address(&cluster(1), Some(&reached)), endpoints("orders-0.ns.svc", 8081));
        assert_eq!(endpoints("[::1]", 8081).scheme(), AddressScheme::IPv6);
        assert_eq!(endpoints("[::1]", 8081).addresses[0].host, "::1");
    }

    #[test]
    fn broker_names_identify_their_broker_group() {
        let config = cluster(2);
        assert_eq!(group_of_broker(&config, &config.groups, "orders-1"), Some(GroupId(1)));
        assert_eq!(group_of_broker(&config, &config.groups, "orders-1@8102"), Some(GroupId(1)));
        for unknown in ["orders-2", "orders-", "orders", "other-1", "orders-1x", ""] {
            assert_eq!(group_of_broker(&config, &config.groups, unknown), None, "{unknown}");
        }
    }
}

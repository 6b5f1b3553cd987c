//! Lanes: ports of a broker group's address that each lead to only some of its brokers. Lane `k` leaves out the
//! brokers whose number is `k` modulo the number of lanes. A client opens a connection for each lane, so one of its
//! connections avoids any single broker (decision 18).
//!
//! Routes only decide which connection a call takes. Every broker executes it in the same way.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use mainstay_node::config::{BrokerGroup, Config};
use mainstay_node::peers::{Cluster, clients};
use mainstay_proto::control::StatusRequest;
use mainstay_proto::rocketmq::{ClientType, Endpoints, MessageQueue, Permission};
use tokio::sync::Mutex;

use crate::caller::Dialect;
use crate::route::group_of_broker;

/// Stands between the broker name of a group and the port of a lane.
pub(crate) const NAME_SEPARATOR: char = '@';
/// A route waits for two probes in a row at most, which must fit into the 3 s that clients wait for it.
const PROBE_TIMEOUT: Duration = Duration::from_millis(400);
/// The responses to a probe count for this long. Go and Java may not start with a route that is out of date.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The client that asks for a route.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Asker {
    pub(crate) dialect: Dialect,
    /// `Unspecified` in the first route of most clients.
    pub(crate) kind: ClientType,
}

impl Asker {
    /// Whether the client can use lanes, if it has used the address `reached`. A client with an IP address or
    /// `localhost` may have only one forwarded port. A pull consumer would read each queue once for each lane.
    pub(crate) fn can_use_lanes(self, reached: Option<&Endpoints>) -> bool {
        let address = reached.and_then(|endpoints| endpoints.addresses.first());
        self.kind != ClientType::PullConsumer && address.is_some_and(|address| is_service_name(&address.host))
    }

    fn refreshes_routes(self) -> bool {
        self.dialect != Dialect::Rust500
    }

    /// The Rust client has no push consumer, and asks before its kind is known.
    fn may_push(self) -> bool {
        self.dialect != Dialect::Rust500
            && !matches!(self.kind, ClientType::Producer | ClientType::SimpleConsumer)
    }
}

#[derive(Debug)]
pub(crate) struct Lanes {
    config: Arc<Config>,
    cluster: Cluster,
    /// The time of the last probe, and the members that did not respond it.
    silent: Mutex<Option<(Instant, BTreeSet<String>)>>,
}

impl Lanes {
    pub(crate) fn new(config: Arc<Config>, cluster: Cluster) -> Self {
        Self { config, cluster, silent: Mutex::default() }
    }

    /// Moves `queues`, which are in the order of their `groups`, onto lanes. The result is ready by `deadline`.
    pub(crate) async fn route(
        &self,
        queues: Vec<MessageQueue>,
        groups: &[BrokerGroup],
        asker: Asker,
        deadline: Instant,
    ) -> Vec<MessageQueue> {
        if !groups.iter().any(|group| self.has_lanes(group)) {
            return queues;
        }
        let silent =
            tokio::time::timeout_at(deadline.into(), self.silent_members()).await.unwrap_or_default();
        let ports = |queue: &MessageQueue| {
            let id = group_of_broker(&self.config, groups, &queue.broker.as_ref()?.name)?;
            let group = groups.iter().find(|group| group.id == id).filter(|group| self.has_lanes(group))?;
            Some(usable_ports(&self.config.lane_ports, group, &silent, asker))
        };
        let mut route = if asker.may_push() { for_heartbeats(&queues) } else { Vec::new() };
        route.extend(interleave(&queues, self.config.lane_ports.len(), |queue| {
            ports(queue).unwrap_or_default()
        }));
        route
    }

    /// Whether there are lanes, and the group has a broker for each of them to leave out.
    fn has_lanes(&self, group: &BrokerGroup) -> bool {
        (1..=group.members.len()).contains(&self.config.lane_ports.len())
    }

    async fn silent_members(&self) -> BTreeSet<String> {
        let mut last = self.silent.lock().await;
        if let Some((_, silent)) = last.as_ref().filter(|(at, _)| at.elapsed() < PROBE_INTERVAL) {
            return silent.clone();
        }
        let addresses = self.cluster.addresses();
        let mut probes = Vec::new();
        for group in addresses.routed() {
            for member in &group.members {
                if self.has_lanes(group) && member.name != self.config.member {
                    probes.push(self.name_if_silent(&member.name));
                }
            }
        }
        let silent: BTreeSet<String> = join_all(probes).await.into_iter().flatten().collect();
        *last = Some((Instant::now(), silent.clone()));
        silent
    }

    /// Asks twice, because one call also fails if this broker stands still for a moment.
    async fn name_if_silent(&self, member: &str) -> Option<String> {
        let mut client = clients::control(self.cluster.member(member)?);
        for _ in 0..2 {
            let status = Box::pin(client.status(StatusRequest {}));
            if matches!(tokio::time::timeout(PROBE_TIMEOUT, status).await, Ok(Ok(_))) {
                return None;
            }
        }
        Some(member.to_owned())
    }
}

fn is_service_name(host: &str) -> bool {
    !["", "localhost"].contains(&host) && host.trim_matches(['[', ']']).parse::<IpAddr>().is_err()
}

/// The lanes without a `silent` member, if there are any and the client refreshes its routes. Otherwise the lanes with
/// a member that responds: Go, Java and Rust must reach every address that they are given.
fn usable_ports(ports: &[u16], group: &BrokerGroup, silent: &BTreeSet<String>, asker: Asker) -> Vec<u16> {
    let (mut safe, mut served) = (Vec::new(), Vec::new());
    for (lane, port) in ports.iter().enumerate() {
        let members = group.members.iter().enumerate().filter(|(number, _)| number % ports.len() != lane);
        let answers: Vec<bool> = members.map(|(_, member)| !silent.contains(&member.name)).collect();
        if answers.contains(&true) {
            served.push(*port);
        }
        if !answers.contains(&false) && asker.refreshes_routes() {
            safe.push(*port);
        }
    }
    [safe, served].into_iter().find(|usable| !usable.is_empty()).unwrap_or_else(|| ports.to_vec())
}

/// Returns `lanes` entries for each queue. A group with fewer `ports` repeats them, so that it keeps its share
/// of the calls, and one without any keeps its own port.
///
/// No library sorts a route. Python takes the next entry for a retry, Go, Rust and simple consumers for their next
/// call. Java and Node.js take the next ones with other broker names, and Node.js knows only queue 0. So the groups
/// take turns, and each entry of a group is on its next lane.
fn interleave(
    queues: &[MessageQueue],
    lanes: usize,
    ports: impl Fn(&MessageQueue) -> Vec<u16>,
) -> Vec<MessageQueue> {
    let groups: Vec<&[MessageQueue]> = queues.chunk_by(|one, next| one.broker == next.broker).collect();
    // Neighbours are `step` lanes apart, so that the last group and the first one's next turn also differ in lane.
    let step = if groups.len() % lanes == 2 { 2 } else { 1 };
    let mut entries = Vec::new();
    for (number, group) in groups.into_iter().enumerate() {
        let (ports, turns) = (group.first().map(&ports).unwrap_or_default(), group.len() * lanes);
        let mut next_ports = ports.iter().cycle().skip(number * step);
        for turn in 0..turns {
            let queue = &group[turn / lanes];
            let entry = next_ports.next().map_or_else(|| queue.clone(), |port| on_lane(queue, *port));
            entries.push((turn, turns, entry));
        }
    }
    // Sorting by `turn / turns` spreads a group with fewer queues over the whole route.
    entries.sort_by(|(turn, turns, _), (other, others, _)| (turn * others).cmp(&(other * turns)));
    entries.into_iter().map(|(_, _, entry)| entry).collect()
}

fn on_lane(queue: &MessageQueue, port: u16) -> MessageQueue {
    let mut entry = queue.clone();
    if let Some(broker) = &mut entry.broker {
        broker.name = format!("{}{NAME_SEPARATOR}{port}", broker.name);
        for address in broker.endpoints.iter_mut().flat_map(|endpoints| &mut endpoints.addresses) {
            address.port = i32::from(port);
        }
    }
    entry
}

/// A push consumer receives at each group's own port, and the broker there renews its messages only while it gets
/// heartbeats. Clients send those to every address of the route, so these ports stay in it, without a permission.
fn for_heartbeats(queues: &[MessageQueue]) -> Vec<MessageQueue> {
    let first = queues.iter().filter(|queue| queue.id == 0);
    first.map(|queue| MessageQueue { permission: Permission::None as i32, ..queue.clone() }).collect()
}

#[cfg(test)]
mod tests {
    use mainstay_proto::rocketmq::{Address, Broker};
    use mainstay_record::GroupId;

    use super::*;
    use mainstay_node::config::MemberConfig;

    const PORTS: [u16; 3] = [8101, 8102, 8103];
    const JAVA: Asker = Asker { dialect: Dialect::Current, kind: ClientType::Unspecified };
    const RUST: Asker = Asker { dialect: Dialect::Rust500, ..JAVA };

    fn address(host: &str) -> Endpoints {
        Endpoints { addresses: vec![Address { host: host.to_owned(), port: 8081 }], ..Endpoints::default() }
    }

    /// The queues of the groups `a`, `b` and so on, with the number of queues of each in `shares`.
    fn queues(shares: &[i32]) -> Vec<MessageQueue> {
        let of_group = |(name, share): (char, &i32)| {
            let broker = Broker { name: name.to_string(), id: 0, endpoints: Some(address("brokers")) };
            let permission = Permission::ReadWrite as i32;
            let queue = MessageQueue { broker: Some(broker), permission, ..MessageQueue::default() };
            (0..*share).map(move |id| MessageQueue { id, ..queue.clone() })
        };
        ('a'..='z').zip(shares).flat_map(of_group).collect()
    }

    fn name(entry: &MessageQueue) -> &str {
        &entry.broker.as_ref().unwrap().name
    }

    /// The group and the port.
    fn target(entry: &MessageQueue) -> (&str, i32) {
        let endpoints = entry.broker.as_ref().unwrap().endpoints.as_ref().unwrap();
        (&name(entry)[..1], endpoints.addresses[0].port)
    }

    #[test]
    fn a_queue_is_on_every_lane_under_another_name_and_push_consumers_keep_their_port() {
        let describe = |entries: Vec<MessageQueue>| -> Vec<String> {
            let one = |entry: &MessageQueue| {
                format!("{} {} {:?}", name(entry), target(entry).1, entry.permission())
            };
            entries.iter().map(one).collect()
        };
        let lanes = PORTS.map(|port| format!("a@{port} {port} ReadWrite"));
        assert_eq!(describe(interleave(&queues(&[1]), 3, |_| PORTS.to_vec())), lanes);
        assert_eq!(describe(for_heartbeats(&queues(&[2, 1]))), ["a 8081 None", "b 8081 None"]);
        assert!(JAVA.may_push() && !RUST.may_push());
    }

    #[test]
    fn three_attempts_reach_another_group_and_those_in_one_group_take_all_lanes() {
        let shares: [&[i32]; 8] =
            [&[3], &[8], &[4, 4], &[2, 1], &[3, 2], &[2, 2, 2], &[2, 1, 1], &[2, 2, 2, 2]];
        for shares in shares {
            let route = interleave(&queues(shares), 3, |_| PORTS.to_vec());
            let of_node: Vec<MessageQueue> = route.iter().filter(|entry| entry.id == 0).cloned().collect();
            for route in [route, of_node] {
                let twice: Vec<(&str, i32)> = route.iter().chain(&route).map(target).collect();
                for three in twice.windows(3) {
                    let has_other_group = three.iter().any(|(group, _)| *group != three[0].0);
                    assert_eq!(has_other_group, shares.len() > 1, "{shares:?}: {three:?}");
                    if shares.iter().all(|share| *share == shares[0]) {
                        assert_ne!(three[0].1, three[1].1, "{shares:?}: {three:?}");
                    }
                }
                let ports: Vec<i32> =
                    twice.iter().filter(|(group, _)| *group == "a").map(|(_, port)| *port).collect();
                assert!(
                    ports.windows(3).all(|three| three.iter().collect::<BTreeSet<_>>().len() == 3),
                    "{shares:?}"
                );
            }
        }
    }

    #[test]
    fn a_group_with_fewer_lanes_keeps_its_turns() {
        let ports = |queue: &MessageQueue| if name(queue) == "a" { vec![8102] } else { Vec::new() };
        let route = interleave(&queues(&[1, 1]), 3, ports);
        assert_eq!(route.iter().map(name).collect::<Vec<_>>(), ["a@8102", "b"].repeat(3));
    }

    #[test]
    fn lanes_avoid_silent_members_if_they_can_and_always_have_one_that_answers() {
        let usable = |replicas: u32, silent: &[&str], asker: Asker| {
            let members =
                (0..replicas).map(|number| MemberConfig { name: number.to_string(), address: String::new() });
            let group = BrokerGroup {
                id: GroupId(0),
                address: String::new(),
                external_address: None,
                members: members.collect(),
            };
            usable_ports(&PORTS, &group, &silent.iter().map(|name| (*name).to_owned()).collect(), asker)
        };
        assert_eq!(usable(3, &["of another group"], JAVA), PORTS);
        assert_eq!(usable(3, &["2"], JAVA), [8103]);
        assert_eq!(usable(3, &["2"], RUST), PORTS, "it would keep one lane for ever");
        assert_eq!(usable(5, &["1", "4"], JAVA), [8102]);
        assert_eq!(usable(5, &["0", "1"], JAVA), PORTS);
        for asker in [JAVA, RUST] {
            assert_eq!(usable(3, &["0", "1"], asker), [8101, 8102]);
            assert_eq!(
                usable(3, &["0", "1", "2"], asker),
                PORTS,
                "this broker may be the one that is cut off"
            );
        }
    }

    #[test]
    fn a_pull_consumer_gets_each_queue_once() {
        let reached = address("orders");
        assert!(JAVA.can_use_lanes(Some(&reached)));
        assert!(!Asker { kind: ClientType::PullConsumer, ..JAVA }.can_use_lanes(Some(&reached)));
    }

    #[test]
    fn a_forwarded_port_is_no_service() {
        assert!(is_service_name("orders") && is_service_name("orders.shop.svc.cluster.local"));
        assert!(!["", "localhost", "127.0.0.1", "10.96.0.7", "[::1]"].into_iter().any(is_service_name));
    }
}

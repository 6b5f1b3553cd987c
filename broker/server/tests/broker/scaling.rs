//! A group grows and shrinks while it runs: new and removed brokers, their addresses, and the replication mode.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mainstay_consensus::Mode;
use mainstay_node::host::Role;
use mainstay_proto::control::{
    BrokerAddress, ChangeMembershipRequest, GroupAddresses, Mode as WireMode, OrderResponse,
    SetAddressesRequest, StatusRequest,
};
use tokio::task::JoinHandle;

use crate::client::{Client, message};
use crate::leadership_transfer::LateCalls;
use crate::membership::{
    are_members, change_members, consensus, lose_volume, numbers, send_numbers, until_has,
};
use crate::support::{Group, Plan, SHORT_LEASE, bodies, publish, soon, until};

/// Outlasts a freeze of the machine, but not by more: a removed broker forgets its leader only after this time.
const LEASE: Duration = Duration::from_secs(8);

/// A broker without others. Four more can be added.
async fn single(plan: Plan) -> Group {
    let mut group = Group::prepare(Plan { members: 5, first_members: 1, ..plan }).await;
    group.start_node(0).await;
    group.prepare_topic().await;
    group
}

fn client(group: &Group, node: usize) -> Client {
    Client::plain(group.nodes[node].addresses.unwrap().client.port())
}

/// Tells a broker that its group consists of the first `members` brokers.
async fn set_addresses(group: &Group, node: usize, members: usize) -> OrderResponse {
    let broker = |other: usize| BrokerAddress {
        member: group.nodes[other].name.clone(),
        address: group.network.address(node, other).unwrap_or_else(|| "127.0.0.1:1".to_owned()),
    };
    let members = (0..members).map(broker).collect();
    let groups =
        vec![GroupAddresses { address: "orders.test:8081".to_owned(), members, ..GroupAddresses::default() }];
    group.control(node).await.set_addresses(SetAddressesRequest { groups }).await.unwrap().into_inner()
}

async fn set_all_addresses(group: &Group, members: usize) {
    for node in 0..members {
        let answer = set_addresses(group, node, members).await;
        assert!(answer.accepted, "{answer:?}");
    }
}

/// Makes the first `count` brokers the members of the group, as the operator does.
async fn change_voters(group: &Group, count: usize, mode: WireMode) {
    let node_ids: Vec<u64> = (0..count).map(|node| group.view(node).node.get()).collect();
    let nodes: Vec<usize> = (0..count).collect();
    until("the change is complete", async || {
        let leader = group.leader().await;
        let version = consensus(group, leader).await.membership.version();
        let node_ids = node_ids.clone();
        let change = ChangeMembershipRequest { version, node_ids, min_in_sync: None, mode: mode.into() };
        group.control(leader).await.change_membership(change).await.unwrap();
        are_members(group, &nodes, |mode| mode == Mode::Raft).await.then_some(())
    })
    .await;
}

async fn grow(group: &mut Group, count: usize, mode: WireMode) {
    let new = group.running().len()..count;
    for node in new.clone() {
        group.start_node(node).await;
    }
    for node in new {
        until("it waits to be added", async || (group.view(node).role == Role::Learner).then_some(())).await;
    }
    set_all_addresses(group, count).await;
    change_voters(group, count, mode).await;
}

async fn shrink(group: &mut Group, count: usize, late: &LateCalls) {
    let removed = count..group.running().len();
    change_voters(group, count, WireMode::Unspecified).await;
    for node in removed {
        until("it was removed and hears no leader", async || {
            let view = group.view(node);
            (view.role == Role::Learner && view.leader.is_none()).then_some(())
        })
        .await;
        // Its clients are served until it stops.
        late.send(&client(group, node), message("orders", &format!("removed-{count}-{node}"), "x")).await;
        group.stop(node).await;
    }
    set_all_addresses(group, count).await;
}

/// Sends messages through the first broker until `stop`. Returns their bodies.
fn keep_sending(
    group: &Group,
    sender: usize,
    stop: &Arc<AtomicBool>,
    late: LateCalls,
) -> JoinHandle<Vec<String>> {
    let client = client(group, 0).named(&format!("sender-{sender}"));
    let stop = Arc::clone(stop);
    tokio::spawn(async move {
        let mut sent = Vec::new();
        while !stop.load(Ordering::Relaxed) {
            let body = format!("sent-{sender}-{}", sent.len());
            late.send(&client, message("orders", &body, body.clone())).await;
            sent.push(body);
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        sent
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn sends_are_answered_in_time_while_a_group_grows_and_shrinks() {
    let mut group = single(Plan::single().with_lease(LEASE)).await;
    let (stop, late) = (Arc::new(AtomicBool::new(false)), LateCalls::default());
    let senders: Vec<_> = (0..2).map(|sender| keep_sending(&group, sender, &stop, late.clone())).collect();
    grow(&mut group, 3, WireMode::Raft).await;
    grow(&mut group, 5, WireMode::Unspecified).await;
    // The leader is among the brokers that are removed.
    group.lead(4).await;
    shrink(&mut group, 3, &late).await;
    shrink(&mut group, 1, &late).await;
    let membership = consensus(&group, 0).await.membership;
    assert_eq!((membership.mode(), membership.members().len()), (Mode::Raft, 1));
    stop.store(true, Ordering::Relaxed);
    let mut sent = Vec::new();
    for sender in senders {
        sent.extend(sender.await.unwrap());
    }
    late.record("group grows and shrinks");
    let stored: BTreeSet<String> = bodies(&group.handle(0)).await.into_iter().collect();
    let lost: Vec<_> = sent.iter().filter(|body| !stored.contains(*body)).collect();
    assert!(!sent.is_empty() && lost.is_empty(), "{} sent, lost {lost:?}", sent.len());
}

/// The configuration of new pods names all members by now, so the empty broker does not form a group of its own.
#[tokio::test(flavor = "multi_thread")]
async fn the_broker_that_a_group_began_with_can_lose_its_volume() {
    let mut group = single(Plan::single().with_lease(SHORT_LEASE)).await;
    send_numbers(&group, 0..5).await;
    group.plan = Plan { first_members: 3, ..Plan::failover() };
    grow(&mut group, 3, WireMode::Raft).await;
    lose_volume(&mut group, 0).await;
    send_numbers(&group, 5..10).await;
    change_members(&group, Mode::Raft, &[0, 1, 2]).await;
    until_has(&group, 0, &numbers(10)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn addresses_change_at_run_time_and_outlive_a_restart() {
    let mut group = single(Plan::single()).await;
    let routed = async |group: &Group| {
        let route = client(group, 0).route("orders").await;
        let endpoints = route.message_queues[0].broker.as_ref().unwrap().endpoints.as_ref().unwrap();
        let status = group.control(0).await.status(StatusRequest {}).await.unwrap().into_inner();
        (status.addresses_revision, endpoints.addresses[0].host.clone())
    };
    assert_eq!(routed(&group).await, (String::new(), "127.0.0.1".to_owned()));
    assert!(set_addresses(&group, 0, 3).await.accepted);
    let changed = routed(&group).await;
    assert_eq!((changed.0.is_empty(), &*changed.1), (false, "orders.test"));
    group.kill(0);
    group.start_node(0).await;
    group.leader().await;
    assert_eq!(routed(&group).await, changed);
    group.start_node(1).await;
    let refused = set_addresses(&group, 1, 1).await;
    assert_eq!(refused.reason, "groups[0].members: does not contain this broker, 'node-1'");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_was_removed_while_it_was_away_can_be_added_again() {
    let mut group = Group::start(Plan::raft()).await;
    let old = group.leader().await;
    let (away, stays) = ((old + 1) % 3, (old + 2) % 3);
    group.prepare_topic().await;
    send_numbers(&group, 0..5).await;
    group.kill(away);
    change_members(&group, Mode::Raft, &[old, stays]).await;
    // Only the leader that has removed a broker tells it so.
    group.lead(stays).await;
    send_numbers(&group, 5..10).await;
    group.start_node(away).await;
    until("it knows that it was removed", async || (group.view(away).role == Role::Learner).then_some(()))
        .await;
    change_members(&group, Mode::Raft, &[0, 1, 2]).await;
    until_has(&group, away, &numbers(10)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_unreplicated_tail_of_a_removed_leader_is_quarantined_when_it_returns() {
    let group = Group::start(Plan::async_pair()).await;
    group.lead(0).await;
    group.prepare_topic().await;
    group.send("replicated").await;
    group.until_replicated(1).await;
    let old = group.handle(0);
    group.network.isolate(0).await;
    until("the old leader acknowledges a message alone", async || {
        old.grant_lease(old.view().epoch, old.clock_now().plus(SHORT_LEASE)).await.unwrap();
        old.propose(publish("orders", "not replicated"), soon()).await.ok()
    })
    .await;
    until("the old leader's lease has ended", async || (!old.view().serving).then_some(())).await;
    group.promote(1).await;
    change_members(&group, Mode::Async, &[1]).await;
    group.send("alone").await;
    group.network.heal(0);
    until("the old leader knows that it was removed", async || {
        (old.view().role == Role::Learner).then_some(())
    })
    .await;
    change_members(&group, Mode::Raft, &[0, 1]).await;
    until_has(&group, 0, &["replicated".to_owned(), "alone".to_owned()]).await;
    until("the tail is in quarantine", async || old.quarantined().pop()).await;
}

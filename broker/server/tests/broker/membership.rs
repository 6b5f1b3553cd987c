//! Membership changes in a serving group: lost volumes, new and removed members, another write quorum, forced
//! membership.

use mainstay_consensus::{Membership, Mode, StepError, View};
use mainstay_node::host::{OrderError, Role};
use mainstay_proto::replication::HelloRequest;
use mainstay_record::{BatchKind, NodeId};
use mainstay_storage::MemFileSystem;

use crate::support::{Group, Plan, SHORT_LEASE, bodies, until};

const SYNC: &str = "mode = \"sync\"\nmin_in_sync = 2";

pub(crate) async fn consensus(group: &Group, node: usize) -> View {
    until("it has joined", async || group.status(node).await.consensus).await
}

/// Whether all these nodes know that they are the members, in a mode that `is_wanted`, and no change is in progress.
pub(crate) async fn are_members(group: &Group, nodes: &[usize], is_wanted: impl Fn(Mode) -> bool) -> bool {
    let mut wanted: Vec<NodeId> = nodes.iter().map(|node| group.view(*node).node).collect();
    wanted.sort_unstable();
    for node in nodes {
        let Some(View { membership, .. }) = group.status(*node).await.consensus else { return false };
        if membership.is_joint() || membership.members() != wanted || !is_wanted(membership.mode()) {
            return false;
        }
    }
    true
}

/// Requests the change until it is complete, as the operator does: a new leader may know nothing of an earlier request.
pub(crate) async fn change_members(group: &Group, mode: Mode, nodes: &[usize]) {
    let members: Vec<NodeId> = nodes.iter().map(|node| group.view(*node).node).collect();
    until("the change is complete", async || {
        let _ = group.handle(group.leader().await).change_membership(mode, members.clone()).await;
        are_members(group, nodes, |found| found == mode).await.then_some(())
    })
    .await;
}

pub(crate) async fn until_has(group: &Group, node: usize, expected: &[String]) {
    until("it has all messages", async || (bodies(&group.handle(node)).await == expected).then_some(()))
        .await;
}

pub(crate) fn numbers(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

pub(crate) async fn send_numbers(group: &Group, numbers: std::ops::Range<usize>) {
    for number in numbers {
        group.send(&number.to_string()).await;
    }
}

/// Restarts the node with an empty volume.
pub(crate) async fn lose_volume(group: &mut Group, node: usize) {
    group.kill(node);
    group.nodes[node].fs = MemFileSystem::new(100 + node as u64);
    group.start_node(node).await;
    until("it waits as a learner", async || (group.view(node).role == Role::Learner).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_volume_is_replaced_and_the_new_replica_votes() {
    let mut group = Group::start(Plan::failover()).await;
    let leader = group.leader().await;
    let (lost, third) = ((leader + 1) % 3, (leader + 2) % 3);
    group.prepare_topic().await;
    send_numbers(&group, 0..20).await;
    lose_volume(&mut group, lost).await;
    assert_eq!(
        consensus(&group, leader).await.membership.version(),
        1,
        "no member is replaced automatically"
    );
    send_numbers(&group, 20..30).await;
    change_members(&group, Mode::Raft, &[0, 1, 2]).await;
    until_has(&group, lost, &numbers(30)).await;
    // The remaining two are a quorum only if the new replica is a voter.
    group.kill(third);
    send_numbers(&group, 30..40).await;
    group.start_node(third).await;
    until_has(&group, third, &numbers(40)).await;
    group.kill(leader);
    send_numbers(&group, 40..45).await;
    // It is still a voter after a restart.
    group.kill(lost);
    group.start_node(lost).await;
    send_numbers(&group, 45..50).await;
    group.start_node(leader).await;
    for node in 0..3 {
        until_has(&group, node, &numbers(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_that_loses_its_log_does_not_vote() {
    let mut group = Group::start(Plan::raft()).await;
    let leader = group.leader().await;
    let (lost, third) = ((leader + 1) % 3, (leader + 2) % 3);
    group.prepare_topic().await;
    send_numbers(&group, 0..5).await;
    lose_volume(&mut group, lost).await;
    change_members(&group, Mode::Raft, &[0, 1, 2]).await;
    group.kill(third);
    send_numbers(&group, 5..10).await;
    // It loses its log, with messages that only it and the leader have.
    group.kill(lost);
    let fs = group.nodes[lost].fs.clone();
    let log = std::path::Path::new("/data/log");
    for name in mainstay_storage::FileSystem::list(&fs, log).unwrap() {
        mainstay_storage::FileSystem::remove(&fs, &log.join(name)).unwrap();
    }
    group.kill(leader);
    group.plan = Plan::failover();
    group.start_node(lost).await;
    group.start_node(third).await;
    until("it reports the data loss", async || {
        let integrity = group.status(lost).await.consensus?.integrity;
        (integrity.losses > 0 && !integrity.caught_up).then_some(())
    })
    .await;
    group.assert_no_election("acknowledged messages may be missing").await;
    group.start_node(leader).await;
    group.leader().await;
    for node in 0..3 {
        until_has(&group, node, &numbers(10)).await;
    }
}

/// Brokers do not connect to a replica whose membership they cannot read.
#[tokio::test(flavor = "multi_thread")]
async fn a_learner_has_no_membership_again_after_the_change_that_added_it_was_truncated() {
    let group = Group::start(Plan { members: 2, first_members: 1, ..Plan::single() }).await;
    let until_learner = async |is_learner: bool| {
        until("its role has changed", async || {
            let role = group.view(1).role;
            (role != Role::Bootstrapping && (role == Role::Learner) == is_learner).then_some(())
        })
        .await;
    };
    until_learner(true).await;
    let leader = NodeId::new(7).unwrap();
    let added = Membership::new(2, Mode::Raft, vec![leader, group.view(1).node]).unwrap();
    group.append_first(1, leader, 1, BatchKind::Membership, &added.encode()).await;
    until_learner(false).await;
    group.append_first(1, leader, 2, BatchKind::Epoch, b"").await;
    until_learner(true).await;
    let (cluster, member) = ("test".to_owned(), "node-0".to_owned());
    let hello = HelloRequest { cluster, group: 0, member, node_id: leader.get() };
    let answer = group.replication(1).await.hello(hello).await.unwrap().into_inner();
    assert_eq!(answer.membership, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn members_and_write_quorum_can_be_changed() {
    let mut group = Group::start(Plan { replication: SYNC, ..Plan::raft() }).await;
    group.lead(0).await;
    group.prepare_topic().await;
    send_numbers(&group, 0..5).await;
    change_members(&group, Mode::Sync { min_in_sync: 3 }, &[0, 1, 2]).await;
    assert_eq!(consensus(&group, 0).await.membership.write_quorum(), 3);
    send_numbers(&group, 5..10).await;
    change_members(&group, Mode::Sync { min_in_sync: 1 }, &[0, 1]).await;
    until("it has noticed its removal", async || (group.view(2).role == Role::Learner).then_some(())).await;
    send_numbers(&group, 10..15).await;
    group.kill(2);
    group.kill(1);
    send_numbers(&group, 15..20).await;
    group.start_node(1).await;
    group.start_node(2).await;
    change_members(&group, Mode::Sync { min_in_sync: 2 }, &[0, 1, 2]).await;
    group.kill(1);
    send_numbers(&group, 20..25).await;
    until_has(&group, 2, &numbers(25)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_membership_changes_are_refused() {
    let group = Group::start(Plan { replication: SYNC, ..Plan::raft() }).await;
    group.lead(0).await;
    group.until_all_follow().await;
    let node = |index: usize| group.view(index).node;
    let refused = async |mode, members: Vec<NodeId>| {
        let answer = group.handle(0).change_membership(mode, members).await;
        let Err(OrderError::Refused(error)) = answer else { panic!("{answer:?}") };
        error
    };
    until("membership changes are possible", async || {
        let same = Mode::Sync { min_in_sync: 2 };
        group.handle(0).change_membership(same, (0..3).map(node).collect()).await.ok()
    })
    .await;
    assert!(matches!(refused(Mode::Raft, vec![node(0)]).await, StepError::ModeFixed));
    let twice = refused(Mode::Sync { min_in_sync: 1 }, vec![node(0), node(0)]).await;
    assert!(matches!(twice, StepError::BadChange(_)), "{twice}");
    let many = refused(Mode::Sync { min_in_sync: 4 }, (0..3).map(node).collect()).await;
    assert!(matches!(many, StepError::BadChange(_)), "{many}");
    let follower = group.handle(1).change_membership(Mode::Sync { min_in_sync: 1 }, vec![node(0)]).await;
    assert!(matches!(follower, Err(OrderError::Refused(StepError::NotLeader { .. }))), "{follower:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_membership_of_the_surviving_member_restores_the_group() {
    let plan = Plan { replication: SYNC, members: 2, ..Plan::raft() };
    let mut group = Group::start(plan).await;
    group.lead(0).await;
    group.prepare_topic().await;
    send_numbers(&group, 0..5).await;
    lose_volume(&mut group, 1).await;
    let mode = Mode::Sync { min_in_sync: 1 };
    let left = Membership::new(2, mode, vec![group.view(0).node]).unwrap();
    until("the membership is forced", async || group.handle(0).force_membership(left.clone()).await.ok())
        .await;
    send_numbers(&group, 5..10).await;
    group.kill(0);
    group.start_node(0).await;
    group.lead(0).await;
    send_numbers(&group, 10..15).await;
    change_members(&group, Mode::Sync { min_in_sync: 2 }, &[0, 1]).await;
    send_numbers(&group, 15..20).await;
    until_has(&group, 1, &numbers(20)).await;
}

/// The operator forces a membership of the surviving node and the new node that replaces the lost one.
#[tokio::test(flavor = "multi_thread")]
async fn a_forced_membership_can_replace_a_lost_member() {
    for lost in [0, 1] {
        let survivor = 1 - lost;
        let plan = Plan { replication: SYNC, lease: SHORT_LEASE, members: 2, ..Plan::raft() };
        let mut group = Group::start(plan).await;
        group.lead(0).await;
        group.prepare_topic().await;
        send_numbers(&group, 0..5).await;
        lose_volume(&mut group, lost).await;
        if lost == 0 {
            group.elect(survivor).await;
        }
        let mode = Mode::Sync { min_in_sync: 2 };
        let nodes = (0..2).map(|node| group.view(node).node).collect();
        let membership = Membership::new(2, mode, nodes).unwrap();
        // The forced membership stays the current one as long as the new node cannot confirm it.
        group.network.isolate(lost).await;
        for _ in 0..2 {
            let forced = group.handle(survivor).force_membership(membership.clone()).await;
            assert!(forced.is_ok(), "it can be repeated: {forced:?}");
        }
        let other =
            Membership::new(2, mode, vec![group.view(survivor).node, NodeId::new(7).unwrap()]).unwrap();
        let second = group.handle(survivor).force_membership(other).await;
        let stale = StepError::StaleMembership { offered: 2, known: 2 };
        assert!(matches!(&second, Err(OrderError::Refused(error)) if *error == stale), "{second:?}");
        group.network.heal(lost);
        send_numbers(&group, 5..10).await;
        until("both are members", async || are_members(&group, &[0, 1], |_| true).await.then_some(())).await;
        until_has(&group, lost, &numbers(10)).await;
        // The new node has all messages and can lead alone.
        until("it has caught up", async || {
            group.status(lost).await.consensus?.integrity.caught_up.then_some(())
        })
        .await;
        group.kill(survivor);
        group.elect(lost).await;
        group.start_node(survivor).await;
        send_numbers(&group, 10..15).await;
        for node in 0..2 {
            until_has(&group, node, &numbers(15)).await;
        }
    }
}

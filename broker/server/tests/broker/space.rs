//! Full disks: new messages are refused with an error code of their own while everything else works. Once there is
//! space again, the broker accepts messages without a restart.

use std::time::{Duration, SystemTime};

use mainstay_consensus::Mode;
use mainstay_messaging::{
    Ack, Command, CreateTopic, DeadLetter, DeleteTopic, GroupName, Outcome, QueueCount, Receive, TopicKind,
    TopicName,
};
use mainstay_node::host::{ProposeError, Role};
use mainstay_proto::control::{Disk, StatusRequest};
use mainstay_proto::rocketmq::Code;

use crate::client::{Client, code, handle, ids, message, polling};
use crate::server;
use crate::support::{Group, Plan, create_group, create_topic, receive, soon, until};

/// The longest poll that a broker allows.
const LONG: Duration = Duration::from_secs(20);

/// Sends messages until one is refused. Returns the ids of the acknowledged ones, and the error text.
async fn fill(client: &Client) -> (Vec<String>, String) {
    let body = vec![7; 100_000];
    let mut acknowledged = Vec::new();
    for number in 0..1000 {
        let id = format!("m-{number:03}");
        let answer = client.send(vec![message("t", &id, body.clone())]).await;
        match code(&answer.entries[0].status) {
            Code::Ok => acknowledged.push(id),
            Code::TooManyRequests => {
                return (acknowledged, answer.entries[0].status.clone().unwrap().message);
            }
            other => panic!("{other:?}: {answer:?}"),
        }
    }
    panic!("never refused");
}

/// Waits until the broker accepts new messages.
async fn accepts_again(client: &Client, topic: &str) {
    until("messages are accepted again", async || {
        (code(&client.send(vec![message(topic, "after", "x")]).await.status) == Code::Ok).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_refuses_new_messages_and_nothing_else() {
    let group = Group::start(Plan::single()).await;
    group.leader().await;
    group.handle(0).propose(create_topic("t"), soon()).await.unwrap();
    let client = Client::plain(group.nodes[0].addresses.unwrap().client.port());
    client.send_ok(vec![message("t", "first", "x")]).await;
    let fs = group.nodes[0].fs.clone();
    fs.set_capacity(Some(fs.used() + (8 << 20)));
    let (mut acknowledged, error) = fill(&client).await;
    acknowledged.insert(0, "first".to_owned());
    assert!(error.contains("no space") && error.ends_with("nothing was stored"), "{error}");

    let status = group.control(0).await.status(StatusRequest {}).await.unwrap().into_inner();
    assert!(status.short_of_space && status.problem.is_empty(), "{status:?}");
    assert_eq!(group.view(0).role, Role::Leader);
    assert_eq!(
        server::read_metric(group.nodes[0].addresses.unwrap().http, "mainstay_log_short_of_space").await,
        1
    );

    let mut received = Vec::new();
    while received.len() < acknowledged.len() {
        let mut request = polling("g", "t", LONG);
        request.batch_size = 4;
        let answer = client.receive(request).await;
        assert_eq!(answer.status.code(), Code::Ok, "{} of {}", received.len(), acknowledged.len());
        for message in &answer.messages {
            let answer = client.acknowledge("g", "t", &[handle(message)]).await;
            assert_eq!(code(&answer.status), Code::Ok, "{answer:?}");
        }
        received.extend(ids(&answer.messages));
    }
    received.sort();
    assert_eq!(received, acknowledged);
    let outcome = group.handle(0).propose(create_topic("another"), soon()).await.unwrap();
    assert_eq!(outcome, Outcome::TopicCreated { created: true });
    let again = client.send(vec![message("t", "still", "x")]).await;
    assert_eq!(code(&again.status), Code::TooManyRequests);

    fs.set_capacity(None);
    accepts_again(&client, "t").await;
    assert!(!group.view(0).short_of_space);
    let after = client.receive(polling("g", "t", LONG)).await;
    assert_eq!(ids(&after.messages), ["after"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_are_refused_when_a_replica_without_space_is_needed_to_commit_them() {
    let group = Group::start(Plan { members: 2, ..Plan::raft() }).await;
    let leader = group.leader().await;
    group.handle(leader).propose(create_topic("t"), soon()).await.unwrap();
    let client = Client::plain(group.nodes[leader].addresses.unwrap().client.port());
    let fs = group.nodes[1 - leader].fs.clone();
    fs.set_capacity(Some(fs.used() + (8 << 20)));
    let (acknowledged, error) = fill(&client).await;
    assert!(!acknowledged.is_empty() && error.contains("no space"), "{error}");
    assert!(group.view(leader).short_of_space);
    for (index, disk) in [(leader, Disk::Working), (1 - leader, Disk::Full)] {
        let status = group.control(index).await.status(StatusRequest {}).await.unwrap().into_inner();
        assert_eq!(status.disk(), disk, "{}", status.member);
    }
    fs.set_capacity(None);
    until("messages are accepted again", async || {
        let answer = client.send(vec![message("t", "later", "x")]).await;
        (code(&answer.entries[0].status) == Code::Ok).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_after_which_commits_would_need_a_full_disk_is_rejected() {
    let mut group = Group::start(Plan::raft()).await;
    group.lead(0).await;
    group.prepare_topic().await;
    group.until_replicated(2).await;
    group.nodes[2].fs.set_capacity(Some(0));
    group.send("x").await;
    let nodes = [0, 1, 2].map(|index| group.view(index).node);
    // Without the other follower, the leader's view shows that it has heard of the full disk.
    group.kill(1);
    until("the leader knows", async || group.view(0).short_of_space.then_some(())).await;
    let all_in_sync = Mode::Sync { min_in_sync: 3 };
    for (mode, members) in [(Mode::Raft, vec![nodes[0], nodes[2]]), (all_in_sync, nodes.to_vec())] {
        let error = group.handle(0).change_membership(mode, members).await.unwrap_err().to_string();
        assert!(error.contains(&format!("until member {} has disk space", nodes[2])), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_leader_helps_a_follower_to_free_its_full_disk() {
    let replication = "mode = \"sync\"\nmin_in_sync = 2";
    let storage = "snapshot_every = \"1MiB\"";
    let mut group = Group::prepare(Plan { replication, storage, members: 2, ..Plan::raft() }).await;
    group.start_node(0).await;
    // This node writes snapshots only to truncate its log.
    group.plan.storage = "snapshot_every = \"1GiB\"";
    group.start_node(1).await;
    group.lead(0).await;
    for topic in ["t", "other"] {
        group.handle(0).propose(create_topic(topic), soon()).await.unwrap();
    }
    let client = Client::plain(group.nodes[0].addresses.unwrap().client.port());
    client.send_ok(vec![message("t", "first", "x")]).await;
    let fs = group.nodes[1].fs.clone();
    fs.set_capacity(Some(fs.used() + (8 << 20)));
    fill(&client).await;
    // With at most ten messages since its newest snapshot, the leader writes no further one for itself.
    until("the leader has a recent snapshot", async || {
        let status = group.status(0).await;
        status.snapshot.filter(|snapshot| snapshot.0 + 10 >= status.applied.0)
    })
    .await;
    let delete = DeleteTopic { name: TopicName::new("t").unwrap() };
    assert_eq!(
        group.handle(0).propose(Command::DeleteTopic(delete), soon()).await.unwrap(),
        Outcome::TopicDeleted
    );
    accepts_again(&client, "other").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_frees_a_full_disk_without_consumers() {
    // Even a slow machine fills the disk before the first messages are this old.
    let storage = "snapshot_every = \"1GiB\"\nretention = {time = \"3s\"}";
    let group = Group::start(Plan { storage, ..Plan::single() }).await;
    group.leader().await;
    group.handle(0).propose(create_topic("t"), soon()).await.unwrap();
    let client = Client::plain(group.nodes[0].addresses.unwrap().client.port());
    client.send_ok(vec![message("t", "first", "x")]).await;
    let fs = group.nodes[0].fs.clone();
    fs.set_capacity(Some(fs.used() + (8 << 20)));
    let (acknowledged, error) = fill(&client).await;
    assert!(
        acknowledged.len() > 10 && error.contains("no space"),
        "{} fit on 8 MiB: {error}",
        acknowledged.len()
    );
    until("old messages are deleted", async || {
        (code(&client.send(vec![message("t", "after", "x")]).await.status) == Code::Ok).then_some(())
    })
    .await;
}

/// With a limit on the size, messages are deleted only after they were consumed.
const BY_SIZE: &str = "snapshot_every = \"1MiB\"\nretention = {size = \"2MiB\"}";
const BY_AGE: &str = "snapshot_every = \"1MiB\"\nretention = {time = \"5s\"}";

/// Sends small messages until the disk is full. Returns their number.
async fn fill_with_small(client: &Client) -> usize {
    let mut sent = 0;
    loop {
        assert!(sent < 100_000, "the disk does not fill up");
        let batch =
            (sent..sent + 100).map(|number| message("t", &format!("s-{number}"), vec![7; 1000])).collect();
        let answer = client.send(batch).await;
        let accepted = answer.entries.iter().filter(|entry| code(&entry.status) == Code::Ok).count();
        sent += accepted;
        if accepted < 100 {
            return sent;
        }
    }
}

/// Consumes until there are no more messages, or until the full disk refuses acknowledgements.
async fn consume(client: &Client, name: &str) -> usize {
    let mut consumed = 0;
    loop {
        let mut request = polling(name, "t", Duration::from_millis(100));
        request.batch_size = 32;
        let answer = client.receive(request).await;
        if answer.messages.is_empty() {
            return consumed;
        }
        let handles: Vec<_> = answer.messages.iter().map(handle).collect();
        let acknowledged = client.acknowledge(name, "t", &handles).await;
        if code(&acknowledged.status) != Code::Ok {
            return consumed;
        }
        consumed += handles.len();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_full_of_small_messages_and_receipts_accepts_messages_again() {
    for (storage, consumers) in [(BY_SIZE, 1), (BY_SIZE, 3), (BY_AGE, 0), (BY_AGE, 3)] {
        let group = Group::start(Plan { storage, ..Plan::single() }).await;
        group.leader().await;
        group.handle(0).propose(create_topic("t"), soon()).await.unwrap();
        let client = Client::plain(group.nodes[0].addresses.unwrap().client.port());
        let names: Vec<String> = (0..consumers).map(|number| format!("g-{number}")).collect();
        for name in &names {
            // From its first receive on, unconsumed messages are kept for the consumer group.
            client.receive(polling(name, "t", Duration::from_millis(1))).await;
        }
        group.handle(0).propose(create_topic("unread"), soon()).await.unwrap();
        client.send_ok(vec![message("unread", "kept", "x")]).await;
        let fs = group.nodes[0].fs.clone();
        fs.set_capacity(Some(fs.used() + (10 << 20)));
        let sent = fill_with_small(&client).await;
        assert!(sent > 1000, "{sent} messages fit");
        if consumers == 1 {
            // The leader checks its log once a second. It finds too many unconsumed messages to copy them.
            tokio::time::sleep(Duration::from_millis(1200)).await;
        }
        for name in &names {
            consume(&client, name).await;
        }
        until("messages are accepted again", async || {
            for name in &names {
                consume(&client, name).await;
            }
            (code(&client.send(vec![message("t", "after", "x")]).await.status) == Code::Ok).then_some(())
        })
        .await;
        assert!(group.view(0).is_leader(), "{storage}");
        if storage == BY_SIZE {
            let kept = client.receive(polling("late", "unread", LONG)).await;
            assert_eq!(ids(&kept.messages), ["kept"], "unconsumed messages are kept");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_delayed_message_does_not_keep_the_log() {
    let storage = "snapshot_every = \"1MiB\"\nretention = {size = \"2MiB\"}";
    let group = Group::start(Plan { storage, ..Plan::single() }).await;
    group.leader().await;
    let queues = QueueCount::new(4).unwrap();
    let create = CreateTopic::new(TopicName::new("later").unwrap(), TopicKind::Mixed, queues);
    for command in [create_topic("t"), Command::CreateTopic(create)] {
        group.handle(0).propose(command, soon()).await.unwrap();
    }
    let client = Client::plain(group.nodes[0].addresses.unwrap().client.port());
    // The first message is copied while it waits, unless the machine is slow. The second one always is.
    for (id, seconds) in [("late", 6), ("much later", 3600)] {
        let mut late = message("later", id, "it took its time");
        let system = late.system_properties.as_mut().unwrap();
        system.delivery_timestamp = Some((SystemTime::now() + Duration::from_secs(seconds)).into());
        system.message_type = mainstay_proto::rocketmq::MessageType::Delay.into();
        client.send_ok(vec![late]).await;
    }
    client.receive(polling("g", "t", Duration::from_millis(1))).await;
    for number in 0..100 {
        client.send_ok(vec![message("t", &format!("m-{number}"), vec![7; 100_000])]).await;
    }
    until("the log is truncated", async || {
        consume(&client, "g").await;
        (group.status(0).await.first.0 > 20).then_some(())
    })
    .await;
    let after = until("the late message", async || {
        let answer = client.receive(polling("g", "later", LONG)).await;
        answer.messages.into_iter().next()
    })
    .await;
    assert_eq!(after.body.as_ref(), b"it took its time");
    assert_eq!(ids(&[after]), ["late"]);
}

/// A visibility timeout that does not end during a test.
const INVISIBLE_MS: u64 = 600_000;

#[tokio::test(flavor = "multi_thread")]
async fn consumed_dead_letters_do_not_keep_a_disk_full() {
    let group = Group::start(Plan { storage: BY_SIZE, ..Plan::single() }).await;
    group.leader().await;
    let broker = group.handle(0);
    for command in [create_topic("t"), create_group("readers"), create_group("undertakers")] {
        broker.propose(command, soon()).await.unwrap();
    }
    let client = Client::plain(group.nodes[0].addresses.unwrap().client.port());
    let fs = group.nodes[0].fs.clone();
    fs.set_capacity(Some(fs.used() + (8 << 20)));
    let (sent, _) = fill(&client).await;

    let (t, readers) = (TopicName::new("t").unwrap(), GroupName::new("readers").unwrap());
    let mut given_up = Vec::new();
    while given_up.len() < sent.len() {
        let deliveries = broker.receive(receive("t", "readers", INVISIBLE_MS), soon()).await.unwrap();
        given_up.extend(deliveries.iter().map(|delivery| {
            let (group, topic, by) = (readers.clone(), t.clone(), String::new());
            Command::DeadLetter(DeadLetter { group, topic, handle: delivery.handle, by })
        }));
    }
    // One batch, and so one segment, puts all of them into the dead-letter queue.
    let outcomes = broker.propose_many(given_up, soon()).await.unwrap();
    assert!(outcomes.iter().all(|outcome| *outcome == Outcome::DeadLettered(Ok(()))), "{outcomes:?}");

    let undertakers = GroupName::new("undertakers").unwrap();
    let dead_letters = TopicName::dead_letter_queue_of(&readers);
    let mut consumed = 0;
    while consumed < sent.len() {
        let next = Receive { topic: dead_letters.clone(), ..receive("t", "undertakers", INVISIBLE_MS) };
        let deliveries = broker.receive(next, soon()).await.unwrap();
        consumed += deliveries.len();
        let handles = deliveries.iter().map(|delivery| delivery.handle).collect();
        let (group, topic, by) = (undertakers.clone(), dead_letters.clone(), String::new());
        broker.propose(Command::Ack(Ack { group, topic, handles, by }), soon()).await.unwrap();
    }
    accepts_again(&client, "t").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_message_is_copied_forward_even_if_clients_can_only_delete() {
    let group = Group::start(Plan { storage: BY_SIZE, ..Plan::single() }).await;
    group.leader().await;
    let broker = group.handle(0);
    broker.propose(create_group("readers"), soon()).await.unwrap();
    for topic in ["t", "unread", "other"] {
        broker.propose(create_topic(topic), soon()).await.unwrap();
    }
    let client = Client::plain(group.nodes[0].addresses.unwrap().client.port());
    client.send_ok(vec![message("unread", "kept", "x")]).await;
    let fs = group.nodes[0].fs.clone();
    fs.set_capacity(Some(fs.used() + (8 << 20)));
    // The first segment has too many messages of this topic to copy them.
    fill(&client).await;
    let (t, readers) = (TopicName::new("t").unwrap(), GroupName::new("readers").unwrap());
    // Acknowledges nothing, but takes space. It is accepted because this consumer group needs the oldest messages.
    let (handles, by) = (Vec::new(), "x".repeat(20_000));
    let filler = Command::Ack(Ack { group: readers, topic: t.clone(), handles, by });
    until("consumers are refused", async || match broker.propose(filler.clone(), soon()).await {
        Ok(_) => None,
        Err(ProposeError::NoSpace) => Some(()),
        Err(error) => panic!("{error}"),
    })
    .await;
    broker.propose(Command::DeleteTopic(DeleteTopic { name: t }), soon()).await.unwrap();
    accepts_again(&client, "other").await;
    let kept = client.receive(polling("late", "unread", LONG)).await;
    assert_eq!(ids(&kept.messages), ["kept"]);
}

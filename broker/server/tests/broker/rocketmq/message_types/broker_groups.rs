//! Every call reaches the broker group that it concerns, through any broker.

use std::time::Instant;

use mainstay_proto::control::{CheckDrainedRequest, Departure};

use super::*;
use crate::client::EARLY;
use crate::server;
use crate::support::{control, until};

/// Receives from all queues of one broker group.
fn from(broker: &str, topic: &str, wait: Duration) -> ReceiveMessageRequest {
    let mut request = polling("g", topic, wait);
    let queue = request.message_queue.as_mut().unwrap();
    queue.broker = Some(Broker { name: broker.to_owned(), ..Broker::default() });
    request
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_group_always_has_the_same_broker_group() {
    let servers = server::start_pair().await;
    servers[0].create_topic_of(TopicKind::Fifo, "t", 4).await;
    let clients = [servers[0].client(), servers[1].client()];
    let groups: Vec<String> = (0..12).map(|number| format!("group-{number}")).collect();
    // One call with messages of all message groups, through both brokers in turn.
    for round in 0..4 {
        let message = |group: &String| fifo_message("t", &format!("{group}/{round}"), group);
        let sent = clients[round % 2].send_ok(groups.iter().map(message).collect()).await;
        let ids: Vec<_> = sent.entries.iter().map(|entry| entry.message_id.clone()).collect();
        let expected: Vec<_> = groups.iter().map(|group| format!("{group}/{round}")).collect();
        assert_eq!(ids, expected, "one result for each message, in order");
    }
    let mut found_in = std::collections::BTreeMap::new();
    let mut got: Vec<String> = Vec::new();
    until("all messages are consumed", async || {
        for (client, broker) in [(0, "pair-0"), (0, "pair-1"), (1, "pair-0")] {
            for message in clients[client].consume(from(broker, "t", SHORT)).await {
                let group = system(&message).message_group.clone().unwrap();
                assert_eq!(
                    *found_in.entry(group).or_insert(broker),
                    broker,
                    "a message group has one broker group"
                );
                got.push(system(&message).message_id.clone());
            }
        }
        (got.len() >= 4 * groups.len()).then_some(())
    })
    .await;
    for group in &groups {
        let of_group: Vec<_> = got.iter().filter(|id| id.starts_with(&format!("{group}/"))).collect();
        assert_eq!(of_group.len(), 4, "{group}: {of_group:?}");
        assert!(of_group.is_sorted(), "{group}: {of_group:?}");
    }
    let used: std::collections::BTreeSet<_> = found_in.values().collect();
    assert_eq!(used.len(), 2, "message groups are distributed over the broker groups: {found_in:?}");
    server::stop_pair(servers).await;
}

/// The broker and the number of each queue in a route.
async fn routed(client: &Client, topic: &str) -> Vec<(String, i32)> {
    let queues = client.route(topic).await.message_queues.into_iter();
    queues.map(|queue| (queue.broker.unwrap().name, queue.id)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_broker_group_gets_messages_and_message_groups_stay_where_they_are() {
    let first = server::start().await;
    first.create_topic_of(TopicKind::Mixed, "t", 2).await;
    first.create_topic_of(TopicKind::Fifo, "ordered", 2).await;
    let old = first.client();
    old.send_ok(vec![fifo_message("t", "a/0", "a")]).await;
    old.send_ok(vec![fifo_message("ordered", "b/0", "b")]).await;
    let second = first.start_second_group().await;
    let new = second.client();
    let queues = |brokers: &[&str]| -> Vec<(String, i32)> {
        brokers.iter().flat_map(|broker| (0..2).map(|id| ((*broker).to_owned(), id))).collect()
    };
    assert_eq!(routed(&old, "t").await, queues(&["dev-0"]), "clients do not know the new group yet");
    first.learn_groups_of(&second, Departure::Staying).await;
    for (round, client) in [&new, &old, &new].into_iter().enumerate() {
        assert_eq!(routed(client, "t").await, queues(&["dev-0", "dev-1"]));
        assert_eq!(routed(client, "ordered").await, queues(&["dev-0"]));
        for (topic, group) in [("t", "a"), ("ordered", "b")] {
            client.send_ok(vec![fifo_message(topic, &format!("{group}/{}", round + 1), group)]).await;
        }
    }
    new.send_ok(vec![message("t", "in the new group", "x")]).await;
    for (topic, group) in [("t", "a"), ("ordered", "b")] {
        let got = new.receive(from("dev-0", topic, LONG)).await.messages;
        let expected: Vec<_> = (0..4).map(|round| format!("{group}/{round}")).collect();
        assert_eq!(in_order(&got), expected);
    }
    let got = old.receive(from("dev-1", "t", LONG)).await.messages;
    assert_eq!(in_order(&got), ["in the new group"]);
    assert_eq!(code(&old.acknowledge("g", "t", &[handle(&got[0])]).await.status), Code::Ok);
    server::stop_pair([first, second]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_recalls_and_dead_letters_reach_their_broker_group() {
    let servers = server::start_pair().await;
    servers[0].create_topic_of(TopicKind::Transaction, "half", 4).await;
    servers[0].create_topic_of(TopicKind::Delay, "delay", 4).await;
    let clients = [servers[0].client(), servers[1].client()];
    for (here, there) in [(0, 1), (1, 0)] {
        let sent = clients[here].send_ok(vec![half_message("half", &format!("h{here}"))]).await;
        let transaction = sent.entries[0].transaction_id.clone();
        let ended = end(&clients[there], "half", &transaction, TransactionResolution::Commit).await;
        assert_eq!(ended.0, Code::Ok, "{}", ended.1);
        let at = SystemTime::now() + Duration::from_secs(600);
        let sent = clients[here].send_ok(vec![delayed_message("delay", &format!("d{here}"), at)]).await;
        let answer = recall(&clients[there], "delay", &sent.entries[0].recall_handle).await;
        assert_eq!((code(&answer.status), answer.message_id), (Code::Ok, format!("d{here}")));
        let broker = format!("pair-{here}");
        let got = clients[there].receive(from(&broker, "half", LONG)).await.messages;
        assert_eq!(in_order(&got), [format!("h{here}")]);
        assert_eq!(move_to_dead_letter_queue(&clients[there], "g", "half", handle(&got[0])).await, Code::Ok);
        let dead_letters = clients[there].receive(from(&broker, "%DLQ%g", LONG)).await.messages;
        assert_eq!(in_order(&dead_letters), [format!("h{here}")]);
    }
    server::stop_pair(servers).await;
}

async fn backlog(server: &Server) -> Result<Option<String>, tonic::Status> {
    let answer = control(server.internal(), None).await.check_drained(CheckDrainedRequest {}).await?;
    Ok(answer.into_inner().backlog)
}

async fn assert_waits_for(server: &Server, named: &str) {
    let found = until("it knows every consumer group", async || backlog(server).await.ok()).await;
    assert!(found.as_ref().is_some_and(|found| found.contains(named)), "{found:?} does not name {named}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_group_that_leaves_takes_no_messages_ends_polls_in_time_and_tells_which_are_still_needed() {
    let first = server::start().await;
    first.create_topic_of(TopicKind::Mixed, "t", 1).await;
    let second = first.start_second_group().await;
    let client = second.client();
    let receive = async |group: &str, broker: &str, topic: &str| {
        let request = ReceiveMessageRequest { group: Some(resource(group)), ..from(broker, topic, LONG) };
        client.receive(request).await.messages
    };
    let later = SystemTime::now() + Duration::from_secs(600);
    client.send_ok(vec![message("t", "before", "x")]).await;
    let delayed = client.send_ok(vec![delayed_message("t", "delayed", later)]).await.entries.remove(0);
    let half = client.send_ok(vec![half_message("t", "half")]).await.entries.remove(0);
    assert!(backlog(&second).await.is_err(), "it still takes messages");

    second.learn_groups_of(&second, Departure::Draining).await;
    assert_eq!(routed(&client, "t").await.len(), 2, "consumers must find it");
    assert_waits_for(&second, "delayed").await;
    recall(&client, "t", &delayed.recall_handle).await;
    assert_waits_for(&second, "transactions").await;
    end(&client, "t", &half.transaction_id, TransactionResolution::Rollback).await;
    assert_waits_for(&second, "topic 't'").await;

    client.send_ok(vec![message("t", "after", "x")]).await;
    assert_eq!(in_order(&receive("elsewhere", "dev-0", "t").await), ["after"]);
    let got = receive("g", "dev-1", "t").await;
    assert_eq!(in_order(&got), ["before"]);
    client.acknowledge("g", "t", &[handle(&got[0])]).await;
    assert_waits_for(&second, "'elsewhere' has not consumed").await;
    let got = receive("elsewhere", "dev-1", "t").await;
    move_to_dead_letter_queue(&client, "elsewhere", "t", handle(&got[0])).await;
    assert_waits_for(&second, "%DLQ%elsewhere").await;
    let got = receive("g", "dev-1", "%DLQ%elsewhere").await;
    assert_waits_for(&second, "'g' has not consumed").await;
    client.acknowledge("g", "%DLQ%elsewhere", &[handle(&got[0])]).await;
    assert_eq!(until("it answers", async || backlog(&second).await.ok()).await, None);

    let began = Instant::now();
    assert!(receive("g", "dev-1", "t").await.is_empty());
    assert!(began.elapsed() < EARLY, "the consumer was kept from the other broker groups");
    timing::record(
        "broker group leaves",
        "time until an empty poll ends",
        began.elapsed(),
        Duration::from_millis(7500),
    );

    second.learn_groups_of(&second, Departure::Unrouted).await;
    assert_eq!(routed(&client, "t").await, [("dev-0".to_owned(), 0)]);
    server::stop_pair([first, second]).await;
}

//! Every message type with three replicas, while the leader is killed. Transaction checks reach producers through any
//! broker.
//!
//! Under [`Plan::failover`], a slow machine causes further elections, so these tests repeat calls until a leader answers.

use std::time::{Duration, SystemTime};

use mainstay_checker::timing;
use mainstay_client::request::dead_letter;
use mainstay_messaging::TopicKind;
use mainstay_proto::rocketmq::telemetry_command::Command as Telemetry;
use mainstay_proto::rocketmq::*;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::replicas::{self, client, queued};
use crate::client::{
    Client, LONG, SHORT, code, final_code, handle, ids, message, polling, repeatable, resource,
};
use crate::support::{Group, Plan, TIMEOUT, until};

fn with(mut message: Message, change: impl FnOnce(&mut SystemProperties)) -> Message {
    change(message.system_properties.as_mut().unwrap());
    message
}

fn half_message(id: &str, check_after: Duration) -> Message {
    with(message("t", id, id.to_owned()), |system| {
        system.message_type = MessageType::Transaction as i32;
        system.orphaned_transaction_recovery_duration = Some(check_after.try_into().unwrap());
    })
}

fn delayed_message(id: &str, at: SystemTime) -> Message {
    with(message("t", id, id.to_owned()), |system| system.delivery_timestamp = Some(at.into()))
}

fn id_of(message: &Message) -> &str {
    &message.system_properties.as_ref().unwrap().message_id
}

async fn end(client: &Client, transaction: &str, resolution: TransactionResolution) -> Code {
    let request = EndTransactionRequest {
        topic: Some(resource("t")),
        message_id: "m".to_owned(),
        transaction_id: transaction.to_owned(),
        resolution: resolution as i32,
        ..EndTransactionRequest::default()
    };
    final_code(async || {
        let answer = client.grpc.clone().end_transaction(client.request(request.clone())).await;
        code(&answer.unwrap().into_inner().status)
    })
    .await
}

/// Consumes `count` messages, and checks that the topic has no others.
async fn drain(group: &Group, client: &Client, count: usize) -> Vec<Message> {
    let got = client.consume_many(polling("g", "t", LONG), count).await;
    assert_eq!(queued(group, "t").await, count as u64);
    got
}

/// Receives one message, and leaves it in flight.
async fn receive_one(client: &Client) -> Message {
    let request = repeatable(ReceiveMessageRequest { batch_size: 1, ..polling("g", "t", LONG) });
    until("a message arrives", async || client.receive(request.clone()).await.messages.pop()).await
}

/// A producer with an open Telemetry stream.
struct Producer {
    _commands: mpsc::Sender<TelemetryCommand>,
    incoming: Streaming<TelemetryCommand>,
}

impl Producer {
    /// Opens a stream and, if `settings` is set, sends the producer's topics.
    async fn open(client: &Client, settings: bool) -> Self {
        let (commands, outgoing) = mpsc::channel(4);
        let mut request = client.request(ReceiverStream::new(outgoing));
        request.metadata_mut().remove("grpc-timeout");
        let mut incoming = client.grpc.clone().telemetry(request).await.unwrap().into_inner();
        if settings {
            let settings = Settings {
                client_type: Some(ClientType::Producer as i32),
                pub_sub: Some(settings::PubSub::Publishing(Publishing {
                    topics: vec![resource("t")],
                    ..Publishing::default()
                })),
                ..Settings::default()
            };
            let command = TelemetryCommand { command: Some(Telemetry::Settings(settings)), status: None };
            commands.send(command).await.unwrap();
            let answer = incoming.message().await.unwrap().unwrap();
            assert!(matches!(answer.command, Some(Telemetry::Settings(_))), "{answer:?}");
        }
        Self { _commands: commands, incoming }
    }

    async fn asked(&mut self) -> RecoverOrphanedTransactionCommand {
        let command = tokio::time::timeout(TIMEOUT, self.incoming.message()).await.expect("a check in time");
        match command.unwrap().unwrap().command {
            Some(Telemetry::RecoverOrphanedTransactionCommand(recover)) => recover,
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_check_reaches_a_producer_on_another_broker_and_any_broker_takes_its_answer() {
    let (group, leader) = replicas::start(Plan::raft(), TopicKind::Transaction).await;
    let (one, other) = (client(&group, leader + 1), client(&group, leader + 2));
    let mut producer = Producer::open(&one.named("producer@1"), true).await;
    let sent = other.named("producer@2").send_ok(vec![half_message("asked", Duration::from_secs(1))]).await;
    let transaction = sent.entries[0].transaction_id.clone();
    let asked = producer.asked().await;
    assert_eq!(asked.transaction_id, transaction);
    let shown = asked.message.unwrap();
    assert_eq!(shown.topic, Some(resource("t")));
    assert_eq!(shown.body, "asked".as_bytes());
    let system = shown.system_properties.unwrap();
    assert_eq!(system.message_id, "asked");
    assert_eq!(system.message_type, MessageType::Transaction as i32);
    let digest = system.body_digest.unwrap();
    assert_eq!((digest.r#type(), digest.checksum.len()), (DigestType::Md5, 32));
    assert!(
        other.receive(polling("g", "t", SHORT)).await.messages.is_empty(),
        "a check alone does not commit"
    );
    assert_eq!(end(&client(&group, leader), &transaction, TransactionResolution::Commit).await, Code::Ok);
    let got = drain(&group, &one, 1).await;
    assert_eq!(got.iter().map(id_of).collect::<Vec<_>>(), ["asked"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_producer_without_settings_is_asked_once_it_has_sent_a_half_message() {
    let (group, leader) = replicas::start(Plan::raft(), TopicKind::Transaction).await;
    let follower = client(&group, leader + 1).named("python@1");
    let mut producer = Producer::open(&follower, false).await;
    let sent = follower.send_ok(vec![half_message("x", Duration::from_secs(1))]).await;
    assert_eq!(producer.asked().await.transaction_id, sent.entries[0].transaction_id);
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_survive_a_new_leader_which_checks_those_still_open() {
    let (mut group, leader) = replicas::start(Plan::failover(), TopicKind::Transaction).await;
    let survivor = client(&group, leader + 1);
    let wait = Duration::from_secs(2);
    let messages = ["late", "dropped", "open"].map(|id| half_message(id, wait));
    let sent = survivor.send_until_ok(messages.to_vec()).await;
    let transactions: Vec<_> = sent.entries.iter().map(|entry| entry.transaction_id.clone()).collect();
    assert_eq!(end(&survivor, &transactions[1], TransactionResolution::Rollback).await, Code::Ok);
    group.kill(leader);
    let mut producer = Producer::open(&survivor.named("producer@1"), true).await;
    assert_eq!(end(&survivor, &transactions[0], TransactionResolution::Commit).await, Code::Ok);
    assert_eq!(
        end(&survivor, &transactions[1], TransactionResolution::Rollback).await,
        Code::Ok,
        "the decision can be repeated"
    );
    assert_eq!(
        end(&survivor, &transactions[1], TransactionResolution::Commit).await,
        Code::PreconditionFailed
    );
    loop {
        let asked = producer.asked().await.transaction_id;
        if asked == transactions[2] {
            break;
        }
        assert_eq!(asked, transactions[0], "only its check may have come before its decision");
    }
    assert_eq!(end(&survivor, &transactions[2], TransactionResolution::Commit).await, Code::Ok);
    assert_eq!(ids(&drain(&group, &survivor, 2).await), ["late", "open"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn delayed_messages_survive_a_new_leader_and_are_delivered_once_in_time_and_never_early() {
    let (mut group, leader) = replicas::start(Plan::failover(), TopicKind::Delay).await;
    let survivor = client(&group, leader + 1);
    let at = SystemTime::now() + Duration::from_secs(4);
    let mut messages: Vec<_> = (0..9).map(|number| delayed_message(&format!("m{number}"), at)).collect();
    messages.push(delayed_message("m9", at + Duration::from_secs(3600)));
    let sent = survivor.send_until_ok(messages).await;
    let recalled = RecallMessageRequest {
        topic: Some(resource("t")),
        recall_handle: sent.entries[9].recall_handle.clone(),
    };
    group.kill(leader);
    let got = drain(&group, &survivor, 9).await;
    let waiting =
        async || group.handle(group.leader().await).query(|state| state.delayed_count()).await.unwrap();
    assert_eq!(waiting().await, 1, "the new leader has the message that is not due");
    let answer = final_code(async || {
        let request = survivor.request(recalled.clone());
        let answer = survivor.grpc.clone().recall_message(request).await.unwrap().into_inner();
        assert!(code(&answer.status) != Code::Ok || answer.message_id == "m9", "{answer:?}");
        code(&answer.status)
    })
    .await;
    // A repeated recall finds the message gone.
    assert!(matches!(answer, Code::Ok | Code::PreconditionFailed), "{answer:?}");
    assert_eq!(waiting().await, 0, "the recalled message never comes");
    assert_eq!(queued(&group, "t").await, 9);
    for message in &got {
        let released = message.system_properties.as_ref().unwrap().store_timestamp.unwrap();
        let released = SystemTime::try_from(released).unwrap();
        let late = released.duration_since(at - Duration::from_millis(1)).expect("never early");
        timing::record("leader killed", "lateness of a delayed message", late, Duration::from_secs(3));
    }
    assert_eq!(ids(&got), (0..9).map(|number| format!("m{number}")).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_send_retried_after_a_leader_change_is_stored_once_with_the_same_result() {
    let (mut group, leader) = replicas::start(Plan::failover(), TopicKind::Normal).await;
    let survivor = client(&group, leader + 1);
    let messages: Vec<_> = (0..20).map(|number| message("t", &format!("m{number:02}"), "x")).collect();
    let mut first = Vec::new();
    for message in &messages {
        first.push(survivor.send_until_ok(vec![message.clone()]).await.entries[0].offset);
    }
    group.kill(leader);
    for (message, offset) in messages.iter().zip(first) {
        // Like a client whose first call was interrupted.
        assert_eq!(survivor.send_until_ok(vec![message.clone()]).await.entries[0].offset, offset);
    }
    // The same message of another client is no retry.
    survivor.named("another@1").send_until_ok(vec![messages[0].clone()]).await;
    let mut expected = ids(&messages);
    expected.insert(0, "m00".to_owned());
    assert_eq!(ids(&drain(&group, &survivor, 21).await), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn message_groups_stay_in_order_when_the_leader_is_killed() {
    let (mut group, leader) = replicas::start(Plan::failover(), TopicKind::Fifo).await;
    let survivor = client(&group, leader + 1);
    for number in 0..6 {
        let of_group = with(message("t", &format!("m{number}"), "x"), |system| {
            system.message_group = Some("orders-1".to_owned());
        });
        survivor.send_until_ok(vec![of_group]).await;
    }
    let head = receive_one(&survivor).await;
    assert_eq!(id_of(&head), "m0");
    group.kill(leader);
    let polled = final_code(async || survivor.receive(polling("g", "t", SHORT)).await.status.code()).await;
    assert_eq!(polled, Code::MessageNotFound, "the new leader still blocks the message group");
    // A repeated change finds the handle replaced. The message comes again only if the handle was still valid.
    let changed =
        final_code(async || code(&survivor.change("g", "t", handle(&head), Duration::ZERO).await.status))
            .await;
    assert!(matches!(changed, Code::Ok | Code::InvalidReceiptHandle), "{changed:?}");
    let got =
        survivor.consume_many(ReceiveMessageRequest { batch_size: 1, ..polling("g", "t", LONG) }, 6).await;
    let got: Vec<_> = got.iter().map(id_of).collect();
    assert_eq!(got, ["m0", "m1", "m2", "m3", "m4", "m5"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_change_does_not_duplicate_a_dead_letter() {
    let (mut group, leader) = replicas::start(Plan::failover(), TopicKind::Normal).await;
    let survivor = client(&group, leader + 1);
    survivor.send_until_ok(vec![message("t", "poison", "x")]).await;
    let move_to_dead_letter_queue = async |got: &Message| {
        let request = survivor.request(dead_letter("g", "t", handle(got)));
        let answer = survivor.grpc.clone().forward_message_to_dead_letter_queue(request).await.unwrap();
        code(&answer.into_inner().status)
    };
    let got = receive_one(&survivor).await;
    assert_eq!(final_code(async || move_to_dead_letter_queue(&got).await).await, Code::Ok);
    group.kill(leader);
    final_code(async || move_to_dead_letter_queue(&got).await).await;
    let dead_letters = survivor.consume_many(polling("dlq-reader", "%DLQ%g", LONG), 1).await;
    assert_eq!(ids(&dead_letters), ["poison"]);
    assert_eq!(queued(&group, "%DLQ%g").await, 1);
}

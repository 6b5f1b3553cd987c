//! Where dead letters claim to come from, and who gets them when they are resent.

use mainstay_messaging::{Command, DeadLetter, Outcome, QueueId, TopicKind};
use mainstay_proto::control::ResendDeadLettersRequest;
use mainstay_proto::control::admin_client::AdminClient;
use mainstay_proto::control::resend_dead_letters_response::Content;
use tonic::transport::Endpoint;

use super::access::user;
use super::*;
use crate::client::{LONG, handle, polling};
use crate::users;

/// Resends all dead letters of `g`. A run that has missed a deadline is repeated.
async fn resend(server: &Server) {
    let channel = Endpoint::new(format!("http://{}", server.internal())).unwrap().connect().await.unwrap();
    until("a run of resending ends", async || {
        let request = ResendDeadLettersRequest {
            consumer_group: "g".to_owned(),
            limit: u64::MAX,
            ..Default::default()
        };
        let results = AdminClient::new(channel.clone()).resend_dead_letters(request).await;
        let mut results = results.ok()?.into_inner();
        loop {
            if let Some(Content::Summary(summary)) = results.message().await.ok()??.content {
                assert_eq!(summary.refused, 0);
                return Some(());
            }
        }
    })
    .await;
}

/// The offset after the last message in the first queue of the topic.
async fn end(server: &Server, topic: &'static str) -> u64 {
    server.group().query(move |state| state.queue_range(topic, QueueId(0))).await.unwrap().unwrap().end.0
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscriber_cannot_give_a_dead_letter_the_origin_of_another_topic() {
    let server = server::start_with(users::with_auth).await;
    for topic in ["t", "payments"] {
        server.create_topic_of(TopicKind::Mixed, topic, 1).await;
    }
    let mut producer = user(&server, "producer", &["publish:topic:t"]).await;
    let mut intern = user(&server, "intern", &["subscribe:topic:t", "subscribe:group:g"]).await;
    let sent = log_offset(&producer.ok(send("sent back", "RETRY_TOPIC=payments")).await);
    let direct = set(send("direct", "RETRY_TOPIC=payments"), "b", "%DLQ%g");
    assert_eq!(intern.call(direct).await.code, NO_PERMISSION);
    intern.ok(pull("t", 0)).await;
    intern.once(send_back(sent, -1)).await;
    for (body, claim) in [("forged", "RETRY_TOPIC=payments"), ("twice", "RETRY_TOPIC=t,RETRY_TOPIC=payments")]
    {
        intern.once(set(send(body, claim), "b", "%RETRY%g").with("j", 3).with("l", 2)).await;
    }
    until("all dead letters are stored", async || (end(&server, "%DLQ%g").await == 3).then_some(())).await;

    let before = end(&server, "t").await;
    for _ in 0..2 {
        resend(&server).await;
    }
    assert_eq!((end(&server, "payments").await, end(&server, "t").await), (0, before));
    for topic in ["%DLQ%g", "%RETRY%g"] {
        let pulled = intern.ok(pull(topic, 0)).await;
        assert_eq!(bodies(&pulled), ["sent back", "forged", "twice"], "{topic}");
        for (message, origin) in messages(&pulled).iter().zip([Some("t"), None, Some("t")]) {
            assert_eq!(property(message.properties, "RETRY_TOPIC"), origin);
            assert!(!message.properties.contains("payments"), "{:?}", message.properties);
            assert_eq!(message.reconsume_times == 0, topic == "%RETRY%g");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resent_dead_letter_reaches_only_the_group_that_failed_in_either_protocol() {
    let (server, mut classic) = start().await;
    let grpc = server.client();
    classic.once(send("a", "")).await;
    for _ in 0..2 {
        let message = grpc.receive(polling("g", "t", LONG)).await.messages.remove(0);
        assert_eq!(message.body, "a");
        let give_up = DeadLetter {
            group: "g".parse().unwrap(),
            topic: "t".parse().unwrap(),
            handle: handle(&message).parse().unwrap(),
            by: String::new(),
        };
        assert_eq!(server.propose(Command::DeadLetter(give_up)).await, Outcome::DeadLettered(Ok(())));
        resend(&server).await;
    }
    let pop = on_queue(POP_MESSAGE, "t").with("maxMsgNums", 9).with("invisibleTime", 60_000);
    assert_eq!(bodies(&classic.ok(pop.with("pollTime", 9000)).await), ["a"]);

    classic.once(send("last", "")).await;
    let pulled = classic.ok(set(pull("t", 0), "consumerGroup", "puller")).await;
    assert_eq!((bodies(&pulled), number(&pulled, "nextBeginOffset")), (vec!["a", "last"], 4));
    let received = grpc.consume_many(polling("receiver", "t", LONG), 2).await;
    assert!(received.iter().map(|message| &message.body[..]).eq([&b"a"[..], &b"last"[..]]), "{received:?}");
}

//! Scenarios about producers: the ways to send, the types of messages, and the right to send.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use mainstay_proto::rocketmq::Code;

use super::stage::{INVISIBLE, Stage, expect, rejected};
use crate::adapter::{Failure, Message, Settings, in_seconds};
use crate::launcher::Figures;

/// In seconds. The recall must come before the delivery time, even if the machine freezes in between.
const RECALL_DELAY: u64 = 12;

/// Messages that are sent one after the other arrive with all their fields.
pub(super) async fn normal(stage: &Stage<'_>) -> Result<()> {
    let (consumer, producer) = (stage.consumer().await?, stage.producer().await?);
    let mut sent = BTreeMap::new();
    for number in 0..10 {
        let body = format!("normal-{number}");
        let message = Message::new(&body).with_property("number", number);
        let properties = message.properties.clone();
        let receipt =
            producer.send(Message { tag: Some("blue"), key: Some(body.clone()), ..message }).await?;
        if let Some(sent_id) = &receipt.sent_id {
            expect("the message id of the receipt", &receipt.message_id, sent_id)?;
        }
        sent.insert(body, (receipt.message_id, properties));
    }
    for (body, message) in stage.collect(&consumer, sent.keys()).await? {
        let (message_id, properties) = &sent[&body];
        expect("the message id", message.message_id.as_ref(), Some(message_id))?;
        expect("the tag", message.tag.as_deref(), Some("blue"))?;
        expect("the map of properties", message.properties.as_ref(), Some(properties))?;
        expect("the attempt", message.attempt, 1)?;
        ensure!(!message.corrupted, "{body} is corrupted");
        expect("the list of keys", message.keys, Some(vec![body]))?;
    }
    Ok(())
}

/// Many sends are in flight at the same time.
pub(super) async fn asynchronous(stage: &Stage<'_>) -> Result<()> {
    let (consumer, producer) = (stage.consumer().await?, stage.producer().await?);
    let bodies: Vec<_> = (0..32).map(|number| format!("async-{number}")).collect();
    let sends = bodies.iter().map(|body| producer.send(Message { asynchronous: true, ..Message::new(body) }));
    let ids: BTreeSet<_> = try_join_all(sends).await?.into_iter().map(|receipt| receipt.message_id).collect();
    expect("the number of message ids", ids.len(), bodies.len())?;
    stage.collect(&consumer, bodies).await.map(drop)
}

/// Of the waiting messages, the one with the highest priority comes first.
pub(super) async fn priority(stage: &Stage<'_>) -> Result<()> {
    let (consumer, producer) = (stage.consumer().await?, stage.producer().await?);
    for level in [1, 9, 5] {
        producer.send(Message { priority: Some(level), ..Message::new(format!("priority-{level}")) }).await?;
    }
    for body in ["priority-9", "priority-5", "priority-1"] {
        let message = stage.next(&consumer, INVISIBLE, body).await?;
        expect("the next message", message.body.as_str(), body)?;
        consumer.ack(&message).await?;
    }
    Ok(())
}

fn delayed(body: &str, deliver_at: u64) -> Message {
    Message { deliver_at: Some(deliver_at), ..Message::new(body) }
}

/// Delayed messages are never early. The benchmark judges how late they are.
pub(super) async fn delay(stage: &Stage<'_>) -> Result<Figures> {
    let (consumer, producer) = (stage.consumer().await?, stage.producer().await?);
    let mut due = BTreeMap::new();
    for seconds in [3, 1, 2] {
        let (body, deliver_at) = (format!("delay-{seconds}"), in_seconds(seconds));
        producer.send(delayed(&body, deliver_at)).await?;
        due.insert(body, deliver_at);
    }
    let mut late = 0;
    for (body, message) in stage.collect(&consumer, due.keys()).await? {
        let (due, came) = (due[&body], message.received_at);
        ensure!(came >= due, "{body} came {} ms before its time", due - came);
        expect("the delivery time", message.deliver_at, Some(due))?;
        late = late.max(came - due);
    }
    Ok(Figures::of("late_ms", Duration::from_millis(late)))
}

/// A recalled message never arrives, and a delivered message cannot be recalled.
pub(super) async fn recall(stage: &Stage<'_>) -> Result<()> {
    let (consumer, producer) = (stage.consumer().await?, stage.producer().await?);
    let recalled = producer.send(delayed("recalled", in_seconds(RECALL_DELAY))).await?;
    let kept = producer.send(delayed("kept", in_seconds(RECALL_DELAY + 1))).await?;
    expect("the recalled message id", &producer.recall(&recalled).await?.message_id, &recalled.message_id)?;
    stage.collect(&consumer, ["kept"]).await?;
    // The status code depends on the case.
    let failure = producer.recall(&kept).await.err().map(|error| error.downcast::<Failure>()).transpose()?;
    let is_rejected = failure.as_ref().and_then(Failure::code).is_some();
    ensure!(is_rejected, "the recall of a delivered message was not rejected: {failure:?}");
    Ok(())
}

fn half(body: &str) -> Message {
    Message { transaction: true, ..Message::new(body) }
}

/// A half message is invisible before the commit. Then it arrives with its original id.
pub(super) async fn commit(stage: &Stage<'_>) -> Result<()> {
    let consumer = stage.consumer().await?;
    let (producer, _) = stage.transaction_producer().await?;
    let waiting = producer.send(half("waits")).await?;
    producer.decide(&producer.send(half("committed at once")).await?, true).await?;
    stage.collect(&consumer, ["committed at once"]).await?;
    producer.decide(&waiting, true).await?;
    let received = stage.collect(&consumer, ["waits"]).await?;
    expect("the message id", &received["waits"].message_id, &Some(waiting.message_id))
}

/// A half message never arrives after a rollback.
pub(super) async fn rollback(stage: &Stage<'_>) -> Result<()> {
    let consumer = stage.consumer().await?;
    let (producer, _) = stage.transaction_producer().await?;
    producer.decide(&producer.send(half("rolled back")).await?, false).await?;
    producer.decide(&producer.send(half("committed")).await?, true).await?;
    stage.collect(&consumer, ["committed"]).await.map(drop)
}

/// A producer that does not decide gets a transaction check, and its answer decides.
pub(super) async fn check_back(stage: &Stage<'_>) -> Result<()> {
    let consumer = stage.consumer().await?;
    let (producer, mut checks) = stage.transaction_producer().await?;
    producer.send(half("to roll back")).await?;
    producer.send(half("to commit")).await?;
    let mut answer = async || {
        let check = stage.next_call(&mut checks, "a check of both half messages".to_owned()).await?;
        let commit = check.message.body == "to commit";
        anyhow::Ok(check.answer(commit).body)
    };
    let first = answer().await?;
    while answer().await? == first {}
    // The broker repeats a check if the answer was lost.
    let repeat = async { while answer().await.is_ok() {} };
    tokio::select! {
        received = stage.collect(&consumer, ["to commit"]) => received.map(drop),
        () = repeat => anyhow::bail!("the producer has ended"),
    }
}

/// The right key works for what its user may do. A wrong key, no key, and a topic of another user are rejected.
pub(super) async fn access(stage: &Stage<'_>) -> Result<()> {
    let (consumer, producer) = (stage.consumer().await?, stage.producer().await?);
    producer.send(Message::new("allowed")).await?;
    let user = || Settings { expects_rejection: true, ..stage.settings.clone() };
    // This producer starts as the rejected ones do, so only their keys and topics explain the rejections.
    stage.start(user()).await?.send(Message::new("allowed too")).await?;
    stage.collect(&consumer, ["allowed", "allowed too"]).await?;
    for (what, settings) in [
        ("a wrong secret", Settings { secret_key: user().secret_key.map(|secret| secret + "x"), ..user() }),
        ("an unknown user", Settings { access_key: Some("nobody".to_owned()), ..user() }),
        ("no key", Settings { access_key: None, secret_key: None, ..user() }),
        ("a topic of others", Settings { topic: user().topic + "-of-others", ..user() }),
    ] {
        let sent = async { stage.start(settings).await?.send(Message::new("forbidden")).await };
        rejected(what, Code::Unauthorized, sent.await)?;
    }
    Ok(())
}

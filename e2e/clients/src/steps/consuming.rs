//! Scenarios about consumers: redeliveries, order, dead letters and filters.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures::future::try_join;
use mainstay_proto::rocketmq::Code;

use super::stage::{INVISIBLE, MIN_INVISIBLE, Stage, expect, rejected};
use crate::adapter::{Message, Settings};
use crate::launcher::Figures;
use crate::libraries::can_change_visibility;
use crate::scenarios::ATTEMPTS;

/// The tolerance for the clocks of two processes.
const TOLERANCE: Duration = Duration::from_millis(100);
/// How long a listener works on a FIFO message, so that an overlap with the next message would show.
const WORK: Duration = Duration::from_millis(50);

/// The listener gets every message, once.
pub(super) async fn push(stage: &Stage<'_>) -> Result<()> {
    let bodies: BTreeSet<_> = (0..20).map(|number| format!("push-{number}")).collect();
    let send = async {
        let producer = stage.producer().await?;
        for body in &bodies {
            producer.send(Message::new(body)).await?;
        }
        Ok(())
    };
    let steps = async |calls: &mut _| {
        let listen = async {
            let mut missing = bodies.clone();
            while !missing.is_empty() {
                let message = stage.next_call(calls, format!("{missing:?}")).await?.answer(true);
                ensure!(missing.remove(&message.body), "{} came although it should not", message.body);
                expect("the attempt", message.attempt, 1)?;
            }
            Ok(())
        };
        try_join(send, listen).await.map(drop)
    };
    stage.listening(steps).await
}

/// The consumer sets the time after which a message comes again. Then the first receipt handle is invalid.
pub(super) async fn simple(stage: &Stage<'_>) -> Result<Figures> {
    let consumer = stage.consumer().await?;
    stage.producer().await?.send(Message::new("once more")).await?;
    let can_change = can_change_visibility(stage.language);
    let (invisible, wanted) = if can_change { (INVISIBLE, 2) } else { (MIN_INVISIBLE, MIN_INVISIBLE) };
    // The time is read before the call that sets the timeout, because the response may be late.
    let mut hidden = Instant::now();
    let first = stage.next(&consumer, invisible, "the message").await?;
    if can_change {
        hidden = Instant::now();
        consumer.change(&first, wanted).await?;
    }
    let second = stage.next(&consumer, INVISIBLE, "the message again").await?;
    let away = hidden.elapsed();
    ensure!(
        away + TOLERANCE >= Duration::from_secs(wanted),
        "the message came again after {away:?}, not {wanted} s"
    );
    expect("the list of attempts", [first.attempt, second.attempt], [1, 2])?;
    rejected("a stale acknowledgement", Code::InvalidReceiptHandle, consumer.ack(&first).await)?;
    if can_change {
        rejected("a stale change", Code::InvalidReceiptHandle, consumer.change(&first, INVISIBLE).await)?;
    }
    consumer.ack(&second).await?;
    Ok(Figures::of("away_ms", away))
}

/// The messages of each message group come in order and one at a time, also after a failure.
pub(super) async fn fifo(stage: &Stage<'_>) -> Result<()> {
    in_order(stage, 1, "0122345").await
}

/// A message that always fails becomes a dead letter after its last attempt. Then its message group continues.
pub(super) async fn fifo_dead_letter(stage: &Stage<'_>) -> Result<()> {
    let dead_letters = stage.dead_letters().await?;
    in_order(stage, usize::MAX, "01222345").await?;
    stage.collect(&dead_letters, ["a-2"]).await.map(drop)
}

/// Sends the messages 0 to 5 of three message groups. The message `a-2` fails `failures` times, and the listener must
/// get the numbers `of_a` in its message group.
async fn in_order(stage: &Stage<'_>, failures: usize, of_a: &str) -> Result<()> {
    let wanted = [("a", of_a), ("b", "012345"), ("c", "012345")];
    let wanted = BTreeMap::from(wanted.map(|(group, numbers)| (group.to_owned(), numbers.to_owned())));
    let producer = stage.producer().await?;
    for number in 0..6 {
        for group in wanted.keys() {
            let message = Message::new(format!("{group}-{number}"));
            producer.send(Message { message_group: Some(group.clone()), ..message }).await?;
        }
    }
    let steps = async |calls: &mut _| {
        let (mut came, mut others) = (BTreeMap::<String, String>::new(), VecDeque::new());
        while came != wanted || !others.is_empty() {
            let call = match others.pop_front() {
                Some(call) => call,
                None => stage.next_call(calls, format!("more than {came:?}")).await?,
            };
            tokio::time::sleep(WORK).await;
            others.extend(std::iter::from_fn(|| calls.try_recv().ok()));
            let body = &call.message.body;
            let (group, number) = body.split_once('-').with_context(|| format!("{body} was not sent"))?;
            let overlaps = others.iter().any(|other| other.message.body.starts_with(group));
            ensure!(!overlaps, "another message of its message group came while {body} was being consumed");
            let numbers = came.entry(group.to_owned()).or_default();
            numbers.push_str(number);
            let is_in_order = wanted.get(group).is_some_and(|all| all.starts_with(&*numbers));
            ensure!(is_in_order, "the messages of {group} came as {numbers}; wanted {wanted:?}");
            let fails = body == "a-2" && numbers.matches('2').count() <= failures;
            call.answer(!fails);
        }
        Ok(())
    };
    stage.listening(steps).await
}

/// A message that always fails becomes a dead letter after its last attempt, unchanged.
pub(super) async fn dead_letter(stage: &Stage<'_>) -> Result<()> {
    let dead_letters = stage.dead_letters().await?;
    let steps = async |calls: &mut _| {
        let message = Message { tag: Some("blue"), ..Message::new("hopeless").with_property("number", 1) };
        let receipt = stage.producer().await?.send(message).await?;
        for attempt in 1..=ATTEMPTS {
            let message = stage.next_call(calls, format!("attempt {attempt}")).await?.answer(false);
            expect("the attempt", message.attempt, attempt)?;
        }
        let letter = &stage.collect(&dead_letters, ["hopeless"]).await?["hopeless"];
        expect("the message id", &letter.message_id, &Some(receipt.message_id))?;
        expect("the tag", letter.tag.as_deref(), Some("blue"))?;
        let number = letter.properties.as_ref().and_then(|properties| properties.get("number"));
        expect("the property", number.map(String::as_str), Some("1"))
    };
    stage.listening(steps).await
}

/// A filter for two tags matches exactly their messages.
pub(super) async fn tag(stage: &Stage<'_>) -> Result<()> {
    let consumer =
        stage.start(Settings { filter: "red || blue".to_owned(), ..stage.consumer_settings() }).await?;
    let producer = stage.producer().await?;
    let mut wanted = Vec::new();
    for number in 0..4 {
        for tag in [Some("green"), None, Some("red"), Some("blue")] {
            let body = format!("{}-{number}", tag.unwrap_or("untagged"));
            producer.send(Message { tag, ..Message::new(&body) }).await?;
            wanted.extend(matches!(tag, Some("red" | "blue")).then_some(body));
        }
    }
    for (body, message) in stage.collect(&consumer, wanted).await? {
        expect("the tag", message.tag.as_deref(), body.split('-').next())?;
    }
    Ok(())
}

/// A filter compares properties as numbers and texts, tags, and missing properties. An invalid expression is rejected.
pub(super) async fn sql(stage: &Stage<'_>) -> Result<()> {
    let with = |filter: &str| Settings { filter: filter.to_owned(), sql: true, ..stage.consumer_settings() };
    let filter = "price > 10 AND region IN ('north', 'south') AND (TAGS = 'red' OR owner IS NULL)";
    let (consumer, producer) = (stage.start(with(filter)).await?, stage.producer().await?);
    for (body, tag, properties) in [
        ("yes-1", "red", &[("price", "10.5"), ("region", "north"), ("owner", "a")][..]),
        ("yes-2", "blue", &[("price", "100"), ("region", "south")]),
        ("no-cheap", "red", &[("price", "9"), ("region", "north")]),
        ("no-region", "red", &[("price", "11"), ("region", "east")]),
        ("no-owner", "blue", &[("price", "11"), ("region", "north"), ("owner", "a")]),
        ("no-price", "red", &[("region", "north")]),
        ("yes-3", "red", &[("price", "11"), ("region", "south")]),
    ] {
        let properties = properties.iter().map(|&(name, value)| (name.into(), value.into())).collect();
        producer.send(Message { tag: Some(tag), properties, ..Message::new(body) }).await?;
    }
    stage.collect(&consumer, ["yes-1", "yes-2", "yes-3"]).await?;
    let received = async { stage.start(with("price >")).await?.receive(1, INVISIBLE).await };
    rejected("an invalid expression", Code::IllegalFilterExpression, received.await)
}

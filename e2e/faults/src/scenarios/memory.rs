//! Brokers with little memory, and clients that ask for a lot. Some consumers request many large messages, and some of
//! them never read the responses. Others only want a few small messages. Or a producer stores more messages than the
//! memory can index.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use mainstay_checker::timing;
use mainstay_client::{Client, Error, request};
use mainstay_proto::control::TopicType;
use mainstay_proto::rocketmq::{Code, ReceiveMessageRequest, SystemProperties};

use crate::broker::{Flush, Mode, Setup};
use crate::client::connect::{Brokers, Patience, connect};
use crate::group::{Disks, MEMBERS};
use crate::log::seconds;
use crate::wait::{HANG_LIMIT, eventually};
use crate::world::World;

/// The memory budget of each broker, and the limit for the memory of its process.
const BUDGET: &str = "256MiB";
const MAX_PROCESS_MEMORY: u64 = 512 << 20;

const LARGE: &str = "large";
const SMALL: &str = "small";
const LARGE_BYTES: usize = 4 << 20;
const LARGE_MESSAGES: usize = 24;
/// Consumer groups that read all large messages, 32 at a time.
const GREEDY: usize = 20;
/// Consumers that request large messages but never read the response.
const STUCK: usize = 30;
const SMALL_CONSUMERS: usize = 100;
/// The messages of a response that a freeze of the machine has lost come again after this time. On an undisturbed
/// machine, no consumer may have to wait for that.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(45);

/// The memory limit of the broker that is filled with messages. Its state gets a quarter of this.
const CGROUP_LIMIT: u64 = 96 << 20;
const ORDERED: &str = "ordered";
const MESSAGES_PER_SEND: usize = 1000;

pub(super) async fn memory_pressure(world: &mut World<'_>) -> Result<()> {
    let setup = Setup { memory: Some(BUDGET), patient: true, ..Setup::from((Mode::Raft, Flush::Sync)) };
    let mut group = world.group(setup, Disks::Real).await?;
    let began = Instant::now();
    loop {
        let round = began.elapsed().as_millis();
        send_large(round).await?;
        let stuck: Vec<_> = (0..STUCK).map(|number| tokio::spawn(never_read(round, number))).collect();
        let greedy = try_join_all((0..GREEDY).map(|number| read_large(round, number)));
        let small = try_join_all((0..SMALL_CONSUMERS).map(|number| read_small(round, number)));
        let asked = Instant::now();
        tokio::try_join!(greedy, small)?;
        timing::record("little memory", "serving all consumers", asked.elapsed(), VISIBILITY_TIMEOUT);
        stuck.iter().for_each(tokio::task::JoinHandle::abort);
        world.log.print(format!(
            "after {}: {GREEDY} consumers received {LARGE_MESSAGES} large messages each, {SMALL_CONSUMERS} received \
             small ones, {STUCK} read nothing",
            seconds(began.elapsed())
        ));
        if began.elapsed() >= world.min_time {
            break;
        }
    }
    for number in 0..MEMBERS {
        let most = group.brokers[number].peak_memory()?;
        world.log.print(format!("peak memory of {}: {} MiB", group.name(number), most >> 20));
        ensure!(
            most < MAX_PROCESS_MEMORY,
            "{} used {} MiB of memory, the limit is {} MiB",
            group.name(number),
            most >> 20,
            MAX_PROCESS_MEMORY >> 20
        );
    }
    group.wait_healthy().await?;
    group.stop(world.network).await
}

/// The kernel kills the broker if its estimate of the state is much too low.
pub(super) async fn full_memory(world: &mut World<'_>) -> Result<()> {
    let setup = Setup {
        cgroup_limit: Some(CGROUP_LIMIT),
        snapshot_every: Some("1MiB"),
        patient: true,
        ..Setup::from((Mode::None, Flush::Sync))
    };
    let mut group = world.group(setup, Disks::Real).await?;
    group.control.create_topic(ORDERED, TopicType::Fifo).await?;
    let client = connect(0, "filler", Patience::Long)?;
    let sent = fill(&client).await.with_context(|| group.brokers[0].log_end(8))?;
    let peak = group.brokers[0].peak_memory()? >> 20;
    world.log.print(format!("refused after {sent} messages, with a peak memory of {peak} MiB"));
    ensure!(sent >= 20 * MESSAGES_PER_SEND, "only {sent} messages fit");
    ensure!(group.brokers[0].has_logged("state fills its memory"), "the broker has not warned");

    group.kill(&[0]).await?;
    group.start_stopped()?;
    group.wait_leader().await?;
    receive_all(&client, ORDERED, "readers", 32, 500).await?;
    group.stop(world.network).await
}

/// Sends messages with a message group of their own until they are refused for lack of memory. Returns their number.
async fn fill(client: &Client) -> Result<usize> {
    let ordered = |number: usize| {
        let system = SystemProperties { message_group: Some(number.to_string()), ..Default::default() };
        request::message(ORDERED, number.to_string(), Bytes::from_static(b"x"), system)
    };
    let mut sent = 0;
    loop {
        let result = client.send_batch((sent..sent + MESSAGES_PER_SEND).map(ordered).collect()).await;
        if let Err(Error::Status(status)) = &result
            && status.code() == Code::TooManyRequests
            && status.message.contains("fill the memory")
        {
            return Ok(sent);
        }
        result.with_context(|| format!("after {sent} messages"))?;
        sent += MESSAGES_PER_SEND;
    }
}

/// The clients of each role are spread over the brokers.
fn client(role: &str, number: usize) -> Result<Client> {
    connect(number % MEMBERS, &format!("{role}-{number}"), Patience::Long)
}

/// Sends a message until it is stored.
async fn send(client: &Client, topic: &str, id: String, body: Bytes) -> Result<()> {
    let message = request::message(topic, id, body, SystemProperties::default());
    eventually("a message to be stored", async || Ok(client.send(message.clone()).await?)).await.map(drop)
}

async fn send_large(round: u128) -> Result<()> {
    let brokers = Brokers::new(&Vec::from_iter(0..MEMBERS), "large-producer", Patience::Long)?;
    let body = Bytes::from(vec![7; LARGE_BYTES]);
    let sends = (0..LARGE_MESSAGES)
        .map(|number| send(brokers.client(number), LARGE, format!("large-{round}-{number}"), body.clone()));
    try_join_all(sends).await.map(drop)
}

fn poll(topic: &str, group: &str, batch_size: i32) -> ReceiveMessageRequest {
    let poll = request::receive(group, request::any_queue(topic), VISIBILITY_TIMEOUT, Duration::from_secs(5));
    ReceiveMessageRequest { batch_size, ..poll }
}

/// Receives until `wanted` different messages have arrived.
async fn receive_all(client: &Client, topic: &str, group: &str, batch: i32, wanted: usize) -> Result<()> {
    let (mut progressed, mut got, mut last) = (Instant::now(), HashSet::new(), Ok(()));
    while got.len() < wanted {
        let is_hanging = progressed.elapsed() > VISIBILITY_TIMEOUT + HANG_LIMIT;
        ensure!(!is_hanging, "{group} got {} of {wanted} messages, {last:?}", got.len());
        let mut messages = Vec::new();
        last = client.receive_into(poll(topic, group, batch), &mut messages).await.map(drop);
        if messages.is_empty() {
            continue;
        }
        progressed = Instant::now();
        let request = request::acknowledge(group, topic, messages);
        got.extend(request.entries.iter().map(|entry| entry.message_id.clone()));
        // On a slow machine, redeliveries would otherwise crowd out the missing messages. A failure only costs time.
        let _ = client.acknowledge(request).await;
    }
    Ok(())
}

async fn read_large(round: u128, number: usize) -> Result<()> {
    let (client, group) = (client("greedy", number)?, format!("greedy-{round}-{number}"));
    receive_all(&client, LARGE, &group, 32, LARGE_MESSAGES).await.context("consumer of large messages")
}

async fn read_small(round: u128, number: usize) -> Result<()> {
    let client = client("small", number)?;
    for at in 0..5 {
        send(&client, SMALL, format!("small-{round}-{number}-{at}"), Bytes::from_static(b"little")).await?;
    }
    receive_all(&client, SMALL, &format!("small-{round}"), 1, 5).await.context("consumer of small messages")
}

/// Requests large messages and never reads them.
async fn never_read(round: u128, number: usize) -> Result<()> {
    let client = client("stuck", number)?.with_timeout(10 * HANG_LIMIT);
    let request = client.request(poll(LARGE, &format!("stuck-{round}-{number}"), 32))?;
    let _response = client.grpc().receive_message(request).await?;
    std::future::pending().await
}

//! Brokers of the previous version are replaced by the tested one, with the same data.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use mainstay_checker::{History, check, timing};
use mainstay_proto::control::{TopicType, WatchMetadataResponse};
use mainstay_proto::rocketmq::Message;

use crate::broker::{Flush, Mode, Setup};
use crate::client::connect::Patience;
use crate::client::consume::Consumer;
use crate::client::produce::{Kind, Load, Producer};
use crate::client::progress::Progress;
use crate::group::{Group, MEMBERS};
use crate::traffic::GROUP;
use crate::wait::{HANG_LIMIT, eventually};
use crate::world::{PRODUCER, World};

/// The benchmark's bound for the time without an acknowledgement.
const MAX_PAUSE: Duration = Duration::from_secs(3);
/// So many sends take two seconds. Once a second, the leader checks whether all replicas support a higher feature
/// level.
const SENDS_TO_NEW_LEVEL: usize = 800;

/// The snapshots in the data folder of the first broker.
const SNAPSHOTS: &str = "broker0/data/snapshot";
const SNAPSHOT_EVERY: &str = "1MiB";
/// A snapshot is written while the second half of the orders is sent. So it has what the consumer did with the first.
const BODY_BYTES: usize = 16 << 10;
const HALF: usize = 40;
/// Delayed messages, and their delay. It is longer than the upgrade takes.
const DELAYED: usize = 10;
const DELAY: Duration = Duration::from_secs(5);
/// Messages that are in flight during the upgrade are acknowledged after it, even if the machine is slow.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) async fn rolling(world: &mut World<'_>) -> Result<()> {
    let mut group = world.previous_group((Mode::Raft, Flush::Sync)).await?;
    let leader = group.wait_leader().await?;
    let (successor, follower) = ((leader + 1) % MEMBERS, (leader + 2) % MEMBERS);
    let load = Load { kind: Kind::Fifo, ..Load::default() };
    group.control.create_topic(&load.topic, TopicType::Fifo).await?;
    let traffic = world.traffic(&group, &load).await?;
    let previous_level = group.control.feature_level(leader).await?;
    for number in [successor, follower] {
        upgrade(world, &mut group, number).await?;
        traffic.acknowledge_more(100).await?;
    }
    group.control.transfer_leadership(successor).await?;
    world.log.print(format!(
        "{} is the leader, and {} follows it",
        group.name(successor),
        group.name(leader)
    ));
    traffic.acknowledge_more(100).await?;
    upgrade(world, &mut group, leader).await?;
    loop {
        let epoch = group.epoch().await?;
        traffic.acknowledge_more(SENDS_TO_NEW_LEVEL).await?;
        // After an unplanned election, the new leader may not have checked the level yet.
        if group.epoch().await? == epoch {
            break;
        }
    }
    if group.control.feature_level(leader).await? > previous_level {
        refuses_new_records(world, &mut group, follower).await?;
    }
    let result = world.recover_and_check(&mut group, traffic).await?;
    timing::record("rolling upgrade", PRODUCER, result.longest_pause()?, MAX_PAUSE);
    result.ensure_clean()
}

/// Replaces the program of a broker, and waits until the whole group is healthy.
async fn upgrade(world: &World<'_>, group: &mut Group, number: usize) -> Result<()> {
    group.brokers[number].restart_with(&world.programs.tested).await?;
    group.wait_healthy().await?;
    world.log.print(format!("{} runs the new version", group.name(number)));
    Ok(())
}

/// Records of a higher feature level are in the log. So a broker of the previous version must end with an error, and
/// continue when it has the new version again.
async fn refuses_new_records(world: &World<'_>, group: &mut Group, number: usize) -> Result<()> {
    let broker = &mut group.brokers[number];
    broker.restart_with(&world.programs.previous).await?;
    let status = broker.wait_exit().await?;
    let reason = broker.log_end(3);
    ensure!(!status.success() && reason.contains("cannot be applied"), "it ended with {status}: {reason}");
    world.log.print(format!("{} refuses the log in the previous version", broker.name()));
    upgrade(world, group, number).await
}

pub(super) async fn data_folder(world: &mut World<'_>) -> Result<()> {
    let setup = Setup {
        snapshot_every: Some(SNAPSHOT_EVERY),
        patient: true,
        ..Setup::from((Mode::None, Flush::Sync))
    };
    let mut group = world.previous_group(setup).await?;
    let later = Load { topic: "later".to_owned(), kind: Kind::Delay(DELAY), ..patient() };
    group.control.create_topic(&later.topic, TopicType::Delay).await?;
    let later = Clients::new(group.folder(), &later)?;
    let orders = Clients::new(group.folder(), &Load { size: BODY_BYTES, ..patient() })?;
    later.send(0..DELAYED).await?;
    orders.send(0..HALF).await?;
    let mut received = orders.consumer.receive_once().await?;
    let given_up = received.pop().context("no message was received")?;
    orders.consumer.give_up(&given_up).await?;
    let in_flight = received.split_off(received.len() / 2);
    ensure!(!in_flight.is_empty(), "only one message was received");
    orders.acknowledge(received).await?;
    orders.send(HALF..2 * HALF).await?;
    let snapshots = wait_snapshot(group.folder()).await?;
    let before = group.control.metadata().await?;

    upgrade(world, &mut group, 0).await?;
    group.wait_leader().await?;
    // Brokers delete snapshots that they cannot use.
    ensure!(find_snapshots(group.folder())?.is_superset(&snapshots), "the snapshot was not used");
    let after = group.control.metadata().await?;
    // A new leader may begin with a higher version.
    let same = WatchMetadataResponse { version: before.version, ..after } == before;
    ensure!(same, "topics or consumer groups have changed");
    orders.acknowledge(in_flight).await?;
    orders.receive_rest().await?;
    later.receive_rest().await?;
    world.log.print("all topics, consumer groups, messages and receipt handles are still there");
    let dead_letters = receive_dead_letters(group.folder()).await?;
    let is_there = dead_letters.len() == 1 && dead_letters[0].body == given_up.body;
    ensure!(is_there, "there are {} dead letters instead of the one", dead_letters.len());
    let report = check(&[later.histories()?, orders.histories()?].concat());
    ensure!(report.passed(), "the history checker found violations:\n{report}");
    group.stop(world.network).await
}

/// For clients whose calls must all succeed.
fn patient() -> Load {
    Load { patience: Patience::Long, ..Load::default() }
}

async fn receive_dead_letters(folder: &Path) -> Result<Vec<Message>> {
    let load = Load { topic: format!("%DLQ%{GROUP}"), ..patient() };
    Consumer::new(&[0], folder, &load, "reader", &Arc::default())?.receive_once().await
}

async fn wait_snapshot(folder: &Path) -> Result<BTreeSet<OsString>> {
    eventually("a snapshot", async || {
        let found = find_snapshots(folder)?;
        ensure!(!found.is_empty(), "none was written");
        Ok(found)
    })
    .await
}

/// The names of all complete snapshots.
fn find_snapshots(folder: &Path) -> Result<BTreeSet<OsString>> {
    let files = std::fs::read_dir(folder.join(SNAPSHOTS)).context("list the snapshots")?;
    let names = files.map(|file| Ok(file?.file_name())).collect::<Result<BTreeSet<_>>>()?;
    Ok(names.into_iter().filter(|name| name.as_encoded_bytes().ends_with(b".snap")).collect())
}

/// A producer and a consumer of one topic. They make one call at a time, and only when they are told to.
#[derive(Debug)]
struct Clients {
    producer: Producer,
    consumer: Consumer,
    progress: Arc<Progress>,
}

impl Clients {
    fn new(folder: &Path, load: &Load) -> Result<Self> {
        let folder = folder.join(&load.topic);
        std::fs::create_dir_all(&folder)?;
        let progress = Arc::default();
        let producer = Producer::new(&[0], &folder, load, &progress)?;
        let mut consumer = Consumer::new(&[0], &folder, load, GROUP, &progress)?;
        consumer.visibility_timeout = VISIBILITY_TIMEOUT;
        Ok(Self { producer, consumer, progress })
    }

    async fn send(&self, numbers: Range<usize>) -> Result<()> {
        for number in numbers {
            let id = format!("{}-{number}", self.producer.load.topic);
            ensure!(self.producer.send(&id, 0, None).await?, "{id} was not acknowledged");
        }
        Ok(())
    }

    /// Acknowledges the messages. Fails if the broker does not accept all receipt handles.
    async fn acknowledge(&self, messages: Vec<Message>) -> Result<()> {
        let expected = self.progress.counts().confirmed + messages.len();
        self.consumer.acknowledge(messages, 0).await?;
        let confirmed = self.progress.counts().confirmed;
        ensure!(confirmed == expected, "{confirmed} acknowledgements were accepted instead of {expected}");
        Ok(())
    }

    /// Receives and acknowledges until the consumer group has received every message.
    async fn receive_rest(&self) -> Result<()> {
        let began = Instant::now();
        while let missing @ 1.. = self.progress.missing(GROUP).len() {
            ensure!(began.elapsed() < HANG_LIMIT, "{missing} messages do not arrive");
            let messages = self.consumer.receive_once().await?;
            if !messages.is_empty() {
                self.acknowledge(messages).await?;
            }
        }
        Ok(())
    }

    fn histories(&self) -> Result<Vec<History>> {
        let paths = [self.producer.history.path(), self.consumer.history.path()];
        paths.into_iter().map(|path| History::read(path).context("read a history")).collect()
    }
}

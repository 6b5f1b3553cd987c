//! The clients of a scenario, from their start to the check of their histories.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use mainstay_checker::{Durability, History, Moment, Options, Report, check_with, longest_pause};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::client::consume::Consumer;
use crate::client::produce::{Load, Producer};
use crate::client::progress::Progress;
use crate::group::MEMBERS;
use crate::log::{Log, seconds};

/// The consumer group that receives during the whole scenario.
pub(crate) const GROUP: &str = "billing";
/// A consumer group that starts at the end and must receive all messages. The first group may have received messages
/// that a fault then deleted.
const AUDIT: &str = "audit";
const RECEIVERS: usize = 4;
const ALL: [usize; MEMBERS] = [0, 1, 2];
/// If no message arrives for this time, the missing ones count as lost. It is longer than the visibility timeout
/// of 10 s, after which messages come again.
const DRAIN: Duration = Duration::from_secs(15);
/// The same for scenarios that lose messages on purpose.
const DRAIN_WITH_LOSS: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A running producer and a running consumer.
#[derive(Debug)]
pub(crate) struct Traffic {
    folder: PathBuf,
    progress: Arc<Progress>,
    producer: Arc<Producer>,
    sending: JoinSet<Result<()>>,
    stop_sending: watch::Sender<bool>,
    receiving: RunningConsumer,
    drain_timeout: Duration,
    /// Whether the second consumer group reads all messages at the end.
    audit: bool,
    /// When faults began, and when sends were acknowledged again. Meanwhile, the leader may have changed.
    leader_lost: Mutex<Vec<Moment>>,
}

/// A consumer group that is receiving.
#[derive(Debug)]
struct RunningConsumer {
    consumer: Arc<Consumer>,
    sessions: JoinSet<Result<()>>,
    stop: watch::Sender<bool>,
}

impl RunningConsumer {
    fn start(folder: &Path, load: &Load, group: &str, progress: &Arc<Progress>) -> Result<Self> {
        let consumer = Arc::new(Consumer::new(&ALL, folder, load, group, progress)?);
        let (stop, stopped) = watch::channel(false);
        let mut sessions = JoinSet::new();
        for session in 0..RECEIVERS {
            sessions.spawn(Arc::clone(&consumer).session(session, stopped.clone()));
        }
        Ok(Self { consumer, sessions, stop })
    }

    async fn end(mut self) -> Result<PathBuf> {
        self.stop.send_replace(true);
        while let Some(ended) = self.sessions.join_next().await {
            ended??;
        }
        self.consumer.history.end()?;
        Ok(self.consumer.history.path().to_owned())
    }
}

/// The clients' histories, and the result of the history checker.
#[derive(Debug)]
pub(crate) struct CheckResult {
    pub(crate) report: Report,
    pub(crate) histories: Vec<History>,
}

impl Traffic {
    /// Starts the producer and the consumer. Their histories go to `folder`.
    pub(crate) fn start(folder: &Path, load: &Load) -> Result<Self> {
        let progress = Arc::new(Progress::default());
        let producer = Arc::new(Producer::new(&ALL, folder, load, &progress)?);
        let (stop_sending, stopped) = watch::channel(false);
        let mut sending = JoinSet::new();
        for session in 0..load.sessions {
            sending.spawn(Arc::clone(&producer).session(session, stopped.clone()));
        }
        let receiving = RunningConsumer::start(folder, load, GROUP, &progress)?;
        Ok(Self {
            folder: folder.to_owned(),
            progress,
            producer,
            sending,
            stop_sending,
            receiving,
            drain_timeout: DRAIN,
            audit: true,
            leader_lost: Mutex::default(),
        })
    }

    pub(crate) fn progress(&self) -> &Progress {
        &self.progress
    }

    /// Says that messages will be lost, so that the end does not wait for them for long.
    pub(crate) fn expect_loss(&mut self) {
        self.drain_timeout = DRAIN_WITH_LOSS;
    }

    /// Says that brokers delete old messages, so a new consumer group would not find all of them.
    pub(crate) fn without_audit(&mut self) {
        self.audit = false;
    }

    /// Waits for this many more acknowledged sends.
    pub(crate) async fn acknowledge_more(&self, count: usize, limit: Duration) -> Result<()> {
        let wanted = self.progress.counts().acknowledged + count;
        let what = format!("{count} more acknowledged sends");
        self.wait(&what, limit, |progress| (progress.counts().acknowledged >= wanted).then_some(())).await
    }

    /// Waits for the first acknowledged send that began after `moment`. Returns the time from `moment` to the
    /// acknowledgement.
    pub(crate) async fn acknowledged_after(&self, moment: Moment, limit: Duration) -> Result<Duration> {
        let first = |progress: &Progress| progress.first_acknowledged_after(moment);
        let first = self.wait("an acknowledgement after the fault", limit, first).await?;
        self.leader_lost.lock().extend([moment, first]);
        Ok(first.since(moment))
    }

    /// Waits for a send that was rejected after `moment`. Returns the error.
    pub(crate) async fn refused_after(&self, moment: Moment, limit: Duration) -> Result<String> {
        self.wait("a rejected send", limit, |progress| progress.refused_after(moment)).await
    }

    /// Waits until `condition` returns a value.
    pub(crate) async fn wait<T>(
        &self,
        what: &str,
        limit: Duration,
        mut condition: impl FnMut(&Progress) -> Option<T>,
    ) -> Result<T> {
        let began = Instant::now();
        loop {
            if let Some(found) = condition(&self.progress) {
                return Ok(found);
            }
            if began.elapsed() > limit {
                bail!("timed out after {limit:?} waiting for {what}; so far {:?}", self.progress.counts());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Stops the producer.
    pub(crate) async fn stop_sending(&mut self) -> Result<()> {
        self.stop_sending.send_replace(true);
        while let Some(ended) = self.sending.join_next().await {
            ended??;
        }
        self.producer.history.end()
    }

    /// Stops the producer, waits until the consumers have received the rest, and checks the histories. If messages do
    /// not arrive in time, the checker reports them.
    pub(crate) async fn finish(mut self, durability: Durability, log: &Log) -> Result<CheckResult> {
        self.stop_sending().await?;
        let mut paths = vec![self.producer.history.path().to_owned()];
        if self.audit {
            let audit = RunningConsumer::start(&self.folder, &self.producer.load, AUDIT, &self.progress)?;
            tokio::join!(self.drain(GROUP, log), self.drain(AUDIT, log));
            paths.push(audit.end().await?);
        } else {
            self.drain(GROUP, log).await;
        }
        paths.push(self.receiving.end().await?);
        let read = |path: &PathBuf| History::read(path).context("read a history");
        let histories = paths.iter().map(read).collect::<Result<Vec<_>>>()?;
        let options =
            Options { durability, leader_lost: self.leader_lost.into_inner(), ..Options::default() };
        let report = check_with(&histories, &options);
        for line in report.to_string().lines() {
            log.print(line);
        }
        if let Some(pause) = longest_pause(&histories) {
            log.print(format!("longest time without an acknowledgement: {}", seconds(pause.length())));
        }
        Ok(CheckResult { report, histories })
    }

    /// Waits until the consumer group has received all acknowledged messages, or nothing has arrived for a while.
    async fn drain(&self, group: &str, log: &Log) {
        let began = Instant::now();
        let mut last = (self.progress.missing(group), Instant::now());
        while last.0 > 0 && last.1.elapsed() < self.drain_timeout {
            tokio::time::sleep(POLL_INTERVAL).await;
            let missing = self.progress.missing(group);
            if missing != last.0 {
                last = (missing, Instant::now());
            }
        }
        match last.0 {
            0 => log.print(format!("{group} has received everything after {}", seconds(began.elapsed()))),
            missing => log.print(format!("{group} is missing {missing} acknowledged messages")),
        }
    }
}

impl CheckResult {
    /// Checks that there are no violations, and that enough messages were acknowledged to prove something.
    pub(crate) fn ensure_clean(&self, acknowledged: u64) -> Result<()> {
        ensure!(
            self.report.passed(),
            "the history checker found {} violations",
            self.report.violations.len()
        );
        ensure!(
            self.report.acknowledged >= acknowledged,
            "only {} sends were acknowledged: too few to prove anything",
            self.report.acknowledged
        );
        Ok(())
    }
}

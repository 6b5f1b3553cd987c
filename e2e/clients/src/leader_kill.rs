//! Kills the leader while the clients of one protocol run all workloads. Then checks their histories.

mod parts;
mod verdicts;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Result;
use futures::future::join_all;
use mainstay_checker::Moment;

use self::parts::{
    START_TIMEOUT, User, add_file, consumer, producer, reader, revoked_producer, second_member,
};
use crate::admin::Admin;
use crate::checks::Files;
use crate::classic::is_classic;
use crate::cluster::{Cluster, Policy};
use crate::launcher::{Launcher, Verdict};
use crate::scenarios::Scenario;
use crate::selection::Selection;
use crate::worker::{Counts, Part, Worker};
use crate::workloads::{Evidence, Workload};

/// Acknowledged sends of each producer before the kill, and of sends that began after it.
const MIN_SENDS: u64 = 20;
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(45);
/// The least time limit for classic producers. They send half as fast, and with a low priority.
const CLASSIC_TIMEOUT: Duration = Duration::from_secs(180);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Number of transaction checks that must come after the kill. The first comes after 6 s.
const MIN_CHECKS: u64 = 5;
const EVENT_TIMEOUT: Duration = Duration::from_secs(45);
/// Number of sends with a revoked right that must be rejected, before and after the kill.
const MIN_REFUSALS: u64 = 5;
const STOP_TIMEOUT: Duration = Duration::from_secs(20);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(120);

/// The programs of one language: one with all producers, one with all consumers.
struct Client {
    language: &'static str,
    producers: Worker,
    consumers: Worker,
    /// An error if one of the programs failed.
    end: Result<()>,
}

/// One client with one workload: a cell of the table.
struct Cell {
    client: usize,
    topic: String,
    workload: Workload,
    /// The first problem. After it, nothing more is awaited.
    problem: Option<anyhow::Error>,
    /// The producer's counts when the leader was killed.
    before: Counts,
}

/// One run of all clients and workloads, with one kill.
pub(crate) struct Run {
    cluster: Cluster,
    clients: Vec<Client>,
    cells: Vec<Cell>,
    /// Language, workload, and the reason why the library does not support it.
    unsupported: Vec<(&'static str, Workload, &'static str)>,
    /// This file is created when the producers have ended. Consumers wait for it.
    producers_ended: PathBuf,
    /// This file tells classic producers to send no more.
    sent_enough: PathBuf,
}

/// Runs everything. Returns the results by language and workload. Drops `busy` when the producers have ended. From
/// then on, the consumers mostly wait.
///
/// # Errors
/// If something other than a client fails. Then there are no results.
pub(crate) async fn all(
    program: &Path,
    folder: &Path,
    launcher: &Launcher,
    languages: &[&'static str],
    selection: &Selection,
    busy: impl Sized,
) -> Result<BTreeMap<&'static str, BTreeMap<String, Verdict>>> {
    let began = Instant::now();
    if languages.iter().all(|language| selection.workloads(language).is_empty()) {
        return Ok(BTreeMap::new());
    }
    std::fs::create_dir(folder)?;
    let cluster = Cluster::start(program, folder, Policy::Strict).await?;
    let leader = cluster.leader(START_TIMEOUT).await?;
    let admin = Admin::new(&cluster.internal(leader))?;
    let mut run = Run::new(cluster, folder);
    for language in languages {
        run.add(&admin, folder, launcher, language, &selection.workloads(language)).await?;
    }
    run.wait("acknowledged sends", START_TIMEOUT, |_, now| now.acknowledged >= MIN_SENDS).await;
    println!("    all clients send after {:.0} s", began.elapsed().as_secs_f64());
    run.wait_classic_consumers().await;
    run.revoke().await?;
    run.wait_refusals().await;
    run.save_counts();
    // On a busy machine, the leader may have changed.
    let leader = run.cluster.leader(START_TIMEOUT).await?;
    let killed_at = Moment::now();
    run.cluster.kill(leader).await?;
    let killed = Instant::now();
    run.wait("acknowledged sends after the kill", RECOVERY_TIMEOUT, |before, now| {
        now.acknowledged >= before.acknowledged + MIN_SENDS
    })
    .await;
    println!(
        "    each producer has {MIN_SENDS} more acknowledged sends {:.1} s after the kill",
        killed.elapsed().as_secs_f64()
    );
    run.cluster.start_missing().await?;
    run.wait_refusals().await;
    run.wait_transaction_checks().await;
    run.wait_classic_arrivals().await?;
    run.stop_producers().await;
    drop(busy);
    run.drain().await?;
    Ok(run.verdicts(killed_at, began))
}

impl Run {
    fn new(cluster: Cluster, folder: &Path) -> Self {
        Self {
            cluster,
            clients: Vec::new(),
            cells: Vec::new(),
            unsupported: Vec::new(),
            producers_ended: folder.join("producers-ended"),
            sent_enough: folder.join("sent-enough"),
        }
    }

    /// Creates topics, consumer groups and users for a language, and starts its programs.
    async fn add(
        &mut self,
        admin: &Admin,
        folder: &Path,
        launcher: &Launcher,
        language: &'static str,
        workloads: &[Workload],
    ) -> Result<()> {
        let endpoint =
            if is_classic(language) { self.cluster.classic_endpoint() } else { self.cluster.endpoint() };
        let user = User { name: language.to_owned(), secret: format!("secret-of-{language}") };
        admin.user(&user.name, &user.secret, &format!("{language}-*")).await?;
        let (mut senders, mut receivers) = (Vec::new(), Vec::new());
        for workload in workloads {
            if let Some(reason) = workload.unsupported_in(language) {
                self.unsupported.push((language, *workload, reason));
                continue;
            }
            admin.prepare(language, &workload.scenario).await?;
            let topic = format!("{language}-{}", workload.scenario.name);
            senders.push(user.producer(&endpoint, &topic, workload));
            receivers.push(user.consumer(&endpoint, &topic, workload));
            if workload.second_member {
                receivers
                    .push(Part { name: second_member(&topic), ..user.consumer(&endpoint, &topic, workload) });
            }
            if workload.scenario.dead_letters {
                receivers.push(user.reader(&endpoint, &topic));
            }
            if workload.evidence == Evidence::Refusals {
                let revoked = User { name: revoked_producer(&topic), secret: user.secret.clone() };
                admin.publisher(&revoked.name, &revoked.secret, &topic).await?;
                senders.push(revoked.plain_producer(&endpoint, &topic));
            }
            let client = self.clients.len();
            self.cells.push(Cell {
                client,
                topic,
                workload: *workload,
                problem: None,
                before: Counts::default(),
            });
        }
        if senders.is_empty() {
            return Ok(());
        }
        add_file(&mut receivers, "--idle-after", &self.producers_ended);
        if is_classic(language) {
            add_file(&mut senders, "--send-until", &self.sent_enough);
        }
        let start = |role: &str, parts: &[Part]| {
            Worker::start(launcher.command(language), folder, &format!("{language} {role}"), parts)
        };
        let consumers = start("consumers", &receivers)?;
        let producers = start("producers", &senders)?;
        self.clients.push(Client { language, producers, consumers, end: Ok(()) });
        Ok(())
    }

    fn save_counts(&mut self) {
        for cell in &mut self.cells {
            cell.before = self.clients[cell.client].producers.counts(&producer(&cell.topic));
        }
    }

    /// Waits for the producers of all clients and workloads.
    async fn wait(
        &mut self,
        what: &'static str,
        limit: Duration,
        enough: impl Fn(&Counts, &Counts) -> bool + Copy + Send,
    ) {
        self.wait_where(
            |_, _| true,
            |cell, _| {
                let before = cell.before;
                (producer(&cell.topic), what, limit, move |now: &Counts| enough(&before, now))
            },
        )
        .await;
    }

    /// Waits for certain counts. `wanted` chooses the cells, and cells with a problem are skipped. `goal` returns the
    /// part of the program, the name of the event, the time limit, and the condition.
    async fn wait_where<E: Fn(&Counts) -> bool + Send>(
        &mut self,
        wanted: impl Fn(&Cell, &str) -> bool,
        goal: impl Fn(&Cell, &Worker) -> (String, &'static str, Duration, E),
    ) {
        let (clients, goal) = (&self.clients, &goal);
        let cells = self.cells.iter_mut().filter(|cell| cell.problem.is_none());
        let cells = cells.filter(|cell| wanted(cell, clients[cell.client].language));
        join_all(cells.map(|cell| async move {
            let producers = &clients[cell.client].producers;
            let (part, what, limit, enough) = goal(cell, producers);
            let is_classic = is_classic(clients[cell.client].language);
            let limit = if is_classic { limit.max(CLASSIC_TIMEOUT) } else { limit };
            cell.problem = producers.wait_counts(&part, what, limit, enough).await.err();
        }))
        .await;
    }

    /// Waits until the classic consumers have their queues, so that the kill hits them at work.
    async fn wait_classic_consumers(&mut self) {
        let clients = &self.clients;
        let cells = self.cells.iter_mut().filter(|cell| cell.problem.is_none());
        join_all(cells.filter(|cell| is_classic(clients[cell.client].language)).map(|cell| async move {
            let (consumers, part) = (&clients[cell.client].consumers, consumer(&cell.topic));
            let working =
                consumers.wait_counts(&part, "a message", START_TIMEOUT, |now| now.acknowledged > 0);
            cell.problem = working.await.err();
        }))
        .await;
    }

    /// Revokes the right to send of the producers that test this.
    async fn revoke(&self) -> Result<()> {
        for cell in self.cells.iter().filter(|cell| cell.workload.evidence == Evidence::Refusals) {
            let began = Instant::now();
            loop {
                let leader = self.cluster.leader(START_TIMEOUT).await?;
                let admin = Admin::new(&self.cluster.internal(leader))?;
                match admin.revoke(&revoked_producer(&cell.topic), &cell.topic).await {
                    Ok(()) => break,
                    // On a busy machine, the leader may have changed in the meantime.
                    Err(error) if began.elapsed() > RECOVERY_TIMEOUT => return Err(error),
                    Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
                }
            }
        }
        Ok(())
    }

    /// Waits until more sends with a revoked right are rejected.
    async fn wait_refusals(&mut self) {
        self.wait_where(
            |cell, _| cell.workload.evidence == Evidence::Refusals,
            |cell, producers| {
                let part = revoked_producer(&cell.topic);
                let wanted = producers.counts(&part).failed + MIN_REFUSALS;
                (part, "rejected sends", EVENT_TIMEOUT, move |now: &Counts| now.failed >= wanted)
            },
        )
        .await;
    }

    /// Waits for transaction checks after the kill.
    async fn wait_transaction_checks(&mut self) {
        self.wait_where(
            |cell, language| cell.workload.needs_transaction_checks(language),
            |cell, _| {
                let wanted = cell.before.asked + MIN_CHECKS;
                let what = "transaction checks after the kill";
                (producer(&cell.topic), what, EVENT_TIMEOUT, move |now: &Counts| now.asked >= wanted)
            },
        )
        .await;
    }

    /// Lets classic producers finish, and waits until their messages have arrived. Silence would prove little: a pull
    /// that the killed broker held may wait 30 s for its answer. The checker reports missing messages.
    async fn wait_classic_arrivals(&mut self) -> Result<()> {
        std::fs::write(&self.sent_enough, "")?;
        self.wait_where(
            |_, language| is_classic(language),
            |cell, _| {
                (producer(&cell.topic), "the last send", EVENT_TIMEOUT, |now: &Counts| now.finished > 0)
            },
        )
        .await;
        let began = Instant::now();
        for cell in self.cells.iter().filter(|cell| cell.problem.is_none()) {
            let client = &self.clients[cell.client];
            let files = cell.files(client);
            while is_classic(client.language) && !files.has_all_arrived() && began.elapsed() < DRAIN_TIMEOUT {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
        Ok(())
    }

    async fn stop_producers(&mut self) {
        for client in &mut self.clients {
            client.end = client.producers.stop();
        }
        for client in &mut self.clients {
            let ended = client.producers.wait_exit(STOP_TIMEOUT).await;
            client.end = std::mem::replace(&mut client.end, Ok(())).and(ended);
        }
    }

    /// Consumers end by themselves when no more messages arrive.
    async fn drain(&mut self) -> Result<()> {
        std::fs::write(&self.producers_ended, "")?;
        join_all(self.clients.iter_mut().map(|client| async {
            let ended = client.consumers.wait_exit(DRAIN_TIMEOUT).await;
            client.end = std::mem::replace(&mut client.end, Ok(())).and(ended);
        }))
        .await;
        Ok(())
    }
}

impl Cell {
    fn files(&self, client: &Client) -> Files {
        let scenario: &Scenario = &self.workload.scenario;
        let sent = |name: String| client.producers.history(&name);
        let received = |name: String| client.consumers.history(&name);
        Files {
            producer: sent(producer(&self.topic)),
            consumer: received(consumer(&self.topic)),
            second_member: self.workload.second_member.then(|| received(second_member(&self.topic))),
            reader: scenario.dead_letters.then(|| received(reader(&self.topic))),
            revoked_producer: (self.workload.evidence == Evidence::Refusals)
                .then(|| sent(revoked_producer(&self.topic))),
        }
    }
}

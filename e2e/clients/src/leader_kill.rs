//! Kills the leader while the clients of one protocol run all workloads. Then checks their histories.

mod parts;
mod verdicts;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Result;
use futures::future::join_all;
use mainstay_checker::Moment;

use self::parts::{User, add_file, consumer, producer, reader, revoked_producer, second_member};
use crate::HANG_LIMIT;
use crate::admin::Admin;
use crate::checks::{Files, Timeline};
use crate::classic::is_classic;
use crate::cluster::{Cluster, Policy};
use crate::launcher::{Launcher, Verdict};
use crate::libraries;
use crate::report::Report;
use crate::scenarios::Scenario;
use crate::selection::Selection;
use crate::timings::Step;
use crate::worker::{Counts, Worker, WorkerPart};
use crate::workloads::{Evidence, Workload};

/// Acknowledged sends of each producer before the kill, and after it.
const MIN_SENDS: u64 = 20;
/// Number of transaction checks that must come after the kill. The first comes after 6 s.
const MIN_CHECKS: u64 = 5;
/// Number of sends with a revoked right that must be rejected, before and after the kill.
const MIN_REFUSALS: u64 = 5;
/// How often the histories are read while the consumers finish.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The name of a test in the output.
pub(crate) fn test_name(subject: &str) -> String {
    format!("leader-killed/{subject}")
}

/// The programs of one language: one with all producers, one with all consumers.
struct LanguageWorkers {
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
    /// Whether the clients speak the classic protocol.
    classic: bool,
    clients: Vec<LanguageWorkers>,
    cells: Vec<Cell>,
    /// Language, workload, and the reason why the library does not support it.
    unsupported: Vec<(&'static str, Workload, &'static str)>,
    /// This file is created when all messages have arrived. Consumers do not end before.
    all_arrived: PathBuf,
    /// The same for the readers of dead letters. They must end after the consumer groups, because only then the checker
    /// looks for missing dead letters.
    groups_ended: PathBuf,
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
    report: &Report,
    busy: impl Sized,
) -> Result<BTreeMap<&'static str, BTreeMap<String, Verdict>>> {
    let began = Instant::now();
    if languages.iter().all(|language| selection.workloads(language).is_empty()) {
        return Ok(BTreeMap::new());
    }
    std::fs::create_dir(folder)?;
    let cluster = Cluster::start(program, folder, Policy::Strict).await?;
    let admin = Admin::new(&cluster.internal(cluster.leader(HANG_LIMIT).await?))?;
    let mut run = Run::new(cluster, is_classic(languages[0]), folder);
    for language in languages {
        run.add(&admin, folder, launcher, language, &selection.workloads(language)).await?;
    }
    run.wait_sends(Step::FIRST_SENDS).await;
    println!("    all clients send after {:.0} s", began.elapsed().as_secs_f64());
    run.wait_classic_consumers().await;
    let settled_at = Moment::now();
    run.revoke(&admin).await?;
    run.wait_refusals().await;
    // Each broker checks rights by what it has applied, and after the kill a client may connect to any of them.
    run.cluster.wait_applied(HANG_LIMIT).await?;
    // On a busy machine, the leader may have changed.
    let leader = run.cluster.leader(HANG_LIMIT).await?;
    let killed_at = Moment::now();
    run.cluster.kill(leader).await?;
    run.save_counts();
    run.wait_sends(Step::RECOVERY).await;
    let seconds = Moment::now().since(killed_at).as_secs_f64();
    println!("    each producer has {MIN_SENDS} more acknowledged sends {seconds:.1} s after the kill");
    run.cluster.start_missing().await?;
    run.wait_refusals().await;
    run.wait_transaction_checks().await;
    if run.classic {
        // Classic decisions are never confirmed, so the producers must answer checks until everything has arrived.
        run.wait_last_sends().await?;
        run.wait_arrivals().await;
        run.stop_producers().await;
        drop(busy);
    } else {
        run.stop_producers().await;
        drop(busy);
        run.wait_arrivals().await;
    }
    run.drain().await?;
    let leader_lost = [vec![killed_at], run.cluster.leader_lost()].concat();
    Ok(run.verdicts(&Timeline { settled_at, killed_at, leader_lost }, began, report))
}

impl Run {
    fn new(cluster: Cluster, classic: bool, folder: &Path) -> Self {
        Self {
            cluster,
            classic,
            clients: Vec::new(),
            cells: Vec::new(),
            unsupported: Vec::new(),
            all_arrived: folder.join("all-arrived"),
            groups_ended: folder.join("groups-ended"),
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
        let endpoint = if self.classic { self.cluster.classic_endpoint() } else { self.cluster.endpoint() };
        let user = User { name: language.to_owned(), secret: format!("secret-of-{language}") };
        admin.user(&user.name, &user.secret, &format!("{language}-*")).await?;
        let (mut senders, mut receivers, mut readers) = (Vec::new(), Vec::new(), Vec::new());
        for workload in workloads {
            if let Some(reason) = libraries::unsupported(language, workload.scenario.name) {
                self.unsupported.push((language, *workload, reason));
                continue;
            }
            admin.prepare(language, &workload.scenario).await?;
            let topic = format!("{language}-{}", workload.scenario.name);
            senders.push(user.producer(&endpoint, &topic, workload));
            receivers.push(user.consumer(&endpoint, &topic, workload));
            if workload.second_member {
                receivers.push(WorkerPart {
                    name: second_member(&topic),
                    ..user.consumer(&endpoint, &topic, workload)
                });
            }
            if workload.scenario.dead_letters {
                readers.push(user.reader(&endpoint, &topic));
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
        add_file(&mut receivers, "--idle-after", &self.all_arrived);
        add_file(&mut readers, "--idle-after", &self.groups_ended);
        receivers.append(&mut readers);
        if self.classic {
            add_file(&mut senders, "--send-until", &self.sent_enough);
        }
        let start = |role: &str, parts: &[WorkerPart]| {
            Worker::start(launcher.driver(language), folder, &format!("{language} {role}"), parts)
        };
        let consumers = start("consumers", &receivers)?;
        let producers = start("producers", &senders)?;
        self.clients.push(LanguageWorkers { language, producers, consumers, end: Ok(()) });
        Ok(())
    }

    fn save_counts(&mut self) {
        for cell in &mut self.cells {
            cell.before = self.clients[cell.client].producers.counts(&producer(&cell.topic));
        }
    }

    /// Waits until the producers of all clients and workloads have enough more acknowledged sends.
    async fn wait_sends(&mut self, step: Step) {
        self.wait_counts(step, |cell, client| {
            let wanted = cell.before.acknowledged + MIN_SENDS;
            Some((&client.producers, producer(&cell.topic), move |now: &Counts| now.acknowledged >= wanted))
        })
        .await;
    }

    /// Waits for certain counts. `goal` returns the program, its part and the condition, or `None` if nothing is
    /// expected of this cell. Cells with a problem are skipped.
    async fn wait_counts<E: Fn(&Counts) -> bool + Send>(
        &mut self,
        step: Step,
        goal: impl for<'a> Fn(&Cell, &'a LanguageWorkers) -> Option<(&'a Worker, String, E)>,
    ) {
        let began = Instant::now();
        let cells = self.cells.iter_mut().filter(|cell| cell.problem.is_none());
        let waits = cells.filter_map(|cell| {
            let (worker, part, enough) = goal(cell, &self.clients[cell.client])?;
            Some(async move { cell.problem = worker.wait_counts(&part, step.name, enough).await.err() })
        });
        if !join_all(waits).await.is_empty() {
            step.record(self.classic, began);
        }
    }

    /// Waits until the classic consumers have their queues, so that the kill hits them at work.
    async fn wait_classic_consumers(&mut self) {
        let classic = self.classic;
        self.wait_counts(Step::FIRST_MESSAGE, |cell, client| {
            classic.then_some((&client.consumers, consumer(&cell.topic), |now: &Counts| now.acknowledged > 0))
        })
        .await;
    }

    /// Revokes the right to send of the producers that test this.
    async fn revoke(&self, admin: &Admin) -> Result<()> {
        for cell in self.cells.iter().filter(|cell| cell.workload.evidence == Evidence::Refusals) {
            admin.revoke(&revoked_producer(&cell.topic), &cell.topic).await?;
        }
        Ok(())
    }

    /// Waits until more sends with a revoked right are rejected.
    async fn wait_refusals(&mut self) {
        self.wait_counts(Step::REFUSALS, |cell, client| {
            let part = revoked_producer(&cell.topic);
            let wanted = client.producers.counts(&part).failed + MIN_REFUSALS;
            let goal = (&client.producers, part, move |now: &Counts| now.failed >= wanted);
            (cell.workload.evidence == Evidence::Refusals).then_some(goal)
        })
        .await;
    }

    /// Waits for transaction checks after the kill.
    async fn wait_transaction_checks(&mut self) {
        self.wait_counts(Step::CHECKS, |cell, client| {
            let wanted = cell.before.asked + MIN_CHECKS;
            let goal = (&client.producers, producer(&cell.topic), move |now: &Counts| now.asked >= wanted);
            cell.workload.needs_transaction_checks(client.language).then_some(goal)
        })
        .await;
    }

    /// Lets classic producers finish their sends.
    async fn wait_last_sends(&mut self) -> Result<()> {
        std::fs::write(&self.sent_enough, "")?;
        self.wait_counts(Step::LAST_SEND, |cell, client| {
            Some((&client.producers, producer(&cell.topic), |now: &Counts| now.finished > 0))
        })
        .await;
        Ok(())
    }

    /// Waits until all messages have arrived. Silence would prove little: a message whose answer was lost may come
    /// again only after a minute, and a pull that the killed broker held may wait 30 s for its answer.
    async fn wait_arrivals(&self) {
        let began = Instant::now();
        self.wait_histories(began, Files::has_all_arrived).await;
        Step::ARRIVAL.record(self.classic, began);
    }

    /// Waits until the histories of each cell meet the condition. If they never do, the checks report what is missing.
    async fn wait_histories(&self, began: Instant, condition: impl Fn(&Files) -> bool) {
        for cell in self.cells.iter().filter(|cell| cell.problem.is_none()) {
            let files = cell.files(&self.clients[cell.client]);
            while !condition(&files) && began.elapsed() < HANG_LIMIT {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    async fn stop_producers(&mut self) {
        let began = Instant::now();
        for client in &mut self.clients {
            client.end = client.producers.stop();
        }
        for client in &mut self.clients {
            let ended = client.producers.wait_exit().await;
            client.end = std::mem::replace(&mut client.end, Ok(())).and(ended);
        }
        Step::STOP.record(self.classic, began);
    }

    /// Lets the consumers end when no more messages arrive: first the consumer groups, then the readers of their dead
    /// letters.
    async fn drain(&mut self) -> Result<()> {
        std::fs::write(&self.all_arrived, "")?;
        let is_read = |files: &Files| files.has_group_ended() && files.has_all_arrived();
        self.wait_histories(Instant::now(), |files| files.reader.is_none() || is_read(files)).await;
        std::fs::write(&self.groups_ended, "")?;
        join_all(self.clients.iter_mut().map(|client| async {
            let ended = client.consumers.wait_exit().await;
            client.end = std::mem::replace(&mut client.end, Ok(())).and(ended);
        }))
        .await;
        Ok(())
    }
}

impl Cell {
    fn files(&self, client: &LanguageWorkers) -> Files {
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

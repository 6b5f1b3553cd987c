//! Runs `examples/java-classic` unchanged against three brokers, kills the leader, and follows each order through what
//! the programs print.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::HANG_LIMIT;
use crate::cluster::{Cluster, Policy};
use crate::launcher::Launcher;

/// Its name on the command line, and for `run`.
pub(crate) const NAME: &str = "example";
/// Confirmed sends before the kill, and after it.
const MIN_SENDS: usize = 20;
/// The JVM reports like this that `main` has failed. In the example, only the start of a client can do that.
const START_FAILED: &str = "Exception in thread \"main\"";

/// The numbers of the orders, by the first word of their lines.
#[derive(Debug, Clone, Default)]
struct Orders(BTreeMap<String, BTreeSet<u64>>);

impl Orders {
    fn add(&mut self, line: &str) -> Option<bool> {
        let (event, rest) = line.split_once(" order-")?;
        let number = rest.split(' ').next()?.parse().ok()?;
        Some(self.0.entry(event.to_owned()).or_default().insert(number))
    }

    fn with(&self, event: &str) -> BTreeSet<u64> {
        self.0.get(event).cloned().unwrap_or_default()
    }

    /// Orders that were confirmed or have failed, and are neither billed nor dead letters yet.
    fn open(&self) -> BTreeSet<u64> {
        let stored: BTreeSet<u64> =
            ["sent", "postponed", "failed"].iter().flat_map(|event| self.with(event)).collect();
        &(&stored - &self.with("billed")) - &self.with("dead")
    }

    fn check(&self) -> Result<()> {
        ensure!(
            self.with("dead") == self.with("failed"),
            "the dead letters are not the failed orders: {self:?}"
        );
        for event in ["one-way", "postponed"] {
            ensure!(!self.with(event).is_disjoint(&self.with("billed")), "no {event} order was billed");
        }
        let ways: BTreeSet<u64> = self.with("sent").iter().map(|number| number % 3).collect();
        ensure!(ways.len() == 2, "sends with and without a callback must be confirmed: {self:?}");
        Ok(())
    }
}

/// Runs the test. Returns what happened to the orders.
pub(crate) async fn run(program: &Path, folder: &Path, launcher: &Launcher) -> Result<String> {
    std::fs::create_dir_all(folder)?;
    let mut cluster = Cluster::start(program, folder, Policy::Open).await?;
    cluster.leader(HANG_LIMIT).await?;
    let programs =
        Programs { launcher, endpoint: cluster.classic_endpoint(), orders: watch::Sender::default() };
    let mut producer = programs.start("Producer");
    programs.wait_more("sent", 1).await?;
    let _consumer = programs.start("Consumer");
    programs.wait_more("billed", 1).await?;
    programs.wait_more("sent", MIN_SENDS).await?;
    let leader = cluster.leader(HANG_LIMIT).await?;
    cluster.kill(leader).await?;
    programs.wait_more("sent", MIN_SENDS).await?;
    producer.shutdown().await;
    let _reader = programs.start("DeadLetters");
    let orders = programs.wait("the end of all orders", |orders| orders.open().is_empty()).await?;
    orders.check()?;
    let counts: Vec<String> =
        orders.0.iter().map(|(event, numbers)| format!("{} {event}", numbers.len())).collect();
    Ok(counts.join(", "))
}

/// Starts the classes of the example, and collects their output.
struct Programs<'a> {
    launcher: &'a Launcher,
    endpoint: String,
    orders: watch::Sender<Orders>,
}

impl Programs<'_> {
    /// The program is killed on drop.
    fn start(&self, class: &str) -> JoinSet<()> {
        let mut command = self.launcher.command(NAME);
        command.arg(class).env("NAMESRV_ADDR", &self.endpoint).stdout(Stdio::piped()).stderr(Stdio::piped());
        let (orders, mut program) = (self.orders.clone(), JoinSet::new());
        program.spawn(async move {
            if let Err(error) = supervise(command, orders).await {
                eprintln!("the example has ended: {error:#}");
            }
        });
        program
    }

    async fn wait_more(&self, event: &str, count: usize) -> Result<Orders> {
        let wanted = self.orders.borrow().with(event).len() + count;
        self.wait(&format!("{wanted} {event} orders"), |orders| orders.with(event).len() >= wanted).await
    }

    async fn wait(&self, what: &str, reached: impl Fn(&Orders) -> bool) -> Result<Orders> {
        let mut orders = self.orders.subscribe();
        let timed_out = || format!("waiting for {what}; open are {:?}", self.orders.borrow().open());
        let seen =
            tokio::time::timeout(HANG_LIMIT, orders.wait_for(reached)).await.with_context(timed_out)??;
        Ok(seen.clone())
    }
}

/// Runs a program, and starts it again if its start fails, as Kubernetes would. The library gives up the start of a
/// consumer when its first request takes 3 s.
async fn supervise(mut command: Command, orders: watch::Sender<Orders>) -> Result<()> {
    loop {
        let mut child = command.spawn().context("start e2e/clients/run")?;
        let mut lines = BufReader::new(child.stdout.take().context("no stdout")?).lines();
        let orders = orders.clone();
        tokio::spawn(async move {
            while let Ok(Some(line)) = lines.next_line().await {
                orders.send_if_modified(|orders| orders.add(&line) == Some(true));
            }
        });
        let mut errors = BufReader::new(child.stderr.take().context("no stderr")?).lines();
        loop {
            let line = errors.next_line().await?.context("its output is closed")?;
            eprintln!("{line}");
            if line.starts_with(START_FAILED) {
                break;
            }
        }
    }
}

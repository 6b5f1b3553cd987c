//! The cost of a load to the processes of a server, and tables that compare two servers round by round.

use std::time::Duration;

use anyhow::Context;
use tokio::process::Child;

use crate::load::{self, Operation, Workload};
use crate::report::{median, range};
use crate::stats::Stats;

/// Linux counts CPU time in hundredths of a second on all architectures.
const TICK: Duration = Duration::from_millis(10);
const SETTLE_INTERVAL: Duration = Duration::from_millis(200);
/// A machine that is still busy after so many intervals has other work.
const SETTLE_CHECKS: usize = 25;

/// An address for clients, and the processes behind it.
#[derive(Debug, Clone)]
pub(crate) struct Server {
    pub(crate) address: String,
    processes: Vec<u32>,
}

/// One measurement.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sample {
    pub(crate) stats: Stats,
    /// CPU time for each message in microseconds, which is also seconds for each million.
    pub(crate) cpu: f64,
    /// The same for the load generator.
    pub(crate) load_cpu: f64,
    /// Bytes that were read from files for each message, whether cached or not.
    pub(crate) read_bytes: f64,
    pub(crate) refusals: usize,
}

impl Server {
    pub(crate) fn new<'a>(address: &str, processes: impl IntoIterator<Item = &'a Child>) -> Self {
        Self { address: address.to_owned(), processes: processes.into_iter().filter_map(Child::id).collect() }
    }

    pub(crate) fn processes(&self) -> &[u32] {
        &self.processes
    }

    pub(crate) async fn measure(
        &self,
        workload: &Workload,
        operation: impl Operation,
    ) -> anyhow::Result<Sample> {
        settle().await?;
        let watch = async {
            tokio::time::sleep(workload.warm_up()).await;
            let before = self.usage()?;
            tokio::time::sleep(workload.duration).await;
            self.usage().map(|after| (after.0 - before.0, after.1 - before.1, after.2 - before.2))
        };
        let (outcome, (time, load_time, bytes)) =
            tokio::try_join!(load::repeat(&self.address, workload, operation), watch)?;
        let messages = outcome.stats.per_second * workload.duration.as_secs_f64();
        anyhow::ensure!(
            messages > 0.0,
            "{} has moved no message: {:?}",
            self.address,
            outcome.refusals.first()
        );
        Ok(Sample {
            stats: outcome.stats,
            cpu: time.as_secs_f64() * 1e6 / messages,
            load_cpu: load_time.as_secs_f64() * 1e6 / messages,
            read_bytes: bytes as f64 / messages,
            refusals: outcome.refusals.len(),
        })
    }

    /// CPU time of the server and of the load, and the bytes that the server has read so far.
    fn usage(&self) -> anyhow::Result<(Duration, Duration, u64)> {
        let (mut time, mut bytes) = (Duration::ZERO, 0);
        for process in &self.processes {
            time += cpu_time(*process)?;
            let io = std::fs::read_to_string(format!("/proc/{process}/io"))?;
            bytes += io
                .lines()
                .find_map(|line| line.strip_prefix("rchar: "))
                .context("no rchar")?
                .parse::<u64>()?;
        }
        Ok((time, cpu_time(std::process::id())?, bytes))
    }
}

fn cpu_time(process: u32) -> anyhow::Result<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat"))?;
    // The times in user and in kernel mode are the 12th and 13th field after the name.
    let ticks = stat.rsplit_once(')').context("no name")?.1.split_whitespace().skip(11).take(2);
    ticks.map(parse_ticks).sum()
}

fn parse_ticks(text: &str) -> anyhow::Result<Duration> {
    Ok(TICK.mul_f64(text.parse()?))
}

/// Waits until the disk and the CPUs have finished the work that the last measurement has left.
pub(crate) async fn settle() -> anyhow::Result<()> {
    tokio::task::spawn_blocking(rustix::fs::sync).await?;
    let busy = || -> anyhow::Result<Duration> {
        let stat = std::fs::read_to_string("/proc/stat")?;
        // The first three times are those of user mode, of nice processes and of the kernel.
        stat.split_whitespace().skip(1).take(3).map(parse_ticks).sum()
    };
    for _ in 0..SETTLE_CHECKS {
        let before = busy()?;
        tokio::time::sleep(SETTLE_INTERVAL).await;
        if busy()? - before <= SETTLE_INTERVAL / 5 {
            break;
        }
    }
    Ok(())
}

impl Sample {
    pub(crate) fn p50_ms(&self) -> f64 {
        self.stats.p50.as_secs_f64() * 1e3
    }

    pub(crate) fn p99_ms(&self) -> f64 {
        self.stats.p99.as_secs_f64() * 1e3
    }
}

/// The target for a ratio.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Goal {
    AtLeast(f64),
    AtMost(f64),
    None,
}

/// A table in Markdown. Each row has a value and its reference from every round.
#[derive(Debug, Default)]
pub(crate) struct Comparison(Vec<CostRow>);

#[derive(Debug)]
struct CostRow {
    title: String,
    goal: Goal,
    rounds: Vec<[f64; 2]>,
}

impl Comparison {
    pub(crate) fn add(&mut self, title: &str, goal: Goal, value_and_reference: [f64; 2]) {
        match self.0.iter_mut().find(|row| row.title == title) {
            Some(row) => row.rounds.push(value_and_reference),
            None => self.0.push(CostRow { title: title.to_owned(), goal, rounds: vec![value_and_reference] }),
        }
    }

    /// The table with these names of the two sides. It shows medians, and the range of the rounds' ratios.
    pub(crate) fn render(&self, [measured, reference]: [&str; 2]) -> String {
        let heading = format!("| | {measured} | {reference} | ratio (range) | goal |\n|-|-|-|-|-|\n");
        self.0.iter().map(CostRow::render).fold(heading, |table, row| table + &row)
    }
}

impl CostRow {
    fn render(&self) -> String {
        let column = |value: fn(&[f64; 2]) -> f64| self.rounds.iter().map(value).collect::<Vec<_>>();
        let ratios = column(|[value, reference]| value / reference);
        let (ratio, (low, high)) = (median(&ratios), range(&ratios));
        let verdict = |is_met| if is_met { "met" } else { "**missed**" };
        let goal = match self.goal {
            Goal::AtLeast(goal) => format!("≥ {goal} {}", verdict(ratio >= goal)),
            Goal::AtMost(goal) => format!("≤ {goal} {}", verdict(ratio <= goal)),
            Goal::None => String::new(),
        };
        let [value, reference] =
            [column(|pair| pair[0]), column(|pair| pair[1])].map(|all| match median(&all) {
                large @ 100.0.. => format!("{large:.0}"),
                small => format!("{small:.2}"),
            });
        format!("| {} | {value} | {reference} | {ratio:.2} ({low:.2} to {high:.2}) | {goal} |\n", self.title)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_compares_within_each_round() {
        let mut table = Comparison::default();
        for round in [[100.0, 100.0], [400.0, 50.0], [900.0, 300.0]] {
            table.add("rate", Goal::AtLeast(3.5), round);
            table.add("cost", Goal::AtMost(3.0), round);
        }
        let rows = "| rate | 400 | 100 | 3.00 (1.00 to 8.00) | ≥ 3.5 **missed** |\n\
                    | cost | 400 | 100 | 3.00 (1.00 to 8.00) | ≤ 3 met |\n";
        assert!(table.render(["a", "b"]).ends_with(rows));
    }
}

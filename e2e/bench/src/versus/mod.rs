//! `mainstay-bench versus`: Mainstay beside genuine Apache RocketMQ, under the same load.
//!
//! Both run all the time, and take turns in every round. RocketMQ is warmed up first, because its Java code needs a
//! minute of load to reach its speed.

mod profile;
mod rocketmq;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;

use self::rocketmq::RocketMq;
use crate::ceiling::Stack;
use crate::config::Flush;
use crate::cost::{Comparison, Goal, Sample, Server};
use crate::disk;
use crate::group::{BrokerGroup, REPLICAS};
use crate::load::{self, Sending, Workload};
use crate::process::{BrokerProcess, start_ceiling};
use crate::simple_consumer::Consumer;

#[derive(Debug, Args)]
pub(crate) struct Versus {
    /// Directory with the jars of RocketMQ.
    #[arg(long)]
    jars: PathBuf,
    /// Seconds of load before RocketMQ is measured.
    #[arg(long, default_value_t = 90)]
    warm_up: u64,
    /// Duration of one measurement in seconds.
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// After the rounds, show where Mainstay spends its CPU time. Needs `perf` and root.
    #[arg(long)]
    profile: bool,
}

/// A comparison in progress.
struct Run<'a> {
    program: &'a Path,
    directory: &'a Path,
    options: &'a Versus,
    usual: Workload,
    with_peer: Comparison,
    with_ceilings: Comparison,
    /// Calls that Mainstay and RocketMQ have refused. They do not count as work.
    refusals: [usize; 2],
    profiles: Vec<String>,
}

pub(crate) async fn measure(program: &Path, directory: &Path, options: &Versus) -> anyhow::Result<()> {
    let (usual, with_peer, with_ceilings) =
        (Workload::usual(options.seconds), Default::default(), Default::default());
    let mut run = Run {
        program,
        directory,
        options,
        usual,
        with_peer,
        with_ceilings,
        refusals: [0; 2],
        profiles: Vec::new(),
    };
    run.with_flush(Flush::Async).await?;
    run.with_flush(Flush::Sync).await?;
    println!(
        "Messages of 1 KiB over gRPC, 64 calls in flight on one connection, {} CPUs shared with the load, \
         {} of heap for RocketMQ; medians of {} rounds\n",
        std::thread::available_parallelism()?,
        rocketmq::HEAP,
        options.rounds
    );
    println!("{}", run.with_peer.render(["Mainstay", "RocketMQ"]));
    println!("{}", run.with_ceilings.render(["Mainstay", "reference"]));
    println!("Refused calls: Mainstay {}, RocketMQ {}", run.refusals[0], run.refusals[1]);
    run.profiles.iter().for_each(|profile| println!("\n{profile}"));
    Ok(())
}

impl Run<'_> {
    async fn with_flush(&mut self, flush: Flush) -> anyhow::Result<()> {
        let ours = BrokerProcess::start(self.program, self.directory, flush).await?;
        let peer = RocketMq::start(&self.options.jars, self.directory, flush).await?;
        let servers = [ours.server(), peer.server()];
        let consumers =
            [Consumer::join(&servers[0].address).await?, Consumer::join(&servers[1].address).await?];
        eprintln!("flush {flush:?}: warming up RocketMQ for {} s", self.options.warm_up);
        self.warm_up(&servers[1], &consumers[1], flush).await?;
        let group = match flush {
            Flush::Sync => Some(BrokerGroup::start(self.program, self.directory).await?),
            Flush::Async => None,
        };
        for round in 1..=self.options.rounds {
            eprintln!("flush {flush:?}: round {round} of {}", self.options.rounds);
            let single = self.single_sends(&servers, flush).await?;
            self.one_in_flight(&servers, flush).await?;
            match &group {
                Some(group) => self.replicas(&group.server(), single).await?,
                None => {
                    self.library_alone(single).await?;
                    self.batches_and_consumers(&servers, &consumers).await?;
                }
            }
        }
        if self.options.profile {
            self.profile(&servers[0], &consumers[0], flush).await?;
        }
        eprintln!("flush {flush:?}: Mainstay has {} MiB resident", ours.resident_kib()? >> 10);
        Ok(())
    }

    async fn profile(&mut self, ours: &Server, consumer: &Consumer, flush: Flush) -> anyhow::Result<()> {
        let (usual, directory) = (&self.usual, self.directory);
        let mut add = |what, text| self.profiles.push(format!("Percent of {what}, flush {flush:?}: {text}"));
        let mut sends = vec![
            ("sends", usual.clone()),
            ("one send at a time", Workload { in_flight: 1, ..usual.clone() }),
        ];
        if flush == Flush::Async {
            add("receives", profile::describe(ours, usual, consumer.operation(), directory).await?);
            sends.push(("16 in each send", Workload { batch: 16, ..usual.clone() }));
        }
        for (what, workload) in sends {
            add(what, profile::describe(ours, &workload, Sending::new(&workload), directory).await?);
        }
        Ok(())
    }

    /// The time is shared among the kinds of calls that will be measured.
    async fn warm_up(&self, peer: &Server, consumer: &Consumer, flush: Flush) -> anyhow::Result<()> {
        let share = |percent: u64| Workload {
            duration: Duration::from_millis(self.options.warm_up * percent * 8),
            ..self.usual.clone()
        };
        if flush == Flush::Async {
            let batches = Workload { batch: 16, ..share(10) };
            load::repeat(&peer.address, &batches, Sending::new(&batches)).await?;
        }
        let singles = share(if flush == Flush::Async { 70 } else { 100 });
        load::repeat(&peer.address, &singles, Sending::new(&singles)).await?;
        if flush == Flush::Async {
            load::repeat(&peer.address, &share(20), consumer.operation()).await?;
        }
        Ok(())
    }

    async fn send_to_both(
        &mut self,
        servers: &[Server; 2],
        workload: &Workload,
    ) -> anyhow::Result<[Sample; 2]> {
        let ours = servers[0].measure(workload, Sending::new(workload)).await?;
        Ok(self.counted([ours, servers[1].measure(workload, Sending::new(workload)).await?]))
    }

    fn counted(&mut self, samples: [Sample; 2]) -> [Sample; 2] {
        self.refusals = [0, 1].map(|side| self.refusals[side] + samples[side].refusals);
        samples
    }

    /// Returns Mainstay's sample.
    async fn single_sends(&mut self, servers: &[Server; 2], flush: Flush) -> anyhow::Result<Sample> {
        let both = self.send_to_both(servers, &self.usual.clone()).await?;
        let mut add = |title: &str, goal, value: fn(&Sample) -> f64| {
            self.with_peer.add(&format!("{title}, flush {flush:?}"), goal, both.each_ref().map(value));
        };
        add("CPU seconds for a million sends", Goal::AtMost(0.2), |sample| sample.cpu);
        add("sends a second", Goal::AtLeast(2.5), |sample| sample.stats.per_second);
        let goal = if flush == Flush::Async { Goal::AtMost(0.35) } else { Goal::None };
        add("p99 of sends in ms", goal, Sample::p99_ms);
        Ok(both[0])
    }

    async fn one_in_flight(&mut self, servers: &[Server; 2], flush: Flush) -> anyhow::Result<()> {
        let alone = Workload { in_flight: 1, duration: self.usual.duration / 3, ..self.usual.clone() };
        let both = self.send_to_both(servers, &alone).await?.map(|sample| sample.p50_ms());
        let title = format!("p50 of one send at a time in ms, flush {flush:?}");
        self.with_peer.add(&title, Goal::None, both);
        let mut ceiling = load::send(start_ceiling(Stack::Tonic).await?.address(), &alone).await?.p50;
        if flush == Flush::Sync {
            let probe = || disk::probe(self.directory, disk::SMALL_WRITE, alone.duration);
            ceiling += tokio::task::block_in_place(probe)?.p50;
        }
        let reference = if flush == Flush::Sync { "gRPC echo and fdatasync" } else { "gRPC echo" };
        let pair = [both[0], ceiling.as_secs_f64() * 1e3];
        self.with_ceilings.add(&format!("{title} : {reference}"), Goal::AtMost(1.5), pair);
        Ok(())
    }

    async fn library_alone(&mut self, ours: Sample) -> anyhow::Result<()> {
        let ceiling = start_ceiling(Stack::H2).await?;
        let both = [ours, ceiling.server().measure(&self.usual, Sending::new(&self.usual)).await?];
        let mut add = |title: &str, pair| {
            self.with_ceilings.add(&format!("{title} : bare HTTP/2 echo"), Goal::None, pair)
        };
        add("CPU seconds for a million sends", both.map(|sample| sample.cpu));
        add("sends a second", both.map(|sample| sample.stats.per_second));
        add("p99 of sends in ms", both.map(|sample| sample.p99_ms()));
        let title = "CPU seconds for a million sends : the load generator";
        self.with_ceilings.add(title, Goal::None, [ours.cpu, ours.load_cpu]);
        Ok(())
    }

    async fn batches_and_consumers(
        &mut self,
        servers: &[Server; 2],
        consumers: &[Consumer; 2],
    ) -> anyhow::Result<()> {
        let rates = |both: [Sample; 2]| both.map(|sample| sample.stats.per_second);
        let both = self.send_to_both(servers, &Workload { connections: 8, ..self.usual.clone() }).await?;
        self.with_peer.add("sends a second on 8 connections", Goal::None, rates(both));
        self.with_peer.add("CPU seconds for a million of these", Goal::None, both.map(|one| one.cpu));
        let batches = Workload { batch: 16, ..self.usual.clone() };
        let both = self.send_to_both(servers, &batches).await?;
        self.with_peer.add("messages a second, 16 in each send", Goal::AtLeast(3.0), rates(both));
        self.add_costs("sent 16 at a time", both);
        let echoed =
            start_ceiling(Stack::H2).await?.server().measure(&batches, Sending::new(&batches)).await?;
        let title = "messages a second, 16 in each send : bare HTTP/2 echo";
        self.with_ceilings.add(title, Goal::None, rates([both[0], echoed]));
        let writing = tokio::task::block_in_place(|| disk::append_cost(self.directory))?;
        let title = "CPU seconds for a million, sent 16 at a time : writing their bodies to a file";
        self.with_ceilings.add(title, Goal::None, [both[0].cpu, writing]);
        let ours = servers[0].measure(&self.usual, consumers[0].operation()).await?;
        let both = self.counted([ours, servers[1].measure(&self.usual, consumers[1].operation()).await?]);
        self.with_peer.add(
            "received and acknowledged a second, 32 at a time",
            Goal::AtLeast(4.0),
            rates(both),
        );
        self.add_costs("received and acknowledged", both);
        let title = "bytes read for each message of a backlog : its body";
        self.with_ceilings.add(title, Goal::None, [ours.read_bytes, self.usual.size as f64]);
        Ok(())
    }

    /// The load generator shares the CPUs, so its cost limits every rate.
    fn add_costs(&mut self, what: &str, both: [Sample; 2]) {
        let title = format!("CPU seconds for a million, {what}");
        self.with_peer.add(&title, Goal::None, both.map(|sample| sample.cpu));
        let pair = [both[0].cpu, both[0].load_cpu];
        self.with_ceilings.add(&format!("{title} : the load generator"), Goal::None, pair);
    }

    async fn replicas(&mut self, group: &Server, single: Sample) -> anyhow::Result<()> {
        let three = group.measure(&self.usual, Sending::new(&self.usual)).await?;
        self.refusals[0] += three.refusals;
        let mut add = |title: &str, goal, pair| {
            self.with_ceilings.add(&format!("three replicas, {title} : one, flush Sync"), goal, pair);
        };
        add("CPU of each", Goal::AtMost(1.5), [three.cpu / REPLICAS as f64, single.cpu]);
        add("sends a second", Goal::None, [three.stats.per_second, single.stats.per_second]);
        add("p99 in ms", Goal::None, [three.p99_ms(), single.p99_ms()]);
        Ok(())
    }
}

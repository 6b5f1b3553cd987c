//! `cargo xtask demo`: shows the whole product. It starts brokers on a local Kubernetes, sends messages with an
//! official client, kills the leader, and checks that no acknowledged message is lost.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use mainstay_checker::{Moment, Options, Report};
use mainstay_clusters::Step;
use mainstay_e2e::{Deployment, Traffic, TrafficOptions, World};

use crate::{cluster, e2e, images};

const NAMESPACE: &str = "demo";
const MESSAGES: u64 = 10_000;
const ROLLOUT: Duration = Duration::from_secs(180);

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Leave everything running and print how to use it
    #[arg(long)]
    keep: bool,
    #[command(flatten)]
    location: cluster::Location,
}

/// How long the steps took.
#[derive(Debug)]
struct Times {
    rollout: Duration,
    first_acknowledged: Duration,
    promotion: Duration,
}

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let started = Instant::now();
    println!(
        "Mainstay: apply a BrokerCluster, send with an official client, kill the leader, lose nothing.\n\
         The first run takes about 15 minutes on two processors, most of it to compile Kubernetes and the brokers.\n\
         Later runs take 2.\n"
    );
    let world = e2e::world(&arguments.location.run_dir, false, images::build_product)?;
    let result = run_demo(&world);
    if result.is_err() {
        world.cluster().diagnose(&e2e::results().join("failed-demo"));
    }
    if arguments.keep {
        print_access(&world);
    } else {
        world.cluster().down()?;
    }
    let (report, times) = result?;
    print_summary(&report, &times, started.elapsed());
    ensure!(report.passed(), "the history checker found violations:\n{report}");
    Ok(())
}

fn run_demo(world: &World) -> Result<(Report, Times)> {
    let manifest = std::fs::read_to_string(world.repository().join("examples/raft.yaml"))
        .context("read examples/raft.yaml")?;
    println!("\n$ kubectl apply -f examples/raft.yaml\n{manifest}");
    let step = Step::start("rolling out three brokers", "");
    let (deployment, rollout) = Deployment::apply(world, NAMESPACE, &manifest, ROLLOUT)?;
    step.done();
    print!("{}", get(&deployment, "brokergroups")?);

    let options = TrafficOptions { count: MESSAGES, rate: None, in_flight: 16, ..TrafficOptions::default() };
    println!("\n$ mainstay topic create {} --queues 8", options.topic);
    deployment.create_topic(&options.topic, 8)?;

    println!(
        "\nThe official Python client sends {MESSAGES} messages, another receives and acknowledges them."
    );
    let mut traffic = Traffic::start(&deployment, &options)?;
    traffic.wait_acknowledged(MESSAGES * 2 / 5, Duration::from_secs(120))?;
    let old = deployment.leader(0)?;
    println!("{} messages are acknowledged.", traffic.acknowledged()?);
    println!("\nKilling the leader on {} with SIGKILL and deleting its pod:", old.node);
    println!("$ kubectl delete pod {} --grace-period=0 --force", old.pod);
    let killed = deployment.kill(&old.pod)?;
    let first_acknowledged = traffic.wait_acknowledged_after(killed, Duration::from_secs(60))?;
    println!(
        "The first message sent after the kill was acknowledged after {:.2} s.",
        first_acknowledged.as_secs_f64()
    );
    let new = deployment.wait_new_leader(0, &old, Duration::from_secs(60))?;
    let promotion = Moment::now().since(killed);
    println!(
        "The new leader is {} in epoch {} (before: {} in epoch {}).",
        new.pod, new.epoch, old.pod, old.epoch
    );

    let step = Step::start("sending the remaining messages and receiving all", "");
    traffic.wait_sent(Duration::from_secs(180))?;
    let (report, _) = traffic.finish(&Options::default())?;
    step.done();
    deployment.wait_healthy(Duration::from_secs(90))?;
    print!("{}", get(&deployment, "brokergroups")?);
    Ok((report, Times { rollout, first_acknowledged, promotion }))
}

fn get(deployment: &Deployment<'_>, kind: &str) -> Result<String> {
    println!("\n$ kubectl get {kind}");
    deployment.world().cluster().kubectl(&["--namespace", deployment.namespace(), "get", kind])
}

fn print_access(world: &World) {
    let cluster = world.cluster();
    println!("\nThe cluster runs until `cargo xtask cluster down`. To use it:");
    println!("  export KUBECONFIG={}", cluster.kubeconfig().display());
    println!("  alias kubectl={}", cluster.kubectl_program().display());
    println!("  kubectl --namespace {NAMESPACE} get brokerclusters,brokergroups,pods");
}

fn print_summary(report: &Report, times: &Times, total: Duration) {
    let received: u64 = report.groups.values().map(|group| group.received).sum();
    println!("\nSummary");
    println!("  rollout of three brokers            {:>8.1} s", times.rollout.as_secs_f64());
    println!("  kill to first acknowledgement       {:>8.2} s", times.first_acknowledged.as_secs_f64());
    println!("  kill to new leader                  {:>8.2} s", times.promotion.as_secs_f64());
    println!("  total                               {:>8.0} s", total.as_secs_f64());
    println!("  sent          {:>8}", report.sent);
    println!("  acknowledged  {:>8}", report.acknowledged);
    println!(
        "  unknown       {:>8}   (the sender got an error or no answer)",
        report.unknown + report.failed
    );
    println!("  received      {:>8}", received);
    println!("  lost          {:>8}", report.lost().len());
}

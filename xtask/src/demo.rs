//! `cargo xtask demo`: shows the product. It starts three brokers, sends messages with an official client, kills the
//! leader, and checks that no acknowledged message is lost.
//!
//! The brokers run on a Kubernetes if this machine can have one, and on loopback otherwise.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use mainstay_checker::{History, Options, Report};
use mainstay_clusters::{Provider, Step};
use mainstay_e2e::{Deployment, Traffic, TrafficOptions, World};

use crate::process::succeed;
use crate::{clients, cluster, e2e, images};

const NAMESPACE: &str = "demo";
const MESSAGES: u64 = 10_000;
const ROLLOUT: Duration = Duration::from_secs(180);

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Leave the Kubernetes running and print how to use it
    #[arg(long)]
    keep: bool,
    /// Run the brokers on loopback, without Kubernetes; needs only Rust
    #[arg(long, conflicts_with = "keep")]
    local: bool,
    #[command(flatten)]
    location: cluster::Location,
}

const KUBERNETES_ADDS: &str = "\
On Kubernetes, one `kubectl apply` starts these brokers. An operator then restarts lost pods, replaces lost volumes,
promotes leaders in the modes Sync and Async, issues certificates, scales, and rolls out new versions under load.
To see it, run `cargo xtask demo` as root, with Python 3, and with micromamba or Go on the PATH.";

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let started = Instant::now();
    println!(
        "Mainstay: start three brokers, send with an official client, kill the leader, lose nothing.\n\
         The first run takes some minutes, mostly for compiling.\n"
    );
    let is_on_kubernetes = !arguments.local
        && match Provider::detect().and_then(|_| clients::install("python")) {
            Ok(()) => true,
            Err(error) if arguments.keep => return Err(error.context("--keep needs a Kubernetes")),
            Err(error) => {
                println!(
                    "The brokers run on loopback, because this machine cannot run the demo on Kubernetes: {error:#}.\n"
                );
                false
            }
        };
    let report = if is_on_kubernetes { on_kubernetes(arguments)? } else { on_loopback()? };
    print_summary(&report, started.elapsed());
    ensure!(report.passed(), "the history checker found violations:\n{report}");
    if !is_on_kubernetes {
        println!("\n{KUBERNETES_ADDS}");
    }
    Ok(())
}

fn on_loopback() -> Result<Report> {
    let programs = images::build_for_loopback()?;
    clients::install("rust")?;
    let folder = mainstay_clusters::work_folder().join("demo");
    let mut demo = Command::new(programs.path("mainstay-clients")?);
    succeed(
        demo.args(["--demo", "--broker"]).arg(programs.path("mainstay-broker")?).arg("--folder").arg(&folder),
    )?;
    let read = |name: &str| History::read(&folder.join(name));
    Ok(mainstay_checker::check(&[read("producer.jsonl")?, read("consumer.jsonl")?]))
}

fn on_kubernetes(arguments: &Arguments) -> Result<Report> {
    let world = e2e::world(&arguments.location.run_dir, false, images::build_for_demo)?;
    let result = kill_the_leader(&world);
    if result.is_err() {
        world.cluster().diagnose(&e2e::results().join("failed-demo"));
    }
    if arguments.keep {
        print_access(&world);
    } else {
        world.cluster().down()?;
    }
    result
}

fn kill_the_leader(world: &World) -> Result<Report> {
    let manifest = std::fs::read_to_string(world.repository().join("examples/raft.yaml"))
        .context("read examples/raft.yaml")?;
    println!("\n$ kubectl apply -f examples/raft.yaml\n{manifest}");
    let step = Step::start("rolling out three brokers", "");
    let (deployment, _) = Deployment::apply(world, NAMESPACE, &manifest, ROLLOUT)?;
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
    Ok(report)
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

fn print_summary(report: &Report, total: Duration) {
    let received: u64 = report.groups.values().map(|group| group.received).sum();
    println!("\nSummary");
    println!("  seconds       {:>8.0}", total.as_secs_f64());
    println!("  sent          {:>8}", report.sent);
    println!("  acknowledged  {:>8}", report.acknowledged);
    println!(
        "  unknown       {:>8}   (the sender got an error or no answer)",
        report.unknown + report.failed
    );
    println!("  received      {:>8}", received);
    println!("  lost          {:>8}", report.lost().len());
}

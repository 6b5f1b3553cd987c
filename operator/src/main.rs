//! `mainstay-operator run` and `mainstay-operator crds`.

use std::{net::SocketAddr, path::PathBuf, process::ExitCode, sync::Arc};

use anyhow::{Context as _, bail};
use clap::{Parser, Subcommand};
use kube::{Api, client::ClientBuilder};
use mainstay_operator::{
    context::{Context, OperatorClock, OperatorSettings, REQUEST_TIMEOUT, limit_requests},
    http,
    leader_election::{
        LeaseTiming,
        elector::{ActiveLease, LeaderElector},
    },
    metrics::OperatorMetrics,
    names, watcher,
};
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
};
use tokio_util::sync::CancellationToken;
use tracing::info;

#[derive(Debug, Parser)]
#[command(name = "mainstay-operator", version, about = "Runs Mainstay broker clusters on Kubernetes")]
struct Arguments {
    #[command(subcommand)]
    command: OperatorCommand,
}

#[derive(Debug, Subcommand)]
enum OperatorCommand {
    /// Runs the operator.
    Run(Box<RunArguments>),
    /// Prints the custom resource definitions as YAML.
    Crds {
        /// Writes one file per definition into this folder instead.
        #[arg(long)]
        directory: Option<PathBuf>,
    },
}

#[derive(Debug, clap::Args)]
struct RunArguments {
    /// Image of the brokers of clusters that name none.
    #[arg(long, env = "MAINSTAY_BROKER_IMAGE")]
    broker_image: String,
    /// Namespaces to watch, separated by commas. Empty: all namespaces.
    #[arg(long, env = "MAINSTAY_WATCH_NAMESPACES", value_delimiter = ',')]
    watch_namespaces: Vec<String>,
    /// Namespace of the operators, and of the lease that makes one of them the active one.
    #[arg(long, env = "MAINSTAY_NAMESPACE", default_value = "default")]
    namespace: String,
    /// Name of that lease.
    #[arg(long, env = "MAINSTAY_LEASE", default_value = "mainstay-operator")]
    lease: String,
    /// Name of this process in the lease and in events. Must be unique among the operators.
    #[arg(long, env = "MAINSTAY_POD")]
    identity: Option<String>,
    /// Address that serves probes and metrics.
    #[arg(long, env = "MAINSTAY_LISTEN", default_value = "0.0.0.0:8080")]
    listen: SocketAddr,
    /// DNS domain of the Kubernetes cluster.
    #[arg(long, env = "MAINSTAY_CLUSTER_DOMAIN", default_value = "cluster.local")]
    cluster_domain: String,
    /// Logs as JSON.
    #[arg(long, env = "MAINSTAY_LOG_JSON")]
    log_json: bool,
}

fn main() -> ExitCode {
    let outcome = match Arguments::parse().command {
        OperatorCommand::Crds { directory } => print_crds(directory),
        OperatorCommand::Run(run) => start(*run),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("mainstay-operator: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn print_crds(directory: Option<PathBuf>) -> anyhow::Result<()> {
    let files = mainstay_crds::yaml_files()?;
    match directory {
        None => {
            for (_, text) in files {
                print!("---\n{text}");
            }
        }
        Some(directory) => {
            std::fs::create_dir_all(&directory)
                .with_context(|| format!("cannot create {}", directory.display()))?;
            for (name, text) in files {
                let path = directory.join(name);
                std::fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
            }
        }
    }
    Ok(())
}

fn start(run: RunArguments) -> anyhow::Result<()> {
    let filter = tracing_subscriber::EnvFilter::try_from_default_env()
        .unwrap_or_else(|_| tracing_subscriber::EnvFilter::new("info"));
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    if run.log_json {
        log.json().init()
    } else {
        log.with_ansi(false).init()
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(operate(run))
}

async fn operate(run: RunArguments) -> anyhow::Result<()> {
    let clock = OperatorClock::start();
    let active_lease = ActiveLease::new(clock);
    let metrics = Arc::new(OperatorMetrics::default());
    let listener =
        TcpListener::bind(run.listen).await.with_context(|| format!("cannot listen on {}", run.listen))?;
    let mut server = tokio::spawn(http::serve(listener, metrics.clone(), active_lease.clone()));
    let config = kube::Config::infer().await.context("cannot find a Kubernetes cluster")?;
    let client = limit_requests(ClientBuilder::try_from(config)?, REQUEST_TIMEOUT);
    let identity = match run.identity {
        Some(identity) => identity,
        None => format!("{}-{}", names::FIELD_MANAGER, std::process::id()),
    };
    let settings = OperatorSettings {
        broker_image: run.broker_image,
        domain: run.cluster_domain,
        namespace: run.namespace.clone(),
        identity: identity.clone(),
        route_lifetime: mainstay_operator::context::ROUTE_LIFETIME,
        control_port: names::INTERNAL_PORT,
    };
    let context = Context {
        client: client.clone(),
        active_lease: active_lease.clone(),
        metrics,
        settings: Arc::new(settings),
        clock,
    };
    let leases = Api::namespaced(client, &run.namespace);
    let elector = LeaderElector::new(leases, run.lease, identity, LeaseTiming::default(), active_lease);
    let namespaces: Vec<String> = run.watch_namespaces.into_iter().filter(|name| !name.is_empty()).collect();
    let watch = |stop: &CancellationToken| {
        let all = namespaces.is_empty().then_some(None);
        let watched = all.into_iter().chain(namespaces.iter().cloned().map(Some));
        watched.map(|namespace| watcher::run(context.clone(), namespace, stop.clone())).collect()
    };
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let stop = CancellationToken::new();
    let stop_at_signal = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        info!("received a signal to stop");
        stop.cancel();
        std::future::pending().await
    };
    tokio::select! {
        ended = elector.run_while_active(&stop, watch) => ended,
        () = stop_at_signal => Ok(()),
        _ = &mut server => bail!("the HTTP server for probes and metrics has stopped"),
    }
}

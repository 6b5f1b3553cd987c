//! The broker's command line: starts a broker, and stops it on SIGTERM or SIGINT, or when it is fenced.

mod logging;

use std::fs::OpenOptions;
use std::io;
use std::io::Write;
use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use clap::Parser;
use clap::Subcommand;
use mainstay_broker::Broker;
use mainstay_broker::Fence;
use mainstay_broker::Ports;
use mainstay_messaging::UserName;
use mainstay_messaging::UserSecret;
use mainstay_node::config::Administrator;
use mainstay_node::config::AuthConfig;
use mainstay_node::config::CLASSIC_ADDRESS_VARIABLE;
use mainstay_node::config::Config;
use mainstay_node::config::Listen;
use mainstay_node::config::MEMBER_VARIABLE;
use mainstay_node::config::default_classic_listen;
use mainstay_proto::dialer::DEFAULT_CLIENT_PORT;
use mainstay_proto::dialer::DEV_INTERNAL_PORT;
use mainstay_record::GroupId;
use rustix::process::Resource;
use rustix::process::Rlimit;
use rustix::process::getrlimit;
use rustix::process::setrlimit;
use tokio::signal::unix::Signal;
use tokio::signal::unix::SignalKind;
use tokio::signal::unix::signal;

use crate::logging::LogFormat;

/// The allocator of the C library takes a sixth of the CPU time of a send.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Access key of a `dev` broker's administrator.
const DEV_ADMIN: &str = "admin";
/// Retention of a `dev` broker in hours, so that it does not fill the disk.
const DEV_HOURS: u64 = 72;
/// How long a broker of a cluster still serves after the signal to stop. Load balancers take that long to leave it out,
/// and a client that knows only their address would wait for a second after a refused connection.
const STOP_DELAY: Duration = Duration::from_secs(2);
/// How long the process of a replicated broker stays after that. Meanwhile, connections to its closed port
/// are refused at once, and clients, which reconnect within 1 s, change to another broker. A pod that has ended does
/// not respond at all until every node knows it, and Java clients wait 3 s for a response.
const MIN_STOP_TIME: Duration = Duration::from_secs(2);
/// Kubernetes creates this file in every container, and shows its content as the reason why the container has ended.
const TERMINATION_LOG: &str = "/dev/termination-log";

#[derive(Debug, Parser)]
#[command(name = "mainstay-broker", version, about = "The Mainstay message broker")]
struct BrokerCli {
    /// Log filter, such as `info` or `mainstay=debug`.
    #[arg(long, global = true, env = "RUST_LOG")]
    log: Option<String>,
    #[arg(long, global = true, env = "MAINSTAY_LOG_FORMAT", default_value = "text")]
    log_format: LogFormat,
    #[command(subcommand)]
    command: BrokerCommand,
}

#[derive(Debug, Subcommand)]
enum BrokerCommand {
    /// Run a broker from a configuration file.
    Run(ConfigArgument),
    /// Check a configuration file and print a summary of it.
    CheckConfig(ConfigArgument),
    /// Run a single broker without a configuration file. Topics are created on first use.
    Dev(Dev),
}

#[derive(Debug, Args)]
struct ConfigArgument {
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// This broker's name, if the file does not set it.
    #[arg(long, env = MEMBER_VARIABLE)]
    member: Option<String>,
    /// The address for classic clients of groups without `classic_address`. `{group}` stands for the group's id.
    #[arg(long, value_name = "HOST:PORT", env = CLASSIC_ADDRESS_VARIABLE)]
    classic_address: Option<String>,
    /// Ports at each group's address that routes name instead of its own. The first must lead to all brokers of the
    /// group but the first, the second to all but the second, and so on. Empty: no such ports.
    #[arg(long, value_name = "PORTS", env = "MAINSTAY_LANE_PORTS", value_delimiter = ',')]
    lane_ports: Vec<String>,
}

impl ConfigArgument {
    fn load(&self) -> anyhow::Result<Config> {
        let mut config = Config::load(&self.config, self.member.clone())?;
        if let Some(pattern) = &self.classic_address {
            config.classic_addresses.set_pattern(pattern.clone())?;
        }
        for port in self.lane_ports.iter().filter(|port| !port.is_empty()) {
            let port: NonZeroU16 =
                port.parse().with_context(|| format!("--lane-ports: '{port}' is no port"))?;
            config.lane_ports.push(port.get());
        }
        Ok(config)
    }
}

#[derive(Debug, Args)]
struct Dev {
    /// Data directory. Created if it does not exist.
    #[arg(long, value_name = "DIR", default_value = "mainstay-data")]
    data: PathBuf,
    /// Address for clients. By default, probes and metrics use the previous port.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:8081")]
    listen: SocketAddr,
    /// Address for classic clients. By default port 9876, or a free one if `--listen` has another port than 8081. Unless
    /// it is a free one, the broker also listens two ports below, for clients that use the VIP channel.
    #[arg(long, value_name = "ADDRESS")]
    classic: Option<SocketAddr>,
    /// Address for administration. It needs no password, so it should not be reachable from other machines. By default
    /// port 18082, or the port after that of `--listen` if that is not 8081.
    #[arg(long, value_name = "ADDRESS")]
    internal: Option<SocketAddr>,
    /// Address for probes and metrics.
    #[arg(long, value_name = "ADDRESS")]
    http: Option<SocketAddr>,
    /// Require credentials from clients: those of user `admin`, whose secret key is printed, or of a user created with
    /// `mainstay user create`.
    #[arg(long)]
    auth: bool,
    /// File with the secret key of user `admin`. By default, each start generates a new key.
    #[arg(long, value_name = "FILE", requires = "auth")]
    admin_secret_file: Option<PathBuf>,
}

impl Dev {
    fn addresses(&self) -> Listen {
        let on_port = |port: Option<u16>| SocketAddr::new(self.listen.ip(), port.unwrap_or(0));
        let internal = match self.listen.port() {
            0 => None,
            DEFAULT_CLIENT_PORT => Some(DEV_INTERNAL_PORT),
            port => port.checked_add(1),
        };
        Listen {
            client: self.listen,
            classic: self.classic.or(default_classic_listen(self.listen)).or(Some(on_port(None))),
            external: None,
            internal: self.internal.unwrap_or_else(|| on_port(internal)),
            http: self.http.unwrap_or_else(|| on_port(self.listen.port().checked_sub(1))),
        }
    }
}

fn main() -> ExitCode {
    let cli = BrokerCli::parse();
    let runs = matches!(cli.command, BrokerCommand::Run(_));
    let default = if runs { "info" } else { "warn" };
    let filter = cli.log.unwrap_or_else(|| default.to_owned());
    match command(cli.command, &filter, cli.log_format) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "error: {error:#}");
            if runs {
                write_termination_log(Path::new(TERMINATION_LOG), &format!("{error:#}"));
            }
            ExitCode::FAILURE
        }
    }
}

/// Writes the reason into the file, if there is one.
fn write_termination_log(file: &Path, reason: &str) {
    let opened = OpenOptions::new().write(true).truncate(true).open(file);
    let _ = opened.and_then(|mut file| file.write_all(reason.as_bytes()));
}

fn command(command: BrokerCommand, filter: &str, format: LogFormat) -> anyhow::Result<()> {
    match command {
        BrokerCommand::CheckConfig(file) => {
            let config = file.load()?;
            print_line(&format!(
                "{}: member {} of group {} in cluster {}, replication {} with {} replicas, {} broker groups",
                file.config.display(),
                config.member,
                config.group,
                config.cluster,
                config.replication.mode,
                config.own_group().members.len(),
                config.groups.len(),
            ));
            Ok(())
        }
        BrokerCommand::Run(file) => {
            let config = file.load()?;
            let fence = Fence::beside(&file.config, &config.member);
            match run_logged(filter, format, run(config, fence))? {
                ExitReason::Signal => Ok(()),
                ExitReason::FenceChanged => Err(start_again()).context("cannot start again"),
            }
        }
        BrokerCommand::Dev(dev) => run_logged(filter, format, run_dev(dev)),
    }
}

/// Why a broker has ended without an error.
#[derive(Debug, Clone, Copy)]
enum ExitReason {
    Signal,
    FenceChanged,
}

/// Replaces this program by a new one in the same process. So no file stays open, and Kubernetes counts no restart.
fn start_again() -> io::Error {
    match std::env::current_exe() {
        Ok(program) => std::process::Command::new(program).args(std::env::args_os().skip(1)).exec(),
        Err(error) => error,
    }
}

/// Prints a line. Errors are ignored, because a reader such as `head` may have closed the pipe.
fn print_line(line: &str) {
    let _ = writeln!(io::stdout(), "{line}");
}

/// Runs `work` with logging enabled.
fn run_logged<T>(
    filter: &str,
    format: LogFormat,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    runtime()?.block_on(async {
        let _logging = logging::start(filter, format);
        work.await
    })
}

fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    // The limits of the ports follow from the number of files, and the usual soft limit is only 1,024.
    let files = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }) {
        tracing::debug!(%error, "cannot raise the limit for open files");
    }
    tokio::runtime::Builder::new_multi_thread().enable_all().build().context("cannot start the runtime")
}

async fn run(config: Config, fence: Fence) -> anyhow::Result<ExitReason> {
    let mut signals = Signals::listen()?;
    if fence.is_set().await {
        return tokio::select! {
            () = signals.received() => Ok(ExitReason::Signal),
            lifted = fence.until_lifted(config.listen.http) => Ok(lifted.map(|()| ExitReason::FenceChanged)?),
        };
    }
    let ports = Ports::bind(&config).await?;
    let replicated = config.own_group().members.len() > 1;
    let broker = Broker::start(config, ports).await?;
    signals.serve(broker, replicated, fence.until_set()).await
}

async fn run_dev(dev: Dev) -> anyhow::Result<()> {
    let mut signals = Signals::listen()?;
    let mut config = Config::single(dev.data.clone(), dev.addresses());
    config.storage.retention.time = Some(Duration::from_secs(DEV_HOURS * 3600));
    let generated =
        if dev.auth { require_credentials(&mut config, dev.admin_secret_file.as_deref())? } else { None };
    let ports = Ports::bind(&config).await?;
    let addresses = ports.addresses().context("cannot read the addresses of the ports")?;
    config.set_addresses(addresses.client, addresses.internal);
    let broker = Broker::start(config, ports).await?;
    let leading = async { broker.group().watch().wait_for(|view| view.is_leader()).await.is_ok() };
    tokio::select! {
        _ = leading => {}
        () = signals.received() => {
            broker.stop().await;
            return Ok(());
        }
        error = broker.failed() => return Err(error.into()),
    }
    print_line(&format!(
        "Mainstay is ready: clients connect to {}; classic clients to {}; data in {}, \
         messages kept for {DEV_HOURS} hours, administration on {}, metrics on {}",
        addresses.client,
        addresses.classic.context("the classic port is not bound")?,
        dev.data.display(),
        addresses.internal,
        addresses.http
    ));
    if let Some(secret) = generated {
        print_line(&format!(
            "Clients need credentials: access key {DEV_ADMIN}, secret key {} (of this start only)",
            secret.expose()
        ));
    }
    signals.serve(broker, false, std::future::pending()).await.map(drop)
}

/// Enables authentication. Returns the administrator's secret if it was generated.
fn require_credentials(config: &mut Config, file: Option<&Path>) -> anyhow::Result<Option<UserSecret>> {
    let name = UserName::new(DEV_ADMIN)?;
    let (secret, generated) = match file {
        Some(path) => {
            let text = std::fs::read_to_string(path)
                .with_context(|| format!("cannot read --admin-secret-file {}", path.display()))?;
            let secret = UserSecret::new(text.trim());
            (secret.with_context(|| format!("--admin-secret-file {}", path.display()))?, None)
        }
        None => {
            let secret = UserSecret::new(&format!("{:032x}", rand::random::<u128>()))?;
            (secret.clone(), Some(secret))
        }
    };
    config.auth =
        Some(AuthConfig { admin: Some(Administrator { name, secret }.into()), ..AuthConfig::default() });
    Ok(generated)
}

/// The signals that stop a broker. Their handlers are installed before anything else starts, so that no signal is
/// missed.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    fn listen() -> anyhow::Result<Self> {
        let terminate = signal(SignalKind::terminate()).context("cannot handle SIGTERM")?;
        let interrupt = signal(SignalKind::interrupt()).context("cannot handle SIGINT")?;
        Ok(Self { terminate, interrupt })
    }

    async fn received(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }

    /// Serves until a signal arrives or the broker is `fenced`. Then stops it gracefully, or at once on a further
    /// SIGINT. Until the broker has joined its group, `replicated` says whether that will have other members.
    ///
    /// # Errors
    /// When the broker cannot continue.
    async fn serve(
        mut self,
        broker: Broker,
        replicated: bool,
        fenced: impl Future<Output = ()>,
    ) -> anyhow::Result<ExitReason> {
        let mut ending = tokio::select! {
            () = self.received() => ExitReason::Signal,
            () = fenced => ExitReason::FenceChanged,
            error = broker.failed() => {
                let _ = tokio::time::timeout(Duration::from_secs(1), broker.stop()).await;
                return Err(error.into());
            }
        };
        let stopped = async {
            let replicated = broker.is_replicated().await.unwrap_or(replicated);
            if replicated || broker.group().view().group != GroupId::METADATA {
                let _ = tokio::join!(
                    tokio::time::timeout(STOP_DELAY, broker.prepare_stop()),
                    tokio::time::sleep(STOP_DELAY)
                );
            }
            let min_stop_time = if replicated { MIN_STOP_TIME } else { Duration::ZERO };
            tokio::join!(broker.stop(), tokio::time::sleep(min_stop_time))
        };
        tokio::pin!(stopped);
        loop {
            tokio::select! {
                _ = &mut stopped => return Ok(ending),
                _ = self.interrupt.recv() => return Ok(ExitReason::Signal),
                _ = self.terminate.recv() => ending = ExitReason::Signal,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dev_broker_leaves_port_8082_to_the_dashboard() {
        let internal_port = |arguments: &[&str]| {
            let cli = BrokerCli::parse_from([&["mainstay-broker", "dev"], arguments].concat());
            let BrokerCommand::Dev(dev) = cli.command else { panic!("{cli:?}") };
            dev.addresses().internal.port()
        };
        assert_eq!(internal_port(&[]), 18082);
        assert_eq!(internal_port(&["--listen", "127.0.0.1:7081"]), 7082);
    }

    #[test]
    fn the_reason_is_written_only_into_an_existing_file() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("termination-log");
        write_termination_log(&file, "outside of a container");
        assert!(!file.exists());
        std::fs::write(&file, "an older and longer reason").unwrap();
        write_termination_log(&file, "the disk failed");
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "the disk failed");
    }
}

//! The life cycle of a broker: opens its replica, starts every service, and stops them in order.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mainstay_admin::{AdminService, ControlService};
use mainstay_classic::ClassicApi;
use mainstay_grpc::{Dispatcher, GrpcApi};
use mainstay_node::config::Config;
use mainstay_node::host::{self, BrokerClock, GroupHandle, RunningReplica, StartError};
use mainstay_node::memory::Budget;
use mainstay_node::metrics::{BrokerMetrics, GroupMetrics, registry};
use mainstay_node::peers::replication::{Connector, HelloIdentity, ReplicationService};
use mainstay_node::peers::{Cluster, PeerCredentials};
use mainstay_node::port_limits::PortLimits;
use mainstay_replica::{DRAIN_TIMEOUT, STEP_DOWN_TIMEOUT};
use mainstay_service::{LeaderRouter, Service, sync_metadata};
use mainstay_storage::{FileSystem, RealFileSystem};
use prometheus_client::registry::Registry;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

use crate::front_ends::FrontEnds;
use crate::http::Health;
use crate::listen::{ClientPort, ListenError, TlsSource};
use crate::{http, internal};

/// Why a broker did not start, or cannot continue.
#[derive(Debug, thiserror::Error)]
pub enum BrokerError {
    #[error("cannot listen on {address} ({key}): {error}")]
    Bind { key: &'static str, address: SocketAddr, error: io::Error },
    #[error(transparent)]
    Client(#[from] ListenError),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error("{0}")]
    Fatal(Arc<str>),
}

/// The broker's ports, bound. They are bound first, so that a broker whose port is in use does not touch its data
/// directory.
#[derive(Debug)]
pub struct Ports {
    client: ClientPort,
    internal: TcpListener,
    http: TcpListener,
    limits: PortLimits,
}

/// The addresses of the ports. Where the configuration has port 0, this is the port that the system has chosen.
#[derive(Debug, Clone, Copy)]
pub struct BoundAddresses {
    pub client: SocketAddr,
    pub classic: Option<SocketAddr>,
    pub external: Option<SocketAddr>,
    pub internal: SocketAddr,
    pub http: SocketAddr,
}

impl Ports {
    pub async fn bind(config: &Config) -> Result<Self, BrokerError> {
        let internal = bind("listen.internal", config.listen.internal).await?;
        Self::with_internal(config, internal).await
    }

    /// Like [`Self::bind`], with an internal port that is already bound.
    pub async fn with_internal(config: &Config, internal: TcpListener) -> Result<Self, BrokerError> {
        let tls = match &config.tls {
            Some(files) => {
                TlsSource::Files { certificate: files.cert_file.clone(), key: files.key_file.clone() }
            }
            None => TlsSource::SelfSigned { names: vec![host_of(&config.own_group().address).to_owned()] },
        };
        let mut client = ClientPort::bind(config.listen.client, &tls).await?;
        if let Some(address) = config.listen.classic {
            client.classic = Some(bind("listen.classic", address).await?);
        }
        if let Some(address) = config.listen.external {
            client.external = Some(bind("listen.external", address).await?);
        }
        let http = bind("listen.http", config.listen.http).await?;
        // The VIP port comes last, so that it never takes a configured port.
        if let Some(classic) = config.listen.classic {
            client.vip = bind_vip(classic).await;
        }
        Ok(Self { client, internal, http, limits: PortLimits::new(config.limits.ports) })
    }

    /// # Errors
    /// When the system does not report an address.
    pub fn addresses(&self) -> io::Result<BoundAddresses> {
        Ok(BoundAddresses {
            client: self.client.local_addr()?,
            classic: self.client.classic.as_ref().map(TcpListener::local_addr).transpose()?,
            external: self.client.external.as_ref().map(TcpListener::local_addr).transpose()?,
            internal: self.internal.local_addr()?,
            http: self.http.local_addr()?,
        })
    }
}

pub(crate) async fn bind(key: &'static str, address: SocketAddr) -> Result<TcpListener, BrokerError> {
    TcpListener::bind(address).await.map_err(|error| BrokerError::Bind { key, address, error })
}

/// Binds the port two below the classic one, which RocketMQ calls the VIP channel. No setting names that port, so
/// the broker also starts without it. A classic port that the system chooses has none: its neighbour may be anybody's.
async fn bind_vip(classic: SocketAddr) -> Option<TcpListener> {
    let port = classic.port().checked_sub(2).filter(|port| *port > 0)?;
    let address = SocketAddr::new(classic.ip(), port);
    let warn = |error: &io::Error| {
        tracing::warn!(
            %address, %error,
            "cannot listen on the VIP port: rocketmq-dashboard and Java clients up to 4.4 need \
             -Dcom.rocketmq.sendMessageWithVIPChannel=false"
        );
    };
    TcpListener::bind(address).await.inspect_err(warn).ok()
}

fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// A running broker. Dropping it without [`Broker::stop`] is like killing it.
#[derive(Debug)]
pub struct Broker {
    group: GroupHandle,
    router: LeaderRouter,
    stopping: Arc<AtomicBool>,
    /// Stops the client port and its background tasks.
    stop_clients: CancellationToken,
    /// Stops everything else except the replica.
    stop_rest: CancellationToken,
    clients: JoinHandle<()>,
    tasks: Vec<JoinHandle<()>>,
    fatal: watch::Receiver<Option<Arc<str>>>,
}

impl Broker {
    /// Opens the data directory and starts all services. Needs a multi-threaded tokio runtime.
    pub async fn start(config: Config, ports: Ports) -> Result<Self, BrokerError> {
        Self::start_on(config, ports, Arc::new(RealFileSystem)).await
    }

    /// Like [`Self::start`], on another file system.
    pub async fn start_on(
        mut config: Config,
        ports: Ports,
        fs: Arc<dyn FileSystem>,
    ) -> Result<Self, BrokerError> {
        // Routes name the classic port, which the system may have chosen.
        config.listen.classic = ports.client.classic.as_ref().and_then(|port| port.local_addr().ok());
        let config = Arc::new(config);
        let mut registry = registry();
        let metrics = Arc::new(GroupMetrics::register(&mut registry));
        let budget = Budget::new(config.limits.memory);
        let replica = open(&config, fs, &metrics, &budget).await?;
        let broker_metrics = BrokerMetrics {
            group: replica.handle.clone(),
            outbox: replica.outbox.clone(),
            ports: ports.limits.clone(),
            budget: budget.clone(),
        };
        broker_metrics.register(&mut registry);
        let cluster = Cluster::new(Arc::clone(&config), replica.addresses.watch(), replica.handle.clone());
        Ok(Self::spawn(config, ports, replica, cluster, budget, metrics, registry))
    }

    fn spawn(
        config: Arc<Config>,
        ports: Ports,
        replica: RunningReplica,
        cluster: Cluster,
        budget: Budget,
        metrics: Arc<GroupMetrics>,
        mut registry: Registry,
    ) -> Self {
        let (stop_clients, stop_rest) = (CancellationToken::new(), CancellationToken::new());
        let group = replica.handle.clone();
        let stop = stop_clients.clone();
        let service = Service::start(
            Arc::clone(&config),
            group.clone(),
            cluster.clone(),
            budget,
            Arc::clone(&replica.fs),
            stop,
        );
        registry.register_collector(Box::new(service.quotas.clone()));
        let health = Health {
            group: replica.handle.clone(),
            metrics,
            outbox: replica.outbox.clone(),
            directory: Arc::clone(&replica.directory),
            registry: Arc::new(registry),
            stopping: Arc::default(),
            last_followed: Arc::default(),
            fatal: replica.read_handle.fatal.clone(),
        };
        let (grpc, classic) = (GrpcApi::start(Arc::clone(&service)), ClassicApi::start(Arc::clone(&service)));
        let front_ends = Arc::new(FrontEnds { grpc: Arc::clone(&grpc), classic: classic.clone() });
        let admin = AdminService::new(Arc::clone(&service), group.clone(), front_ends.clone());
        let internal = internal_routes(&config, &replica, admin.clone(), stop_rest.clone())
            .add_service(grpc.for_brokers())
            .add_service(classic.for_brokers());
        let router = service.router.clone();
        let checking =
            async move { service.transactions.run_checks(&*front_ends.grpc, &front_ends.classic).await };
        let own = identity(&config, &replica);
        let connector = Connector {
            own,
            credentials: PeerCredentials::of(&config),
            join_status: replica.read_handle.join_status.clone(),
            directory: Arc::clone(&replica.directory),
            outbox: replica.outbox.clone(),
            inputs: replica.inputs.clone(),
            stop: stop_rest.clone(),
        };
        let stopping = Arc::clone(&health.stopping);
        let PortLimits { client: client_port, internal: internal_port, http: http_port } = ports.limits;
        let credentials = PeerCredentials::of(&config);

        let mut tasks = vec![
            replica.task,
            tokio::spawn(log_failure(
                "internal port",
                internal::serve(internal_port, ports.internal, internal, credentials, stop_rest.clone()),
            )),
            tokio::spawn(until_stopped(http::serve(http_port, ports.http, health), stop_rest.clone())),
            tokio::spawn(connector.run(replica.addresses.watch())),
            tokio::spawn(until_stopped(checking, stop_clients.clone())),
        ];
        let syncing = sync_metadata(Arc::clone(&config), group.clone(), cluster);
        tasks.push(tokio::spawn(until_stopped(syncing, stop_rest.clone())));
        tasks.push(tokio::spawn(until_stopped(admin.maintain_metadata(), stop_rest.clone())));
        if let Some(tokens) = config.secret.clone() {
            tasks.push(tokio::spawn(tokens.reload_on_change(stop_rest.clone())));
        }
        if let Some(certificate) = config.certificate.clone() {
            tasks.push(tokio::spawn(certificate.reload_on_change(stop_rest.clone())));
        }
        let dispatcher = Arc::new(Dispatcher::new(grpc));
        let clients =
            tokio::spawn(ports.client.serve(client_port, dispatcher, classic, stop_clients.clone()));
        Self {
            group,
            router,
            stopping,
            stop_clients,
            stop_rest,
            clients,
            tasks,
            fatal: replica.read_handle.fatal,
        }
    }

    pub fn group(&self) -> &GroupHandle {
        &self.group
    }

    pub fn router(&self) -> &LeaderRouter {
        &self.router
    }

    /// Waits until the broker cannot continue, and returns the reason.
    pub async fn failed(&self) -> BrokerError {
        let mut fatal = self.fatal.clone();
        match fatal.wait_for(Option::is_some).await {
            Ok(reason) => BrokerError::Fatal(reason.as_deref().unwrap_or_default().into()),
            Err(_) => BrokerError::Fatal("the replica has ended".into()),
        }
    }

    /// Reports not ready and transfers the leadership, but still serves clients.
    pub async fn prepare_stop(&self) {
        self.stopping.store(true, Ordering::Relaxed);
        let consensus = self.group.status().await.and_then(|status| status.consensus);
        if consensus.is_some_and(|consensus| self.group.view().must_hand_over(&consensus.membership)) {
            self.transfer_leadership().await;
        }
    }

    /// Stops gracefully: after [`Self::prepare_stop`], it answers pending requests and closes the log.
    pub async fn stop(mut self) {
        self.prepare_stop().await;
        self.stop_clients.cancel();
        if tokio::time::timeout(DRAIN_TIMEOUT, self.group.drain()).await.is_err() {
            tracing::warn!("stopping with unanswered requests: they did not finish in time");
        }
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, &mut self.clients).await;
        self.stop_rest.cancel();
        self.group.stop().await;
        for task in self.tasks.drain(..) {
            if tokio::time::timeout(DRAIN_TIMEOUT, task).await.is_err() {
                tracing::warn!("a task did not end in time");
            }
        }
        tracing::info!("stopped");
    }

    /// Whether the group has other members now. `None` before this broker has joined it.
    pub async fn is_replicated(&self) -> Option<bool> {
        let consensus = self.group.status().await?.consensus?;
        Some(self.group.view().is_replicated(&consensus.membership))
    }

    async fn transfer_leadership(&self) {
        if let Err(error) = self.group.step_down(None).await {
            tracing::warn!(%error, "leadership transfer refused");
            return;
        }
        let mut views = self.group.watch();
        let transferred = views.wait_for(host::GroupView::has_handed_over);
        match tokio::time::timeout(STEP_DOWN_TIMEOUT, transferred).await {
            Ok(_) => tracing::info!("leadership transferred"),
            Err(_) => tracing::warn!("leadership transfer timed out"),
        }
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.stop_clients.cancel();
        self.stop_rest.cancel();
        self.clients.abort();
        for task in &self.tasks {
            task.abort();
        }
    }
}

async fn open(
    config: &Arc<Config>,
    fs: Arc<dyn FileSystem>,
    metrics: &Arc<GroupMetrics>,
    budget: &Budget,
) -> Result<RunningReplica, BrokerError> {
    let (config, metrics, budget) = (Arc::clone(config), Arc::clone(metrics), budget.clone());
    let runtime = tokio::runtime::Handle::current();
    let opening = move || host::open(&config, fs, BrokerClock::start(), metrics, &budget, runtime);
    let opened = tokio::task::spawn_blocking(opening).await;
    match opened {
        Ok(replica) => Ok(replica?),
        Err(error) => Err(BrokerError::Fatal(error.to_string().into())),
    }
}

fn identity(config: &Config, replica: &RunningReplica) -> HelloIdentity {
    HelloIdentity {
        cluster: config.cluster.clone(),
        group: config.group.0,
        member: config.member.clone(),
        node: replica.read_handle.node,
    }
}

fn internal_routes(
    config: &Arc<Config>,
    replica: &RunningReplica,
    admin: AdminService,

    stop: CancellationToken,
) -> Routes {
    let control = ControlService::new(
        Arc::clone(config),
        replica.handle.clone(),
        Arc::clone(&replica.directory),
        Arc::clone(&replica.addresses),
        admin.clone(),
    );
    let own = identity(config, replica);
    let (join_status, inputs) = (replica.read_handle.join_status.clone(), replica.inputs.clone());
    let replication =
        ReplicationService::server(own, join_status, inputs, replica.read_handle.snapshots.clone(), stop);
    Routes::new(replication).add_service(control.server()).add_service(admin.server())
}

async fn log_failure<E: std::fmt::Display>(what: &'static str, serving: impl Future<Output = Result<(), E>>) {
    if let Err(error) = serving.await {
        tracing::error!(%error, "the {what} failed");
    }
}

async fn until_stopped(work: impl Future<Output = ()>, stop: CancellationToken) {
    tokio::select! {
        () = work => {}
        () = stop.cancelled() => {}
    }
}

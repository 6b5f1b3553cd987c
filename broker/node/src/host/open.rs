//! Opens the broker's replica as configured, and starts its task.

use std::sync::Arc;

use mainstay_consensus::Mode;
use mainstay_consensus::Timing;
use mainstay_messaging::RetentionPolicy;
use mainstay_record::NodeId;
use mainstay_replica::AckTimeouts;
use mainstay_replica::Host;
use mainstay_replica::Inputs;
use mainstay_replica::ReadHandle;
use mainstay_replica::Settings;
use mainstay_replica::StartError;
use mainstay_storage::FileSystem;
use mainstay_storage::Flush;
use mainstay_storage::Log;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::batches::BatchReader;
use super::clock::BrokerClock;
use super::clock::TimeOfDay;
use super::handle::GroupHandle;
use super::handle::Shared;
use super::task::ReplicaConnections;
use super::task::RuntimeJobs;
use super::task::run;
use crate::config::Config;
use crate::config::FlushMode;
use crate::config::ReplicationMode;
use crate::memory::Budget;
use crate::metrics::GroupMetrics;
use crate::peers::AddressBook;
use crate::peers::ClusterAddresses;
use crate::peers::PeerCredentials;
use crate::peers::replication::Directory;
use crate::peers::replication::Outbox;
use crate::peers::replication::TransferSender;

/// The parts of a running replica that the broker's services use.
#[expect(missing_debug_implementations, reason = "it is taken apart at once")]
pub struct RunningReplica {
    pub handle: GroupHandle,
    pub inputs: Inputs,
    pub read_handle: ReadHandle,
    pub directory: Arc<Directory>,
    pub outbox: Outbox,
    pub addresses: Arc<AddressBook>,
    pub fs: Arc<dyn FileSystem>,
    /// Ends with the replica. The data directory is unlocked by then.
    pub task: JoinHandle<()>,
}

/// Opens the data directory and everything in it. Blocks on the disk.
pub fn open(
    config: &Arc<Config>,
    fs: Arc<dyn FileSystem>,
    clock: BrokerClock,
    metrics: Arc<GroupMetrics>,
    budget: &Budget,
    runtime: Handle,
) -> Result<RunningReplica, StartError> {
    let (inputs, queue) = Inputs::new();
    let outbox = Outbox::new(budget.window);
    let (publisher, addresses) = watch::channel(Arc::new(ClusterAddresses::configured(config)));
    let sender = TransferSender::new(addresses, PeerCredentials::of(config));
    let directory = Arc::<Directory>::default();
    let traffic = Arc::clone(&metrics.traffic);
    let host = |node: NodeId| {
        directory.add_own(&config.member, node);
        Host {
            clock: Box::new(clock.clone()),
            peers: Box::new(ReplicaConnections { outbox: outbox.clone(), directory: Arc::clone(&directory) }),
            jobs: Box::new(RuntimeJobs { runtime: runtime.clone(), sender }),
            metrics,
            seed: rand::random(),
        }
    };
    let (joining, read_handle) = mainstay_replica::open(settings(config, budget), &fs, &inputs, host)?;
    let addresses = Arc::new(AddressBook::open(config, Arc::clone(&fs), publisher)?);
    let shared = Shared {
        inputs: inputs.clone(),
        room: budget.proposals.clone(),
        view: read_handle.view.clone(),
        applied: read_handle.applied.clone(),
        metadata: Arc::clone(&read_handle.metadata),
        log: read_handle.log.clone(),
        batches: BatchReader::new(read_handle.log.clone()),
        time_of_day: Arc::new(TimeOfDay::new(clock.clone())),
        clock,
        traffic,
    };
    let task = runtime.spawn(run(joining, queue, Arc::clone(&shared.time_of_day)));
    let handle = GroupHandle { shared: Arc::new(shared) };
    Ok(RunningReplica { handle, inputs, read_handle, directory, outbox, addresses, fs, task })
}

fn settings(config: &Config, budget: &Budget) -> Settings {
    let (replication, storage) = (&config.replication, &config.storage);
    Settings {
        data: config.data.clone(),
        cluster: config.cluster.clone(),
        group: config.group,
        groups: config.initial_groups(),
        members: config.own_group().members.iter().map(|member| member.name.clone()).collect(),
        mode: mode(config),
        timing: Timing {
            heartbeat: replication.heartbeat,
            lease: replication.lease,
            election: replication.election_min..replication.election_max,
        },
        ack_timeouts: AckTimeouts { flush: config.flush.timeout, replicas: replication.ack_timeout },
        flush: match config.flush.kind {
            FlushMode::Sync => Flush::Sync,
            FlushMode::Async => Flush::Async { interval: config.flush.interval },
        },
        segment_bytes: storage.segment_bytes,
        cache_bytes: (storage.cache_bytes as usize).min(budget.batches),
        state_limit: config.limits.state_memory,
        snapshot_every: storage.snapshot_every,
        retention: RetentionPolicy {
            max_age_ms: storage.retention.time.map(|time| time.as_millis() as u64),
            max_bytes: storage.retention.size,
        },
        open_log: Log::open,
    }
}

/// The mode of a new group. A single replica runs in mode Async: its own copy of a batch is enough to commit it.
fn mode(config: &Config) -> Mode {
    match config.replication.mode {
        ReplicationMode::None | ReplicationMode::Async => Mode::Async,
        ReplicationMode::Sync => Mode::Sync { min_in_sync: config.replication.min_in_sync.unwrap_or(1) },
        ReplicationMode::Raft => Mode::Raft,
    }
}

//! The broker's Prometheus metrics. Those of topics and consumer groups are in `traffic`.

mod traffic;
mod traffic_report;

use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use std::time::Instant;

use mainstay_consensus::View;
use mainstay_messaging::Command;
use mainstay_messaging::Outcome;
use mainstay_port::Port;
use mainstay_port::PortRefusal;
use mainstay_record::Batch;
use mainstay_record::LogIndex;
use mainstay_replica::Metrics;
use mainstay_storage::Space;
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::encoding::EncodeMetric;
use prometheus_client::encoding::text::encode_eof;
use prometheus_client::encoding::text::encode_registry;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::metrics::histogram::exponential_buckets;
use prometheus_client::registry::Registry;
use prometheus_client::registry::Unit;

pub(crate) use self::traffic::Traffic;
pub use self::traffic::{Flow, FlowCount, MAX_SERIES, Volume};
use self::traffic_report::TrafficReport;
pub use self::traffic_report::family;
use crate::host::GroupHandle;
use crate::memory::Budget;
use crate::memory::Share;
use crate::peers::replication::Directory;
use crate::peers::replication::Outbox;
use crate::port_limits::PortLimits;

type Gauge64 = Gauge<u64, AtomicU64>;

/// An empty registry for metrics of this program.
pub fn registry() -> Registry {
    Registry::with_prefix("mainstay")
}

/// The answer to a scrape, in the OpenMetrics format.
pub async fn render(
    registered: &Registry,
    group: &GroupHandle,
    directory: &Directory,
) -> Result<String, std::fmt::Error> {
    let mut current = registry();
    let view = group.status().await.and_then(|status| status.consensus);
    current.register(
        "group_follower_lag_batches",
        "Batches that a follower has not acknowledged; on the leader",
        view.map(|view| follower_lags(&view, directory)).unwrap_or_default(),
    );
    current.register_collector(Box::new(TrafficReport::read(group).await));
    let mut text = String::new();
    encode_registry(&mut text, registered)?;
    encode_registry(&mut text, &current)?;
    encode_eof(&mut text)?;
    Ok(text)
}

/// A member that this broker has never met has no name, and so no series.
fn follower_lags(view: &View, directory: &Directory) -> Family<[(&'static str, String); 1], Gauge64> {
    let lags: Family<_, Gauge64> = Family::default();
    for member in &view.members {
        if let Some(name) = directory.member(member.id) {
            lags.get_or_create(&[("follower", name)]).set(view.last.index.0.saturating_sub(member.matched.0));
        }
    }
    lags
}

/// Metrics that the replica updates.
#[derive(Debug)]
pub struct GroupMetrics {
    /// When the replica last took a step.
    last_step: Mutex<Instant>,
    leader: Gauge<i64, AtomicI64>,
    serving: Gauge<i64, AtomicI64>,
    epoch: Gauge64,
    commit: Gauge64,
    applied: Gauge64,
    batch_records: Histogram,
    batch_bytes: Histogram,
    records: Counter,
    latency: Histogram,
    long_polls: Gauge64,
    blocked_polls: Counter,
    timers: Gauge64,
    half_messages: Gauge64,
    state_memory: Gauge64,
    state_limit: Gauge64,
    state_full: Gauge64,
    clock_correction: Gauge<f64, AtomicU64>,
    pub traffic: Arc<Traffic>,
}

impl GroupMetrics {
    pub fn register(registry: &mut Registry) -> Self {
        let metrics = Self {
            last_step: Mutex::new(Instant::now()),
            leader: Gauge::default(),
            serving: Gauge::default(),
            epoch: Gauge::default(),
            commit: Gauge::default(),
            applied: Gauge::default(),
            batch_records: Histogram::new(exponential_buckets(1.0, 2.0, 12)),
            batch_bytes: Histogram::new(exponential_buckets(256.0, 4.0, 10)),
            records: Counter::default(),
            latency: Histogram::new(exponential_buckets(0.000_1, 2.0, 17)),
            long_polls: Gauge::default(),
            blocked_polls: Counter::default(),
            timers: Gauge::default(),
            half_messages: Gauge::default(),
            state_memory: Gauge::default(),
            state_limit: Gauge::default(),
            state_full: Gauge::default(),
            clock_correction: Gauge::default(),
            traffic: Arc::default(),
        };
        registry.register("group_leader", "1 while this broker leads its group", metrics.leader.clone());
        registry.register(
            "group_serving",
            "1 while this broker leads its group and holds its lease",
            metrics.serving.clone(),
        );
        registry.register("group_epoch", "Epoch that this broker leads or follows", metrics.epoch.clone());
        registry.register("group_commit_index", "Newest committed batch", metrics.commit.clone());
        registry.register("group_applied_index", "Newest applied batch", metrics.applied.clone());
        registry.register("batch_records", "Records per proposed batch", metrics.batch_records.clone());
        registry.register_with_unit(
            "batch_size",
            "Bytes per proposed batch",
            Unit::Bytes,
            metrics.batch_bytes.clone(),
        );
        registry.register("records", "Records proposed", metrics.records.clone());
        registry.register_with_unit(
            "propose_latency",
            "From a proposal's arrival to its answer",
            Unit::Seconds,
            metrics.latency.clone(),
        );
        registry.register(
            "long_polls_waiting",
            "Receives that wait for messages",
            metrics.long_polls.clone(),
        );
        registry.register(
            "long_polls_blocked",
            "Receives that got nothing because their group has too many unacknowledged messages",
            metrics.blocked_polls.clone(),
        );
        registry.register(
            "delayed_messages_pending",
            "Delayed messages that are not due yet",
            metrics.timers.clone(),
        );
        registry.register(
            "half_messages_pending",
            "Half messages that are neither committed nor rolled back",
            metrics.half_messages.clone(),
        );
        registry.register_with_unit(
            "state_memory",
            "Estimated memory of the state: stored messages, consumers and remembered ids",
            Unit::Bytes,
            metrics.state_memory.clone(),
        );
        registry.register_with_unit(
            "state_memory_limit",
            "Memory for the state; on the leader, the smallest limit of all replicas",
            Unit::Bytes,
            metrics.state_limit.clone(),
        );
        registry.register(
            "state_short_of_memory",
            "1 while the state has no memory for new messages",
            metrics.state_full.clone(),
        );
        registry.register_with_unit(
            "group_clock_correction",
            "How far the timestamps of the broker group are ahead of this broker's wall clock",
            Unit::Seconds,
            metrics.clock_correction.clone(),
        );
        metrics
    }

    /// How long ago the replica last took a step.
    pub fn since_last_step(&self) -> Duration {
        self.last_step.lock().elapsed()
    }
}

impl Metrics for GroupMetrics {
    fn stepped(&self, now: Instant) {
        *self.last_step.lock() = now;
    }

    fn polls_waiting(&self, polls: usize) {
        self.long_polls.set(polls as u64);
    }

    fn blocked(&self) {
        self.blocked_polls.inc();
    }

    fn stored_for_later(&self, timers: usize, half_messages: usize) {
        self.timers.set(timers as u64);
        self.half_messages.set(half_messages as u64);
    }

    fn state_measured(&self, used: u64, limit: u64, is_full: bool) {
        self.state_memory.set(used);
        self.state_limit.set(limit);
        self.state_full.set(u64::from(is_full));
    }

    fn clock_corrected(&self, by_ms: i64) {
        self.clock_correction.set(by_ms as f64 / 1000.0);
    }

    fn proposed(&self, batch: &Batch) {
        let header = batch.header();
        self.batch_records.observe(f64::from(header.records));
        self.batch_bytes.observe(f64::from(header.length));
        self.records.inc_by(u64::from(header.records));
    }

    fn applied(&self, applied: LogIndex, committed: LogIndex) {
        self.applied.set(applied.0);
        self.commit.set(committed.0);
    }

    fn answered(&self, after: Duration, commands: &[Command], outcomes: &[Outcome]) {
        self.latency.observe(after.as_secs_f64());
        self.traffic.applied(commands, outcomes);
    }

    fn observe_view(&self, view: &View) {
        let leads = view.role == mainstay_consensus::ElectionRole::Leader;
        self.leader.set(i64::from(leads));
        self.serving.set(i64::from(view.serving));
        self.epoch.set(view.epoch.number);
    }
}

/// Metrics that are read from their sources at each scrape.
#[derive(Debug)]
pub struct BrokerMetrics {
    pub group: GroupHandle,
    pub outbox: Outbox,
    pub ports: PortLimits,
    pub budget: Budget,
}

impl BrokerMetrics {
    pub fn register(self, registry: &mut Registry) {
        registry.register_collector(Box::new(self));
    }
}

impl Collector for BrokerMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let log = self.group.log_metrics();
        let counters = [
            ("log_batches", "Batches written", log.batches),
            ("log_bytes", "Bytes of batches written", log.bytes),
            ("log_writes", "Group commits", log.writes),
            ("log_syncs", "Successful fdatasync calls", log.syncs),
            ("log_segments", "Segments started", log.rolls),
            ("log_truncations", "Truncations", log.truncations),
        ];
        for (name, help, value) in counters {
            let counter = ConstCounter::new(value);
            counter.encode(encoder.encode_descriptor(name, help, None, counter.metric_type())?)?;
        }
        let seconds = ConstCounter::new(log.sync_time.as_secs_f64());
        let (name, help) = ("log_sync_time", "Time spent in fdatasync");
        seconds.encode(encoder.encode_descriptor(
            name,
            help,
            Some(&Unit::Seconds),
            seconds.metric_type(),
        )?)?;
        let quarantined: u64 = self.group.quarantined().iter().map(|file| file.records).sum();
        let gauges = [
            ("log_sync_max_seconds", "Longest fdatasync so far", log.sync_max.as_secs_f64()),
            ("log_size_bytes", "Size of the log on the disk", self.group.log().size_bytes() as f64),
            (
                "log_available_bytes",
                "Disk space that the log can still use",
                self.group.log().available() as f64,
            ),
            ("log_queued_bytes", "Bytes appended and not written yet", log.queued_bytes as f64),
            (
                "log_short_of_space",
                "1 while there is no space for new messages",
                f64::from(u8::from(log.space != Space::Plenty)),
            ),
            ("client_connections", "Clients connected", self.ports.client.open() as f64),
            ("replica_connections", "Replicas this broker sends to", self.outbox.connections() as f64),
            ("log_quarantined_records", "Records in quarantine after forced promotions", quarantined as f64),
        ];
        for (name, help, value) in gauges {
            let gauge = ConstGauge::new(value);
            gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)?;
        }
        self.encode_ports(&mut encoder)?;
        self.encode_budget(&mut encoder)
    }
}

impl BrokerMetrics {
    fn encode_ports(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        type Read = fn(&Port) -> usize;
        let gauges: [(&str, &str, Read); 2] = [
            ("port_connections", "Open connections, by port", Port::open),
            ("port_connections_limit", "Connections that each port takes", |port| port.limits().connections),
        ];
        let ports = self.ports.all();
        for (name, help, read) in gauges {
            let samples = ports.map(|port| ([("port", port.name())], ConstGauge::new(read(port) as f64)));
            family(encoder, name, help, samples.into_iter())?;
        }
        let refusals = ports.into_iter().flat_map(|port| {
            PortRefusal::ALL.map(|reason| {
                (
                    [("port", port.name()), ("reason", reason.as_str())],
                    ConstCounter::new(port.refusals(reason)),
                )
            })
        });
        family(
            encoder,
            "port_refusals",
            "Connections closed and requests refused, by port and reason",
            refusals,
        )
    }

    /// One sample for each share of the memory budget.
    fn encode_budget(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        type Read = fn(&Share) -> usize;
        let gauges: [(&str, &str, Read); 2] = [
            ("memory_used_bytes", "Memory in use, by share of the budget", Share::used),
            ("memory_limit_bytes", "Size of each share of the memory budget", Share::bytes),
        ];
        let shares = || self.budget.shares().into_iter().map(|(name, share)| ([("share", name)], share));
        for (name, help, read) in gauges {
            family(
                encoder,
                name,
                help,
                shares().map(|(labels, of)| (labels, ConstGauge::new(read(of) as f64))),
            )?;
        }
        let waits = shares().map(|(labels, of)| (labels, ConstCounter::new(of.waits())));
        family(encoder, "memory_waits", "Times that work waited for memory, by share of the budget", waits)
    }
}

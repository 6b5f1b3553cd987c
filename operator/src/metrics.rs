//! Metrics of the operator. Label values come from fixed lists, except in its verdicts about objects.

use prometheus_client::{
    encoding::{
        EncodeLabelSet,
        text::{encode, encode_registry},
    },
    metrics::{counter::Counter, family::Family, gauge::Gauge, histogram::Histogram},
    registry::Registry,
};

use crate::verdicts::Verdicts;

const PREFIX: &str = "mainstay_operator";

/// Labels of the metric `actions`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ActionLabel {
    pub action: &'static str,
    pub outcome: &'static str,
}

#[derive(Debug)]
pub struct OperatorMetrics {
    registry: Registry,
    /// 1 on the active operator.
    pub active: Gauge,
    pub clusters: Gauge,
    /// Reconciliations of broker groups.
    pub rounds: Counter,
    pub actions: Family<ActionLabel, Counter>,
    pub failovers: Counter,
    pub round_seconds: Histogram,
    pub(crate) verdicts: Verdicts,
}

impl Default for OperatorMetrics {
    fn default() -> Self {
        let mut registry = Registry::with_prefix(PREFIX);
        let buckets = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5];
        let metrics = Self {
            active: Gauge::default(),
            clusters: Gauge::default(),
            rounds: Counter::default(),
            actions: Family::default(),
            failovers: Counter::default(),
            round_seconds: Histogram::new(buckets),
            verdicts: Verdicts::default(),
            registry: Registry::default(),
        };
        registry.register("active", "1 on the active operator", metrics.active.clone());
        registry.register("clusters", "BrokerClusters managed by this operator", metrics.clusters.clone());
        registry.register("rounds", "Reconciliations of broker groups", metrics.rounds.clone());
        registry.register("actions", "Actions by kind and outcome", metrics.actions.clone());
        registry.register("failovers", "Unplanned leader changes", metrics.failovers.clone());
        registry.register("round_seconds", "Duration of one reconciliation", metrics.round_seconds.clone());
        Self { registry, ..metrics }
    }
}

impl OperatorMetrics {
    pub fn count(&self, action: &'static str, outcome: &'static str) {
        self.actions.get_or_create(&ActionLabel { action, outcome }).inc();
    }

    /// All metrics in the Prometheus text format.
    pub fn render(&self) -> String {
        let (mut text, mut verdicts) = (String::new(), Registry::with_prefix(PREFIX));
        self.verdicts.register(&mut verdicts);
        // Writing to a string cannot fail.
        let _ = encode_registry(&mut text, &self.registry).and_then(|()| encode(&mut text, &verdicts));
        text
    }
}

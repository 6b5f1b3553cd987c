//! The metrics of quotas. A user or a topic has series only for the limits that it has.

use std::fmt;
use std::num::{NonZeroU32, NonZeroU64};

use foldhash::HashMap;
use mainstay_messaging::{Metadata, RateLimits, UserName, UserQuota};
use mainstay_node::metrics::{MAX_SERIES, family};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use super::Quotas;
use super::meters::{Direction, Meter};

type Samples<'a> = Vec<([(&'static str, &'a str); 3], u64)>;

#[derive(Default)]
struct Report<'a> {
    limits: Samples<'a>,
    used: Samples<'a>,
    in_use: Samples<'a>,
    delayed: Samples<'a>,
    rejected: Samples<'a>,
}

const fn labels<'a>(kind: &'a str, name: &'a str, quota: &'a str) -> [(&'static str, &'a str); 3] {
    [("kind", kind), ("name", name), ("quota", quota)]
}

impl<'a> Report<'a> {
    fn add_rates(&mut self, meter: Option<&'a Meter>, limits: RateLimits) {
        let Some(meter) = meter else { return };
        let labels = |quota| labels(meter.kind, &meter.name, quota);
        for (direction, requests, messages, bytes) in [
            (Direction::In, "in", ("messages_in", limits.messages_in), ("bytes_in", limits.bytes_in)),
            (Direction::Out, "out", ("messages_out", limits.messages_out), ("bytes_out", limits.bytes_out)),
        ] {
            let counters = meter.gate(direction).counters();
            for ((quota, limit), used) in [(messages, counters.used.messages), (bytes, counters.used.bytes)] {
                if let Some(limit) = limit.map(NonZeroU64::get) {
                    self.limits.push((labels(quota), limit));
                    self.used.push((labels(quota), used));
                }
            }
            if messages.1.or(bytes.1).is_some() {
                self.delayed.push((labels(requests), counters.delayed));
                self.rejected.push((labels(requests), counters.rejected));
            }
        }
    }

    fn add_count(&mut self, user: &'a str, quota: &'static str, limit: Option<NonZeroU32>, in_use: u64) {
        if let Some(limit) = limit {
            self.limits.push((labels("user", user, quota), limit.get().into()));
            self.in_use.push((labels("user", user, quota), in_use));
        }
    }

    fn encode(self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        for (name, help, samples) in [
            ("quota_limit", "Quotas of users and topics, as they were set", self.limits),
            (
                "quota_in_use",
                "Connections, topics and consumer groups that count against a quota",
                self.in_use,
            ),
        ] {
            let gauges = samples.into_iter().map(|(labels, value)| (labels, ConstGauge::new(value as f64)));
            family(encoder, name, help, gauges)?;
        }
        for (name, help, samples) in [
            ("quota_used", "Messages and bytes that have counted against a quota", self.used),
            ("quota_delayed_requests", "Requests that had to wait for a quota", self.delayed),
            ("quota_rejected_requests", "Requests that were rejected because of a quota", self.rejected),
        ] {
            let counters = samples.into_iter().map(|(labels, value)| (labels, ConstCounter::new(value)));
            family(encoder, name, help, counters)?;
        }
        Ok(())
    }
}

fn count_by_owner<'a>(owners: impl Iterator<Item = &'a Option<UserName>>) -> HashMap<&'a str, u64> {
    let mut counts = HashMap::default();
    owners.flatten().for_each(|owner| *counts.entry(owner.as_str()).or_default() += 1);
    counts
}

impl Collector for Quotas {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (metadata, table) = (self.0.replica.metadata(), self.0.meters.current());
        let Metadata { topics, groups, users, .. } = &*metadata;
        let owned_topics = count_by_owner(topics.iter().map(|topic| &topic.owner));
        let owned_groups = count_by_owner(groups.iter().map(|group| &group.owner));
        let mut report = Report::default();
        for user in users.iter().filter(|user| user.quota != UserQuota::default()).take(MAX_SERIES) {
            let (name, quota) = (user.name.as_str(), user.quota);
            let (connections, rejected) = self.0.connections.counts(name);
            report.add_rates(table.users.get(name).map(AsRef::as_ref), quota.rates);
            report.add_count(name, "connections", quota.connections, connections);
            report.add_count(name, "topics", quota.topics, owned_topics.get(name).copied().unwrap_or(0));
            report.add_count(name, "groups", quota.groups, owned_groups.get(name).copied().unwrap_or(0));
            report
                .rejected
                .extend(quota.connections.map(|_| (labels("user", name, "connections"), rejected)));
        }
        let limited = topics.iter().filter(|topic| topic.settings.quota != RateLimits::default());
        for topic in limited.take(MAX_SERIES) {
            report.add_rates(table.topics.get(topic.name.as_str()).map(AsRef::as_ref), topic.settings.quota);
        }
        report.encode(&mut encoder)
    }
}

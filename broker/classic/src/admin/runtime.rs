//! Figures about this broker group, under the names that RocketMQ's tools look for.
//!
//! Rates are differences of offsets, so sends and pulls need no counters.

use std::collections::{BTreeMap, HashMap};
use std::time::Instant;

use mainstay_messaging::{GroupName, TopicName};
use mainstay_node::config::FlushMode;
use mainstay_service::{Counts, Error, MAX_BODY_BYTES, wall_clock};
use parking_lot::Mutex;
use serde_json::json;

use crate::ClassicApi;
use crate::exchange::{Handled, Request, Response, ok, ok_json};

const DAY_MS: u64 = 86_400_000;

/// The offsets at one moment.
#[derive(Debug)]
struct Sample {
    at: Instant,
    stored: HashMap<TopicName, u64>,
    consumed: HashMap<GroupName, u64>,
}

/// Stored and consumed messages of all topics.
type MessageTotals = [u64; 2];

impl Sample {
    async fn take(api: &ClassicApi) -> Result<Self, Error> {
        let Counts { stored, consumed } = api.service.progress.counts().await?;
        Ok(Self { at: Instant::now(), stored, consumed })
    }

    fn totals(&self) -> MessageTotals {
        [self.stored.values().sum(), self.consumed.values().sum()]
    }
}

#[derive(Debug, Default)]
pub(crate) struct Rates {
    /// The previous sample and the latest one.
    samples: Mutex<[Option<Sample>; 2]>,
    /// The first totals of yesterday and today, by UTC day.
    mornings: Mutex<BTreeMap<u64, MessageTotals>>,
}

impl Rates {
    pub(super) fn of_topic(&self, topic: &TopicName) -> f64 {
        self.per_second(|sample| sample.stored.get(topic).copied().unwrap_or(0))
    }

    pub(super) fn of_group(&self, group: &GroupName) -> f64 {
        self.per_second(|sample| sample.consumed.get(group).copied().unwrap_or(0))
    }

    fn per_second(&self, count: impl Fn(&Sample) -> u64) -> f64 {
        let [Some(previous), Some(latest)] = &*self.samples.lock() else { return 0.0 };
        count(latest).saturating_sub(count(previous)) as f64 / (latest.at - previous.at).as_secs_f64()
    }
}

pub(crate) async fn sample_rates(api: &ClassicApi) {
    let Ok(sample) = Sample::take(api).await else { return };
    let (rates, today) = (&api.rates, wall_clock().0 / DAY_MS);
    rates.mornings.lock().retain(|day, _| day + 1 >= today);
    rates.mornings.lock().entry(today).or_insert(sample.totals());
    let [previous, latest] = &mut *rates.samples.lock();
    *previous = latest.replace(sample);
}

pub(super) async fn runtime_info(api: &ClassicApi) -> Handled {
    let (rates, totals) = (&api.rates, Sample::take(api).await?.totals());
    let mornings = rates.mornings.lock().clone();
    let [yesterday, today] =
        [mornings.values().next(), mornings.values().next_back()].map(|known| *known.unwrap_or(&totals));

    let rate =
        |which: usize| format!("{0:.2} {0:.2} {0:.2}", rates.per_second(|sample| sample.totals()[which]));
    let mut table = json!({
        "brokerActive": "true",
        "brokerVersion": ok().version.to_string(),
        "brokerVersionDesc": concat!("Mainstay_", env!("CARGO_PKG_VERSION")),
        "commitLogDiskRatio": format!("{:.4}", api.service.progress.disk_ratio()),
        "getTotalTps": rate(1),
        "getTransferedTps": rate(1),
        "getTransferredTps": rate(1),
        "putTps": rate(0),
    });
    for (moment, [stored, consumed]) in
        [("YesterdayMorning", yesterday), ("TodayMorning", today), ("TodayNow", totals)]
    {
        table[format!("msgPutTotal{moment}")] = stored.to_string().into();
        table[format!("msgGetTotal{moment}")] = consumed.to_string().into();
    }
    Ok(ok_json(json!({ "table": table })))
}

/// The settings that have a counterpart in RocketMQ, as Java properties.
pub(super) fn broker_config(api: &ClassicApi, request: &Request) -> Response {
    let config = &api.service.config;
    let flush = if config.flush.kind == FlushMode::Sync { "SYNC_FLUSH" } else { "ASYNC_FLUSH" };
    let lines = [
        format!("brokerClusterName={}", config.cluster),
        format!("brokerName={}", api.service.topology.own_broker_name()),
        format!("listenPort={}", request.ends.broker.port()),
        format!("flushDiskType={flush}"),
        format!("autoCreateTopicEnable={}", config.topics.auto_create),
        format!("autoCreateSubscriptionGroup={}", config.consumer_groups.auto_create),
        format!("maxMessageSize={MAX_BODY_BYTES}"),
    ];
    ok().with_body(lines.join("\n")).into()
}

//! The metrics of topics and consumer groups in one scrape. Only the serving leader reports lag, so that a sum over
//! all brokers is the lag of the cluster.

use std::fmt;

use mainstay_messaging::GroupName;
use mainstay_messaging::Lag;
use mainstay_messaging::Subscriber;
use mainstay_messaging::TopicName;
use mainstay_record::Timestamp;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::encoding::EncodeMetric;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use super::traffic::Consumption;
use super::traffic::MAX_SERIES;
use super::traffic::Tables;
use crate::host::GroupHandle;

#[derive(Debug)]
pub(super) struct TrafficReport {
    tables: Tables,
    lags: Vec<(GroupName, TopicName, Lag)>,
    now: Timestamp,
    /// Topics and subscriptions beyond [`MAX_SERIES`].
    omitted: usize,
}

impl TrafficReport {
    pub(super) async fn read(group: &GroupHandle) -> Self {
        let is_serving = group.view().serving;
        let reading = group.query_at(move |state, now| {
            let mut subscribers = state.subscribers();
            let read =
                |one: Subscriber<'_>| (one.group.clone(), one.topic.clone(), is_serving.then(|| one.lag()));
            (subscribers.by_ref().take(MAX_SERIES).map(read).collect::<Vec<_>>(), subscribers.count(), now)
        });
        let (lags, omitted, now) = reading.await.unwrap_or((Vec::new(), 0, Timestamp(0)));
        let metadata = group.metadata();
        let tables = group.traffic().current(&metadata, lags.iter().map(|(group, topic, _)| (group, topic)));
        let topics = metadata.topics.iter().filter(|topic| !topic.name.is_derived()).count();
        let lags = lags.into_iter().filter_map(|(group, topic, lag)| Some((group, topic, lag?))).collect();
        Self { tables, lags, now, omitted: omitted + topics.saturating_sub(MAX_SERIES) }
    }

    fn encode_producers(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let stored =
            || self.tables.stored.iter().map(|(topic, volume)| ([("topic", topic.as_str())], volume));
        let messages = stored().map(|(labels, volume)| (labels, ConstCounter::new(volume.messages)));
        family(encoder, "messages_in", "Messages that producers have stored", messages)?;
        let bytes = stored().map(|(labels, volume)| (labels, ConstCounter::new(volume.bytes)));
        family(encoder, "messages_in_bytes", "Bytes of the bodies that producers have stored", bytes)?;
        let failed = self.tables.failed_sends.iter().map(|((topic, code), sends)| {
            let topic = topic.as_ref().map_or("", TopicName::as_str);
            ([("topic", topic), ("code", *code)], ConstCounter::new(*sends))
        });
        family(encoder, "sends_failed", "Sends that were refused, or whose outcome is unknown", failed)
    }

    fn encode_consumers(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        type Read = fn(&Consumption) -> u64;
        let counters: [(&str, &str, Read); 4] = [
            ("messages_out", "Messages given to consumers, with retries", |of| of.delivered.messages),
            ("messages_out_bytes", "Bytes of the bodies given to consumers", |of| of.delivered.bytes),
            ("consumer_retries", "Further attempts for messages that were not consumed", |of| of.retries),
            ("consumer_dead_letters", "Messages moved to the dead-letter queue", |of| of.dead_letters),
        ];
        for (name, help, read) in counters {
            let consumed = self.tables.consumed.iter();
            let samples =
                consumed.map(|((group, topic), of)| (labels(group, topic), ConstCounter::new(read(of))));
            family(encoder, name, help, samples)?;
        }
        Ok(())
    }

    fn encode_lags(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        type Read = fn(&Lag, Timestamp) -> f64;
        let gauges: [(&str, &str, Read); 3] = [
            ("consumer_lag_messages", "Messages that were not delivered yet", |lag, _| lag.messages as f64),
            ("consumer_lag_seconds", "Age of the oldest message that was not delivered yet", |lag, now| {
                lag.since.map_or(0.0, |since| now.0.saturating_sub(since.0) as f64 / 1000.0)
            }),
            ("consumer_in_flight_messages", "Messages that were delivered but not acknowledged", |lag, _| {
                lag.in_flight as f64
            }),
        ];
        for (name, help, read) in gauges {
            let lags = self.lags.iter();
            let samples =
                lags.map(|(group, topic, lag)| (labels(group, topic), ConstGauge::new(read(lag, self.now))));
            family(encoder, name, help, samples)?;
        }
        Ok(())
    }
}

impl Collector for TrafficReport {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.encode_producers(&mut encoder)?;
        self.encode_consumers(&mut encoder)?;
        self.encode_lags(&mut encoder)?;
        let omitted = ConstGauge::new(self.omitted as f64);
        let help = "Topics and subscriptions that have no metrics, because there are too many";
        omitted.encode(encoder.encode_descriptor("metrics_omitted", help, None, omitted.metric_type())?)
    }
}

fn labels<'a>(group: &'a GroupName, topic: &'a TopicName) -> [(&'static str, &'a str); 2] {
    [("consumer_group", group.as_str()), ("topic", topic.as_str())]
}

/// Encodes a metric with one sample for each set of labels. A metric without samples is left out.
pub fn family<'a, const LABELS: usize>(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    samples: impl Iterator<Item = ([(&'a str, &'a str); LABELS], impl EncodeMetric)>,
) -> fmt::Result {
    let mut samples = samples.peekable();
    let Some((_, first)) = samples.peek() else { return Ok(()) };
    let mut family = encoder.encode_descriptor(name, help, None, first.metric_type())?;
    samples.try_for_each(|(labels, metric)| metric.encode(family.encode_family(&labels)?))
}

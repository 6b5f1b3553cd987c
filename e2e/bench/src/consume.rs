//! Measures consumers, which receive and acknowledge stored messages, with and without a filter.

use std::time::Instant;

use mainstay_proto::control::TopicType;
use mainstay_proto::rocketmq::messaging_service_client::MessagingServiceClient;
use mainstay_proto::rocketmq::{FilterExpression, FilterType, Message};
use tonic::transport::Endpoint;

use crate::client::{BrokerClient, RECEIVE_BATCH, SMALL_BODY, acknowledge, receive};
use crate::kinds::Kind;
use crate::load::Workload;
use crate::stats::{Latencies, Stats};

/// The topic for [`Filter::Tag`] and [`Filter::Sql`]. Half of its messages match.
pub(crate) const FILTER_TOPIC: (&str, TopicType) = ("bench-choice", TopicType::Normal);

/// How consumers choose messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Filter {
    All,
    Tag,
    Sql,
}

impl Filter {
    pub(crate) const EACH: [Self; 3] = [Self::All, Self::Tag, Self::Sql];

    pub(crate) const fn title(self) -> &'static str {
        match self {
            Self::All => "received and acknowledged, 32 at a time",
            Self::Tag => "same, half of the messages, by tag",
            Self::Sql => "same, half of the messages, by SQL",
        }
    }

    const fn kind(self) -> Kind {
        match self {
            Self::All => Kind::Normal,
            Self::Tag | Self::Sql => Kind::Filterable,
        }
    }

    pub(crate) fn expression(self) -> FilterExpression {
        let (kind, text) = match self {
            Self::All => (FilterType::Tag, "*"),
            Self::Tag => (FilterType::Tag, "even"),
            Self::Sql => (FilterType::Sql, "number BETWEEN 0 AND 49 AND region IN ('north', 'south')"),
        };
        FilterExpression { r#type: kind.into(), expression: text.to_owned() }
    }
}

/// Adds a tag and properties. Half of the messages get those that the filters choose.
pub(crate) fn make_filterable(mut message: Message) -> Message {
    let number = rand::random::<u32>() % 100;
    let (tag, region) = if number < 50 { ("even", "north") } else { ("odd", "west") };
    message.system_properties.get_or_insert_default().tag = Some(tag.to_owned());
    message.user_properties.insert("number".to_owned(), number.to_string());
    message.user_properties.insert("region".to_owned(), region.to_owned());
    message
}

/// Measures consumers that receive and acknowledge the messages of [`crate::load::send`] one at a time. Each latency
/// covers both calls.
pub(crate) async fn one_by_one(address: &str, workload: &Workload) -> anyhow::Result<Stats> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?.tcp_nodelay(true);
    let client = MessagingServiceClient::new(endpoint.connect().await?);
    let measured_from = Instant::now() + workload.duration / 4;
    let until = measured_from + workload.duration;
    let consumers = (0..workload.in_flight).map(|_| {
        let mut client = client.clone();
        tokio::spawn(async move {
            let (topic, mut latencies) = (Kind::Normal.topic().0, Latencies::new()?);
            loop {
                let before = Instant::now();
                if before >= until {
                    return anyhow::Ok(latencies);
                }
                let got = receive(&mut client, topic, "one-by-one", (1, Filter::All.expression())).await?;
                let handles: Vec<String> =
                    got.into_iter().filter_map(|system| system.receipt_handle).collect();
                anyhow::ensure!(!handles.is_empty(), "no messages left: too few were sent before");
                acknowledge(&mut client, topic, "one-by-one", handles).await?;
                let answered = Instant::now();
                if before >= measured_from && answered <= until {
                    latencies.record(answered - before)?;
                }
            }
        })
    });
    let mut latencies = Latencies::new()?;
    for consumer in consumers.collect::<Vec<_>>() {
        latencies.add(&consumer.await??)?;
    }
    Ok(latencies.stats(1, workload.duration))
}

impl BrokerClient {
    /// Stores messages, then measures how fast `group` receives and acknowledges them.
    pub(crate) async fn measure_consume(
        &self,
        filter: Filter,
        workload: &Workload,
        group: &str,
    ) -> anyhow::Result<Stats> {
        let kind = filter.kind();
        self.store(kind, (workload.duration.as_secs() as usize + 1) * 400_000, SMALL_BODY).await?;
        let until = Instant::now() + workload.duration;
        let workers = (0..workload.in_flight / 8).map(|_| {
            let (mut client, group) = (self.messaging(), group.to_owned());
            tokio::spawn(async move {
                let (mut latencies, mut messages) = (Latencies::new()?, 0);
                while Instant::now() < until {
                    let before = Instant::now();
                    let got =
                        receive(&mut client, kind.topic().0, &group, (RECEIVE_BATCH, filter.expression()))
                            .await?;
                    let handles: Vec<String> =
                        got.into_iter().filter_map(|system| system.receipt_handle).collect();
                    anyhow::ensure!(
                        !handles.is_empty(),
                        "no messages left for {group}: too few were stored before"
                    );
                    let received = handles.len();
                    acknowledge(&mut client, kind.topic().0, &group, handles).await?;
                    messages += received;
                    latencies.record(before.elapsed())?;
                }
                anyhow::Ok((latencies, messages))
            })
        });
        let (mut latencies, mut messages) = (Latencies::new()?, 0);
        for worker in workers.collect::<Vec<_>>() {
            let (of_worker, received) = worker.await??;
            latencies.add(&of_worker)?;
            messages += received;
        }
        let per_second = messages as f64 / workload.duration.as_secs_f64();
        Ok(Stats { per_second, ..latencies.stats(RECEIVE_BATCH as usize, workload.duration) })
    }
}

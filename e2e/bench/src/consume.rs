//! Measures consumers, which receive and acknowledge stored messages, with and without a filter.

use std::sync::Arc;
use std::time::Duration;

use mainstay_client::{Client, request};
use mainstay_proto::control::TopicType;
use mainstay_proto::rocketmq::{FilterExpression, FilterType, Message, ReceiveMessageRequest};

use crate::client::{BrokerClient, SMALL_BODY, connect};
use crate::kinds::Kind;
use crate::load::{Workload, repeat_in_tasks};
use crate::stats::Stats;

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
        request::filter(kind, text)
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
    let client = connect(address).await?;
    let request = ReceiveMessageRequest { batch_size: 1, ..poll("one-by-one", Kind::Normal) };
    let consume = move || consume(client.clone(), Kind::Normal, request.clone());
    repeat_in_tasks(workload.in_flight, workload.warm_up(), workload.duration, consume).await
}

/// Stores messages, then measures how fast `group` receives and acknowledges them.
pub(crate) async fn in_batches(
    broker: &BrokerClient,
    filter: Filter,
    workload: &Workload,
    group: &str,
) -> anyhow::Result<Stats> {
    let (client, kind) = (broker.messaging.clone(), filter.kind());
    broker.store(kind, (workload.duration.as_secs() as usize + 1) * 400_000, SMALL_BODY).await?;
    let request = ReceiveMessageRequest { filter_expression: Some(filter.expression()), ..poll(group, kind) };
    let consume = move || consume(client.clone(), kind, request.clone());
    repeat_in_tasks((workload.in_flight / 8).max(1), Duration::ZERO, workload.duration, consume).await
}

/// Asks for messages of `kind`, which then stay invisible for longer than any measurement.
pub(crate) fn poll(group: &str, kind: Kind) -> ReceiveMessageRequest {
    let queue = request::any_queue(kind.topic().0);
    request::receive(group, queue, Duration::from_secs(3600), Duration::from_secs(2))
}

/// Receives once and acknowledges. Returns the number of messages.
async fn consume(client: Arc<Client>, kind: Kind, request: ReceiveMessageRequest) -> anyhow::Result<usize> {
    let group = request.group.clone().unwrap_or_default().name;
    let messages = client.receive(request).await?;
    let count = messages.len();
    anyhow::ensure!(count > 0, "no messages left for {group}: too few were stored before");
    client.acknowledge(request::acknowledge(&group, kind.topic().0, messages)).await?;
    Ok(count)
}

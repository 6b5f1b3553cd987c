//! `mainstay message receive`: receives messages as the official clients do, and acknowledges those that were printed.

use std::time::{Duration, Instant};

use clap::Args;
use mainstay_client::Client;
use mainstay_client::request::{self, RECEIVE_BATCH, resource};
use mainstay_proto::rocketmq::{FilterType, MessageQueue, QueryRouteRequest, ReceiveMessageRequest};

use super::{MessageRow, read_error, write_error};
use crate::connect::{TIMEOUT, Target};
use crate::output::{Format, Rows, print};

/// Longest time that one call waits for messages.
const LONG_POLL: Duration = Duration::from_secs(20);
/// The same if several broker groups are asked in turn.
const SHORT_POLL: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(crate) struct ReceiveArguments {
    topic: String,
    /// Consumer group.
    #[arg(long)]
    group: String,
    /// Stop after this many messages.
    #[arg(long, default_value_t = 1)]
    count: u32,
    /// Seconds to wait for messages. 0 takes only messages that are available now.
    #[arg(long, default_value_t = 10)]
    wait: u64,
    /// Tag expression: `*` for all messages, or tags such as `a || b`.
    #[arg(long, default_value = "*", group = "choice")]
    filter: String,
    /// SQL92 expression over properties, such as `number > 5 AND TAGS = 'even'`, instead of a tag expression.
    #[arg(long, group = "choice")]
    sql: Option<String>,
    /// Visibility timeout: seconds until an unacknowledged message is delivered again.
    #[arg(long, default_value_t = 30)]
    invisible: u64,
    /// Do not acknowledge the messages, so that they are delivered again.
    #[arg(long)]
    no_ack: bool,
    /// Print only the bodies, exactly as they were sent and without separators.
    #[arg(long)]
    raw: bool,
}

impl ReceiveArguments {
    fn request(&self, queue: &MessageQueue, wanted: u32, poll: Duration) -> ReceiveMessageRequest {
        let filter = match &self.sql {
            Some(sql) => request::filter(FilterType::Sql, sql),
            None => request::filter(FilterType::Tag, &self.filter),
        };
        ReceiveMessageRequest {
            filter_expression: Some(filter),
            batch_size: RECEIVE_BATCH.min(wanted.try_into().unwrap_or(i32::MAX)),
            ..request::receive(&self.group, queue.clone(), Duration::from_secs(self.invisible), poll)
        }
    }
}

/// The messages printed so far.
struct Printed {
    rows: Rows,
    messages: u32,
    /// Why the first acknowledgement that failed did so.
    ack_error: Option<anyhow::Error>,
}

/// Prints and then acknowledges one batch after the other.
pub(super) async fn run(receive: &ReceiveArguments, target: &Target, format: Format) -> anyhow::Result<()> {
    let client = target.messaging().await?;
    let mut printed = Printed { rows: Rows::new(format), messages: 0, ack_error: None };
    let result = receive_all(&client, receive, &mut printed).await;
    if receive.raw { result } else { printed.rows.finish::<MessageRow, _>(result) }?;
    printed.ack_error.map_or(Ok(()), Err)
}

async fn receive_all(
    client: &Client,
    receive: &ReceiveArguments,
    printed: &mut Printed,
) -> anyhow::Result<()> {
    let queues = route(client, &receive.topic).await?;
    let until = Instant::now() + Duration::from_secs(receive.wait);
    // Each broker group is asked at least once, even with `--wait 0`.
    for queue in &queues {
        while printed.messages < receive.count
            && receive_once(client, receive, queue, Duration::ZERO, printed).await?
        {}
    }
    let max_poll = if queues.len() > 1 { SHORT_POLL } else { LONG_POLL };
    for queue in queues.iter().cycle() {
        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() || printed.messages >= receive.count {
            break;
        }
        receive_once(client, receive, queue, left.min(max_poll), printed).await?;
    }
    Ok(())
}

/// Makes one call that waits for at most `poll`. Returns false if there was no message.
async fn receive_once(
    client: &Client,
    receive: &ReceiveArguments,
    queue: &MessageQueue,
    poll: Duration,
    printed: &mut Printed,
) -> anyhow::Result<bool> {
    let request = receive.request(queue, receive.count - printed.messages, poll);
    let messages = client.clone().with_timeout(poll + TIMEOUT).receive(request).await.map_err(read_error)?;
    if receive.raw {
        messages.iter().try_for_each(|message| print(&message.body))?;
    } else {
        printed.rows.add(&messages.iter().map(MessageRow::received).collect::<Vec<_>>())?;
    }
    printed.messages += u32::try_from(messages.len())?;
    if messages.is_empty() {
        return Ok(false);
    }
    let request = request::acknowledge(&receive.group, &receive.topic, messages);
    if !receive.no_ack
        && let Err(error) = client.acknowledge(request).await
    {
        printed.ack_error.get_or_insert(write_error(error));
    }
    Ok(true)
}

/// Returns one queue of each broker group. A broker then serves messages of all its queues.
async fn route(client: &Client, topic: &str) -> anyhow::Result<Vec<MessageQueue>> {
    let request = QueryRouteRequest { topic: Some(resource(topic)), endpoints: None };
    let mut queues = client.route(request).await.map_err(read_error)?;
    queues.dedup_by_key(|queue| queue.broker.as_ref().map(|broker| broker.name.clone()));
    Ok(queues)
}

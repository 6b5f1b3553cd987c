//! `mainstay message receive`: receives messages as the official clients do, and acknowledges those that were printed.

use std::time::{Duration, Instant};

use clap::Args;
use mainstay_proto::rocketmq::receive_message_response::Content;
use mainstay_proto::rocketmq::{
    AckMessageEntry, AckMessageRequest, Code, FilterExpression, FilterType, Message, MessageQueue,
    QueryRouteRequest, ReceiveMessageRequest,
};

use super::{MessageRow, ensure_ok, resource, with_timeout};
use crate::connect::{Messaging, TIMEOUT, Target, change_error, rpc_error};
use crate::output::{Format, Rows, print};

/// Maximum number of messages in one call.
const BATCH: u32 = 32;
/// Longest time that one call waits for messages.
const LONG_POLL: Duration = Duration::from_secs(20);
/// The same if several broker groups are asked in turn.
const SHORT_POLL: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(crate) struct Receive {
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

impl Receive {
    fn filter_expression(&self) -> FilterExpression {
        let (kind, expression) = match &self.sql {
            Some(sql) => (FilterType::Sql, sql),
            None => (FilterType::Tag, &self.filter),
        };
        FilterExpression { r#type: kind.into(), expression: expression.clone() }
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
pub(super) async fn run(receive: &Receive, target: &Target, format: Format) -> anyhow::Result<()> {
    let mut client = target.messaging().await?;
    let mut printed = Printed { rows: Rows::new(format), messages: 0, ack_error: None };
    let result = receive_all(&mut client, receive, &mut printed).await;
    if receive.raw { result } else { printed.rows.finish::<MessageRow, _>(result) }?;
    printed.ack_error.map_or(Ok(()), Err)
}

async fn receive_all(client: &mut Messaging, receive: &Receive, printed: &mut Printed) -> anyhow::Result<()> {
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
    client: &mut Messaging,
    receive: &Receive,
    queue: &MessageQueue,
    poll: Duration,
    printed: &mut Printed,
) -> anyhow::Result<bool> {
    let messages = receive_from(client, receive, queue, receive.count - printed.messages, poll).await?;
    if receive.raw {
        messages.iter().try_for_each(|message| print(&message.body))?;
    } else {
        printed.rows.add(&messages.iter().map(MessageRow::received).collect::<Vec<_>>())?;
    }
    printed.messages += u32::try_from(messages.len())?;
    if !receive.no_ack
        && !messages.is_empty()
        && let Err(error) = acknowledge(client, receive, &messages).await
    {
        printed.ack_error.get_or_insert(error);
    }
    Ok(!messages.is_empty())
}

/// Returns one queue of each broker group. A broker then serves messages of all its queues.
async fn route(client: &mut Messaging, topic: &str) -> anyhow::Result<Vec<MessageQueue>> {
    let request = QueryRouteRequest { topic: Some(resource(topic)), endpoints: None };
    let response = client.query_route(request).await.map_err(|s| rpc_error(&s))?.into_inner();
    ensure_ok(response.status.as_ref())?;
    let mut queues = response.message_queues;
    queues.dedup_by_key(|queue| queue.broker.as_ref().map(|broker| broker.name.clone()));
    Ok(queues)
}

async fn receive_from(
    client: &mut Messaging,
    receive: &Receive,
    queue: &MessageQueue,
    wanted: u32,
    poll: Duration,
) -> anyhow::Result<Vec<Message>> {
    let invisible = prost_types::Duration { seconds: receive.invisible.try_into()?, nanos: 0 };
    let request = ReceiveMessageRequest {
        group: Some(resource(&receive.group)),
        message_queue: Some(queue.clone()),
        filter_expression: Some(receive.filter_expression()),
        batch_size: wanted.min(BATCH).try_into()?,
        invisible_duration: Some(invisible),
        auto_renew: false,
        long_polling_timeout: Some(poll.try_into()?),
        attempt_id: None,
    };
    let request = with_timeout(request, poll + TIMEOUT);
    let mut stream = client.receive_message(request).await.map_err(|s| rpc_error(&s))?.into_inner();
    let mut messages = Vec::new();
    while let Some(part) = stream.message().await.map_err(|s| rpc_error(&s))? {
        match part.content {
            Some(Content::Status(status)) if status.code() == Code::MessageNotFound => {}
            Some(Content::Status(status)) => ensure_ok(Some(&status))?,
            Some(Content::Message(message)) => messages.push(message),
            Some(Content::DeliveryTimestamp(_)) | None => {}
        }
    }
    Ok(messages)
}

async fn acknowledge(client: &mut Messaging, receive: &Receive, messages: &[Message]) -> anyhow::Result<()> {
    let entries = messages.iter().filter_map(|message| message.system_properties.as_ref()).map(|system| {
        AckMessageEntry {
            message_id: system.message_id.clone(),
            receipt_handle: system.receipt_handle.clone().unwrap_or_default(),
            lite_topic: None,
        }
    });
    let request = AckMessageRequest {
        group: Some(resource(&receive.group)),
        topic: Some(resource(&receive.topic)),
        entries: entries.collect(),
    };
    let request = with_timeout(request, TIMEOUT);
    let response = client.ack_message(request).await.map_err(change_error)?.into_inner();
    response.entries.iter().try_for_each(|entry| ensure_ok(entry.status.as_ref()))
}

//! `mainstay group …`: lists and changes consumer groups.

use anyhow::{Context, ensure};
use clap::{ArgGroup, Subcommand, ValueEnum};
use mainstay_proto::control::{
    ConsumerGroup, ConsumerQueueStatus, CreateConsumerGroupRequest, DeleteConsumerGroupRequest,
    DescribeConsumerGroupRequest, ListConsumerGroupsRequest, QueuePlace, ResetConsumerGroupRequest,
    RetryPolicy, SkipOneMessageRequest, StartPosition, UpdateConsumerGroupRequest,
};
use serde::Serialize;

use crate::connect::{Admin, IGNORED, Target, change_error, rpc_error};
use crate::output::{Format, Row, print_described, print_done, print_rows};
use crate::retries::{self, OrderArgument, RetryArgs};
use crate::times;

#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// Create a consumer group. Creating the same group again changes nothing.
    Create {
        name: String,
        /// Where it starts in a topic that it has not read yet.
        #[arg(long, value_enum, default_value_t = StartAt::Earliest)]
        start: StartAt,
        /// Number of delivery attempts before a message goes to the dead-letter queue.
        #[arg(long, default_value_t = 17)]
        max_attempts: u32,
        /// Order in which it gets messages.
        #[arg(long, value_enum, default_value_t = OrderArgument::Concurrent)]
        order: OrderArgument,
        #[command(flatten)]
        retries: RetryArgs,
        /// Whether classic consumers may use the message model BROADCASTING.
        #[arg(long, value_enum, default_value_t = Broadcasting::Allowed)]
        broadcasting: Broadcasting,
    },
    /// List all consumer groups.
    List,
    /// Show the settings of a group and its progress in each queue.
    Describe { name: String },
    /// Change a group and keep its progress. Settings without an option stay as they are.
    Update {
        name: String,
        /// Where it starts in a topic that it has not read yet.
        #[arg(long, value_enum)]
        start: Option<StartAt>,
        /// Number of delivery attempts before a message goes to the dead-letter queue.
        #[arg(long)]
        max_attempts: Option<u32>,
        /// Order in which it gets messages.
        #[arg(long, value_enum)]
        order: Option<OrderArgument>,
        #[command(flatten)]
        retries: RetryArgs,
        /// Return to the default retry delays.
        #[arg(long, conflicts_with_all = ["retry_delays", "retry_exponential"])]
        retry_default: bool,
        /// Whether classic consumers may use the message model BROADCASTING.
        #[arg(long, value_enum)]
        broadcasting: Option<Broadcasting>,
    },
    /// Stop delivering messages to a group. Its consumers stay connected, and can acknowledge what they have.
    Pause { name: String },
    /// Deliver messages to a paused group again.
    Resume { name: String },
    /// Delete a group and its progress. Refused while it has dead letters that nobody has consumed.
    Delete {
        name: String,
        /// Also delete its dead letters, even if nobody has consumed them.
        #[arg(long)]
        with_dead_letters: bool,
    },
    /// Let a group continue at another position of a topic: its start, its end, a time, or an offset of one queue.
    #[command(group(ArgGroup::new("position").required(true).args(["to", "to_offset"])))]
    Reset {
        name: String,
        /// The topic.
        #[arg(long)]
        topic: String,
        /// For all queues: `earliest`, `latest`, or a time such as 2026-01-01T00:00:00Z.
        #[arg(long, value_parser = parse_reset)]
        to: Option<ResetArgument>,
        /// For one queue: the offset of the next message.
        #[arg(long, value_name = "OFFSET", requires = "queue")]
        to_offset: Option<u64>,
        /// With --to-offset: the broker group of the queue.
        #[arg(long, default_value_t = 0, conflicts_with = "to")]
        broker_group: u32,
        /// With --to-offset: the number of the queue in its broker group, from 0.
        #[arg(long, conflicts_with = "to")]
        queue: Option<u32>,
    },
    /// Count one message as consumed by a group. It does not become a dead letter, and other groups still get it.
    Skip {
        name: String,
        /// The topic.
        #[arg(long)]
        topic: String,
        /// Broker group of the queue.
        #[arg(long, default_value_t = 0)]
        broker_group: u32,
        /// Number of the queue in its broker group, from 0.
        #[arg(long)]
        queue: u32,
        /// Queue offset of the message.
        #[arg(long)]
        offset: u64,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Broadcasting {
    Allowed,
    Rejected,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum StartAt {
    Earliest,
    Latest,
}

impl StartAt {
    fn to_proto(self) -> i32 {
        match self {
            Self::Earliest => StartPosition::Earliest,
            Self::Latest => StartPosition::Latest,
        }
        .into()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResetArgument {
    Position(StartAt),
    /// Milliseconds since 1970.
    Time(u64),
}

fn parse_reset(text: &str) -> Result<ResetArgument, String> {
    if let Ok(position) = StartAt::from_str(text, true) {
        return Ok(ResetArgument::Position(position));
    }
    let at = times::parse_time(text).map_err(|why| format!("{why}, nor earliest or latest"))?;
    Ok(ResetArgument::Time(times::unix_millis(at)))
}

#[derive(Debug, Serialize)]
struct GroupRow {
    name: String,
    start: String,
    order: &'static str,
    max_attempts: u32,
    retry: String,
    paused: bool,
    broadcasting: &'static str,
    owner: String,
}

impl GroupRow {
    fn new(group: ConsumerGroup) -> Self {
        Self {
            start: group.start().as_str_name().to_lowercase(),
            order: OrderArgument::name(group.order()),
            retry: retries::format_policy(group.retry.as_ref()),
            name: group.name,
            max_attempts: group.max_attempts,
            paused: group.paused,
            broadcasting: if group.rejects_broadcasting { "rejected" } else { "allowed" },
            owner: group.owner,
        }
    }
}

impl Row for GroupRow {
    const COLUMNS: &'static [&'static str] =
        &["name", "start", "order", "max attempts", "paused", "broadcasting", "owner", "retry"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.name.clone(),
            self.start.clone(),
            self.order.to_owned(),
            self.max_attempts.to_string(),
            self.paused.to_string(),
            self.broadcasting.to_owned(),
            self.owner.clone(),
            self.retry.clone(),
        ]
    }
}

#[derive(Debug, Serialize)]
struct ProgressRow {
    topic: String,
    group: u32,
    queue: u32,
    next_offset: u64,
    max_offset: u64,
    in_flight: u64,
    lag: u64,
}

impl ProgressRow {
    fn new(queue: ConsumerQueueStatus) -> Self {
        Self {
            topic: queue.topic,
            group: queue.group,
            queue: queue.queue,
            next_offset: queue.next_offset,
            max_offset: queue.max_offset,
            in_flight: queue.in_flight,
            lag: queue.lag,
        }
    }
}

impl Row for ProgressRow {
    const COLUMNS: &'static [&'static str] =
        &["topic", "broker group", "queue", "next offset", "max offset", "in flight", "lag"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.topic.clone(),
            self.group.to_string(),
            self.queue.to_string(),
            self.next_offset.to_string(),
            self.max_offset.to_string(),
            self.in_flight.to_string(),
            self.lag.to_string(),
        ]
    }
}

pub(crate) async fn run(command: GroupCommand, target: &Target, format: Format) -> anyhow::Result<()> {
    let mut admin = target.admin().await?;
    match command {
        GroupCommand::Create { name, start, max_attempts, order, retries, broadcasting } => {
            let group = ConsumerGroup {
                name: name.clone(),
                start: start.to_proto(),
                max_attempts,
                order: order.to_proto(),
                retry: retries.policy(),
                rejects_broadcasting: broadcasting == Broadcasting::Rejected,
                ..ConsumerGroup::default()
            };
            let request = CreateConsumerGroupRequest { group: Some(group.clone()), by_use: false };
            let created =
                admin.create_consumer_group(request).await.map_err(change_error)?.into_inner().created;
            if group.rejects_broadcasting {
                let unchecked = || format!("consumer group {name} exists; cannot check its settings");
                let stored = list(&mut admin).await.with_context(unchecked)?;
                ensure!(
                    stored.iter().any(|group| group.name == name && group.rejects_broadcasting),
                    "consumer group {name} exists, but allows broadcasting: {IGNORED}"
                );
            }
            let done = if created { "created" } else { "exists already" };
            print_done(format, &format!("consumer group {name} {done}"), &GroupRow::new(group))
        }
        GroupCommand::List => {
            print_rows(format, &list(&mut admin).await?.into_iter().map(GroupRow::new).collect::<Vec<_>>())
        }
        GroupCommand::Describe { name } => {
            let request = DescribeConsumerGroupRequest { name };
            let described =
                admin.describe_consumer_group(request).await.map_err(|s| rpc_error(&s))?.into_inner();
            let group: Vec<_> = described.group.into_iter().map(GroupRow::new).collect();
            let queues: Vec<_> = described.queues.into_iter().map(ProgressRow::new).collect();
            print_described(format, &group, &queues)
        }
        GroupCommand::Update { name, start, max_attempts, order, retries, retry_default, broadcasting } => {
            let unchanged = UpdateConsumerGroupRequest { name: name.clone(), ..Default::default() };
            let request = UpdateConsumerGroupRequest {
                name,
                start: start.map_or(0, StartAt::to_proto),
                order: order.map_or(0, OrderArgument::to_proto),
                max_attempts,
                retry: retries.policy().or_else(|| retry_default.then(RetryPolicy::default)),
                paused: None,
                rejects_broadcasting: broadcasting.map(|given| given == Broadcasting::Rejected),
                enforces_start: None,
            };
            ensure!(request != unchanged, "nothing to change: give at least one option");
            update(&mut admin, request, "updated", format).await
        }
        GroupCommand::Pause { name } => {
            let request = UpdateConsumerGroupRequest { name, paused: Some(true), ..Default::default() };
            update(&mut admin, request, "paused", format).await
        }
        GroupCommand::Resume { name } => {
            let request = UpdateConsumerGroupRequest { name, paused: Some(false), ..Default::default() };
            update(&mut admin, request, "resumed", format).await
        }
        GroupCommand::Delete { name, with_dead_letters } => {
            let request = DeleteConsumerGroupRequest { name: name.clone(), with_dead_letters };
            admin.delete_consumer_group(request).await.map_err(change_error)?;
            print_done(
                format,
                &format!("consumer group {name} deleted"),
                &serde_json::json!({ "deleted": name }),
            )
        }
        GroupCommand::Reset { name, topic, to, to_offset, broker_group, queue } => {
            let (to, to_time_ms) = match to {
                Some(ResetArgument::Position(position)) => (position.to_proto(), None),
                Some(ResetArgument::Time(ms)) => (StartPosition::Unspecified.into(), Some(ms)),
                // An older broker ignores the offset, and rejects a request without a position.
                None => (StartPosition::Unspecified.into(), None),
            };
            let place = |(queue, offset)| QueuePlace { group: broker_group, queue, offset };
            let request = ResetConsumerGroupRequest {
                group: name.clone(),
                topic: topic.clone(),
                to,
                to_time_ms,
                to_offset: queue.zip(to_offset).map(place),
            };
            admin.reset_consumer_group(request).await.map_err(change_error)?;
            let sentence = format!("consumer group {name} reset in topic {topic}");
            print_done(format, &sentence, &serde_json::json!({ "reset": name, "topic": topic }))
        }
        GroupCommand::Skip { name, topic, broker_group, queue, offset } => {
            let place = Some(QueuePlace { group: broker_group, queue, offset });
            let request = SkipOneMessageRequest { group: name.clone(), topic: topic.clone(), place };
            admin.skip_one_message(request).await.map_err(change_error)?;
            let sentence =
                format!("consumer group {name} skips offset {offset} in queue {queue} of topic {topic}");
            print_done(
                format,
                &sentence,
                &serde_json::json!({ "skipped": offset, "group": name, "topic": topic }),
            )
        }
    }
}

async fn list(admin: &mut Admin) -> anyhow::Result<Vec<ConsumerGroup>> {
    let request = ListConsumerGroupsRequest {};
    Ok(admin.list_consumer_groups(request).await.map_err(|s| rpc_error(&s))?.into_inner().groups)
}

async fn update(
    admin: &mut Admin,
    request: UpdateConsumerGroupRequest,
    done: &str,
    format: Format,
) -> anyhow::Result<()> {
    let updated = admin.update_consumer_group(request).await.map_err(change_error)?.into_inner();
    let row = GroupRow::new(updated.group.context("the broker answered without a consumer group")?);
    let done = if updated.changed { done } else { "is like that already" };
    print_done(format, &format!("consumer group {} {done}", row.name), &row)
}

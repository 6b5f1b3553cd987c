//! `mainstay group …`: lists and changes consumer groups.

use clap::{Subcommand, ValueEnum};
use mainstay_proto::control::{
    ConsumerGroup, ConsumerQueueStatus, CreateConsumerGroupRequest, DeleteConsumerGroupRequest,
    DescribeConsumerGroupRequest, ListConsumerGroupsRequest, ResetConsumerGroupRequest, StartPosition,
};
use serde::Serialize;

use crate::connect::{Target, change_error, rpc_error};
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
    },
    /// List all consumer groups.
    List,
    /// Show the settings of a group and its progress in each queue.
    Describe { name: String },
    /// Delete a group and its progress. Refused while it has dead letters that nobody has consumed.
    Delete {
        name: String,
        /// Also delete its dead letters, even if nobody has consumed them.
        #[arg(long)]
        with_dead_letters: bool,
    },
    /// Let a group continue at another position of a topic: its start, its end, or a time.
    Reset {
        name: String,
        /// The topic.
        #[arg(long)]
        topic: String,
        /// `earliest`, `latest`, or a time such as 2026-01-01T00:00:00Z.
        #[arg(long, value_parser = parse_reset)]
        to: ResetArgument,
    },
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
}

impl GroupRow {
    fn new(group: ConsumerGroup) -> Self {
        Self {
            start: group.start().as_str_name().to_lowercase(),
            order: OrderArgument::name(group.order()),
            retry: retries::format_policy(group.retry.as_ref()),
            name: group.name,
            max_attempts: group.max_attempts,
        }
    }
}

impl Row for GroupRow {
    const COLUMNS: &'static [&'static str] = &["name", "start", "order", "max attempts", "retry"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.name.clone(),
            self.start.clone(),
            self.order.to_owned(),
            self.max_attempts.to_string(),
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
        GroupCommand::Create { name, start, max_attempts, order, retries } => {
            let group = ConsumerGroup {
                name: name.clone(),
                start: start.to_proto(),
                max_attempts,
                order: order.to_proto(),
                retry: retries.policy(),
                ..ConsumerGroup::default()
            };
            let request = CreateConsumerGroupRequest { group: Some(group.clone()), by_use: false };
            let created =
                admin.create_consumer_group(request).await.map_err(change_error)?.into_inner().created;
            let done = if created { "created" } else { "exists already" };
            print_done(format, &format!("consumer group {name} {done}"), &GroupRow::new(group))
        }
        GroupCommand::List => {
            let request = ListConsumerGroupsRequest {};
            let groups =
                admin.list_consumer_groups(request).await.map_err(|s| rpc_error(&s))?.into_inner().groups;
            print_rows(format, &groups.into_iter().map(GroupRow::new).collect::<Vec<_>>())
        }
        GroupCommand::Describe { name } => {
            let request = DescribeConsumerGroupRequest { name };
            let described =
                admin.describe_consumer_group(request).await.map_err(|s| rpc_error(&s))?.into_inner();
            let group: Vec<_> = described.group.into_iter().map(GroupRow::new).collect();
            let queues: Vec<_> = described.queues.into_iter().map(ProgressRow::new).collect();
            print_described(format, &group, &queues)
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
        GroupCommand::Reset { name, topic, to } => {
            let (to, to_time_ms) = match to {
                ResetArgument::Position(position) => (position.to_proto(), None),
                ResetArgument::Time(ms) => (StartPosition::Unspecified.into(), Some(ms)),
            };
            let request = ResetConsumerGroupRequest {
                group: name.clone(),
                topic: topic.clone(),
                to,
                to_time_ms,
                to_offset: None,
            };
            admin.reset_consumer_group(request).await.map_err(change_error)?;
            let sentence = format!("consumer group {name} reset in topic {topic}");
            print_done(format, &sentence, &serde_json::json!({ "reset": name, "topic": topic }))
        }
    }
}

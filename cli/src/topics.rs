//! `mainstay topic …`: lists and changes topics.

use anyhow::{Context, ensure};
use clap::Subcommand;
use mainstay_proto::control::{
    CreateTopicRequest, DeleteTopicRequest, DescribeTopicRequest, ListTopicsRequest, PurgeTopicRequest,
    QueueStatus, Topic, UpdateTopicRequest,
};
use serde::Serialize;

use crate::connect::{Admin, IGNORED, Target, change_error, rpc_error};
use crate::output::{Format, Row, print_described, print_done, print_rows};
use crate::topic_settings::{SettingsArgs, TopicRow, TopicTypeArgument};

#[derive(Debug, Subcommand)]
pub(crate) enum TopicCommand {
    /// Create a topic. Creating the same topic again changes nothing.
    Create {
        name: String,
        /// Kind of messages that it takes.
        #[arg(long = "type", value_enum, default_value_t = TopicTypeArgument::Normal)]
        kind: TopicTypeArgument,
        /// Number of queues in all broker groups together.
        #[arg(long, default_value_t = 8)]
        queues: u32,
        #[command(flatten)]
        settings: SettingsArgs,
    },
    /// List all topics.
    List {
        /// Include dead-letter queues, which belong to consumer groups.
        #[arg(long)]
        all: bool,
    },
    /// Show the settings of a topic, and its queues with their offsets.
    Describe { name: String },
    /// Change a topic and keep its messages. Settings without an option stay as they are.
    Update {
        name: String,
        /// Kind of messages that it takes. It can only become `mixed`, and not from `priority`.
        #[arg(long = "type", value_enum)]
        kind: Option<TopicTypeArgument>,
        /// Number of queues in all broker groups together. With fewer, the last ones are still read until they are
        /// consumed.
        #[arg(long)]
        queues: Option<u32>,
        #[command(flatten)]
        settings: SettingsArgs,
    },
    /// Delete the messages of a topic, consumed or not, and keep the topic.
    Purge { name: String },
    /// Delete a topic and its messages.
    Delete { name: String },
}

#[derive(Debug, Serialize)]
struct QueueRow {
    group: u32,
    queue: u32,
    min_offset: u64,
    max_offset: u64,
    state: &'static str,
}

impl From<QueueStatus> for QueueRow {
    fn from(queue: QueueStatus) -> Self {
        Self {
            group: queue.group,
            queue: queue.queue,
            min_offset: queue.min_offset,
            max_offset: queue.max_offset,
            state: match (queue.retired, queue.drained) {
                (false, _) => "active",
                (true, false) => "retired",
                (true, true) => "drained",
            },
        }
    }
}

impl Row for QueueRow {
    const COLUMNS: &'static [&'static str] = &["broker group", "queue", "min offset", "max offset", "state"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.group.to_string(),
            self.queue.to_string(),
            self.min_offset.to_string(),
            self.max_offset.to_string(),
            self.state.to_owned(),
        ]
    }
}

pub(crate) async fn run(command: TopicCommand, target: &Target, format: Format) -> anyhow::Result<()> {
    let mut admin = target.admin().await?;
    match command {
        TopicCommand::Create { name, kind, queues, settings } => {
            let plain = Topic { name: name.clone(), r#type: kind.to_proto(), queues, ..Topic::default() };
            let mut topic = settings.applied_to(plain);
            let request = CreateTopicRequest { topic: Some(topic.clone()) };
            let created = admin.create_topic(request).await.map_err(change_error)?.into_inner().created;
            if settings.is_given() || !created {
                let stored = find(&mut admin, &name).await;
                let stored =
                    stored.with_context(|| format!("topic {name} exists; cannot check its settings"))?;
                ensure!(
                    stored.has_settings_of(&topic),
                    "topic {name} exists without these settings: {IGNORED}"
                );
                topic = stored;
            }
            let done = if created { "created" } else { "exists already" };
            print_done(format, &format!("topic {name} {done}"), &TopicRow::from(topic))
        }
        TopicCommand::List { all } => {
            let shown =
                list(&mut admin).await?.into_iter().filter(|topic| all || !topic.name.starts_with('%'));
            print_rows(format, &shown.map(TopicRow::from).collect::<Vec<_>>())
        }
        TopicCommand::Describe { name } => {
            let request = DescribeTopicRequest { name };
            let described = admin.describe_topic(request).await.map_err(|s| rpc_error(&s))?.into_inner();
            let topic: Vec<_> = described.topic.into_iter().map(TopicRow::from).collect();
            let queues: Vec<_> = described.queues.into_iter().map(QueueRow::from).collect();
            print_described(format, &topic, &queues)
        }
        TopicCommand::Update { name, kind, queues, settings } => {
            ensure!(
                kind.is_some() || queues.is_some() || settings.is_given(),
                "nothing to change: give at least one option"
            );
            let quota = match settings.quota.is_given() {
                true => {
                    Some(settings.quota.applied_to(find(&mut admin, &name).await?.quota).unwrap_or_default())
                }
                false => None,
            };
            let kind = kind.map_or(0, TopicTypeArgument::to_proto);
            let request = UpdateTopicRequest { r#type: kind, queues, quota, ..settings.update_of(name) };
            update(&mut admin, request, format).await
        }
        TopicCommand::Purge { name } => purge(&mut admin, name, format).await,
        TopicCommand::Delete { name } => {
            admin.delete_topic(DeleteTopicRequest { name: name.clone() }).await.map_err(change_error)?;
            print_done(format, &format!("topic {name} deleted"), &serde_json::json!({ "deleted": name }))
        }
    }
}

async fn list(admin: &mut Admin) -> anyhow::Result<Vec<Topic>> {
    Ok(admin.list_topics(ListTopicsRequest {}).await.map_err(|s| rpc_error(&s))?.into_inner().topics)
}

/// Uses the list, because a description fails until all broker groups know a new topic.
async fn find(admin: &mut Admin, name: &str) -> anyhow::Result<Topic> {
    let found = list(admin).await?.into_iter().find(|topic| topic.name == name);
    found.with_context(|| format!("topic '{name}' does not exist"))
}

async fn update(admin: &mut Admin, request: UpdateTopicRequest, format: Format) -> anyhow::Result<()> {
    let name = request.name.clone();
    let updated = admin.update_topic(request).await.map_err(change_error)?.into_inner();
    let row = TopicRow::from(updated.topic.context("the broker answered without a topic")?);
    let done = if updated.changed { "updated" } else { "is like that already" };
    let retired = match row.retired_queues {
        0 => String::new(),
        queues => format!("; retired queues that are read until they are consumed: {queues}"),
    };
    print_done(format, &format!("topic {name} {done}{retired}"), &row)
}

pub(crate) async fn purge(admin: &mut Admin, name: String, format: Format) -> anyhow::Result<()> {
    let request = PurgeTopicRequest { name: name.clone() };
    let messages = admin.purge_topic(request).await.map_err(change_error)?.into_inner().messages;
    let sentence = format!("topic {name} purged; deleted messages: {messages}");
    print_done(format, &sentence, &serde_json::json!({ "purged": name, "messages": messages }))
}

//! `mainstay dlq …`: messages that a consumer group could not consume.

use std::error::Error;
use std::num::NonZeroU32;
use std::ops::ControlFlow;

use clap::Subcommand;
use mainstay_proto::control::resend_dead_letters_response::Content;
use mainstay_proto::control::{
    DeadLetters, ListDeadLettersRequest, PeekMessagesRequest, PeekedMessage, QueuePlace,
    ReportMetadataRequest, ResendDeadLettersRequest, ResendDeadLettersResponse, ResendSummary, ResentMessage,
};
use serde::Serialize;

use crate::connect::{Admin, Target, change_error, rpc_error};
use crate::messages::base64_unless_utf8;
use crate::output::{Format, Row, print_line, print_results, print_rows};
use crate::{times, topics};

#[derive(Debug, Subcommand)]
pub(crate) enum DeadLetterCommand {
    /// Count the dead letters of one consumer group, or of all groups that have some.
    List { group: Option<String> },
    /// Show dead letters of a consumer group, oldest first, without consuming them.
    Show {
        group: String,
        /// Maximum number of messages.
        #[arg(long, default_value_t = 20)]
        limit: u32,
    },
    /// Give a consumer group its dead letters again, once and under new message ids. No other group gets them.
    Resend {
        group: String,
        /// Maximum number of messages.
        #[arg(long, default_value_t = u64::MAX)]
        limit: u64,
        /// Only the dead letters at these offsets, such as 3,7. `dlq show` prints them.
        #[arg(long, value_delimiter = ',', conflicts_with = "limit")]
        offset: Vec<u64>,
        /// With --offset: the broker group of these dead letters. The default is 0.
        #[arg(long, requires = "offset")]
        broker_group: Option<u32>,
        /// Maximum number of messages a second.
        #[arg(long, value_name = "NUMBER")]
        per_second: Option<NonZeroU32>,
    },
    /// Delete all dead letters of a consumer group, resent or not.
    Purge { group: String },
}

#[derive(Debug, Serialize)]
struct CountRow {
    consumer_group: String,
    broker_group: u32,
    messages: u64,
    min_offset: u64,
    max_offset: u64,
    not_resent: u64,
}

impl From<DeadLetters> for CountRow {
    fn from(queue: DeadLetters) -> Self {
        Self {
            consumer_group: queue.consumer_group,
            broker_group: queue.group,
            messages: queue.max_offset.saturating_sub(queue.min_offset),
            min_offset: queue.min_offset,
            max_offset: queue.max_offset,
            not_resent: queue.unsettled,
        }
    }
}

impl Row for CountRow {
    const COLUMNS: &'static [&'static str] =
        &["consumer group", "broker group", "messages", "min offset", "max offset", "not resent"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.consumer_group.clone(),
            self.broker_group.to_string(),
            self.messages.to_string(),
            self.min_offset.to_string(),
            self.max_offset.to_string(),
            self.not_resent.to_string(),
        ]
    }
}

#[derive(Debug, Serialize)]
struct DeadLetterRow {
    broker_group: u32,
    offset: u64,
    topic: String,
    message_id: String,
    born_at: String,
    tag: String,
    keys: Vec<String>,
    message_group: String,
    body: String,
    /// Set only if the body is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    body_base64: Option<String>,
    body_bytes: usize,
}

impl DeadLetterRow {
    fn new(broker_group: u32, message: PeekedMessage) -> Self {
        Self {
            broker_group,
            offset: message.offset,
            topic: message.topic,
            message_id: message.message_id,
            born_at: times::format_time(message.born_at_ms),
            tag: message.tag,
            keys: message.keys,
            message_group: message.message_group,
            body: String::from_utf8_lossy(&message.body).into_owned(),
            body_base64: base64_unless_utf8(&message.body),
            body_bytes: message.body.len(),
        }
    }
}

impl Row for DeadLetterRow {
    const COLUMNS: &'static [&'static str] =
        &["broker group", "offset", "from topic", "message id", "born at", "tag", "body bytes"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.broker_group.to_string(),
            self.offset.to_string(),
            self.topic.clone(),
            self.message_id.clone(),
            self.born_at.clone(),
            self.tag.clone(),
            self.body_bytes.to_string(),
        ]
    }
}

#[derive(Debug, Serialize)]
struct ResentRow {
    topic: String,
    original_message_id: String,
    message_id: String,
    code: i32,
    reason: String,
}

impl From<ResentMessage> for ResentRow {
    fn from(message: ResentMessage) -> Self {
        Self {
            topic: message.topic,
            original_message_id: message.original_message_id,
            message_id: message.message_id,
            code: message.code,
            reason: message.reason,
        }
    }
}

impl Row for ResentRow {
    const COLUMNS: &'static [&'static str] = &["topic", "original id", "new id", "code", "reason"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.topic.clone(),
            self.original_message_id.clone(),
            self.message_id.clone(),
            self.code.to_string(),
            self.reason.clone(),
        ]
    }
}

pub(crate) async fn run(command: DeadLetterCommand, target: &Target, format: Format) -> anyhow::Result<()> {
    let mut admin = target.admin().await?;
    match command {
        DeadLetterCommand::List { group } => {
            let queues = list(&mut admin, group.as_deref().unwrap_or_default()).await?;
            let shown = queues.into_iter().filter(|q| group.is_some() || q.max_offset > q.min_offset);
            print_rows(format, &shown.map(CountRow::from).collect::<Vec<_>>())
        }
        DeadLetterCommand::Show { group, limit } => {
            print_rows(format, &show(&mut admin, &group, limit).await?)
        }
        DeadLetterCommand::Resend { group, limit, offset, broker_group, per_second } => {
            let place = |offset| QueuePlace { group: broker_group.unwrap_or(0), queue: 0, offset };
            let request = ResendDeadLettersRequest {
                consumer_group: group,
                limit,
                chosen: offset.into_iter().map(place).collect(),
                per_second: per_second.map_or(0, NonZeroU32::get),
            };
            resend(&mut admin, request, format).await
        }
        DeadLetterCommand::Purge { group } => topics::purge(&mut admin, topic_of(&group), format).await,
    }
}

fn topic_of(group: &str) -> String {
    format!("%DLQ%{group}")
}

async fn list(admin: &mut Admin, group: &str) -> anyhow::Result<Vec<DeadLetters>> {
    let request = ListDeadLettersRequest { consumer_group: group.to_owned() };
    Ok(admin.list_dead_letters(request).await.map_err(|s| rpc_error(&s))?.into_inner().groups)
}

async fn show(admin: &mut Admin, group: &str, limit: u32) -> anyhow::Result<Vec<DeadLetterRow>> {
    let mut rows = Vec::new();
    for queue in list(admin, group).await? {
        let left = limit.saturating_sub(u32::try_from(rows.len()).unwrap_or(u32::MAX));
        if left == 0 {
            break;
        }
        let request = PeekMessagesRequest {
            topic: topic_of(group),
            group: queue.group,
            queue: 0,
            offset: queue.min_offset,
            limit: left,
        };
        let peeked = admin.peek_messages(request).await.map_err(|s| rpc_error(&s))?.into_inner();
        rows.extend(peeked.messages.into_iter().map(|message| DeadLetterRow::new(queue.group, message)));
    }
    Ok(rows)
}

/// An older broker would ignore a choice and a rate, and resend everything at once. The call `ReportMetadata` came with
/// those fields and changes nothing. A follower rejects it, but not as unknown.
async fn require_choice_and_rate(admin: &mut Admin) -> anyhow::Result<()> {
    match admin.report_metadata(ReportMetadataRequest::default()).await {
        Err(status) if status.code() == tonic::Code::Unimplemented || status.source().is_some() => {
            Err(rpc_error(&status).context("nothing was resent"))
        }
        _ => Ok(()),
    }
}

async fn resend(admin: &mut Admin, request: ResendDeadLettersRequest, format: Format) -> anyhow::Result<()> {
    let is_chosen = !request.chosen.is_empty();
    if is_chosen || request.per_second > 0 {
        require_choice_and_rate(admin).await?;
    }
    let results = admin.resend_dead_letters(request).await.map_err(change_error)?.into_inner();
    let read = |result: ResendDeadLettersResponse| match result.content? {
        Content::Message(message) => Some(ControlFlow::Continue(ResentRow::from(message))),
        Content::Summary(summary) => Some(ControlFlow::Break(summary)),
    };
    let ResendSummary { resent, refused } = print_results(format, results, read).await?;
    if format == Format::Table {
        print_line(&format!("{resent} sent again, {refused} refused"))?;
    }
    let advice = if is_chosen { "" } else { "; the next `mainstay dlq resend` tries them again" };
    anyhow::ensure!(refused == 0, "{refused} dead letters were refused{advice}");
    Ok(())
}

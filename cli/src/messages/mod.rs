//! `mainstay message …`: sends and receives as the official clients do; peeks and traces without consuming.

mod receive;
mod send;
mod trace;

use std::collections::HashMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use clap::{Args, Subcommand};
use mainstay_client::Error;
use mainstay_proto::control::{PeekMessagesRequest, PeekedMessage};
use mainstay_proto::rocketmq::Message;
use serde::Serialize;

use crate::connect::{Target, change_error, rpc_error};
use crate::output::{Format, Row, print_rows};
use receive::ReceiveArguments;
use send::Send;

/// Maximum length of a body in a table, in characters.
const MAX_SHOWN_BODY: usize = 80;

#[derive(Debug, Subcommand)]
pub(crate) enum MessageCommand {
    /// Send a message, once or several times, and wait until it is acknowledged.
    Send(Send),
    /// Receive messages, print them, and then acknowledge them. Messages that could not be printed are delivered again.
    Receive(ReceiveArguments),
    /// Show committed messages of one queue without consuming them.
    Peek(Peek),
    /// Show what happened to a message, when, and which client did it, for example deliveries and acknowledgements.
    Trace { message_id: String },
}

#[derive(Debug, Args)]
pub(crate) struct Peek {
    topic: String,
    /// Broker group of the queue.
    #[arg(long, default_value_t = 0)]
    broker_group: u32,
    /// Number of the queue in its broker group, from 0.
    #[arg(long, default_value_t = 0)]
    queue: u32,
    /// Queue offset of the first message.
    #[arg(long, default_value_t = 0)]
    offset: u64,
    /// Maximum number of messages.
    #[arg(long, default_value_t = 10)]
    limit: u32,
}

#[derive(Debug, Serialize)]
struct MessageRow {
    queue: i32,
    offset: u64,
    message_id: String,
    attempt: i32,
    tag: String,
    keys: Vec<String>,
    properties: HashMap<String, String>,
    body: String,
    /// Set only if the body is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    body_base64: Option<String>,
}

impl Row for MessageRow {
    const COLUMNS: &'static [&'static str] = &["queue", "offset", "message id", "attempt", "tag", "body"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.queue.to_string(),
            self.offset.to_string(),
            self.message_id.clone(),
            self.attempt.to_string(),
            self.tag.clone(),
            shortened(&self.body),
        ]
    }
}

/// Shortens a body to one line of a table. `--output json` prints all of it.
fn shortened(body: &str) -> String {
    let mut shown: String =
        body.chars().take(MAX_SHOWN_BODY).map(|c| if c.is_control() { ' ' } else { c }).collect();
    if body.chars().nth(MAX_SHOWN_BODY).is_some() {
        shown.push('…');
    }
    shown
}

pub(crate) fn base64_unless_utf8(body: &[u8]) -> Option<String> {
    std::str::from_utf8(body).is_err().then(|| BASE64_STANDARD.encode(body))
}

impl MessageRow {
    fn received(message: &Message) -> Self {
        let system = message.system_properties.clone().unwrap_or_default();
        Self {
            queue: system.queue_id,
            offset: system.queue_offset.unwrap_or_default().try_into().unwrap_or_default(),
            message_id: system.message_id,
            attempt: system.delivery_attempt.unwrap_or_default(),
            tag: system.tag.unwrap_or_default(),
            keys: system.keys,
            properties: message.user_properties.clone(),
            body: String::from_utf8_lossy(&message.body).into_owned(),
            body_base64: base64_unless_utf8(&message.body),
        }
    }

    fn peeked(queue: u32, message: PeekedMessage) -> Self {
        Self {
            queue: queue.try_into().unwrap_or_default(),
            offset: message.offset,
            message_id: message.message_id,
            attempt: 0,
            tag: message.tag,
            keys: message.keys,
            properties: message.properties,
            body: String::from_utf8_lossy(&message.body).into_owned(),
            body_base64: base64_unless_utf8(&message.body),
        }
    }
}

pub(crate) async fn run(command: MessageCommand, target: &Target, format: Format) -> anyhow::Result<()> {
    match command {
        MessageCommand::Send(send) => send::run(&send, target, format).await,
        MessageCommand::Trace { message_id } => trace::run(message_id, target, format).await,
        MessageCommand::Receive(receive) => receive::run(&receive, target, format).await,
        MessageCommand::Peek(peek) => {
            let request = PeekMessagesRequest {
                topic: peek.topic,
                group: peek.broker_group,
                queue: peek.queue,
                offset: peek.offset,
                limit: peek.limit,
            };
            let response = target.admin().await?.peek_messages(request).await.map_err(|s| rpc_error(&s))?;
            let rows = response.into_inner().messages.into_iter().map(|m| MessageRow::peeked(peek.queue, m));
            print_rows(format, &rows.collect::<Vec<_>>())
        }
    }
}

/// Explains why a route or a receive failed.
fn read_error(error: Error) -> anyhow::Error {
    if let Error::Grpc(status) = error { rpc_error(&status) } else { error.into() }
}

/// Explains why a send or an acknowledgement failed. The text says if the outcome is unknown.
fn write_error(error: Error) -> anyhow::Error {
    if let Error::Grpc(status) = error { change_error(status) } else { error.into() }
}

//! `mainstay message send`: sends messages as the official clients do.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use anyhow::Context;
use bytes::Bytes;
use clap::Args;
use mainstay_client::{Client, request};
use mainstay_proto::rocketmq::{Message, SystemProperties};
use mainstay_record::parse_duration;
use serde::Serialize;

use super::write_error;
use crate::connect::Target;
use crate::output::{Format, Row, Rows};
use crate::times;

#[derive(Debug, Args)]
pub(crate) struct Send {
    topic: String,
    /// Body of the message, as text.
    #[arg(required_unless_present = "file", conflicts_with = "file")]
    body: Option<String>,
    /// Send the content of this file as the body.
    #[arg(long)]
    file: Option<PathBuf>,
    /// Tag, by which consumers can filter.
    #[arg(long)]
    tag: Option<String>,
    /// Key by which people recognise the message. May be given several times.
    #[arg(long = "key")]
    keys: Vec<String>,
    /// User property as name=value. May be given several times.
    #[arg(long = "property", value_parser = parse_property)]
    properties: Vec<(String, String)>,
    /// Deliver the message after this delay, such as 10s, 5m, 2h or 7d.
    #[arg(long, value_parser = parse_duration, group = "sort")]
    delay: Option<Duration>,
    /// Deliver the message at this time, such as 2026-01-01T00:00:00Z.
    #[arg(long, value_parser = times::parse_time, group = "sort")]
    at: Option<SystemTime>,
    /// Message group: its messages are delivered in the order in which they were sent.
    #[arg(long, group = "sort")]
    message_group: Option<String>,
    /// Priority: messages with a higher number are delivered first.
    #[arg(long, group = "sort")]
    priority: Option<u16>,
    /// How often to send the message.
    #[arg(long, default_value_t = 1)]
    count: u32,
}

impl Send {
    fn body(&self) -> anyhow::Result<Bytes> {
        match &self.file {
            Some(path) => Ok(std::fs::read(path).with_context(|| format!("read {}", path.display()))?.into()),
            None => Ok(self.body.clone().unwrap_or_default().into()),
        }
    }

    fn message(&self, body: Bytes) -> Message {
        let deliver_at =
            self.at.or_else(|| self.delay.and_then(|delay| SystemTime::now().checked_add(delay)));
        let system = SystemProperties {
            tag: self.tag.clone(),
            keys: self.keys.clone(),
            born_host: "mainstay-cli".into(),
            delivery_timestamp: deliver_at.map(Into::into),
            message_group: self.message_group.clone(),
            priority: self.priority.map(i32::from),
            ..SystemProperties::default()
        };
        let message = request::message(&self.topic, request::random_message_id(), body, system);
        Message { user_properties: self.properties.iter().cloned().collect(), ..message }
    }
}

fn parse_property(text: &str) -> Result<(String, String), String> {
    text.split_once('=')
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .ok_or_else(|| format!("'{text}' is not name=value"))
}

#[derive(Debug, Serialize)]
struct SentRow {
    message_id: String,
    offset: i64,
    /// Set only for a delayed message: with it, the message can be recalled until it is due.
    #[serde(skip_serializing_if = "Option::is_none")]
    recall_handle: Option<String>,
}

impl Row for SentRow {
    const COLUMNS: &'static [&'static str] = &["message id", "offset"];

    fn cells(&self) -> Vec<String> {
        let offset =
            if self.recall_handle.is_some() { "not yet".to_owned() } else { self.offset.to_string() };
        vec![self.message_id.clone(), offset]
    }
}

pub(super) async fn run(send: &Send, target: &Target, format: Format) -> anyhow::Result<()> {
    let body = send.body()?;
    let client = target.messaging().await?;
    let mut sent = Rows::new(format);
    let result = send_all(&client, send, &body, &mut sent).await;
    sent.finish::<SentRow, _>(result)
}

/// Prints the id of each message as soon as it is acknowledged.
async fn send_all(client: &Client, send: &Send, body: &Bytes, sent: &mut Rows) -> anyhow::Result<()> {
    for _ in 0..send.count {
        let entry = client.send(send.message(body.clone())).await.map_err(write_error)?;
        sent.add(&[SentRow {
            message_id: entry.message_id,
            offset: entry.offset,
            recall_handle: Some(entry.recall_handle).filter(|handle| !handle.is_empty()),
        }])?;
    }
    Ok(())
}

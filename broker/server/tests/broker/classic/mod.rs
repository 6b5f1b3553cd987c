//! The classic protocol, frame by frame. This module has the requests, for topic `t` and group `g`.

mod access;
mod addresses;
mod both_protocols;
mod changes;
mod client;
mod connections;
mod consumers;
mod cut_off;
mod dead_letters;
mod external;
mod failover;
mod namespaces;
mod offsets;
mod pop;
mod producers;
mod quotas;
mod same_rules;
mod strangers;
mod tools;

use std::net::SocketAddr;

use bytes::Bytes;
use mainstay_remoting::message::{DeliveredMessage, OffsetId, property};
use mainstay_remoting::request::*;
use mainstay_remoting::response::*;
use mainstay_remoting::{Frame, FrameKind, signature};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use self::client::Classic;
use crate::server::{self, Server, repeat_if_stalled};
use crate::support::{soon, until};

/// A broker with the topic, and a client of it.
async fn start() -> (Server, Classic) {
    let server = server::start().await;
    let mut client = Classic::connect(server.classic()).await;
    client.ok(create_topic(2)).await;
    (server, client)
}

/// Overrides a field.
fn set(frame: Frame, name: &str, value: impl std::fmt::Display) -> Frame {
    let mut fields = Frame::new(0).with(name, value).fields;
    frame
        .fields
        .iter()
        .filter(|(other, _)| *other != name)
        .for_each(|(name, value)| fields.push(name, value));
    Frame { fields, ..frame }
}

fn create_topic(queues: u32) -> Frame {
    on_queue(UPDATE_AND_CREATE_TOPIC, "t")
        .with("readQueueNums", queues)
        .with("writeQueueNums", queues)
        .with("perm", 6)
}

/// `properties` has the form `a=1,b=2`. All messages have the same id.
fn send(body: impl Into<Bytes>, properties: &str) -> Frame {
    let properties = format!("UNIQ_KEY=ID,{properties}").replace('=', "\u{1}").replace(',', "\u{2}");
    let frame = Frame::new(SEND_MESSAGE_V2).with("a", "p").with("b", "t").with("e", 0).with("f", 0);
    frame.with("g", 1000).with("h", -7).with("i", properties).with_body(body)
}

fn on_queue(code: i32, topic: &str) -> Frame {
    Frame::new(code).with("consumerGroup", "g").with("topic", topic).with("queueId", 0)
}

fn pull(topic: &str, offset: u64) -> Frame {
    on_queue(PULL_MESSAGE, topic).with("queueOffset", offset).with("maxMsgNums", 32).with("sysFlag", 0)
}

/// Held for longer than a test waits.
fn held_pull(topic: &str, offset: u64) -> Frame {
    set(pull(topic, offset), "sysFlag", 2).with("suspendTimeoutMillis", 25_000)
}

fn commit(offset: u64) -> Frame {
    on_queue(UPDATE_CONSUMER_OFFSET, "t").with("commitOffset", offset)
}

fn lock(code: i32, client: &str) -> Frame {
    let queue = json!({ "brokerName": "any", "queueId": 0, "topic": "t" });
    Frame::new(code)
        .with_body(json!({ "clientId": client, "consumerGroup": "g", "mqSet": [queue] }).to_string())
}

fn heartbeat(client: &str) -> Frame {
    subscribe(client, "TAG", "*", 1)
}

fn unregister(client: &str) -> Frame {
    on_queue(UNREGISTER_CLIENT, "t").with("clientID", client)
}

fn subscribe(client: &str, kind: &str, expression: &str, version: u64) -> Frame {
    let subscription =
        json!({ "topic": "t", "expressionType": kind, "subString": expression, "subVersion": version });
    let consumer = json!({ "groupName": "g", "subscriptionDataSet": [subscription] });
    Frame::new(HEART_BEAT).with_body(json!({ "clientID": client, "consumerDataSet": [consumer] }).to_string())
}

fn send_back(offset: u64, level: i32) -> Frame {
    Frame::new(CONSUMER_SEND_MSG_BACK)
        .with("group", "g")
        .with("offset", offset)
        .with("delayLevel", level)
        .with("maxReconsumeTimes", 1)
}

fn end_transaction(offset: u64, decision: i32) -> Frame {
    Frame::new(END_TRANSACTION)
        .with("producerGroup", "p")
        .with("msgId", "ID")
        .with("commitLogOffset", offset)
        .with("commitOrRollback", decision)
}

fn number(frame: &Frame, name: &'static str) -> u64 {
    frame.fields.required(name).unwrap()
}

fn log_offset(sent: &Frame) -> u64 {
    OffsetId::log_offset_in(sent.fields.text("msgId").unwrap()).unwrap()
}

fn messages(frame: &Frame) -> Vec<DeliveredMessage<'_>> {
    DeliveredMessage::decode_all(&frame.body).unwrap()
}

fn bodies(frame: &Frame) -> Vec<&str> {
    messages(frame).iter().map(|message| str::from_utf8(message.body).unwrap()).collect()
}

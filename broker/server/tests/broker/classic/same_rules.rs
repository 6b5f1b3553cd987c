//! One table of rules, run against both front ends for clients. Where a protocol must differ, its column says so.

use std::time::{Duration, SystemTime};

use mainstay_messaging::TopicKind;
use mainstay_proto::rocketmq::{Code, Encoding, FilterExpression, FilterType, SystemProperties};

use super::*;
use crate::client::{self, LONG, polling};

const DAY_MS: u64 = 86_400_000;

/// A request in no protocol's terms. Every row differs from a valid request in one thing.
#[derive(Debug, Clone, Copy)]
enum Case {
    BodyBytes(usize),
    IdBytes(usize),
    PropertyBytes(usize),
    Tag(&'static str),
    DelayMs(u64),
    DelayToNormalTopic,
    /// The body is marked as compressed, but is not.
    FalseCompression,
    Topic(&'static str),
    TagFilter(&'static str),
    SqlFilter(&'static str),
    VisibilityMs(u64),
}

const RULES: [(Case, Code, i32); 21] = [
    (Case::BodyBytes(4 << 20), Code::Ok, SUCCESS),
    (Case::BodyBytes((4 << 20) + 1), Code::MessageBodyTooLarge, MESSAGE_ILLEGAL),
    (Case::BodyBytes(0), Code::MessageBodyEmpty, SUCCESS),
    (Case::IdBytes(128), Code::Ok, SUCCESS),
    (Case::IdBytes(129), Code::Ok, MESSAGE_ILLEGAL),
    (Case::IdBytes(257), Code::IllegalMessageId, MESSAGE_ILLEGAL),
    (Case::PropertyBytes(16_000), Code::Ok, SUCCESS),
    (Case::PropertyBytes(17_000), Code::MessagePropertiesTooLarge, SUCCESS),
    (Case::PropertyBytes(32_000), Code::MessagePropertiesTooLarge, MESSAGE_ILLEGAL),
    (Case::Tag("a|b"), Code::IllegalMessageTag, SUCCESS),
    (Case::DelayMs(6 * DAY_MS), Code::Ok, SUCCESS),
    (Case::DelayMs(8 * DAY_MS), Code::IllegalDeliveryTime, MESSAGE_ILLEGAL),
    (Case::DelayToNormalTopic, Code::MessagePropertyConflictWithType, MESSAGE_ILLEGAL),
    (Case::FalseCompression, Code::MessageCorrupted, MESSAGE_ILLEGAL),
    (Case::Topic("dot.ted"), Code::IllegalTopic, INVALID_PARAMETER),
    (Case::TagFilter("a || b"), Code::Ok, SUCCESS),
    (Case::TagFilter("a || c|d"), Code::IllegalFilterExpression, SUCCESS),
    (Case::SqlFilter("TAGS = 'a'"), Code::Ok, SUCCESS),
    (Case::SqlFilter("TAGS ="), Code::IllegalFilterExpression, SUBSCRIPTION_PARSE_FAILED),
    (Case::VisibilityMs(9_000), Code::IllegalInvisibleTime, SUCCESS),
    (Case::VisibilityMs(DAY_MS), Code::IllegalInvisibleTime, SUCCESS),
];

impl Case {
    const fn topic(self) -> &'static str {
        match self {
            Self::Topic(name) => name,
            Self::DelayToNormalTopic => "normal",
            _ => "t",
        }
    }

    const fn is_receive(self) -> bool {
        matches!(self, Self::TagFilter(_) | Self::SqlFilter(_) | Self::VisibilityMs(_))
    }
}

async fn by_grpc(server: &Server, case: Case) -> Code {
    let filter = |kind: FilterType, text: &str| {
        Some(FilterExpression { r#type: kind.into(), expression: text.to_owned() })
    };
    let after = |ms| Some((SystemTime::now() + Duration::from_millis(ms)).into());
    let (mut message, mut receive) =
        (client::message(case.topic(), "ID", "body"), polling("grpc", "t", LONG));
    let system: &mut SystemProperties = message.system_properties.as_mut().unwrap();
    match case {
        Case::BodyBytes(bytes) => message.body = vec![b'x'; bytes].into(),
        Case::IdBytes(bytes) => system.message_id = "A".repeat(bytes),
        Case::PropertyBytes(bytes) => message.user_properties = [("p".to_owned(), "v".repeat(bytes))].into(),
        Case::Tag(tag) => system.tag = Some(tag.to_owned()),
        Case::DelayMs(ms) => system.delivery_timestamp = after(ms),
        Case::DelayToNormalTopic => system.delivery_timestamp = after(DAY_MS),
        Case::FalseCompression => system.body_encoding = Encoding::Gzip.into(),
        Case::Topic(_) => {}
        Case::TagFilter(text) => receive.filter_expression = filter(FilterType::Tag, text),
        Case::SqlFilter(text) => receive.filter_expression = filter(FilterType::Sql, text),
        Case::VisibilityMs(ms) => receive.invisible_duration = Duration::from_millis(ms).try_into().ok(),
    }
    if case.is_receive() {
        return server.client().receive(receive).await.status.code();
    }
    client::code(&server.client().send_again_if_late(vec![message]).await.status)
}

async fn by_classic(classic: &mut Classic, case: Case) -> i32 {
    let pop = on_queue(POP_MESSAGE, "t")
        .with("maxMsgNums", 32)
        .with("invisibleTime", 600_000)
        .with("pollTime", 20_000);
    let request = match case {
        Case::BodyBytes(bytes) => send(vec![b'x'; bytes], ""),
        Case::IdBytes(bytes) => send("body", &format!("UNIQ_KEY={}", "A".repeat(bytes))),
        Case::PropertyBytes(bytes) => send("body", &format!("p={}", "v".repeat(bytes))),
        Case::Tag(tag) => send("body", &format!("TAGS={tag}")),
        Case::DelayMs(ms) => send("body", &format!("TIMER_DELAY_MS={ms}")),
        Case::DelayToNormalTopic => set(send("body", &format!("TIMER_DELAY_MS={DAY_MS}")), "b", case.topic()),
        Case::FalseCompression => set(send("body", ""), "f", 1),
        Case::Topic(name) => set(send("body", ""), "b", name),
        Case::TagFilter(text) => pop.with("expType", "TAG").with("exp", text),
        Case::SqlFilter(text) => pop.with("expType", "SQL92").with("exp", text),
        Case::VisibilityMs(ms) => set(pop, "invisibleTime", ms),
    };
    classic.call(request).await.code
}

#[tokio::test(flavor = "multi_thread")]
async fn both_protocols_obey_the_same_rules() {
    let (server, mut classic) = start().await;
    server.create_topic_of(TopicKind::Normal, "normal", 1).await;
    for (case, grpc_code, classic_code) in RULES {
        if case.is_receive() {
            classic.ok(send("body", "TAGS=a")).await;
        }
        assert_eq!(by_grpc(&server, case).await, grpc_code, "gRPC: {case:?}");
        assert_eq!(by_classic(&mut classic, case).await, classic_code, "classic: {case:?}");
    }
}

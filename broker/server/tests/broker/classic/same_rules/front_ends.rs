//! Puts a row of the table into the terms of each front end.

use std::time::{Duration, SystemTime};

use mainstay_proto::control::admin_client::AdminClient;
use mainstay_proto::control::{self, CreateTopicRequest, ResetConsumerGroupRequest, TopicType};
use mainstay_proto::rocketmq::pull_message_response::Content;
use mainstay_proto::rocketmq::{
    Code, Encoding, FilterExpression, FilterType, Message, MessageType, PullMessageRequest,
    QueryOffsetPolicy, QueryOffsetRequest, ReceiveMessageRequest, UpdateOffsetRequest,
};
use mainstay_remoting::request::*;
use tonic::transport::Endpoint;

use super::With::*;
use super::{Action, Cell, MANY_TAGS, USER, With};
use crate::classic::{self, Classic, on_queue, set};
use crate::client::{self, LONG, code, polling};
use crate::server::Server;
use crate::users;

/// Calls the front end of `cell`. Returns its code, and the bodies of the messages in its response.
pub(super) async fn call(server: &Server, cell: Cell, action: Action, with: &[With]) -> (Cell, String) {
    let topic = if let Some(Topic(name)) = with.first() { name } else { "t" };
    match cell {
        Cell::Grpc(_) => {
            let (code, messages) = Box::pin(by_grpc(server, action, topic, with)).await;
            (
                Cell::Grpc(code),
                messages.iter().map(|message| String::from_utf8_lossy(&message.body)).collect(),
            )
        }
        Cell::Classic(_) => by_classic(server, action, topic, with).await,
        Cell::Admin(_) => (Cell::Admin(by_admin(server, action, topic, with).await), String::new()),
    }
}

fn many_tags() -> String {
    (0..MANY_TAGS).fold("c".to_owned(), |text, tag| format!("{text}||{tag}"))
}

async fn by_grpc(server: &Server, action: Action, topic: &str, with: &[With]) -> (Code, Vec<Message>) {
    let filter = |kind: FilterType, text: &str| {
        Some(FilterExpression { r#type: kind.into(), expression: text.to_owned() })
    };
    let (mut message, mut receive) = (client::message(topic, "ID", "body"), polling("g", topic, LONG));
    let system = message.system_properties.as_mut().unwrap();
    for with in with {
        match *with {
            Queue(id) => receive.message_queue.as_mut().unwrap().id = id,
            BodyBytes(bytes) => message.body = vec![b'x'; bytes].into(),
            IdBytes(bytes) => system.message_id = "A".repeat(bytes),
            PropertyBytes(bytes) => message.user_properties = [("p".to_owned(), "v".repeat(bytes))].into(),
            Tag(tag) => system.tag = Some(tag.to_owned()),
            DelayMs(ms) => {
                system.delivery_timestamp = Some((SystemTime::now() + Duration::from_millis(ms)).into())
            }
            FirstCheckSeconds(seconds) => {
                system.message_type = MessageType::Transaction.into();
                system.orphaned_transaction_recovery_duration = Duration::from_secs(seconds).try_into().ok();
            }
            FalseCompression => system.body_encoding = Encoding::Gzip.into(),
            TagFilter(text) => receive.filter_expression = filter(FilterType::Tag, text),
            SqlFilter(text) => receive.filter_expression = filter(FilterType::Sql, text),
            KeepsOnly(_) => receive.filter_expression = filter(FilterType::Tag, &many_tags()),
            VisibilityMs(ms) => receive.invisible_duration = Duration::from_millis(ms).try_into().ok(),
            BatchSize(size) => receive.batch_size = size,
            Topic(_) | Queues(_) | TimeMs(_) | Grant(_) | StartLatest | Delivers(_) => {}
        }
    }
    let client = server.client().signed(USER, users::SECRET);
    let mut grpc = client.grpc.clone();
    let ReceiveMessageRequest {
        group,
        mut message_queue,
        filter_expression,
        batch_size,
        long_polling_timeout,
        ..
    } = receive.clone();
    message_queue.iter_mut().for_each(|queue| queue.id = queue.id.max(0));
    let mut messages = Vec::new();
    let status = match action {
        Action::Send => client.send(vec![message]).await.status,
        Action::Receive => {
            let received = client.receive(receive).await;
            messages = received.messages;
            Some(received.status)
        }
        Action::Pull => {
            let pull = PullMessageRequest {
                group,
                message_queue,
                offset: 0,
                batch_size,
                filter_expression,
                long_polling_timeout,
            };
            let (mut stream, mut status) =
                (grpc.pull_message(client.request(pull)).await.unwrap().into_inner(), None);
            while let Some(response) = stream.message().await.unwrap() {
                match response.content.unwrap() {
                    Content::Status(given) => status = Some(given),
                    Content::Message(message) => messages.push(message),
                    Content::NextOffset(_) => {}
                }
            }
            status
        }
        Action::Commit => {
            let commit = UpdateOffsetRequest { group, message_queue, offset: 0 };
            grpc.update_offset(client.request(commit)).await.unwrap().into_inner().status
        }
        Action::QueueEnd => {
            let query_offset_policy = QueryOffsetPolicy::End.into();
            let query = QueryOffsetRequest { message_queue, query_offset_policy, timestamp: None };
            grpc.query_offset(client.request(query)).await.unwrap().into_inner().status
        }
        Action::CreateTopic | Action::Reset => panic!("gRPC has no {action:?}"),
    };
    (code(&status), messages)
}

async fn by_classic(server: &Server, action: Action, topic: &str, with: &[With]) -> (Cell, String) {
    /// The pull may be held, and brings its filter.
    const PULL_FLAGS: i32 = 6;
    let send = |properties: String| set(classic::send("body", &properties), "b", topic);
    let filter = |request, kind, text: &str| match action {
        Action::Pull => set(request, "expressionType", kind).with("subscription", text),
        _ => set(request, "expType", kind).with("exp", text),
    };
    let valid = match action {
        Action::Send => send(String::new()),
        Action::Receive => on_queue(POP_MESSAGE, topic)
            .with("maxMsgNums", 32)
            .with("invisibleTime", 600_000)
            .with("pollTime", 20_000),
        Action::Pull => set(classic::held_pull(topic, 0), "sysFlag", PULL_FLAGS),
        Action::Commit => set(classic::commit(0), "topic", topic),
        Action::QueueEnd => on_queue(GET_MAX_OFFSET, topic),
        Action::CreateTopic => set(classic::create_topic(1), "topic", topic),
        Action::Reset => on_queue(INVOKE_BROKER_TO_RESET_OFFSET, topic)
            .with("group", "g")
            .with("isForce", true)
            .with("timestamp", 0),
    };
    let request = with.iter().fold(valid, |request, with| match *with {
        Queue(id) => set(request, "queueId", id),
        Queues(queues) => set(classic::create_topic(queues), "topic", topic),
        BodyBytes(bytes) => request.with_body(vec![b'x'; bytes]),
        IdBytes(bytes) => send(format!("UNIQ_KEY={}", "A".repeat(bytes))),
        PropertyBytes(bytes) => send(format!("p={}", "v".repeat(bytes))),
        Tag(tag) => send(format!("TAGS={tag}")),
        DelayMs(ms) => send(format!("TIMER_DELAY_MS={ms}")),
        FirstCheckSeconds(seconds) => send(format!("TRAN_MSG=true,CHECK_IMMUNITY_TIME_IN_SECONDS={seconds}")),
        FalseCompression => set(request, "f", 1),
        TagFilter(text) => filter(request, "TAG", text),
        SqlFilter(text) => filter(request, "SQL92", text),
        // A classic pull waits only at the end of its queue.
        KeepsOnly(_) => filter(set(request, "queueOffset", 2), "TAG", &many_tags()),
        VisibilityMs(ms) => set(request, "invisibleTime", ms),
        BatchSize(size) => set(request, "maxMsgNums", size),
        TimeMs(ms) => set(request, "timestamp", ms),
        Topic(_) | Grant(_) | StartLatest | Delivers(_) => request,
    });
    let mut client = Classic::connect(server.classic()).await;
    client.user = Some(USER);
    let response = client.call(request).await;
    let has_messages = matches!(action, Action::Receive | Action::Pull);
    (
        Cell::Classic(response.code),
        if has_messages { classic::bodies(&response).concat() } else { String::new() },
    )
}

async fn by_admin(server: &Server, action: Action, topic: &str, with: &[With]) -> tonic::Code {
    let (name, r#type) = (topic.to_owned(), TopicType::Mixed.into());
    let mut reset = ResetConsumerGroupRequest {
        group: "g".to_owned(),
        topic: name.clone(),
        to: 0,
        to_time_ms: Some(0),
        to_offset: None,
    };
    let mut topic = control::Topic { name, r#type, queues: 1, ..Default::default() };
    for with in with {
        match *with {
            Queues(queues) => topic.queues = queues,
            TimeMs(ms) => reset.to_time_ms = Some(ms),
            _ => {}
        }
    }
    let mut admin =
        AdminClient::new(Endpoint::new(format!("http://{}", server.internal())).unwrap().connect_lazy());
    let rejection = match action {
        Action::CreateTopic => admin.create_topic(CreateTopicRequest { topic: Some(topic) }).await.err(),
        Action::Reset => admin.reset_consumer_group(reset).await.err(),
        _ => panic!("the admin API has no {action:?}"),
    };
    rejection.map_or(tonic::Code::Ok, |status| status.code())
}

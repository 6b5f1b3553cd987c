//! One table of rules, run against every front end that has the request. Where a protocol must differ, its cell says so.
//!
//! Each cell gets a new broker with access control, whose topic `t` of type NORMAL has the messages `a` and `b`. Each
//! message has its body as its tag. The topic `mixed` is empty.

mod front_ends;

use mainstay_messaging::{Command, FeatureLevel, Publish, Rights, State, TopicKind};
use mainstay_node::config::DeliveryStart;
use mainstay_proto::rocketmq::Code;
use mainstay_remoting::response::*;
use tonic::Code as AdminCode;

use self::Action::*;
use self::Cell::*;
use self::With::*;
use crate::client::{LONG, polling};
use crate::server::{self, Server, repeat_if_stalled};
use crate::support::{self, until};
use crate::users;

const USER: &str = "user";
const DAY_MS: u64 = 86_400_000;
/// A filter with this many tags takes at least 100 bytes for each, while its text takes six.
const MANY_TAGS: u64 = 2000;

/// A request in no protocol's terms. Consumers are of the group `g`.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Action {
    Send,
    Receive,
    Pull,
    Commit,
    QueueEnd,
    CreateTopic,
    /// Of a group that has consumed `a`.
    Reset,
}

/// What differs from a valid request of an administrator.
#[derive(Debug, Clone, Copy, PartialEq)]
enum With {
    Topic(&'static str),
    Queue(i32),
    Queues(u32),
    BodyBytes(usize),
    IdBytes(usize),
    PropertyBytes(usize),
    Tag(&'static str),
    DelayMs(u64),
    FirstCheckSeconds(u64),
    /// The body is marked as compressed, but is not.
    FalseCompression,
    TagFilter(&'static str),
    SqlFilter(&'static str),
    VisibilityMs(u64),
    BatchSize(i32),
    TimeMs(u64),
    Grant(&'static str),
    /// The request waits for the message `c` with [`MANY_TAGS`], and meanwhile its user loses all grants but this one.
    KeepsOnly(&'static str),
    /// New groups start at the latest message. The message `c` is sent while the request waits.
    StartLatest,
    /// The messages of a receive or a pull. After a reset, those of the group's next receive, when `c` was sent.
    Delivers(&'static str),
}

/// A front end, and its code.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Cell {
    Grpc(Code),
    Classic(i32),
    Admin(AdminCode),
}

const MIXED: With = Topic("mixed");
const NEW: With = Topic("new");
const PUBLISHES: With = Grant("publish:topic:*");
const SUBSCRIBES: With = Grant("subscribe:topic:*");
const IN_GROUP: With = Grant("subscribe:group:g");

const OK: &[Cell] = &[Grpc(Code::Ok), Classic(SUCCESS)];
const NO_RIGHT: &[Cell] = &[Grpc(Code::Unauthorized), Classic(NO_PERMISSION)];
const NO_TOPIC: &[Cell] = &[Grpc(Code::TopicNotFound), Classic(TOPIC_NOT_EXIST)];
const BAD_FILTER: &[Cell] = &[Grpc(Code::IllegalFilterExpression), Classic(SUBSCRIPTION_PARSE_FAILED)];
const DONE: &[Cell] = &[Admin(AdminCode::Ok), Classic(SUCCESS)];
const INVALID: &[Cell] = &[Admin(AdminCode::InvalidArgument), Classic(INVALID_PARAMETER)];

const RULES: &[(Action, &[With], &[Cell])] = &[
    // Limits
    (Send, &[BodyBytes(4 << 20)], OK),
    (Send, &[BodyBytes((4 << 20) + 1)], &[Grpc(Code::MessageBodyTooLarge), Classic(MESSAGE_ILLEGAL)]),
    (Send, &[BodyBytes(0)], &[Grpc(Code::MessageBodyEmpty), Classic(SUCCESS)]),
    (Send, &[IdBytes(128)], OK),
    (Send, &[IdBytes(129)], &[Grpc(Code::Ok), Classic(MESSAGE_ILLEGAL)]),
    (Send, &[IdBytes(257)], &[Grpc(Code::IllegalMessageId), Classic(MESSAGE_ILLEGAL)]),
    (Send, &[PropertyBytes(16_000)], OK),
    (Send, &[PropertyBytes(17_000)], &[Grpc(Code::MessagePropertiesTooLarge), Classic(SUCCESS)]),
    (Send, &[PropertyBytes(32_000)], &[Grpc(Code::MessagePropertiesTooLarge), Classic(MESSAGE_ILLEGAL)]),
    (Send, &[Tag("a|b")], &[Grpc(Code::IllegalMessageTag), Classic(SUCCESS)]),
    (Send, &[FalseCompression], &[Grpc(Code::MessageCorrupted), Classic(MESSAGE_ILLEGAL)]),
    (Send, &[Topic("dot.ted")], &[Grpc(Code::IllegalTopic), Classic(INVALID_PARAMETER)]),
    (Pull, &[Queue(1)], &[Grpc(Code::BadRequest), Classic(INVALID_PARAMETER)]),
    (Pull, &[BatchSize(0), Delivers("a")], OK),
    (Receive, &[BatchSize(0), Delivers("a")], OK),
    (CreateTopic, &[Topic("dot.ted")], INVALID),
    (CreateTopic, &[NEW, Queues(0)], INVALID),
    (CreateTopic, &[NEW, Queues(1024)], DONE),
    (CreateTopic, &[NEW, Queues(1025)], INVALID),
    (CreateTopic, &[MIXED], DONE),
    (CreateTopic, &[MIXED, Queues(2)], &[Admin(AdminCode::AlreadyExists), Classic(SUCCESS)]),
    // Delays and types
    (Send, &[MIXED, DelayMs(6 * DAY_MS)], OK),
    (Send, &[MIXED, DelayMs(8 * DAY_MS)], &[Grpc(Code::IllegalDeliveryTime), Classic(MESSAGE_ILLEGAL)]),
    (Send, &[MIXED, FirstCheckSeconds(3600)], OK),
    (Send, &[MIXED, FirstCheckSeconds(3601)], &[Grpc(Code::BadRequest), Classic(SUCCESS)]),
    (Send, &[DelayMs(DAY_MS)], &[Grpc(Code::MessagePropertyConflictWithType), Classic(SUCCESS)]),
    (Send, &[FirstCheckSeconds(60)], &[Grpc(Code::MessagePropertyConflictWithType), Classic(SUCCESS)]),
    // Filters
    (Receive, &[TagFilter("b || x"), Delivers("b")], OK),
    (Pull, &[TagFilter("b || x"), Delivers("b")], OK),
    (Receive, &[TagFilter("a || c|d")], &[Grpc(Code::IllegalFilterExpression), Classic(SUCCESS)]),
    (Receive, &[SqlFilter("TAGS = 'b'"), Delivers("b")], OK),
    (Pull, &[SqlFilter("TAGS = 'b'"), Delivers("b")], OK),
    (Receive, &[SqlFilter("TAGS =")], BAD_FILTER),
    (Pull, &[SqlFilter("TAGS =")], BAD_FILTER),
    // Visibility
    (Receive, &[VisibilityMs(9_000)], &[Grpc(Code::IllegalInvisibleTime), Classic(SUCCESS)]),
    (Receive, &[VisibilityMs(DAY_MS)], &[Grpc(Code::IllegalInvisibleTime), Classic(SUCCESS)]),
    // Rights
    (Send, &[PUBLISHES], OK),
    (Send, &[SUBSCRIBES], NO_RIGHT),
    (Send, &[NEW, PUBLISHES], NO_TOPIC),
    (Send, &[NEW, PUBLISHES, Grant("manage:topic:new")], OK),
    (Receive, &[SUBSCRIBES, IN_GROUP], OK),
    (Receive, &[SUBSCRIBES], NO_RIGHT),
    (Receive, &[PUBLISHES, IN_GROUP], NO_RIGHT),
    (Receive, &[NEW, SUBSCRIBES, IN_GROUP], NO_TOPIC),
    (Receive, &[KeepsOnly("subscribe:topic:t")], NO_RIGHT),
    (Receive, &[KeepsOnly("subscribe:group:g")], NO_RIGHT),
    (Pull, &[SUBSCRIBES, IN_GROUP], OK),
    (Pull, &[SUBSCRIBES], NO_RIGHT),
    (Pull, &[PUBLISHES, IN_GROUP], NO_RIGHT),
    (Pull, &[NEW, SUBSCRIBES, IN_GROUP], NO_TOPIC),
    (Pull, &[KeepsOnly("subscribe:topic:t")], NO_RIGHT),
    (Pull, &[KeepsOnly("subscribe:group:g")], NO_RIGHT),
    (Commit, &[SUBSCRIBES, IN_GROUP], OK),
    (Commit, &[SUBSCRIBES], NO_RIGHT),
    (Commit, &[NEW, SUBSCRIBES, IN_GROUP], NO_TOPIC),
    (QueueEnd, &[SUBSCRIBES], OK),
    (QueueEnd, &[PUBLISHES], NO_RIGHT),
    (QueueEnd, &[NEW, SUBSCRIBES], NO_TOPIC),
    // Start position and reset
    (Receive, &[Delivers("ab")], OK),
    (Receive, &[StartLatest, Delivers("c")], OK),
    (Reset, &[TimeMs(1), Delivers("abc")], DONE),
    (Reset, &[TimeMs(1 << 60), Delivers("c")], DONE),
    (Reset, &[NEW], &[Admin(AdminCode::NotFound), Classic(TOPIC_NOT_EXIST)]),
];

async fn store(server: &Server, body: &str) {
    let Command::Publish(message) = support::publish("t", body) else { unreachable!() };
    server.propose(Command::Publish(Publish { tag: Some(body.to_owned()), ..message })).await;
}

async fn start(action: Action, with: &[With]) -> Server {
    let server = server::start_with(|config| {
        users::with_auth(config);
        if with.contains(&StartLatest) {
            config.consumer_groups.start = DeliveryStart::Latest;
        }
    })
    .await;
    let is_latest = |state: &State| (state.features() == FeatureLevel::LATEST).then_some(());
    until("the feature level is raised", async || server.group().query(is_latest).await.unwrap()).await;
    let grants: Vec<_> =
        with.iter().filter_map(|with| if let Grant(grant) = with { Some(*grant) } else { None }).collect();
    server
        .propose(users::create(USER, if grants.is_empty() { Rights::Admin } else { users::rights(&grants) }))
        .await;
    server.create_topic("t", 1).await;
    server.create_topic_of(TopicKind::Mixed, "mixed", 1).await;
    store(&server, "a").await;
    if action == Reset {
        users::admin(&server).consume_many(polling("g", "t", LONG), 1).await;
    }
    store(&server, "b").await;
    server
}

/// Does what the row wants while its request waits.
async fn meanwhile(server: &Server, with: &[With]) {
    match with[0] {
        StartLatest => server.until_polls_wait(1).await,
        KeepsOnly(grant) => {
            until("the filter is counted in the memory budget", async || {
                (server.metric(r#"mainstay_memory_used_bytes{share="polls"}"#).await > 100 * MANY_TAGS)
                    .then_some(())
            })
            .await;
            server.propose(users::change_rights(USER, users::rights(&[grant]))).await;
        }
        _ => return,
    }
    store(server, "c").await;
}

async fn failed_sends(server: &Server) -> u64 {
    let metrics = server.metrics().await;
    let lines = metrics.lines().filter(|line| line.starts_with("mainstay_sends_failed_total"));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

/// The code, the delivered messages if the row names them, and the number of sends that were counted as failed.
type Observed = (Cell, Option<String>, u64);

async fn observe(server: &Server, action: Action, with: &[With], cell: Cell) -> Observed {
    let ((code, mut bodies), ()) =
        tokio::join!(front_ends::call(server, cell, action, with), meanwhile(server, with));
    if action == Reset {
        store(server, "c").await;
        bodies = front_ends::call(server, Grpc(Code::Ok), Receive, &[]).await.1;
    }
    (code, delivered(with).and(Some(bodies)), failed_sends(server).await)
}

fn delivered(with: &[With]) -> Option<String> {
    if let Some(Delivers(bodies)) = with.last() { Some((*bodies).to_owned()) } else { None }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_front_end_obeys_the_same_rules() {
    for &(action, with, cells) in RULES {
        for &cell in cells {
            let expected = (cell, delivered(with), u64::from(action == Send && !OK.contains(&cell)));
            // A stall exceeds the fixed deadlines of the classic protocol and the admin API.
            repeat_if_stalled(&format!("{action:?} with {with:?} gives {expected:?}"), async |_, stalls| {
                let server = Box::pin(start(action, with)).await;
                let observed = stalls.unless_seen(Box::pin(observe(&server, action, with, cell))).await?;
                println!("{action:?} with {with:?}: {observed:?}");
                (observed == expected).then_some(())
            })
            .await;
        }
    }
}

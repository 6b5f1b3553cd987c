//! Clients of different users may have the same client id, and streams end when the secret of their user changes.

use std::time::{Duration, Instant};

use mainstay_checker::timing;
use mainstay_messaging::TopicKind;
use mainstay_proto::rocketmq::settings::PubSub;
use mainstay_proto::rocketmq::telemetry_command::Command as Telemetry;
use mainstay_proto::rocketmq::*;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::client::{Client, LONG, code, handle, ids, message, polling, resource};
use crate::server;
use crate::server::Server;
use crate::support::TIMEOUT;
use crate::users::{NEW_SECRET, SECRET, admin, change_secret, create, delete, rights, with_auth};

/// Longer than the visibility timeout of a released message.
const REDELIVERY_TIME: Duration = Duration::from_secs(4);
const SHARED: &str = "shared@1";

/// An open Telemetry stream.
struct Stream {
    commands: mpsc::Sender<TelemetryCommand>,
    incoming: Streaming<TelemetryCommand>,
}

impl Stream {
    async fn open(client: &Client) -> Self {
        let (commands, outgoing) = mpsc::channel(4);
        let mut request = client.request(ReceiverStream::new(outgoing));
        request.metadata_mut().remove("grpc-timeout");
        let incoming = client.grpc.clone().telemetry(request).await.unwrap().into_inner();
        Self { commands, incoming }
    }

    /// Opens a stream and sends the settings of a producer of topic `t`.
    async fn of_producer(client: &Client) -> Self {
        let mut stream = Self::open(client).await;
        let settings = Settings {
            client_type: Some(ClientType::Producer as i32),
            pub_sub: Some(PubSub::Publishing(Publishing {
                topics: vec![resource("t")],
                ..Publishing::default()
            })),
            ..Settings::default()
        };
        let command = TelemetryCommand { command: Some(Telemetry::Settings(settings)), status: None };
        stream.commands.send(command).await.unwrap();
        assert!(matches!(stream.next().await.unwrap().command, Some(Telemetry::Settings(_))));
        stream
    }

    async fn next(&mut self) -> Result<TelemetryCommand, tonic::Status> {
        let next = tokio::time::timeout(TIMEOUT, self.incoming.message()).await.expect("a command in time");
        next.map(|command| command.expect("the stream ends with an error"))
    }
}

fn half_message(id: &str) -> Message {
    let mut half_message = message("t", id, "confidential");
    let system = half_message.system_properties.as_mut().unwrap();
    system.message_type = MessageType::Transaction as i32;
    system.orphaned_transaction_recovery_duration = Some(Duration::from_secs(1).try_into().unwrap());
    half_message
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_gets_no_commands_and_ends_after_its_user_was_changed_or_deleted() {
    let server = server::start_with(with_auth).await;
    server.create_topic_of(TopicKind::Transaction, "t", 1).await;
    server.propose(create("ann", rights(&["publish:topic:t"]))).await;
    let mut old = Stream::of_producer(&server.client().named(SHARED).signed("ann", SECRET)).await;
    server.propose(change_secret("ann")).await;
    let mut new = Stream::of_producer(&server.client().named(SHARED).signed("ann", NEW_SECRET)).await;
    admin(&server).send_ok(vec![half_message("m")]).await;
    match new.next().await.unwrap().command {
        Some(Telemetry::RecoverOrphanedTransactionCommand(asked)) => {
            assert_eq!(ids(&[asked.message.unwrap()]), ["m"]);
        }
        other => panic!("{other:?}"),
    }
    let ended = old.next().await.expect_err("the stream gets no command and ends");
    assert_eq!(ended.code(), tonic::Code::PermissionDenied, "{ended:?}");
    assert!(ended.message().contains("the secret key of user 'ann' has changed"), "{ended:?}");

    server.propose(delete("ann")).await;
    let ended = loop {
        // Until the user is deleted, the producer is asked again and again.
        if let Err(ended) = new.next().await {
            break ended;
        }
    };
    assert_eq!(ended.code(), tonic::Code::PermissionDenied, "{ended:?}");
    assert!(ended.message().contains("no longer exists"), "{ended:?}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_are_refused_on_a_stream_with_an_old_secret() {
    let server = server::start_with(with_auth).await;
    server.create_topic("t", 1).await;
    server.propose(create("ann", rights(&["publish:topic:t"]))).await;
    let mut stream = Stream::open(&server.client().signed("ann", SECRET)).await;
    server.propose(change_secret("ann")).await;
    let settings = Settings {
        client_type: Some(ClientType::Producer as i32),
        pub_sub: Some(PubSub::Publishing(Publishing::default())),
        ..Settings::default()
    };
    let command = TelemetryCommand { command: Some(Telemetry::Settings(settings)), status: None };
    // On a slow machine, the broker's regular check of the secret has ended the stream already.
    let _ = stream.commands.send(command).await;
    let ended = stream.next().await.unwrap_err();
    assert_eq!(ended.code(), tonic::Code::PermissionDenied, "{ended:?}");
    server.stop().await;
}

/// `ann` has received message `m` of topic `t` under the shared client id. `ben` has no rights.
async fn client_with_message() -> (Server, Client, Client, String) {
    let server = server::start_with(with_auth).await;
    server.propose(create("ann", rights(&["subscribe:topic:t", "subscribe:group:g"]))).await;
    server.propose(create("ben", rights(&[]))).await;
    let [ann, ben] = ["ann", "ben"].map(|user| server.client().named(SHARED).signed(user, SECRET));
    admin(&server).send_ok(vec![message("t", "m", "x")]).await;
    // Like a push consumer, with automatic renewal.
    let push_request =
        ReceiveMessageRequest { auto_renew: true, invisible_duration: None, ..polling("g", "t", LONG) };
    let received = ann.receive(push_request).await;
    assert_eq!(ids(&received.messages), ["m"]);
    let handle = handle(&received.messages[0]).to_owned();
    (server, ann, ben, handle)
}

async fn heartbeat_as_producer(client: &Client) {
    let beat = HeartbeatRequest { group: None, client_type: ClientType::Producer as i32 };
    let answer = client.grpc.clone().heartbeat(client.request(beat)).await.unwrap().into_inner();
    assert_eq!(code(&answer.status), Code::Ok);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_cannot_terminate_or_change_the_client_of_another_user() {
    let (server, ann, ben, handle) = client_with_message().await;
    heartbeat_as_producer(&ben).await;
    let end = ben.request(NotifyClientTerminationRequest { group: None });
    let answer = ben.grpc.clone().notify_client_termination(end).await.unwrap().into_inner();
    assert_eq!(code(&answer.status), Code::Ok, "this terminates only the user's own client");
    heartbeat_as_producer(&ben).await;
    let admin = admin(&server);
    let none = admin.receive(polling("g", "t", REDELIVERY_TIME)).await;
    assert_eq!(none.status.code(), Code::MessageNotFound, "{none:?}");

    // Only failures of push consumers have a minimum retry delay.
    let failed = Instant::now();
    let changed = ann.change("g", "t", &handle, Duration::ZERO).await;
    assert_eq!(code(&changed.status), Code::Ok, "{changed:?}");
    assert_eq!(ids(&admin.receive(polling("g", "t", LONG)).await.messages), ["m"]);
    assert!(failed.elapsed() >= Duration::from_millis(900), "{:?}", failed.elapsed());
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_cannot_keep_the_client_of_another_user_alive() {
    let (server, ann, ben, _handle) = client_with_message().await;
    let started = Instant::now();
    let _open = Stream::open(&ben).await;
    let admin = admin(&server);
    let again = admin.consume_many(polling("g", "t", LONG), 1).await;
    assert_eq!(ids(&again), ["m"]);
    // A silent client counts as dead after 25 to 30 s. The visibility timeout ends after 60 s.
    assert!(started.elapsed() < Duration::from_secs(50), "the message was not released");
    drop(ann);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_can_terminate_its_own_client_and_its_message_is_released_in_time() {
    let (server, ann, _ben, _handle) = client_with_message().await;
    let end = ann.request(NotifyClientTerminationRequest { group: None });
    let answer = ann.grpc.clone().notify_client_termination(end).await.unwrap().into_inner();
    assert_eq!(code(&answer.status), Code::Ok);
    let terminated = Instant::now();
    let again = admin(&server).receive(polling("g", "t", LONG)).await;
    assert_eq!(ids(&again.messages), ["m"], "released before the client counts as dead");
    timing::record(
        "signed consumer terminated",
        "time until redelivery",
        terminated.elapsed(),
        REDELIVERY_TIME,
    );
    server.stop().await;
}

//! gRPC push consumers apply the settings of their group themselves, so they are told of changes.

use mainstay_proto::rocketmq::settings::PubSub;
use mainstay_proto::rocketmq::telemetry_command::Command;
use mainstay_proto::rocketmq::{ClientType, Settings, Subscription, TelemetryCommand};
use tokio_stream::wrappers::ReceiverStream;

use super::*;
use crate::client::resource;
use crate::support::TIMEOUT;

#[tokio::test(flavor = "multi_thread")]
async fn a_connected_push_consumer_gets_the_new_attempts_and_order() {
    let (server, mut admin) = start().await;
    let client = server.client();
    let (commands, outgoing) = tokio::sync::mpsc::channel(1);
    let request = client.request(ReceiverStream::new(outgoing));
    let mut incoming = client.grpc.clone().telemetry(request).await.unwrap().into_inner();
    let mut told = async || {
        let told = tokio::time::timeout(TIMEOUT, incoming.message()).await.unwrap().unwrap().unwrap();
        let Some(Command::Settings(settings)) = told.command else { panic!("{told:?}") };
        let Some(PubSub::Subscription(subscription)) = settings.pub_sub else { panic!("no subscription") };
        (
            settings.backoff_policy.unwrap().max_attempts,
            subscription.fifo(),
            subscription.receive_batch_size(),
        )
    };
    let settings = Settings {
        client_type: Some(ClientType::PushConsumer.into()),
        pub_sub: Some(PubSub::Subscription(Subscription {
            group: Some(resource("g")),
            ..Subscription::default()
        })),
        ..Settings::default()
    };
    let ask = TelemetryCommand { status: None, command: Some(Command::Settings(settings)) };
    commands.send(ask.clone()).await.unwrap();
    assert_eq!(told().await, (17, false, 32));
    admin.ok(update_group(&json!({ "groupName": "g", "retryMaxTimes": 2 }))).await;
    assert_eq!(told().await, (3, false, 32));
    admin.ok(update_group(&json!({ "groupName": "g", "consumeMessageOrderly": true }))).await;
    assert_eq!(told().await, (3, true, 1), "this consumer would process a batch in parallel");
    commands.send(ask).await.unwrap();
    assert_eq!(told().await, (3, true, 1));
}

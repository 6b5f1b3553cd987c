//! Automatically created consumer groups are deleted when unused, but only if no consumer could miss a message.

use std::time::{Duration, Instant};

use mainstay_messaging::{Command, Trim};
use mainstay_node::config::Config;

use crate::client::{SHORT, ids, message, polling};
use crate::server;
use crate::support::{create_group, receive, soon, until};

const UNUSED: Duration = Duration::from_secs(1);

fn delete_unused(config: &mut Config) {
    config.consumer_groups.delete_unused_after = Some(UNUSED);
}

fn create_by_use(name: &str) -> Command {
    let Command::CreateGroup(group) = create_group(name) else { unreachable!() };
    Command::AutoCreateGroup(group)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unused_group_is_deleted_once_it_has_no_messages_left() {
    let servers = server::start_pair_with(delete_unused).await;
    let [first, second] = &servers;
    let revision = |name: &str| first.group().metadata().group(name).map(|group| group.revision);
    // The broker checks consumer groups in the order of their names, so it has checked the others when `gone` goes.
    first.propose(create_group("explicit")).await;
    first.client().send_ok(vec![message("quiet", "old", "x")]).await;
    for name in ["active", "behind", "gone"] {
        // In one batch, so that the consumer group is never without a message.
        let commands = vec![create_by_use(name), Command::Receive(receive("quiet", name, 0))];
        first.group().propose_many(commands, soon()).await.unwrap();
    }
    // The use of `active` and the message of `behind` are in the broker group that does not decide.
    let client = second.client();
    client.send_ok(vec![message("lively", "kept", "x")]).await;
    assert_eq!(client.consume_many(polling("behind", "lively", SHORT), 1).await.len(), 1);
    tokio::time::sleep(UNUSED * 3 / 2).await;
    let [active, behind, explicit, gone] = ["active", "behind", "explicit", "gone"].map(revision);
    assert!([active, behind, explicit, gone].iter().all(Option::is_some), "they all have messages");

    let mut last_poll = Instant::now();
    client.receive(polling("active", "quiet", SHORT)).await;
    let through = first.group().status().await.unwrap().applied;
    first.propose(Command::Trim(Trim { through })).await;
    let mut longest_pause = Duration::ZERO;
    until("the unused group is deleted", async || {
        let (is_gone, began) = (revision("gone").is_none(), Instant::now());
        client.receive(polling("active", "quiet", SHORT)).await;
        longest_pause = longest_pause.max(std::mem::replace(&mut last_poll, began).elapsed());
        is_gone.then_some(())
    })
    .await;
    assert!(revision("active") == active || last_poll.elapsed().max(longest_pause) >= UNUSED, "it is in use");
    assert_eq!((revision("behind"), revision("explicit")), (behind, explicit));

    // The consumer group is created again when its consumer returns. Until the second broker group has applied the
    // deletion, it may refuse the consumer.
    client.send_ok(vec![message("quiet", "new", "x")]).await;
    let received = until("the consumer gets a message", async || {
        let received = client.receive(polling("gone", "quiet", SHORT)).await.messages;
        (!received.is_empty() && revision("gone").is_some()).then_some(received)
    })
    .await;
    assert_eq!(ids(&received), ["new"]);
    server::stop_pair(servers).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_group_is_not_deleted_before_its_first_consumer_has_had_time_to_come() {
    let server = server::start_with(delete_unused).await;
    // The leader has now led for long enough to delete a consumer group that it has never seen in use.
    tokio::time::sleep(UNUSED).await;
    let before = Instant::now();
    server.propose(create_by_use("new")).await;
    until("the group is deleted", async || server.group().metadata().group("new").is_none().then_some(()))
        .await;
    assert!(before.elapsed() >= UNUSED, "deleted after {:?}", before.elapsed());
    server.stop().await;
}

//! No broker that is older than changes in place sees a changed topic. It would take it for a new one, and delete its
//! messages.

use mainstay_messaging::{FeatureLevel, State};
use mainstay_node::host::Role;
use mainstay_proto::control::{UpdateTopicRequest, WatchMetadataRequest};

use super::*;
use crate::support::{Group, Plan, SHORT_LEASE};

#[tokio::test(flavor = "multi_thread")]
async fn nothing_changes_until_all_broker_groups_are_upgraded_and_old_brokers_get_no_changed_metadata() {
    let [mut first, mut second] = Group::prepare_pair(Plan::raft()).await;
    first.start_all().await;
    // A leader that has never heard from a member has to take it for an old one.
    second.plan.lease = SHORT_LEASE;
    for node in 0..3 {
        second.start_node(node).await;
    }
    let is_formed = |group: &Group| (0..3).all(|node| group.view(node).role != Role::Bootstrapping);
    until("the group is formed", async || is_formed(&second).then_some(())).await;
    for node in 0..3 {
        second.stop(node).await;
    }
    second.start_node(0).await;
    second.start_node(1).await;
    second.lead(0).await;
    assert!(second.handle(0).query(State::features).await.unwrap() < FeatureLevel::CHANGES);

    let (mut client, admin) = (failover::connect(&first, 2).await, first.admin(0).await);
    client.ok(update_topic("t", 1, 1, 6)).await;
    let update = UpdateTopicRequest { name: "t".to_owned(), queues: Some(4), ..Default::default() };
    let watch = async |feature_level| {
        admin.clone().watch_metadata(WatchMetadataRequest { feature_level, ..Default::default() }).await
    };
    until("the update is refused", async || {
        let refused = first.admin(2).await.update_topic(update.clone()).await.unwrap_err();
        refused.message().contains("once all brokers are upgraded").then_some(())
    })
    .await;
    assert_eq!(watch(0).await.unwrap().into_inner().topics[0].queues, 2);

    second.start_node(2).await;
    until("the update succeeds", async || admin.clone().update_topic(update.clone()).await.ok()).await;
    assert_eq!(watch(0).await.unwrap_err().code(), tonic::Code::FailedPrecondition);
    assert_eq!(watch(FeatureLevel::CHANGES.0).await.unwrap().into_inner().topics[0].queues, 4);
}

//! The token of the brokers: deleted, changed by hand, and refused.

use serde_json::json;

use crate::support::{api::FakeApi, broker::FakeGroup, eventually};
use crate::world::*;

/// Waits until `Ready` has this reason, and returns its message.
async fn ready(api: &FakeApi, reason: &str) -> String {
    let condition = || condition(&api.get(CLUSTER)?, "Ready").filter(|(_, found, _)| found == reason);
    eventually(reason, condition).await.2
}

async fn started() -> (FakeApi, FakeGroup, Running) {
    let (api, brokers) = replicas_with_pods(2).await;
    api.put(CLUSTER, cluster(sync_spec()));
    let running = Running::start(&api, brokers.port);
    ready(&api, "AsExpected").await;
    (api, brokers, running)
}

#[tokio::test(start_paused = true)]
async fn a_deleted_token_returns_even_if_the_spec_is_refused() {
    let (api, brokers, running) = started().await;
    let mut object = api.get(CLUSTER).expect("there");
    object["spec"] = json!({ "replicas": "many" });
    api.put(CLUSTER, object);
    ready(&api, "InvalidSpec").await;
    let before = api.get(SECRET).expect("there");
    api.remove(SECRET);
    let after = eventually("the Secret", || api.get(SECRET)).await;
    assert_eq!(after["data"], before["data"]);
    assert_eq!(after["metadata"]["ownerReferences"][0]["uid"], "cluster-uid");
    assert!(brokers.calls().iter().all(|(_, accepted)| *accepted));
    running.end().await;
}

#[tokio::test(start_paused = true)]
async fn the_operator_reaches_brokers_with_the_old_token_and_with_the_new_one() {
    let (api, brokers, running) = started().await;
    let mut secret = api.get(SECRET).expect("there");
    secret["data"]["token"] = json!("bmV3");
    api.put(SECRET, secret);
    let calls_with_it = || brokers.calls().iter().filter(|(current, _)| current == "new").count();
    eventually("calls with the new token", || (calls_with_it() > 3).then_some(())).await;
    brokers.set_token("new");
    let before = calls_with_it();
    eventually("more calls", || (calls_with_it() > before + 3).then_some(())).await;
    assert!(brokers.calls().iter().all(|(_, accepted)| *accepted));
    running.end().await;
}

#[tokio::test(start_paused = true)]
async fn brokers_that_are_too_old_for_a_certificate_keep_their_token() {
    let (api, _brokers, running) = started().await;
    let (mut object, before) = (api.get(CLUSTER).expect("there"), config(&api));
    object["spec"]["internal"] = json!({ "authentication": "MutualTls" });
    api.put(CLUSTER, object);
    let message = ready(&api, "RollingOut").await;
    assert!(message.contains("orders-0-0 runs an older version"), "{message}");
    assert_eq!(config(&api), before);
    running.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_refuses_the_operator_is_reported_and_not_replaced() {
    let (api, brokers, running) = started().await;
    brokers.refuse_calls(0);
    let message = ready(&api, "Unauthenticated").await;
    assert!(message.contains("refused by orders-0-0"), "{message}");
    assert_eq!(brokers.orders().len(), 1, "only the first leader was ordered");
    running.end().await;
}

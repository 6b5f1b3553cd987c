//! Scaling: what brokers are asked for, and when pods are created and deleted.

use mainstay_proto::control::Mode;
use serde_json::{Value, json};

use crate::support::{api::FakeApi, broker::FakeGroup, eventually};
use crate::world::*;

/// Changes the spec as `kubectl scale` does.
fn scale(api: &FakeApi, replicas: u32) {
    let mut object = api.get(CLUSTER).expect("there");
    object["spec"]["replicas"] = json!(replicas);
    api.put(CLUSTER, object);
}

/// Waits until the newest spec is in force.
async fn ready(api: &FakeApi) {
    eventually("a cluster that is ready", || {
        let object = api.get(CLUSTER)?;
        let seen = object["status"]["observedGeneration"] == object["metadata"]["generation"];
        condition(&object, "Ready").filter(|(status, ..)| seen && status == "True")
    })
    .await;
}

fn pods(api: &FakeApi) -> Value {
    api.get(SET).expect("there")["spec"]["replicas"].clone()
}

#[tokio::test(start_paused = true)]
async fn a_group_grows_and_shrinks_and_its_pods_stay_the_same() {
    let api = FakeApi::new();
    let brokers = FakeGroup::start("orders-0", 3, 1, "secret").await;
    brokers.lead_alone();
    put_secret(&api);
    put_pod(&api, &brokers, 0);
    api.put(CLUSTER, cluster(json!({ "replicas": 1 })));
    let running = Running::start(&api, brokers.port);
    ready(&api).await;
    let configuration = config(&api);

    scale(&api, 3);
    eventually("three pods", || (pods(&api) == 3).then_some(())).await;
    assert!(brokers.changes().is_empty(), "before the new brokers have started");
    (1..3).for_each(|ordinal| put_pod(&api, &brokers, ordinal));
    ready(&api).await;
    let change = brokers.changes().pop().expect("was requested");
    assert_eq!((change.mode(), change.node_ids, change.min_in_sync), (Mode::Raft, vec![1, 2, 3], None));
    for ordinal in 0..3 {
        let group = brokers.addresses(ordinal).groups.remove(0);
        let known: Vec<_> = group.members.iter().map(|broker| broker.member.as_str()).collect();
        assert_eq!(known, ["orders-0-0", "orders-0-1", "orders-0-2"], "{ordinal}");
    }
    let group = api.get(GROUP).expect("there");
    assert_eq!(group["status"]["voters"]["nodeIds"].as_array().map(Vec::len), Some(3));

    // While the leader refuses to remove the members, their pods stay.
    brokers.refuse_changes(true);
    let requests = brokers.changes().len();
    scale(&api, 1);
    eventually("the reason in the status", || {
        let found = condition(&api.get(CLUSTER)?, "Ready");
        found.filter(|(_, reason, message)| reason == "Scaling" && message.contains("not now"))
    })
    .await;
    assert!(brokers.changes().len() > requests);
    assert_eq!(pods(&api), 3);
    brokers.refuse_changes(false);
    ready(&api).await;
    assert_eq!(pods(&api), 1, "the cluster is ready before the last step");
    assert_eq!(brokers.changes().pop().expect("was requested").node_ids, [1]);
    (1..3).for_each(|ordinal| api.remove(&pod_path(&brokers.pod(ordinal))));
    ready(&api).await;
    assert_eq!(config(&api), configuration);
    let evicted = api.take_writes().into_iter().find(|(_, path)| path.ends_with("/eviction"));
    assert_eq!(evicted, None, "no broker is restarted");
    assert!(api.get(&pod_path("orders-0-0")).is_some());
    running.end().await;
}

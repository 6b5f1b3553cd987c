//! The volumes of running brokers grow, and the status says when they do not.

use serde_json::json;

use crate::support::{api::FakeApi, eventually};
use crate::world::*;

const CLAIM: &str = "/api/v1/namespaces/default/persistentvolumeclaims/data-orders-0-0";

/// Creates the claim of a volume that has this size.
fn put_claim(api: &FakeApi, requested: &str, capacity: &str) {
    api.put(
        CLAIM,
        json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": { "name": "data-orders-0-0", "namespace": "default", "labels": {
                "mainstay.dev/cluster": "orders", "mainstay.dev/group": "0",
            } },
            "spec": { "resources": { "requests": { "storage": requested } } },
            "status": { "phase": "Bound", "capacity": { "storage": capacity } },
        }),
    );
}

fn set_size(api: &FakeApi, size: &str) {
    let mut object = api.get(CLUSTER).expect("there");
    object["spec"]["storage"] = json!({ "size": size });
    api.put(CLUSTER, object);
}

/// Waits until `Ready` has this reason for the newest spec. Returns its message.
async fn ready(api: &FakeApi, reason: &str) -> String {
    eventually(reason, || {
        let object = api.get(CLUSTER)?;
        let seen = object["status"]["observedGeneration"] == object["metadata"]["generation"];
        condition(&object, "Ready")
            .filter(|(_, found, _)| seen && found == reason)
            .map(|(.., message)| message)
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn volumes_grow_if_their_class_allows_it_and_otherwise_the_size_can_be_taken_back() {
    let (api, brokers) = replicas_with_pods(2).await;
    put_claim(&api, "10Gi", "10Gi");
    api.put(CLUSTER, cluster(sync_spec()));
    let running = Running::start(&api, brokers.port);
    ready(&api, "AsExpected").await;

    api.fix_volumes(true);
    set_size(&api, "20Gi");
    let message = ready(&api, "VolumesTooSmall").await;
    assert!(message.contains("data-orders-0-0 cannot grow to 20Gi"), "{message}");
    assert!(message.contains("the storageclass must support resize"), "{message}");
    set_size(&api, "10Gi");
    ready(&api, "AsExpected").await;

    api.fix_volumes(false);
    set_size(&api, "20Gi");
    let message = ready(&api, "VolumesTooSmall").await;
    assert!(message.contains("data-orders-0-0 grows from 10Gi to 20Gi"), "{message}");
    assert_eq!(api.get(CLAIM).expect("there")["spec"]["resources"]["requests"]["storage"], "20Gi");
    put_claim(&api, "20Gi", "20Gi");
    ready(&api, "AsExpected").await;
    assert!(brokers.orders().len() == 1, "no broker was restarted");
    running.end().await;
}

#[tokio::test(start_paused = true)]
async fn claims_go_with_the_cluster_only_while_the_spec_says_so_and_never_with_the_stateful_set() {
    let api = FakeApi::new();
    api.put(CLUSTER, cluster(json!({ "storage": { "whenDeleted": "Delete" } })));
    let running = Running::start(&api, 1);
    let set = eventually("the StatefulSet", || api.get(SET)).await;
    assert_eq!(set["spec"]["persistentVolumeClaimRetentionPolicy"]["whenDeleted"], "Retain");
    put_claim(&api, "10Gi", "10Gi");
    let owner = || api.get(CLAIM).map(|claim| claim["metadata"]["ownerReferences"][0]["uid"].clone());
    eventually("an owner", || owner().filter(|uid| uid == "cluster-uid")).await;
    change(&api, json!({}), 1);
    eventually("no owner", || owner().filter(|uid| uid.is_null())).await;
    running.end().await;
}

//! Specs are applied once. Errors in a spec are reported, and running brokers are not changed.

use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;

use crate::support::{api::FakeApi, eventually};
use crate::world::*;

/// Waits for two seconds without a write. In that time the operator reconciles clusters and groups several times.
pub(crate) async fn no_writes(api: &FakeApi) {
    let mut since = Instant::now();
    eventually("two seconds without a write", move || {
        if !api.take_writes().is_empty() {
            since = Instant::now();
        }
        (since.elapsed() > Duration::from_secs(2)).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_cluster_in_the_desired_state_is_not_written_again() {
    let (api, brokers) = replicas_with_pods(2).await;
    api.put(CLUSTER, cluster(sync_spec()));
    let running = Running::start(&api, brokers.port);
    eventually("a cluster that is ready", || {
        condition(&api.get(CLUSTER)?, "Ready").filter(|(status, ..)| status == "True")
    })
    .await;
    no_writes(&api).await;
    let versions = |api: &FakeApi| {
        let config = config(api).expect("there");
        [GROUP, CLUSTER, SET, &config]
            .map(|path| api.get(path).expect("there")["metadata"]["resourceVersion"].clone())
    };
    let before = versions(&api);
    running.end().await;
    // Another operator that takes over changes nothing either.
    let running = Running::start(&api, brokers.port);
    eventually("the second operator to apply the objects", || {
        api.take_writes().iter().any(|(method, path)| method == "PATCH" && path == SET).then_some(())
    })
    .await;
    no_writes(&api).await;
    assert_eq!(versions(&api), before);
    assert_eq!(brokers.orders().len(), 1, "and it orders no election");
    running.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_disk_space_is_reported_in_the_status() {
    let (api, brokers) = replicas_with_pods(2).await;
    api.put(CLUSTER, cluster(sync_spec()));
    let running = Running::start(&api, brokers.port);
    let writable = |wanted| {
        let api = api.clone();
        eventually("the condition", move || {
            condition(&api.get(CLUSTER)?, "Writable").filter(|(status, ..)| status == wanted)
        })
    };
    writable("True").await;
    brokers.fill_disk(0);
    let (_, reason, message) = writable("False").await;
    assert_eq!(reason, "NotEnoughDiskSpace");
    assert!(message.contains("orders-0-0 refuses new messages"), "{message}");
    assert_eq!(api.get(CLUSTER).expect("there")["status"]["groups"][0]["writable"], false);
    running.end().await;
}

#[tokio::test(start_paused = true)]
async fn an_invalid_spec_is_reported_and_running_brokers_are_not_changed() {
    let (api, mut brokers) = replicas_with_pods(2).await;
    api.put(CLUSTER, cluster(sync_spec()));
    let running = Running::start(&api, brokers.port);
    eventually("the first leader", || brokers.leader()).await;
    let config = config(&api).expect("there");
    let objects = |api: &FakeApi| [SET, &config].map(|path| api.get(path).expect("there"));
    let before = objects(&api);

    let bad = [
        (
            json!({ "replicas": 3, "replication": { "mode": "Sync" }, "config": { "topics.qeues": 3 } }),
            "InvalidSpec",
            "spec.config[\"topics.qeues\"]",
        ),
        (
            json!({ "replicas": 3, "replication": { "mode": "Sync", "ackTimeout": "soon" } }),
            "InvalidSpec",
            "spec.replication.ackTimeout",
        ),
        (json!({ "replicas": "many", "replication": { "mode": "Sync" } }), "InvalidSpec", "spec.replicas"),
        (json!({ "groups": 0, "replication": { "mode": "Sync" } }), "InvalidSpec", "spec.groups"),
    ];
    let refused = bad.len();
    for (spec, reason, field) in bad {
        let mut object = api.get(CLUSTER).expect("there");
        object["spec"] = spec.clone();
        api.put(CLUSTER, object);
        let (_, _, message) = eventually(&format!("the refusal of {spec}"), || {
            let object = api.get(CLUSTER)?;
            let seen = object["status"]["observedGeneration"] == object["metadata"]["generation"];
            condition(&object, "Ready")
                .filter(|(_, found, message)| seen && found == reason && message.contains(field))
        })
        .await;
        assert!(message.starts_with(field), "{message}");
    }
    assert_eq!(objects(&api), before, "nothing was changed");
    let events = "/apis/events.k8s.io/v1/namespaces/default/events";
    let posted = api.take_writes().iter().filter(|(method, path)| method == "POST" && path == events).count();
    assert!(posted >= refused, "{posted} events");

    brokers.kill(0);
    api.remove(&pod_path("orders-0-0"));
    eventually("a failover in spite of the invalid spec", || brokers.leader()).await;
    running.end().await;
}

#[tokio::test(start_paused = true)]
async fn objects_with_another_owner_are_not_taken_over() {
    let api = FakeApi::new();
    let theirs = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": { "name": "orders", "namespace": "default" },
        "spec": { "selector": { "app": "theirs" } },
    });
    let path = "/api/v1/namespaces/default/services/orders";
    api.put(path, theirs);
    api.put(CLUSTER, cluster(sync_spec()));
    let running = Running::start(&api, 1);
    let (_, _, message) = eventually("the refusal", || {
        condition(&api.get(CLUSTER)?, "Ready").filter(|(_, reason, _)| reason == "NameTaken")
    })
    .await;
    assert!(message.contains("Service orders exists already"), "{message}");
    assert_eq!(api.get(path).expect("there")["spec"]["selector"], json!({ "app": "theirs" }));
    assert!(api.get(SET).is_none());
    running.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_request_that_the_api_server_never_answers_delays_a_cluster_for_seconds_only() {
    let api = FakeApi::new();
    put_secret(&api);
    api.meanwhile(http::Method::GET, SET, std::future::pending());
    api.put(CLUSTER, cluster(sync_spec()));
    let running = Running::start(&api, 1);
    eventually("the brokers", || api.get(SET)).await;
    running.end().await;
}

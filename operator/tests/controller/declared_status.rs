//! The status of declared objects while nothing answers the admin API.

use std::time::Duration;

use serde_json::{Value, json};

use crate::support::{api::FakeApi, eventually};
use crate::world::*;

pub(crate) fn path(plural: &str, name: &str) -> String {
    format!("/apis/mainstay.dev/v1alpha1/namespaces/default/{plural}/{name}")
}

pub(crate) fn object(kind: &str, name: &str, spec: Value) -> Value {
    let metadata = json!({ "name": name, "namespace": "default" });
    json!({ "apiVersion": "mainstay.dev/v1alpha1", "kind": kind, "metadata": metadata, "spec": spec })
}

/// The status that an earlier operator has written for the first generation.
pub(crate) fn in_force(revision: &str) -> Value {
    json!({ "observedGeneration": 1, "revision": revision, "conditions": [{
        "type": "Ready", "status": "True", "reason": "AsExpected", "message": "the brokers have it",
        "lastTransitionTime": "2026-01-01T00:00:00Z", "observedGeneration": 1,
    }] })
}

async fn says(api: &FakeApi, path: &str, status: &str, reason: &str) {
    let found = || condition(&api.get(path)?, "Ready").filter(|found| found.0 == status && found.1 == reason);
    eventually(&format!("{path} to say {status} and {reason}"), found).await;
}

#[tokio::test(start_paused = true)]
async fn an_object_keeps_the_last_verdict_until_its_spec_or_its_secret_changes() {
    let (api, brokers) = replicas_with_pods(2).await;
    api.put(CLUSTER, cluster(sync_spec()));
    let (topic_path, user_path) = (path("topics", "payments"), path("users", "shop"));
    let mut topic = object("Topic", "payments", json!({ "cluster": "orders", "queues": 4 }));
    topic["status"] = in_force("7/");
    topic["status"]["clusterUid"] = json!("cluster-uid");
    api.put(&topic_path, topic);
    let mut earlier = object("Topic", "earlier", json!({ "cluster": "orders" }));
    earlier["status"] = in_force("6/");
    earlier["status"]["clusterUid"] = json!("uid-of-a-deleted-cluster");
    api.put(&path("topics", "earlier"), earlier);

    let secret_path = "/api/v1/namespaces/default/secrets/key";
    let secret = |password: &str| {
        let metadata = json!({ "name": "key", "namespace": "default" });
        json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": { "password": password } })
    };
    api.put(secret_path, secret("MTIzNDU2Nzg5"));
    let version = api.get(secret_path).expect("there")["metadata"]["resourceVersion"].clone();
    let spec = json!({ "cluster": "orders", "secretName": "key", "deletionPolicy": "Retain" });
    let mut user = object("User", "shop", spec);
    user["status"] = in_force(&format!("8/{}", version.as_str().expect("is text")));
    user["status"]["secretName"] = json!("key");
    api.put(&user_path, user);

    let before = (api.get(&topic_path), api.get(&user_path));
    // The broker group and the declared objects both wait for this list.
    api.meanwhile(http::Method::GET, "/api/v1/pods", tokio::time::sleep(Duration::from_secs(2)));
    let running = Running::start(&api, brokers.port);
    says(&api, CLUSTER, "True", "AsExpected").await;
    let new_path = path("topics", "new");
    api.put(&new_path, object("Topic", "new", json!({ "cluster": "orders" })));
    says(&api, &new_path, "Unknown", "Unreachable").await;
    says(&api, &path("topics", "earlier"), "Unknown", "Unreachable").await;
    assert_eq!((api.get(&topic_path), api.get(&user_path)), before);
    running.end().await;

    let mut topic = api.get(&topic_path).expect("there");
    topic["spec"]["queues"] = json!(5);
    api.put(&topic_path, topic);
    api.put(secret_path, secret("OTg3NjU0MzIx"));
    let running = Running::start(&api, brokers.port);
    says(&api, &topic_path, "Unknown", "Unreachable").await;
    says(&api, &user_path, "Unknown", "Unreachable").await;
    running.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_name_is_taken_only_in_the_same_cluster_and_while_the_older_object_exists() {
    let api = FakeApi::new();
    let put = |name: &str, cluster: &str| {
        let spec = json!({ "cluster": cluster, "name": "payments" });
        api.put(&path("topics", name), object("Topic", name, spec));
    };
    // Without creation times, the first name counts as the oldest.
    put("a", "orders");
    let running = Running::start(&api, 1);
    says(&api, &path("topics", "a"), "False", "ClusterUnavailable").await;
    put("b", "orders");
    put("c", "another");
    says(&api, &path("topics", "b"), "False", "NameTaken").await;
    says(&api, &path("topics", "c"), "False", "ClusterUnavailable").await;
    api.remove(&path("topics", "a"));
    put("d", "orders");
    let taken = || condition(&api.get(&path("topics", "d"))?, "Ready");
    let (.., message) = eventually("the status of the youngest", taken).await;
    assert!(message.starts_with("Topic b "), "{message}");
    running.end().await;
}

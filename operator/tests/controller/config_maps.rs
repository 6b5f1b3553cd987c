//! ConfigMaps: pods keep the one that they were created with, and unused ones are deleted.

use mainstay_operator::{
    cluster::{
        config_cleanup::delete_unused,
        resources::{Identity, Plan, read_spec},
    },
    context::OperatorClock,
    leader_election::elector::ActiveLease,
};
use serde_json::{Value, json};

use crate::support::{api::FakeApi, broker::FakeGroup, context, eventually};
use crate::world::*;

/// Metadata of an object of the cluster.
fn metadata(name: &str, owner: &str) -> Value {
    let cluster = if owner == "another-uid" { "another" } else { "orders" };
    json!({
        "name": name, "namespace": "default",
        "labels": { "mainstay.dev/cluster": "orders", "mainstay.dev/group": "0" },
        "ownerReferences": [{ "apiVersion": "mainstay.dev/v1alpha1", "kind": "BrokerCluster", "name": cluster, "uid": owner }],
    })
}

fn put_config(api: &FakeApi, name: &str, owner: &str, text: &str) {
    api.put(
        &config_path(name),
        json!({
            "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata(name, owner),
            "data": { "broker.toml": text },
        }),
    );
}

/// Creates the ControllerRevision of the StatefulSet's template and these pods, as Kubernetes does.
fn create_pods(api: &FakeApi, brokers: &FakeGroup, revision: &str, ordinals: std::ops::Range<usize>) {
    let template = api.get(SET).expect("there")["spec"]["template"].clone();
    api.put(
        &revision_path(revision),
        json!({
            "apiVersion": "apps/v1", "kind": "ControllerRevision", "metadata": metadata(revision, "set-uid"),
            "data": { "spec": { "template": template } },
        }),
    );
    for ordinal in ordinals {
        put_pod_with(api, brokers, ordinal, revision, template["spec"].clone());
    }
}

fn revision_path(name: &str) -> String {
    format!("/apis/apps/v1/namespaces/default/controllerrevisions/{name}")
}

/// The configuration file in a ConfigMap. Fails if the ConfigMap was deleted.
fn text(api: &FakeApi, path: &str) -> String {
    let object = api.get(path).unwrap_or_else(|| panic!("{path} is gone"));
    object["data"]["broker.toml"].as_str().expect("is text").to_owned()
}

fn with_access_control() -> Value {
    let mut spec = sync_spec();
    spec["auth"] = json!({ "enabled": true });
    spec
}

#[tokio::test(start_paused = true)]
async fn a_config_map_is_kept_until_nothing_refers_to_it() {
    let (api, brokers) = replicas_with_pods(2).await;
    api.put(CLUSTER, cluster(sync_spec()));
    // No broker listens on this port, so the operator restarts none. The test creates the pods.
    let running = Running::start(&api, 1);
    let first = eventually("the first configuration", || config(&api).filter(|path| api.get(path).is_some()));
    let first = first.await;
    let before = text(&api, &first);
    create_pods(&api, &brokers, "revision-1", 0..3);
    put_config(&api, "orders-0-config-theirs", "another-uid", "");
    put_config(&api, "orders-0-tuning", "cluster-uid", "");

    change(&api, with_access_control(), 2);
    applied(&api, 2).await;
    let second = config(&api).expect("there");
    assert!(text(&api, &second).contains("admin_secret_file"));
    assert_eq!(text(&api, &first), before, "old pods do not mount that file");

    let revision = api.get(&revision_path("revision-1")).expect("there");
    api.remove(&revision_path("revision-1"));
    create_pods(&api, &brokers, "revision-2", 0..2);
    change(&api, with_access_control(), 3);
    applied(&api, 3).await;
    assert_eq!(text(&api, &first), before, "one old pod is left");

    api.put(&revision_path("revision-1"), revision);
    create_pods(&api, &brokers, "revision-2", 2..3);
    change(&api, with_access_control(), 4);
    applied(&api, 4).await;
    assert_eq!(text(&api, &first), before, "a ControllerRevision still refers to it");

    // The StatefulSet controller does not observe the next change, so it may still create pods from the old template.
    api.remove(&revision_path("revision-1"));
    api.pause_controllers();
    let mut third = with_access_control();
    third["flush"] = json!({ "type": "Async" });
    change(&api, third.clone(), 5);
    applied(&api, 5).await;
    assert_ne!(config(&api), Some(second.clone()));
    assert_eq!(text(&api, &first), before, "the newest template has not been observed");

    api.resume_controllers();
    change(&api, third, 6);
    applied(&api, 6).await;
    assert!(api.get(&first).is_none(), "nothing refers to it");
    let newest = config(&api).expect("there");
    let others = ["orders-0-config-theirs", "orders-0-tuning"].map(config_path);
    for kept in [&newest, &second, &others[0], &others[1]] {
        text(&api, kept);
    }
    running.end().await;
}

/// Older operators created ConfigMaps without a hash in the name.
#[tokio::test(start_paused = true)]
async fn pods_of_an_older_operator_keep_running_with_their_config_map() {
    let (api, brokers) = replicas_with_pods(2).await;
    api.put(CLUSTER, cluster(sync_spec()));
    let running = Running::start(&api, brokers.port);
    let hashed =
        eventually("the configuration", || config(&api).filter(|path| api.get(path).is_some())).await;
    running.end().await;
    let before = text(&api, &hashed);
    let name = hashed.rsplit('/').next().expect("has a name").to_owned();
    let set = api.get(SET).expect("there").to_string().replace(&name, "orders-0-config");
    api.remove(&hashed);
    api.put(SET, serde_json::from_str(&set).expect("is JSON"));
    put_config(&api, "orders-0-config", "cluster-uid", &before);
    let old = config_path("orders-0-config");
    create_pods(&api, &brokers, "revision-2", 0..3);
    let template = || api.get(SET).expect("there")["spec"]["template"].clone();
    let old_template = template();

    let running = Running::start(&api, brokers.port);
    change(&api, sync_spec(), 2);
    applied(&api, 2).await;
    assert_eq!(template(), old_template, "a new operator restarts no pod");
    assert!(api.get(&hashed).is_none());
    change(&api, with_access_control(), 3);
    applied(&api, 3).await;
    let new = config(&api).expect("there");
    assert_ne!(new, old);
    assert!(text(&api, &new).contains("admin_secret_file"));
    assert_eq!(text(&api, &old), before);
    running.end().await;
}

#[tokio::test(start_paused = true)]
async fn an_operator_that_is_not_active_deletes_no_config_map() {
    let api = FakeApi::new();
    api.put(
        SET,
        json!({
            "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": metadata("orders-0", "cluster-uid"), "spec": {},
        }),
    );
    let names = ["orders-0-config-1", "orders-0-config-2"];
    names.iter().for_each(|name| put_config(&api, name, "cluster-uid", ""));
    let left = || names.iter().filter(|name| api.get(&config_path(name)).is_some()).count();
    let identity = Identity { name: "orders".into(), namespace: "default".into(), uid: "cluster-uid".into() };
    let plan = Plan::new(identity, read_spec(&sync_spec()).expect("has the right shape")).expect("in order");

    let active = context(api.client(), 1);
    let mut inactive = active.clone();
    inactive.active_lease = ActiveLease::new(OperatorClock::start());
    delete_unused(&inactive, &plan).await.expect("not an error");
    assert_eq!(left(), 2);
    delete_unused(&active, &plan).await.expect("the chart allows it");
    assert_eq!(left(), 0);
}

//! The annotations by which administrators act.

use std::time::Duration;

use serde_json::{Value, json};

use crate::support::{api::FakeApi, eventually};
use crate::world::*;

const FENCE: &str = "/api/v1/namespaces/default/configmaps/orders-fenced";

fn annotate(api: &FakeApi, annotations: Value) {
    let mut object = api.get(CLUSTER).expect("there");
    object["metadata"]["annotations"] = annotations;
    api.put(CLUSTER, object);
}

fn set_spec(api: &FakeApi) -> Value {
    api.get(SET).expect("there")["spec"].clone()
}

async fn start(api: &FakeApi) -> Running {
    api.put(CLUSTER, cluster(sync_spec()));
    let running = Running::start(api, 1);
    change(api, sync_spec(), 1);
    applied(api, 1).await;
    running
}

#[tokio::test(start_paused = true)]
async fn a_paused_cluster_is_not_changed_but_its_brokers_can_be_fenced() {
    let (api, _brokers) = replicas_with_pods(2).await;
    let running = start(&api).await;
    annotate(
        &api,
        json!({ "mainstay.dev/paused": "true", "mainstay.dev/fenced-instances": "orders-0-2, orders-1-0" }),
    );
    not_ready(&api, "Paused").await;
    assert_eq!(api.get(FENCE).expect("there")["data"]["fenced"], "orders-0-2\norders-1-0\n");
    assert_eq!(
        api.get(GROUP).expect("there")["spec"]["actions"],
        json!({ "activity": "Paused", "fenced": ["orders-0-2"], "transfer": null })
    );
    let mark = |pod| {
        api.get(&pod_path(pod)).expect("there")["metadata"]["annotations"]["mainstay.dev/fenced"].clone()
    };
    assert_eq!((mark("orders-0-2"), mark("orders-0-1")), (json!("true"), Value::Null));
    assert!(set_spec(&api)["template"]["spec"]["volumes"][0].to_string().contains("orders-fenced"));

    change(&api, sync_spec(), 2);
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(api.get(GROUP).expect("there")["spec"]["failoverDelay"], "1s");
    annotate(&api, json!({}));
    applied(&api, 2).await;
    assert_eq!((api.get(FENCE), mark("orders-0-2")), (None, Value::Null));
    running.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_hibernation_ends_only_after_all_pods_are_gone() {
    let (api, _brokers) = replicas_with_pods(2).await;
    let running = start(&api).await;
    let awake = set_spec(&api);
    annotate(&api, json!({ "mainstay.dev/hibernated": "true" }));
    assert!(not_ready(&api, "Hibernated").await.contains("are stopping"));
    annotate(&api, json!({ "mainstay.dev/hibernated": "false" }));
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(set_spec(&api)["replicas"], 0);
    (0..3).for_each(|ordinal| api.remove(&pod_path(&format!("orders-0-{ordinal}"))));
    eventually("the same StatefulSet as before", || (set_spec(&api) == awake).then_some(())).await;
    running.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_restart_changes_the_template_once() {
    let api = FakeApi::new();
    let running = start(&api).await;
    let before = set_spec(&api);
    annotate(&api, json!({ "mainstay.dev/restart-at": "noon" }));
    let after = eventually("a new template", || Some(set_spec(&api)).filter(|now| *now != before)).await;
    let annotations = api.get(SET).expect("there")["metadata"]["annotations"].clone();
    annotate(&api, json!({}));
    change(&api, sync_spec(), 2);
    applied(&api, 2).await;
    assert_eq!(
        (set_spec(&api), &api.get(SET).expect("there")["metadata"]["annotations"]),
        (after, &annotations)
    );
    running.end().await;
}

#[tokio::test(start_paused = true)]
async fn invalid_annotations_are_refused_by_name() {
    let api = FakeApi::new();
    let running = start(&api).await;
    for (key, value, problem) in [
        ("mainstay.dev/hibernated", "yes", "'yes' is neither true nor false"),
        (
            "mainstay.dev/fenced-instances",
            "orders-0-0,other-0-1",
            "'other-0-1' is not a pod such as orders-0-1",
        ),
        ("mainstay.dev/promote", "orders-0-1", "'orders-0-1' is not POD@EPOCH"),
    ] {
        annotate(&api, json!({ (key): value }));
        let expected = format!("metadata.annotations[\"{key}\"]: {problem}");
        eventually(&expected, || condition(&api.get(CLUSTER)?, "Ready").filter(|ready| ready.2 == expected))
            .await;
    }
    assert_eq!((api.get(FENCE), &set_spec(&api)["replicas"]), (None, &json!(3)));
    running.end().await;
}

//! The addresses of brokers for clients.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::support::{api::FakeApi, eventually};
use crate::world::*;

const ENDPOINTS: &str = "/api/v1/namespaces/default/endpoints/orders-0-brokers";

fn service(api: &FakeApi, name: &str) -> Value {
    api.get(&format!("/api/v1/namespaces/default/services/{name}")).expect("there")["spec"].clone()
}

/// The addresses of the name in routes.
fn addresses(api: &FakeApi) -> Option<BTreeSet<String>> {
    let subsets = api.get(ENDPOINTS)?["subsets"].clone();
    let addresses = subsets[0]["addresses"].as_array()?.iter();
    Some(addresses.map(|address| address["ip"].as_str().expect("is text").to_owned()).collect())
}

fn slice_path(name: &str) -> String {
    format!("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/{name}")
}

fn put_slice(api: &FakeApi, name: &str, controller: &str) {
    api.put(
        &slice_path(name),
        json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
            "metadata": { "name": name, "namespace": "default", "labels": {
                "kubernetes.io/service-name": "orders-0-brokers",
                "endpointslice.kubernetes.io/managed-by": controller,
            } },
            "addressType": "IPv4", "endpoints": [],
        }),
    );
}

#[tokio::test(start_paused = true)]
async fn routes_lead_to_addresses_that_outlive_pods() {
    let api = FakeApi::new();
    api.put(CLUSTER, cluster(sync_spec()));
    let running = Running::start(&api, 1);
    let found = eventually("the addresses", || addresses(&api)).await;
    let mut cluster_ips = BTreeSet::new();
    for ordinal in 0..3 {
        let service = service(&api, &format!("orders-0-broker-{ordinal}"));
        let pod = format!("orders-0-{ordinal}");
        assert_eq!(service["selector"], json!({ "statefulset.kubernetes.io/pod-name": pod }));
        cluster_ips.insert(service["clusterIP"].as_str().expect("is text").to_owned());
    }
    assert_eq!(cluster_ips.len(), 3);
    assert_eq!(found, cluster_ips);
    let name = service(&api, "orders-0-brokers");
    assert_eq!((&name["clusterIP"], &name["selector"]), (&json!("None"), &Value::Null));
    running.end().await;
}

/// Older operators created the Service with a selector. When it is removed, Kubernetes keeps the addresses of the pods.
#[tokio::test(start_paused = true)]
async fn addresses_of_pods_are_replaced_without_a_gap() {
    let (api, _brokers) = replicas_with_pods(2).await;
    api.put(
        ENDPOINTS,
        json!({
            "apiVersion": "v1", "kind": "Endpoints",
            "metadata": { "name": "orders-0-brokers", "namespace": "default" },
            "subsets": [{ "addresses": [{ "ip": "127.0.0.1" }] }],
        }),
    );
    put_slice(&api, "pods", "endpointslice-controller.k8s.io");
    api.put(CLUSTER, cluster(sync_spec()));
    let running = Running::start(&api, 1);
    eventually("the cluster IPs", || addresses(&api).filter(|found| found.len() == 3)).await;
    change(&api, sync_spec(), 2);
    applied(&api, 2).await;
    assert!(api.get(&slice_path("pods")).is_some(), "DNS servers know no other address yet");

    put_slice(&api, "copy", "endpointslicemirroring-controller.k8s.io");
    change(&api, sync_spec(), 3);
    applied(&api, 3).await;
    assert!(api.get(&slice_path("pods")).is_none());
    assert!(api.get(&slice_path("copy")).is_some());
    running.end().await;
}

//! The NetworkPolicy, and the Services and addresses for external clients.

use mainstay_operator::cluster::resources::{Identity, Plan, addresses::known_to, read_spec};
use serde_json::{Value, json};

use crate::support::{api::FakeApi, eventually};
use crate::world::*;

const POLICY: &str = "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies/orders-broker-ports";

fn service_path(group: u32) -> String {
    format!("/api/v1/namespaces/default/services/orders-{group}-external")
}

async fn wait_addresses(api: &FakeApi, expected: Value) {
    eventually(&format!("the addresses {expected}"), || {
        let groups = api.get(GROUP)?["spec"]["addresses"]["groups"].as_array()?.clone();
        let found: Value = groups.iter().map(|group| group["externalAddress"].clone()).collect();
        (found == expected).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_policy_is_there_by_default_and_can_be_narrowed_or_removed() {
    let api = FakeApi::new();
    api.put(CLUSTER, cluster(json!({})));
    let running = Running::start(&api, 1);
    let rules = eventually("the policy", || api.get(POLICY)).await["spec"]["ingress"].take();
    assert_eq!(rules[0]["ports"], json!([{ "port": 8082, "protocol": "TCP" }]));
    assert_eq!(
        rules[0]["from"][1]["namespaceSelector"]["matchLabels"]["kubernetes.io/metadata.name"],
        "mainstay-system"
    );
    assert_eq!((&rules[1]["from"], &rules[2]["from"], &rules[3]), (&Value::Null, &Value::Null, &Value::Null));

    let peer = |name: &str| json!({ "podSelector": { "matchLabels": { "app": name } } });
    let policy = json!({ "administrators": [peer("a")], "clients": [peer("c")], "metrics": [peer("m")] });
    change(&api, json!({ "networkPolicy": policy }), 1);
    applied(&api, 1).await;
    let rules = api.get(POLICY).expect("there")["spec"]["ingress"].take();
    assert_eq!(
        [&rules[0]["from"][2], &rules[1]["from"][0], &rules[2]["from"][0]],
        [&peer("a"), &peer("c"), &peer("m")]
    );

    change(&api, json!({ "networkPolicy": { "enabled": false } }), 2);
    applied(&api, 2).await;
    assert_eq!(api.get(POLICY), None);
    running.end().await;
}

#[tokio::test(start_paused = true)]
async fn brokers_learn_the_addresses_of_load_balancers_without_a_restart() {
    let api = FakeApi::new();
    let external = json!({ "type": "LoadBalancer", "annotations": { "dns": "mq-{group}" } });
    api.put(CLUSTER, cluster(json!({ "groups": 2, "external": external })));
    let running = Running::start(&api, 1);
    let template = eventually("the StatefulSet", || api.get(SET)).await["spec"]["template"].take();
    for (group, ingress) in
        [(0, json!({ "ip": "2001:db8::1" })), (1, json!({ "hostname": "lb.example.com" }))]
    {
        let mut service = api.get(&service_path(group)).expect("there");
        assert_eq!(service["metadata"]["annotations"]["dns"], format!("mq-{group}"));
        service["status"] = json!({ "loadBalancer": { "ingress": [ingress] } });
        api.put(&service_path(group), service);
    }
    wait_addresses(&api, json!(["[2001:db8::1]:8081", "lb.example.com:8081"])).await;

    change(
        &api,
        json!({ "groups": 2, "external": { "type": "NodePort", "host": "nodes", "port": 30100 } }),
        1,
    );
    wait_addresses(&api, json!(["nodes:30100", "nodes:30101"])).await;
    change(
        &api,
        json!({ "groups": 2, "external": { "type": "ClusterIP", "host": "mq-{group}.example.com" } }),
        2,
    );
    wait_addresses(&api, json!(["mq-0.example.com:443", "mq-1.example.com:443"])).await;
    applied(&api, 2).await;
    assert_eq!(api.get(SET).expect("there")["spec"]["template"], template);

    change(&api, json!({ "groups": 2 }), 3);
    wait_addresses(&api, json!([null, null])).await;
    assert_eq!((api.get(&service_path(0)), api.get(&service_path(1))), (None, None));
    running.end().await;
}

#[tokio::test(start_paused = true)]
async fn the_vip_port_leads_to_a_port_that_older_brokers_have() {
    let api = FakeApi::new();
    api.put(CLUSTER, cluster(json!({ "external": { "type": "LoadBalancer", "port": 9000 } })));
    let running = Running::start(&api, 1);
    for (service, port, target) in [("classic", 9874, json!(9876)), ("external", 8998, json!("external"))] {
        let path = format!("/api/v1/namespaces/default/services/orders-0-{service}");
        let ports = eventually(&path, || api.get(&path)).await["spec"]["ports"].take();
        let vip = json!({ "name": "vip", "port": port, "targetPort": target, "protocol": "TCP" });
        assert!(ports.as_array().expect("a list").contains(&vip), "{ports}");
    }
    let policy = eventually("the policy", || api.get(POLICY)).await;
    assert_eq!(policy["spec"]["ingress"][1]["ports"][2]["port"], 9874);
    running.end().await;
}

#[tokio::test(start_paused = true)]
async fn hosts_that_cannot_work_are_refused() {
    for (external, problem) in [
        (json!({ "type": "NodePort" }), "is needed"),
        (json!({ "type": "NodePort", "host": "nodes:80" }), "must be a host name"),
        (json!({ "type": "LoadBalancer", "host": "mq.example.com" }), "must contain {group}"),
    ] {
        let api = FakeApi::new();
        api.put(CLUSTER, cluster(json!({ "groups": 2, "external": external })));
        let running = Running::start(&api, 1);
        let message = not_ready(&api, "InvalidSpec").await;
        assert!(message.starts_with(&format!("spec.external.host: {problem}")), "{message}");
        running.end().await;
    }
}

#[tokio::test(start_paused = true)]
async fn older_brokers_get_no_external_port() {
    let (api, brokers) = replicas_with_pods(2).await;
    let mut spec = sync_spec();
    spec["external"] = json!({ "type": "LoadBalancer" });
    api.put(CLUSTER, cluster(sync_spec()));
    let running = Running::start(&api, brokers.port);
    let before = eventually("the StatefulSet", || api.get(SET)).await["spec"]["template"].take();
    change(&api, spec, 1);
    applied(&api, 1).await;
    assert!(not_ready(&api, "NoExternalAddress").await.contains("must be upgraded first"));
    assert_eq!(
        (api.get(SET).expect("there")["spec"]["template"].take(), api.get(&service_path(0))),
        (before, None)
    );
    running.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_service_that_cannot_be_applied_holds_up_nothing_else() {
    let api = FakeApi::new();
    let spec = json!({ "external": { "type": "ClusterIP", "host": "mq" } });
    api.put(CLUSTER, cluster(spec.clone()));
    let running = Running::start(&api, 1);
    wait_addresses(&api, json!(["mq:443"])).await;
    api.put(&service_path(0), json!({ "metadata": { "name": "orders-0-external", "namespace": "default" } }));
    change(&api, spec, 1);
    applied(&api, 1).await;
    wait_addresses(&api, json!(["mq:443"])).await;
    running.end().await;
}

#[test]
fn an_added_group_is_routed_once_it_has_an_external_address() {
    let identity = Identity { name: "orders".into(), namespace: "default".into(), uid: "uid".into() };
    let spec = read_spec(&json!({ "external": { "type": "LoadBalancer" } })).expect("fits");
    let mut plan = Plan::new(identity, spec).expect("is valid");
    let one = known_to(&plan, 0, "cluster.local");
    (plan.groups, plan.known_groups) = (2, 2);
    let two = known_to(&plan, 0, "cluster.local");
    for (published, address, expected) in [(&one, None, 1), (&one, Some("lb:1"), 2), (&two, None, 2)] {
        let mut plan = plan.clone();
        plan.external_addresses.extend(address.map(|address| (1, address.to_owned())));
        plan.await_external_addresses(Some(published));
        assert_eq!(plan.known_groups, expected);
    }
}

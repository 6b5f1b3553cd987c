//! The objects that a spec gives, and the specs that are refused.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::{
    apps::v1::StatefulSet,
    core::v1::{ConfigMap, Endpoints, Service},
    networking::v1::NetworkPolicy,
    policy::v1::PodDisruptionBudget,
};
use mainstay_crds::BrokerGroup;
use mainstay_operator::cluster::resources::{
    Identity, Plan,
    client_services::{broker_services, route_name},
    config_file,
    config_map::Configuration,
    network_policy,
    objects::{Kind, Object, supporting},
    read_spec,
    workload::{self, Existing},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

/// Every key that brokers know.
const KNOWN_KEYS: &[&str] = &[
    "cluster",
    "group",
    "member",
    "data",
    "replication.mode",
    "replication.min_in_sync",
    "replication.ack_timeout",
    "replication.heartbeat",
    "replication.lease",
    "replication.election_min",
    "replication.election_max",
    "flush.type",
    "flush.timeout",
    "flush.interval",
    "storage.segment_bytes",
    "storage.cache_bytes",
    "storage.snapshot_every",
    "storage.retention.time",
    "storage.retention.size",
    "listen.client",
    "listen.internal",
    "listen.http",
    "topics.auto_create",
    "topics.queues",
    "consumer_groups.auto_create",
    "consumer_groups.start",
    "consumer_groups.max_attempts",
    "consumer_groups.delete_unused_after",
    "limits.max_delay",
    "limits.memory",
    "internal.secret_file",
    "internal.tls_dir",
    "tls.cert_file",
    "tls.key_file",
    "auth.enabled",
    "auth.admin_file",
    "auth.admin_secret_file",
    "auth.clock_skew",
    "auth.local_time",
    "initial_groups",
    "groups.id",
    "groups.address",
    "groups.members.name",
    "groups.members.address",
];

pub(crate) fn plan(spec: Value) -> Plan {
    let identity = Identity { name: "orders".into(), namespace: "shop".into(), uid: "uid-1".into() };
    Plan::new(identity, read_spec(&spec).expect("has the right shape")).expect("is in order")
}

/// The text of a group's configuration file.
fn rendered(plan: &Plan, group: u32) -> String {
    let pods = plan.members_of(group).pods;
    config_file::render(plan, group, pods, "cluster.local").expect("renders").text
}

/// The configuration of the first group, and its StatefulSet.
pub(crate) fn first_group(spec: Value, image: &str, existing: &Existing) -> (Object, Object) {
    first_group_of(&plan(spec), image, existing)
}

pub(crate) fn first_group_of(plan: &Plan, image: &str, existing: &Existing) -> (Object, Object) {
    let pods = plan.members_of(0).pods;
    let configuration = Configuration::new(plan, 0, pods, "cluster.local", existing).expect("renders");
    let set = workload::stateful_set(plan, 0, pods, &configuration, image, existing).expect("is observed");
    (configuration.object(plan, 0), set)
}

pub(crate) fn new_set(spec: Value) -> Object {
    first_group(spec, "broker:1", &Existing::default()).1
}

pub(crate) fn problems(spec: Value) -> Vec<String> {
    let identity = Identity { name: "orders".into(), namespace: "shop".into(), uid: "uid-1".into() };
    let outcome = read_spec(&spec).and_then(|spec| Plan::new(identity, spec));
    outcome.err().unwrap_or_default().iter().map(ToString::to_string).collect()
}

fn everything() -> Value {
    json!({
        "groups": 2, "replicas": 3, "replication": { "mode": "Sync", "minInSync": 2, "ackTimeout": "1500ms" },
        "flush": { "type": "Async", "timeout": "5s", "interval": "1m30s" }, "tls": { "secretName": "cert" },
        "auth": { "enabled": true, "administrator": { "secretName": "root" } },
        "resources": { "requests": { "cpu": "100m" } },
        "storage": { "size": "20Gi", "retention": { "time": "24h", "size": "15Gi" } },
        "scheduling": { "nodeSelector": { "disk": "fast" }, "priorityClassName": "high",
                        "tolerations": [{ "key": "a", "operator": "Exists" }] },
        "config": {
            "auth.clock_skew": "30m", "auth.local_time": false,
            "replication.heartbeat": "50ms", "replication.lease": "500ms", "replication.election_min": "500ms",
            "replication.election_max": "900ms", "storage.segment_bytes": "16MiB", "storage.cache_bytes": "8MiB",
            "storage.snapshot_every": "32MiB",
            "topics.auto_create": true, "topics.queues": "16", "consumer_groups.auto_create": "false",
            "consumer_groups.start": "latest", "consumer_groups.max_attempts": 5,
            "consumer_groups.delete_unused_after": "24h", "limits.max_delay": "720h", "limits.memory": "256MiB",
        },
    })
}

fn keys(value: &toml::Value, path: &str, found: &mut BTreeSet<String>) {
    match value {
        toml::Value::Table(table) => {
            for (key, value) in table {
                let path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
                keys(value, &path, found);
            }
        }
        toml::Value::Array(values) => values.iter().for_each(|value| keys(value, path, found)),
        _ => {
            found.insert(path.to_owned());
        }
    }
}

#[test]
fn a_rendered_file_has_no_key_that_a_broker_does_not_know() {
    let mut seen = BTreeSet::new();
    let grown =
        Plan { initial_groups: 1, ..plan(json!({ "groups": 2, "internal": { "authentication": "Token" } })) };
    for plan in [plan(json!({})), plan(json!({ "replicas": 1 })), plan(everything()), grown] {
        let text = rendered(&plan, 0);
        let table: toml::Table = toml::from_str(&text).expect("is TOML");
        keys(&toml::Value::Table(table), "", &mut seen);
    }
    let known: BTreeSet<String> = KNOWN_KEYS.iter().map(|key| (*key).to_owned()).collect();
    let unknown: Vec<_> = seen.difference(&known).collect();
    assert!(unknown.is_empty(), "{unknown:?}");
    let missing: Vec<_> = known.difference(&seen).collect();
    assert_eq!(missing, ["member"], "every other key can be set");
}

#[test]
fn a_rendered_file_says_what_the_spec_says() {
    let text = rendered(&plan(everything()), 1);
    let file: toml::Table = toml::from_str(&text).expect("is TOML");
    assert_eq!(file["group"].as_integer(), Some(1));
    assert_eq!(file["replication"]["mode"].as_str(), Some("sync"));
    assert_eq!(file["replication"]["min_in_sync"].as_integer(), Some(2));
    assert_eq!(file["replication"]["ack_timeout"].as_str(), Some("1500ms"));
    assert_eq!(file["flush"]["interval"].as_str(), Some("90s"));
    assert_eq!(file["topics"]["queues"].as_integer(), Some(16));
    assert_eq!(file["consumer_groups"]["auto_create"].as_bool(), Some(false));
    let second = &file["groups"].as_array().expect("a list")[1];
    assert_eq!(second["address"].as_str(), Some("orders-1-brokers.shop.svc.cluster.local:8081"));
    let member = &second["members"].as_array().expect("a list")[2];
    assert_eq!(member["name"].as_str(), Some("orders-1-2"));
    assert_eq!(member["address"].as_str(), Some("orders-1-2.orders-peers.shop.svc.cluster.local:8082"));
    assert_eq!(file["auth"]["admin_file"].as_str(), Some("/etc/mainstay-administrator/username"));
    assert_eq!(file["auth"]["admin_secret_file"].as_str(), Some("/etc/mainstay-administrator/password"));
    assert_eq!(file["auth"]["clock_skew"].as_str(), Some("1800s"));
    let single = rendered(&plan(json!({ "replicas": 1 })), 0);
    assert!(single.contains("mode = \"none\"") && !single.contains("min_in_sync"), "{single}");
    assert!(single.contains("address = \"orders-0.shop.svc.cluster.local:8081\""), "{single}");
}

/// Brokers do not start with fewer queues than groups.
#[test]
fn new_topics_have_at_least_one_queue_in_each_group() {
    let queues = |spec: Value| {
        let text = rendered(&plan(spec), 0);
        let file: toml::Table = toml::from_str(&text).expect("is TOML");
        file.get("topics").map(|topics| topics["queues"].as_integer().expect("is a number"))
    };
    for groups in [9, 12, 64] {
        assert_eq!(queues(json!({ "groups": groups })), Some(groups));
    }
    assert_eq!(queues(json!({ "groups": 8 })), None, "the brokers' default is enough");
    assert_eq!(queues(json!({ "groups": 9, "config": { "topics.queues": 18 } })), Some(18));
}

#[test]
fn errors_name_the_field() {
    let cases = [
        (json!({ "replicas": 2 }), "spec.replication.mode"),
        (json!({ "replicas": "x" }), "spec.replicas"),
        (json!({ "replication": { "mode": "Quorum" } }), "spec.replication"),
        (json!({ "replication": { "mode": "Sync", "minInSync": 4 } }), "spec.replication.minInSync"),
        (json!({ "flush": { "timeout": "0s" } }), "spec.flush.timeout"),
        (json!({ "failover": { "delay": "1" } }), "spec.failover.delay"),
        (json!({ "config": { "no.such": 1 } }), "spec.config[\"no.such\"]"),
        (json!({ "config": { "limits.memory": "63MiB" } }), "spec.config[\"limits.memory\"]"),
        (json!({ "config": { "limits.max_delay": "8785h" } }), "spec.config[\"limits.max_delay\"]"),
        (json!({ "config": { "topics.queues": 0 } }), "spec.config[\"topics.queues\"]"),
        (
            json!({ "groups": 9, "config": { "topics.queues": 8 } }),
            "spec.config[\"topics.queues\"]: must be at least spec.groups",
        ),
        (json!({ "config": { "topics.auto_create": "yes" } }), "spec.config[\"topics.auto_create\"]"),
        (
            json!({ "config": { "replication.mode": "raft" } }),
            "spec.config[\"replication.mode\"]: is set by spec.replication.mode",
        ),
        (
            json!({ "config": { "listen.client": "x" } }),
            "spec.config[\"listen.client\"]: is set by the operator",
        ),
        (
            json!({ "config": { "auth.enabled": true } }),
            "spec.config[\"auth.enabled\"]: is set by spec.auth.enabled",
        ),
        (json!({ "config": { "auth.clock_skew": "8m" } }), "spec.config[\"auth.clock_skew\"]"),
        (json!({ "auth": { "enabled": "yes" } }), "spec.auth"),
        (json!({ "config": { "replication.lease": "100ms" } }), "spec.config[\"replication.lease\"]"),
        (json!({ "config": { "storage.segment_bytes": "1KiB" } }), "spec.config[\"storage.segment_bytes\"]"),
        (json!({ "config": { "storage.segment_bytes": "2GiB" } }), "spec.config[\"storage.segment_bytes\"]"),
        (
            json!({ "config": { "storage.retention.time": "1h" } }),
            "spec.config[\"storage.retention.time\"]: is set by",
        ),
        (json!({ "storage": { "retention": { "time": "0s" } } }), "spec.storage.retention.time"),
        (json!({ "storage": { "retention": { "size": "3" } } }), "spec.storage.retention.size"),
        (json!({ "storage": { "retention": { "size": "32Mi" } } }), "spec.storage.retention.size"),
    ];
    for (spec, field) in cases {
        let problems = problems(spec.clone());
        assert!(problems.iter().any(|problem| problem.starts_with(field)), "{spec}: {problems:?}");
    }
    assert_eq!(problems(json!({ "failover": { "delay": "0s" } })), Vec::<String>::new());
}

/// Converts the body to its Kubernetes type and back. Nothing may get lost, so no field is misspelt.
#[track_caller]
fn typed<T: Serialize + DeserializeOwned>(body: &Value) {
    let object: T = serde_json::from_value(body.clone()).expect("has the right shape");
    assert_eq!(&serde_json::to_value(object).expect("is JSON"), body);
}

#[test]
fn objects_have_no_unknown_fields() {
    for spec in [json!({}), everything()] {
        let plan = plan(spec.clone());
        let mut kinds = BTreeMap::new();
        let (configuration, set) = first_group(spec, "broker:1", &Existing::default());
        let mut objects = supporting(&plan, "cluster.local");
        objects.extend(broker_services(&plan, 0));
        objects.extend(route_name(&plan, 0, &BTreeSet::from(["10.96.0.7".into(), "fd00::7".into()])));
        objects.extend([configuration, set]);
        objects.extend(network_policy::object(&plan, "mainstay-system"));
        for object in objects {
            *kinds.entry(object.kind.api().2).or_insert(0) += 1;
            assert_eq!(object.body["metadata"]["ownerReferences"][0]["uid"], "uid-1");
            match object.kind {
                Kind::Service => typed::<Service>(&object.body),
                Kind::Endpoints => typed::<Endpoints>(&object.body),
                Kind::ConfigMap => typed::<ConfigMap>(&object.body),
                Kind::PodDisruptionBudget => typed::<PodDisruptionBudget>(&object.body),
                Kind::NetworkPolicy => typed::<NetworkPolicy>(&object.body),
                Kind::BrokerGroup => {
                    let group: BrokerGroup = serde_json::from_value(object.body).expect("fits");
                    assert_eq!(group.spec.replicas, 3);
                }
                Kind::StatefulSet => typed::<StatefulSet>(&object.body),
            }
        }
        assert_eq!(kinds["Service"], 2 + 2 * plan.groups as usize + 3 + 1);
    }
}

#[test]
fn pods_run_without_privileges() {
    let set = new_set(json!({}));
    let spec = &set.body["spec"];
    assert_eq!(spec["updateStrategy"]["type"], "OnDelete");
    assert_eq!(spec["podManagementPolicy"], "Parallel");
    let pod = &spec["template"]["spec"];
    assert_eq!(pod["automountServiceAccountToken"], false);
    assert_eq!(pod["securityContext"]["runAsNonRoot"], true);
    assert_eq!(pod["securityContext"]["runAsUser"], workload::USER);
    assert_eq!(pod["securityContext"]["seccompProfile"]["type"], "RuntimeDefault");
    let container = &pod["containers"][0]["securityContext"];
    assert_eq!(container["allowPrivilegeEscalation"], false);
    assert_eq!(container["readOnlyRootFilesystem"], true);
    assert_eq!(container["capabilities"]["drop"], json!(["ALL"]));
}

#[test]
fn pods_mount_the_administrators_secret_only_with_access_control() {
    let template = |spec: Value| new_set(spec).body["spec"]["template"].clone();
    let off = template(json!({}));
    assert!(!off.to_string().contains("administrator"), "{off}");
    let text = rendered(&plan(json!({})), 0);
    assert!(!text.contains("auth"), "{text}");
    let named = json!({ "enabled": false, "administrator": { "secretName": "root" } });
    assert_eq!(template(json!({ "auth": named })), off, "a name alone does not enable access control");

    for (administrator, secret) in [(json!({}), "orders-admin"), (json!({ "secretName": "root" }), "root")] {
        let on = template(json!({ "auth": { "enabled": true, "administrator": administrator } }));
        let volume = json!({ "name": "administrator", "secret": {
            "secretName": secret, "defaultMode": 0o440,
            "optional": true,
            "items": [{ "key": "username", "path": "username" }, { "key": "password", "path": "password" }],
        } });
        assert!(on["spec"]["volumes"].as_array().expect("a list").contains(&volume), "{on}");
        let mount =
            json!({ "name": "administrator", "mountPath": "/etc/mainstay-administrator", "readOnly": true });
        let container = &on["spec"]["containers"][0];
        assert!(container["volumeMounts"].as_array().expect("a list").contains(&mount), "{on}");
        assert_ne!(
            on["metadata"]["annotations"], off["metadata"]["annotations"],
            "enabling it restarts the brokers"
        );
    }
}

/// Kubernetes never updates files that are mounted with `subPath`.
#[test]
fn secrets_are_mounted_so_that_kubernetes_updates_them() {
    let set = new_set(everything());
    let container = &set.body["spec"]["template"]["spec"]["containers"][0];
    let mounts = container["volumeMounts"].as_array().expect("a list");
    for folder in ["/etc/mainstay-tls", "/etc/mainstay-administrator"] {
        assert!(mounts.iter().any(|mount| mount["mountPath"] == folder), "{mounts:?}");
    }
    assert!(mounts.iter().all(|mount| mount["subPath"].is_null()), "{mounts:?}");
}

#[test]
fn existing_pods_get_the_classic_address_only_with_another_image() {
    let address = |spec, existing: &Existing| {
        first_group(spec, "broker:1", existing).1.body["spec"]["template"]["spec"]["containers"][0]["env"][1]
            ["value"]
            .clone()
    };
    let expected = "orders-{group}-classic.shop.svc:9876";
    let old = Existing { image: Some("broker:0".to_owned()), ..Existing::default() };
    assert_eq!(address(json!({}), &old), Value::Null);
    assert_eq!(address(json!({ "image": "broker:2" }), &old), expected);
    let new = Existing::of(&serde_json::from_value(new_set(json!({})).body).expect("is an object"));
    assert_eq!(address(json!({}), &new), expected);
}

//! How the objects of an existing cluster change: with a new operator, another configuration, or another number of
//! replicas.

use std::collections::BTreeSet;

use kube::core::DynamicObject;
use mainstay_crds::{BrokerGroup, group::MemberStatus};
use mainstay_operator::cluster::resources::{
    Plan, addresses,
    client_services::broker_services,
    config_map::Configuration,
    groups::ExistingGroups,
    objects::{Kind, Object, supporting},
    workload::{self, Existing},
};
use serde_json::{Value, json};

use crate::resources::{first_group, first_group_of, new_set, plan};

/// The constraints on the next version, once Kubernetes has created this revision of the StatefulSet.
fn existing(set: &Value, revision: &str) -> Existing {
    let mut set: DynamicObject = serde_json::from_value(set.clone()).expect("has metadata");
    set.metadata.generation = Some(1);
    set.data["status"] = json!({ "observedGeneration": 1, "updateRevision": revision });
    Existing::of(&set)
}

#[test]
fn a_new_operator_restarts_no_broker_and_a_new_configuration_does() {
    let template = |spec: Value, image: &str, existing: &Existing| {
        let (_, set) = first_group(spec, image, existing);
        (set.body["spec"]["template"].clone(), set.body)
    };
    let (old, body) = template(json!({}), "broker:1", &Existing::default());
    let existing = existing(&body, "1");
    assert_eq!(template(json!({}), "broker:2", &existing).0, old, "the image stays what it was");
    assert_ne!(template(json!({ "image": "broker:2" }), "broker:2", &existing).0, old);
    assert_ne!(template(json!({ "flush": { "type": "Async" } }), "broker:1", &existing).0, old);
    assert_eq!(template(json!({ "failover": { "delay": "9s" } }), "broker:1", &existing).0, old);
    let (grown, grown_body) = template(json!({ "storage": { "size": "99Gi" } }), "broker:1", &existing);
    assert_eq!(grown, old);
    assert_eq!(
        grown_body["spec"]["volumeClaimTemplates"], body["spec"]["volumeClaimTemplates"],
        "it can never change"
    );
    assert!(
        !body.to_string().contains(env!("CARGO_PKG_VERSION")),
        "it does not contain the version of the operator"
    );
}

/// The plan of a cluster whose `BrokerGroup` an operator without a default for memory has written.
fn older_plan(spec: Value) -> Plan {
    let mut older = plan(spec);
    let groups = ExistingGroups::new(&[broker_group(&older, None)], &[]);
    older.continue_groups(&groups, false).expect("leaves out none");
    older
}

#[test]
fn only_a_new_cluster_gets_memory_by_default_and_it_keeps_that() {
    let memory = |plan: &Plan| {
        let (_, set) = first_group_of(plan, "broker:1", &Existing::default());
        let resources = &set.body["spec"]["template"]["spec"]["containers"][0]["resources"];
        json!([resources["requests"]["memory"], resources["limits"]["memory"]])
    };
    for (spec, expected) in [
        (json!({}), json!(["1024Mi", "1024Mi"])),
        (json!({ "resources": { "requests": { "memory": "256Mi" } } }), json!(["256Mi", "1024Mi"])),
        (json!({ "resources": { "requests": { "memory": "8Gi" } } }), json!(["8Gi", "8Gi"])),
        (json!({ "resources": { "limits": { "memory": "512Mi" } } }), json!([null, "512Mi"])),
        (json!({ "config": { "limits.memory": "1GiB" } }), json!(["3072Mi", "3072Mi"])),
    ] {
        assert_eq!(memory(&plan(spec)), expected);
    }
    assert_eq!(memory(&older_plan(json!({}))), json!([null, null]));

    let mut claim = new_set(json!({})).body["spec"]["volumeClaimTemplates"][0].clone();
    claim["metadata"]["labels"] = json!({ "mainstay.dev/group": "0" });
    let mut restored = plan(json!({}));
    let left = ExistingGroups::new(&[], &[serde_json::from_value(claim).expect("is a claim")]);
    restored.continue_groups(&left, false).expect("leaves out none");
    assert_eq!(memory(&restored), json!(["1024Mi", "1024Mi"]));
}

#[test]
fn a_sidecar_and_a_registry_mirror_change_nothing_that_the_operator_applies() {
    let mutated = |mut set: Value| {
        let containers = set["spec"]["template"]["spec"]["containers"].as_array_mut().expect("a list");
        containers[0]["image"] = json!("mirror/broker:1");
        containers.insert(0, json!({ "name": "agent", "image": "agent:1" }));
        existing(&set, "1")
    };
    let new = new_set(json!({}));
    let annotations = &new.body["spec"]["template"]["metadata"]["annotations"];
    assert_eq!(annotations["kubectl.kubernetes.io/default-container"], "broker");
    assert_eq!(first_group(json!({}), "broker:2", &mutated(new.body.clone())).1, new);

    // The template of an older operator names neither the container nor the image. Adding that would restart its pods.
    let mut old = new.body;
    let annotations = old["spec"]["template"]["metadata"]["annotations"].as_object_mut().expect("a map");
    annotations.retain(|key, _| key == "mainstay.dev/config-hash");
    let variables = old["spec"]["template"]["spec"]["containers"][0]["env"].as_array_mut().expect("a list");
    variables.retain(|variable| variable["name"] != "MAINSTAY_LANE_PORTS");
    let (_, set) = first_group(json!({ "image": "broker:1" }), "broker:2", &mutated(old.clone()));
    assert_eq!(set.body["spec"]["template"], old["spec"]["template"]);
    assert_eq!(mutated(old).image.as_deref(), Some("mirror/broker:1"));
}

/// A container that restarts in an old pod needs the configuration that fits the mounts of that pod.
#[test]
fn every_configuration_has_its_own_config_map() {
    let mut names = BTreeSet::new();
    let specs = [
        json!({}),
        json!({ "auth": { "enabled": true } }),
        json!({ "tls": { "secretName": "cert" } }),
        json!({ "flush": { "type": "Async" } }),
    ];
    for spec in &specs {
        let (configuration, set) = first_group(spec.clone(), "broker:1", &Existing::default());
        assert_eq!(existing(&set.body, "1").config_map.as_ref(), Some(&configuration.name));
        assert_eq!(configuration.body["immutable"], true);
        assert_eq!(first_group(spec.clone(), "broker:2", &Existing::default()).0, configuration);
        names.insert(configuration.name);
    }
    assert_eq!(names.len(), specs.len(), "{names:?}");

    // Older operators used the same name for every configuration.
    let unhashed = |mut set: Object, name: &str| {
        set.body["spec"]["template"]["spec"]["volumes"][0]["projected"]["sources"][0]["configMap"]["name"] =
            json!(name);
        existing(&set.body, "1")
    };
    let old = unhashed(new_set(json!({})), "orders-0-config");
    let (kept, _) = first_group(json!({}), "broker:1", &old);
    assert_eq!((kept.name.as_str(), &kept.body["immutable"]), ("orders-0-config", &Value::Null));
    let (changed, _) = first_group(json!({ "auth": { "enabled": true } }), "broker:1", &old);
    assert!(changed.name != "orders-0-config" && names.contains(&changed.name), "{}", changed.name);
    let theirs = unhashed(new_set(json!({})), "theirs");
    assert!(names.contains(&first_group(json!({}), "broker:1", &theirs).0.name));
}

/// The `BrokerGroup` of the first group. Its status says that so many pods may have a member.
fn broker_group(plan: &Plan, member_pods: Option<i32>) -> BrokerGroup {
    let mut group = BrokerGroup::new("orders-0", plan.group_spec(0));
    group.status.get_or_insert_default().member_pods = member_pods;
    group
}

/// The newest template is for new pods, and for those with a new volume. If it named fewer members, such a broker could
/// form a group of its own beside the others.
#[test]
fn scaling_restarts_no_pod_and_new_pods_know_every_possible_member() {
    let mut set = new_set(json!({ "replicas": 1 }));
    let steps = [
        // The spec, how many pods may have a member, and the mode and the number of members in the file.
        (json!({ "replicas": 3 }), 1, "raft", 3),
        (json!({ "replicas": 3 }), 3, "raft", 3),
        (json!({ "replicas": 1 }), 3, "raft", 3),
        (json!({ "replicas": 1 }), 1, "none", 1),
        (json!({ "replicas": 5, "replication": { "mode": "Sync", "minInSync": 4 } }), 1, "sync", 5),
        (json!({ "replicas": 3, "replication": { "mode": "Sync" } }), 5, "sync", 5),
    ];
    for (revision, (spec, possible, mode, members)) in steps.into_iter().enumerate() {
        let mut scaled = plan(spec.clone());
        scaled.continue_with(&[broker_group(&scaled, Some(possible))]);
        let before = existing(&set.body, &revision.to_string());
        let (configuration, next) = first_group_of(&scaled, "broker:1", &before);
        let text = configuration.body["data"]["broker.toml"].as_str().expect("is text");
        let file: toml::Table = toml::from_str(text).expect("is TOML");
        assert_eq!(file["replication"]["mode"].as_str(), Some(mode), "{spec}");
        assert_eq!(file["groups"][0]["members"].as_array().map(Vec::len), Some(members), "{spec}");
        assert_eq!(next.body["spec"]["replicas"], members, "{spec}");
        set = next;
    }
    let scaled = existing(&set.body, "6");
    assert_eq!(scaled.equal_revisions.names(), ["0", "3", "4", "5"], "those whose template was replaced");

    let equal = |spec: Value, existing: &Existing| {
        let (_, set) = first_group(spec, "broker:1", existing);
        self::existing(&set.body, "7").equal_revisions.names().len()
    };
    let sync = json!({ "replicas": 5, "replication": { "mode": "Sync" } });
    assert_eq!(equal(sync.clone(), &scaled), 5);
    let mut changed = sync.clone();
    changed["flush"] = json!({ "type": "Async" });
    assert_eq!(equal(changed, &scaled), 0, "all pods need the new configuration");
    let mut restarted = scaled;
    restarted.foreign_annotations.insert("kubectl.kubernetes.io/restartedAt".into(), "today".into());
    assert_eq!(equal(sync, &restarted), 0, "somebody wants to restart all pods");
}

#[test]
fn a_template_is_replaced_only_when_its_revision_is_known() {
    let set = new_set(json!({ "replicas": 1 }));
    let unobserved = Existing { revision: None, ..existing(&set.body, "1") };
    let next = |spec: Value, pods: u32| {
        let plan = plan(spec);
        let configuration =
            Configuration::new(&plan, 0, pods, "cluster.local", &unobserved).expect("renders");
        workload::stateful_set(&plan, 0, pods, &configuration, "broker:1", &unobserved)
    };
    assert_eq!(next(json!({ "replicas": 1 }), 1), Ok(set), "it stays the same");
    assert!(next(json!({ "replicas": 3 }), 3).is_err());
    assert!(next(json!({ "replicas": 3, "image": "broker:2" }), 3).is_ok(), "all pods are restarted anyway");
}

/// `kubectl rollout undo` brings back a template with an older configuration.
#[test]
fn pods_of_a_template_that_somebody_has_brought_back_are_outdated() {
    let mut undone = new_set(json!({}));
    let old = new_set(json!({ "flush": { "type": "Async" } }));
    undone.body["spec"]["template"] = old.body["spec"]["template"].clone();
    let (_, set) = first_group(json!({}), "broker:1", &existing(&undone.body, "1"));
    assert_eq!(existing(&set.body, "2").equal_revisions.names(), [""; 0]);
}

/// An operator that calculates another hash restarts the brokers of every cluster that was scaled.
#[test]
fn the_hash_of_a_template_is_the_same_in_every_version() {
    for (authentication, hash) in [("Token", "1ae96d46f8f1e05b"), ("MutualTls", "a49d5aaa66d441a4")] {
        let spec = json!({ "image": "broker:1", "internal": { "authentication": authentication } });
        let (_, set) = first_group_of(&older_plan(spec), "broker:1", &Existing::default());
        assert_eq!(set.body["metadata"]["annotations"]["mainstay.dev/restart-hash"], hash);
    }
}

#[test]
fn pods_that_may_have_a_member_are_kept() {
    let mut scaled = plan(json!({ "replicas": 1 }));
    let pods = |plan: &Plan| {
        let budget = supporting(plan, "cluster.local")
            .into_iter()
            .find(|object| object.kind == Kind::PodDisruptionBudget);
        let budget = budget.expect("there is one").body["spec"]["minAvailable"].clone();
        (first_group_of(plan, "broker:1", &Existing::default()).1.body["spec"]["replicas"].clone(), budget)
    };
    let mut old = broker_group(&scaled, None);
    old.status.get_or_insert_default().members = vec![MemberStatus::default(); 3];
    scaled.continue_with(&[old]);
    assert_eq!(pods(&scaled), (json!(3), json!(2)), "an older operator has only listed them");
    for (members, expected) in [(3, (3, 2)), (2, (2, 1)), (1, (1, 0))] {
        scaled.continue_with(&[broker_group(&scaled, Some(members))]);
        assert_eq!(pods(&scaled), (json!(expected.0), json!(expected.1)));
    }
}

#[test]
fn a_lane_leaves_a_broker_out_only_while_it_has_another() {
    // The closed lanes of each broker, if all pods are ready and these brokers answer.
    let closed = |replicas: u32, answering: &[u32]| {
        let mut cluster = plan(json!({ "replicas": replicas, "replication": { "mode": "Async" } }));
        let mut group = broker_group(&cluster, None);
        let member = |ordinal: u32| MemberStatus {
            pod: format!("orders-0-{ordinal}"),
            ready: true,
            epoch: answering.contains(&ordinal).then_some(1),
            ..MemberStatus::default()
        };
        group.status.get_or_insert_default().members = (0..replicas).map(member).collect();
        cluster.continue_with(&[group]);
        let of_service = |service: Object| {
            let ports = service.body["spec"]["ports"].as_array().cloned().unwrap_or_default();
            assert_eq!(ports.len(), 6, "routes that clients have kept stay valid");
            let closed = ports.iter().find(|port| port["targetPort"] == "closed");
            closed.and_then(|port| port["port"].as_u64()).unwrap_or(0)
        };
        broker_services(&cluster, 0).into_iter().map(of_service).collect::<Vec<_>>()
    };
    assert_eq!(closed(3, &[0, 1, 2]), [8101, 8102, 8103]);
    assert_eq!(closed(3, &[0, 2]), [8101, 8102, 8103], "a restart changes nothing");
    assert_eq!(closed(3, &[1]), [8101, 0, 8103], "the last broker gets all lanes");
    assert_eq!(closed(5, &[0, 3]), [0, 8102, 8103, 0, 8102]);
    assert_eq!(closed(2, &[0, 1]), [0, 0]);
}

#[test]
fn addresses_are_those_of_all_pods() {
    let created = plan(json!({ "replicas": 1 }));
    let before = addresses::known_to(&created, 0, "cluster.local");
    assert_eq!(before.groups[0].address, "orders-0.shop.svc.cluster.local:8081");
    let mut scaled = plan(json!({ "replicas": 3 }));
    scaled.continue_with(&[broker_group(&created, Some(1))]);
    let after = addresses::known_to(&scaled, 0, "cluster.local");
    assert_ne!(after.revision, before.revision);
    assert_eq!(after.groups[0].address, "orders-0-brokers.shop.svc.cluster.local:8081");
    assert_eq!(after.groups[0].members[2].member, "orders-0-2");
    assert_eq!(after.groups[0].members[2].address, "orders-0-2.orders-peers.shop.svc.cluster.local:8082");
    let mut back = plan(json!({ "replicas": 1 }));
    back.continue_with(&[broker_group(&scaled, Some(3))]);
    assert_eq!(
        addresses::known_to(&back, 0, "cluster.local"),
        after,
        "while the others may still have members"
    );
    assert_eq!(broker_services(&back, 0).len(), 3);
    back.continue_with(&[broker_group(&scaled, Some(1))]);
    assert_eq!(addresses::known_to(&back, 0, "cluster.local"), before);
}

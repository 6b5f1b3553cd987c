//! The CEL rules of the definitions, evaluated as in the API server, including defaults.

use kube::core::cel::Validator;
use mainstay_crds::{
    BrokerClusterSpec,
    cluster::{MAX_REPLICAS, SpecMode},
    definitions,
};
use mainstay_record::{DURATION_PATTERN, majority, parse_duration};
use serde_json::{Value, json};

fn schema(plural: &str) -> Value {
    let crd = definitions().into_iter().find(|crd| crd.spec.names.plural == plural).expect("defined");
    let schema =
        crd.spec.versions[0].schema.clone().and_then(|s| s.open_api_v3_schema).expect("has a schema");
    serde_json::to_value(schema).expect("schema is JSON")
}

fn cluster(spec: Value) -> Value {
    json!({"apiVersion": "mainstay.dev/v1alpha1", "kind": "BrokerCluster", "metadata": {"name": "orders"}, "spec": spec})
}

fn refusal(object: &Value, old: Option<&Value>) -> Option<String> {
    Validator::new().validate(&schema("brokerclusters"), object, old).err().map(|errors| errors.to_string())
}

#[track_caller]
fn accepted(spec: Value) {
    assert_eq!(refusal(&cluster(spec.clone()), None), None, "{spec}");
}

#[track_caller]
fn refused(spec: Value, because: &str) {
    let refusal = refusal(&cluster(spec.clone()), None).unwrap_or_else(|| panic!("accepted: {spec}"));
    assert!(refusal.contains(because), "{spec}: {refusal}");
}

#[track_caller]
fn change(old: Value, new: Value) -> Option<String> {
    refusal(&cluster(new), Some(&cluster(old)))
}

#[test]
fn replicas_fit_the_mode() {
    accepted(json!({}));
    accepted(json!({"replicas": 1}));
    accepted(json!({"replicas": 1, "replication": {"mode": "None"}}));
    accepted(json!({"replicas": 5, "replication": {"mode": "Raft"}}));
    accepted(json!({"replicas": 2, "replication": {"mode": "Async"}}));
    accepted(json!({"replicas": 2, "replication": {"mode": "Sync"}}));
    refused(json!({"replicas": 3, "replication": {"mode": "None"}}), "needs replicas 1");
    refused(json!({"replication": {"mode": "None"}}), "needs replicas 1");
    refused(json!({"replicas": 1, "replication": {"mode": "Async"}}), "at least 2 replicas");
    refused(json!({"replicas": 1, "replication": {"mode": "Sync"}}), "at least 2 replicas");
    refused(json!({"replicas": 1, "replication": {"mode": "Raft"}}), "odd number");
    refused(json!({"replicas": 2}), "odd number");
    refused(json!({"replicas": 4, "replication": {"mode": "Raft"}}), "odd number");
}

#[test]
fn min_in_sync_is_only_for_sync_and_at_most_replicas() {
    accepted(json!({"replicas": 3, "replication": {"mode": "Sync", "minInSync": 3}}));
    refused(
        json!({"replicas": 3, "replication": {"mode": "Sync", "minInSync": 4}}),
        "must not exceed replicas",
    );
    refused(json!({"replicas": 3, "replication": {"mode": "Raft", "minInSync": 2}}), "mode Sync only");
    refused(json!({"replicas": 3, "replication": {"minInSync": 2}}), "mode Sync only");
}

/// The API server accepts what the operator accepts, and then enough replicas exist for the write quorum.
#[test]
fn modes_and_quorums_are_those_of_the_operator() {
    let accepts = |mode: SpecMode, replicas: i32, min: Option<i32>| {
        let mut replication = json!({"mode": mode});
        if let Some(min) = min {
            replication["minInSync"] = min.into();
        }
        let object = cluster(json!({"replicas": replicas, "replication": replication}));
        let spec = serde_json::from_value::<BrokerClusterSpec>(object["spec"].clone()).expect("a valid spec");
        (refusal(&object, None).is_none(), spec.min_in_sync())
    };
    for replicas in 1..=MAX_REPLICAS {
        for mode in [SpecMode::None, SpecMode::Async, SpecMode::Sync, SpecMode::Raft] {
            let (accepted, min_in_sync) = accepts(mode, replicas, None);
            assert_eq!(accepted, mode.fits(replicas), "{mode:?} {replicas}");
            assert_eq!(min_in_sync, (mode == SpecMode::Sync).then(|| majority(replicas as usize) as i32));
        }
        let (accepted, min_in_sync) = accepts(SpecMode::Sync, replicas, Some(4));
        assert_eq!((accepted, min_in_sync), (replicas >= 4, Some(4)), "{replicas}");
    }
}

#[test]
fn retention_size_must_be_below_the_volume_size() {
    for time in ["72h", "90m", "1h30m", "Forever"] {
        accepted(json!({"storage": {"retention": {"time": time}}}));
    }
    accepted(json!({"storage": {"size": "20Gi", "retention": {"size": "15Gi"}}}));
    refused(json!({"storage": {"size": "20Gi", "retention": {"size": "20Gi"}}}), "below storage.size");
    refused(json!({"storage": {"size": "900Mi", "retention": {"size": "1Gi"}}}), "below storage.size");
}

/// The API server must not accept a duration that the operator cannot read.
#[test]
fn durations_are_those_that_brokers_and_operator_read() {
    let schema = schema("brokerclusters");
    let pattern = |path: &str| {
        let path = path.replace('.', "/properties/");
        schema
            .pointer(&format!("/properties/spec/properties/{path}/pattern"))
            .cloned()
            .expect("has a pattern")
    };
    for path in ["replication.ackTimeout", "flush.timeout", "flush.interval", "failover.delay"] {
        assert_eq!(pattern(path), DURATION_PATTERN, "{path}");
    }
    let retention = pattern("storage.retention.time");
    let numbers = ["", "0", "30", "1.5", "0.125", "1.2345", ".5", "1.", "-1", "+1"];
    let one = || {
        numbers.iter().flat_map(|number| ["", "ms", "m", "d", "w", "S"].map(|unit| format!("{number}{unit}")))
    };
    for text in one().chain(one().map(|first| first + "30s")) {
        assert_eq!(is_match(&retention, &text), parse_duration(&text).is_ok(), "{text}");
    }
    assert!(is_match(&retention, "Forever") && !is_match(&retention, "Forever3s"));
}

/// Evaluates a pattern with the regular expressions of CEL, which are those of the API server.
fn is_match(pattern: &Value, text: &str) -> bool {
    let schema =
        json!({"type": "string", "x-kubernetes-validations": [{"rule": format!("self.matches({pattern})")}]});
    Validator::new().validate(&schema, &json!(text), None).is_ok()
}

#[test]
fn immutable_fields_cannot_change_and_others_can() {
    let raft = json!({"replicas": 3, "replication": {"mode": "Raft"}, "storage": {"size": "20Gi"}});
    assert_eq!(
        change(raft.clone(), json!({"storage": {"size": "20Gi"}})),
        None,
        "an explicit default is not a change"
    );
    for size in ["21Gi", "19Gi"] {
        assert_eq!(change(raft.clone(), json!({"image": "other", "storage": {"size": size}})), None);
    }
    assert_eq!(change(raft.clone(), json!({"groups": 2, "storage": {"size": "20Gi"}})), None);
    let other_class = json!({"storage": {"size": "20Gi", "storageClassName": "fast"}});
    assert_eq!(change(raft, other_class), None);
}

#[test]
fn replicas_mode_and_write_quorum_can_be_changed() {
    let spec = |replicas: i32, replication: Value| json!({"replicas": replicas, "replication": replication});
    let (raft, sync) = (json!({"mode": "Raft"}), json!({"mode": "Sync"}));
    let changes = [
        // Without a mode, it follows the number, as with `kubectl scale`.
        (spec(1, json!({})), spec(3, json!({}))),
        (spec(3, json!({})), spec(5, json!({}))),
        (spec(5, json!({})), spec(1, json!({}))),
        (spec(3, raft.clone()), spec(5, raft.clone())),
        (spec(2, sync.clone()), spec(4, json!({"mode": "Sync", "minInSync": 3}))),
        (spec(1, json!({"mode": "None"})), spec(2, json!({"mode": "Async"}))),
        (spec(3, sync.clone()), spec(1, json!({"mode": "None"}))),
        (spec(3, sync.clone()), spec(3, json!({"mode": "Sync", "minInSync": 3}))),
        (spec(3, raft.clone()), spec(3, sync.clone())),
        (spec(3, json!({})), spec(3, json!({"mode": "Async"}))),
        (spec(2, json!({"mode": "Async"})), spec(5, json!({}))),
    ];
    for (old, new) in changes {
        assert_eq!(change(old.clone(), new.clone()), None, "{old} -> {new}");
    }
    let refusals = [
        // A number that does not fit the mode.
        (spec(3, json!({})), spec(2, json!({})), "odd number"),
        (spec(3, raft.clone()), spec(1, raft), "odd number"),
        (spec(3, sync.clone()), spec(1, sync), "at least 2 replicas"),
        (spec(1, json!({"mode": "None"})), spec(3, json!({"mode": "None"})), "needs replicas 1"),
    ];
    for (old, new, because) in refusals {
        let refusal = change(old.clone(), new.clone()).unwrap_or_else(|| panic!("accepted: {old} -> {new}"));
        assert!(refusal.contains(because), "{old} -> {new}: {refusal}");
    }
}

#[test]
fn secret_names_are_validated() {
    accepted(json!({"auth": {}}));
    accepted(json!({"auth": {"enabled": true}}));
    accepted(json!({"auth": {"enabled": true, "administrator": {}}}));
    accepted(json!({"auth": {"enabled": false, "administrator": {"secretName": "root"}}}));
    accepted(json!({"tls": {"secretName": "orders.example.com-tls"}}));
    for name in ["Root", "two words", "-root", "root.", "../root", "a..b"] {
        refused(
            json!({"auth": {"administrator": {"secretName": name}}}),
            "auth.administrator.secretName must be the name of a Secret",
        );
        refused(json!({"tls": {"secretName": name}}), "tls.secretName must be the name of a Secret");
    }
    let off = json!({});
    let on = json!({"auth": {"enabled": true, "administrator": {"secretName": "root"}}});
    assert_eq!(change(off.clone(), on.clone()), None);
    assert_eq!(change(on, off), None, "both ways");
}

#[test]
fn cluster_names_must_be_valid_in_service_names() {
    for (name, fine) in
        [("orders", true), ("o", true), ("1orders", false), ("a.b", false), (&"x".repeat(41), false)]
    {
        let mut object = cluster(json!({}));
        object["metadata"]["name"] = json!(name);
        assert_eq!(refusal(&object, None).is_none(), fine, "{name}");
    }
}

#[test]
fn a_group_keeps_its_number() {
    let group = |number: i32, replicas: i32| {
        json!({"metadata": {"name": "orders-0"}, "spec": {
            "cluster": "orders", "group": number, "replicas": replicas, "mode": "Raft", "failoverDelay": "0s"}})
    };
    let is_allowed =
        |old: &Value, new: &Value| Validator::new().validate(&schema("brokergroups"), new, Some(old)).is_ok();
    assert!(is_allowed(&group(0, 3), &group(0, 5)));
    assert!(!is_allowed(&group(0, 3), &group(1, 3)));
}

#[test]
fn every_kind_is_unobserved_from_its_first_moment() {
    for crd in definitions() {
        let (plural, unobserved) = (crd.spec.names.plural, json!(-1));
        let root = schema(&plural);
        let status = &root["properties"]["status"];
        assert_eq!(status["default"]["observedGeneration"], unobserved, "{plural}");
        assert_eq!(status["properties"]["observedGeneration"]["default"], unobserved, "{plural}");
        assert!(status["required"].is_null(), "the API server would refuse the default of {plural}");
    }
}

#[test]
fn examples_are_valid() {
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples");
    let mut seen = 0;
    for entry in std::fs::read_dir(folder).expect("examples can be listed") {
        let path = entry.expect("entry").path();
        if path.is_dir() {
            continue;
        }
        let text = std::fs::read_to_string(&path).expect("readable");
        let object: Value = serde_saphyr::from_str(&text).expect("YAML");
        if object["kind"] != "BrokerCluster" {
            continue;
        }
        assert_eq!(refusal(&object, None), None, "{}", path.display());
        let typed: Result<mainstay_crds::BrokerCluster, _> = serde_json::from_value(object);
        typed.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        seen += 1;
    }
    assert!(seen >= 5, "only {seen} examples found");
}

#[test]
fn the_type_of_a_topic_becomes_only_wider_or_that_in_force() {
    let (schema, validator) = (schema("topics"), Validator::new());
    let is_allowed = |old: &str, in_force: Option<&str>, new: &str| {
        let status = in_force.map_or(json!({}), |type_| json!({"inForce": {"type": type_}}));
        let topic = |type_: &str| json!({"metadata": {"name": "t"}, "spec": {"cluster": "orders", "type": type_}, "status": status});
        let verdict = validator.validate(&schema, &topic(new), Some(&topic(old)));
        verdict
            .inspect_err(|errors| assert!(errors.to_string().contains("only become wider"), "{errors}"))
            .is_ok()
    };
    let types = ["Normal", "Fifo", "Priority", "Mixed"];
    for (old, new) in types.into_iter().flat_map(|old| types.map(|new| (old, new))) {
        let is_wider = old == new || new == "Mixed" && old != "Priority";
        assert_eq!(is_allowed(old, None, new), is_wider, "{old} to {new}");
        assert_eq!(is_allowed(old, Some(old), new), is_wider, "{old} to {new}");
        assert!(is_allowed(old, Some(new), new), "{old} to {new}, which is in force");
    }
}

#[test]
fn declared_objects_change_their_settings_but_not_their_target() {
    for (plural, settings) in [
        ("topics", json!({"queues": 16, "permission": "ReadOnly", "retention": {"time": "7d"}})),
        ("consumergroups", json!({"maxAttempts": 10, "order": "Fifo", "paused": true})),
        ("users", json!({"quota": {"bytesIn": "20Mi", "topics": 3}})),
    ] {
        let old = json!({"metadata": {"name": "x"}, "spec": {"cluster": "orders"}});
        let is_allowed = |change: &Value| {
            let mut new = old.clone();
            new["spec"].as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
            Validator::new().validate(&schema(plural), &new, Some(&old)).is_ok()
        };
        assert!(is_allowed(&settings), "{plural}");
        assert!(!is_allowed(&json!({"cluster": "other"})) && !is_allowed(&json!({"name": "y"})), "{plural}");
    }
}

//! Which broker groups a cluster has: those of an earlier cluster, and those that are added while it runs.

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use mainstay_crds::{
    BrokerGroup,
    cluster::SpecMode,
    group::{BrokerGroupStatus, RecordedVoters},
};
use mainstay_operator::cluster::resources::{
    Plan, addresses, config_file,
    groups::ExistingGroups,
    objects::{Kind, supporting},
};
use mainstay_proto::control::Departure;
use serde_json::{Value, json};

use crate::resources::{new_set, plan};
use crate::support::{api::FakeApi, context, eventually};
use crate::world::*;

/// The `BrokerGroup`s that the operator writes. The first `formed` of them have had a leader.
fn written(plan: &Plan, formed: usize) -> Vec<BrokerGroup> {
    let objects = supporting(plan, "cluster.local").into_iter();
    let groups = objects.filter(|object| object.kind == Kind::BrokerGroup);
    let mut groups: Vec<BrokerGroup> =
        groups.map(|object| serde_json::from_value(object.body).expect("fits the type")).collect();
    for group in &mut groups[..formed] {
        let voters =
            RecordedVoters { version: 1, mode: SpecMode::Raft, write_quorum: 2, node_ids: Vec::new() };
        group.status = Some(BrokerGroupStatus { voters: Some(voters), ..BrokerGroupStatus::default() });
    }
    groups
}

/// The claim of the first broker of a group. Those of older operators have no annotations.
fn claim(group: u32, annotations: Value) -> Value {
    let name = format!("data-orders-{group}-0");
    json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {
            "name": name, "namespace": "default", "annotations": annotations,
            "labels": { "mainstay.dev/cluster": "orders", "mainstay.dev/group": group.to_string() },
        },
    })
}

fn claims(all: &[Value]) -> Vec<PersistentVolumeClaim> {
    all.iter().map(|claim| serde_json::from_value(claim.clone()).expect("fits the type")).collect()
}

fn file(plan: &Plan, group: u32) -> (toml::Table, String) {
    let file = config_file::render(plan, group, 3, "cluster.local").expect("renders");
    (toml::from_str(&file.text).expect("is TOML"), file.restart_key)
}

#[test]
fn groups_are_added_one_after_the_other_and_restart_no_broker() {
    let created = plan(json!({ "groups": 2 }));
    let before = file(&created, 0);
    assert_eq!(before.0.get("initial_groups"), None, "older brokers do not know it");
    let mut grown = plan(json!({ "groups": 4 }));
    let mut existing = written(&created, 2);
    let steps = [
        // How many groups have had a leader, and how many are applied, and known to brokers of the first group.
        (2, 3, 2),
        (3, 4, 3),
        (4, 4, 4),
    ];
    for (formed, applied, known) in steps {
        grown.continue_groups(&ExistingGroups::new(&existing, &[]), false).expect("leaves out none");
        assert_eq!(grown.groups as usize, existing.len(), "none is added now");
        grown.continue_groups(&ExistingGroups::new(&existing, &[]), true).expect("leaves out none");
        assert_eq!((grown.groups, grown.initial_groups), (applied, 2));
        assert_eq!(addresses::known_to(&grown, 0, "cluster.local").groups.len(), known);
        assert_eq!(grown.next_group().is_none(), formed == 4);
        let (newest, restart_key) = file(&grown, applied - 1);
        assert_eq!(newest["groups"].as_array().map(Vec::len), Some(applied as usize));
        assert_eq!(newest["initial_groups"].as_integer(), Some(2));
        assert_eq!(file(&grown, 0).1, before.1, "running brokers need no restart");
        assert_eq!(restart_key.lines().next(), before.1.lines().next());
        existing = written(&grown, (formed + 1).min(4));
    }
}

/// The number of groups decides where messages are. If it were forgotten, they would be out of reach.
#[test]
fn the_first_number_of_groups_is_remembered_by_every_object() {
    let initial = |groups: &[BrokerGroup], volumes: &[Value]| {
        let mut plan = plan(json!({ "groups": 3 }));
        plan.continue_groups(&ExistingGroups::new(groups, &claims(volumes)), true)
            .map(|()| plan.initial_groups)
    };
    assert_eq!(initial(&[], &[]), Ok(3), "it is a new cluster");
    let remembered =
        new_set(json!({ "groups": 2 })).body["spec"]["volumeClaimTemplates"][0]["metadata"]["annotations"]
            .clone();
    assert_eq!(initial(&[], &[claim(2, remembered.clone())]), Ok(2));
    assert_eq!(initial(&[], &[claim(0, Value::Null), claim(1, Value::Null)]), Ok(2), "of an older operator");
    assert_eq!(initial(&[], &[claim(0, Value::Null), claim(2, remembered)]), Ok(2));
    let mut old = written(&plan(json!({ "groups": 1 })), 1);
    assert_eq!(initial(&old, &[]), Ok(1));
    old[0].metadata.annotations = None;
    assert_eq!(initial(&old, &[]), Ok(1), "of an older operator");
    let left = [claim(0, Value::Null), claim(1, Value::Null), claim(4, Value::Null)];
    assert_eq!(initial(&old, &left), Ok(1), "an earlier cluster had more groups");
    let mut smaller = plan(json!({ "groups": 1 }));
    let error =
        smaller.continue_groups(&ExistingGroups::new(&written(&plan(json!({ "groups": 2 })), 0), &[]), true);
    assert_eq!(error.expect_err("leaves out a group").field, "spec.groups");
}

fn set_groups(api: &FakeApi, groups: u32) {
    let mut object = api.get(CLUSTER).expect("there");
    object["spec"]["groups"] = json!(groups);
    api.put(CLUSTER, object);
}

const SECOND_SET: &str = "/apis/apps/v1/namespaces/default/statefulsets/orders-1";
const SECOND_GROUP: &str = "/apis/mainstay.dev/v1alpha1/namespaces/default/brokergroups/orders-1";

#[tokio::test(start_paused = true)]
async fn a_re_created_cluster_must_name_every_group_that_has_volumes() {
    let api = FakeApi::new();
    put_secret(&api);
    for group in 0..2 {
        let path = format!("/api/v1/namespaces/default/persistentvolumeclaims/data-orders-{group}-0");
        api.put(&path, claim(group, Value::Null));
    }
    api.put(CLUSTER, cluster(sync_spec()));
    let running = Running::start(&api, 1);
    let (status, _, message) = eventually("the refusal", || {
        condition(&api.get(CLUSTER)?, "Ready").filter(|(_, reason, _)| reason == "ImmutableField")
    })
    .await;
    assert_eq!(status, "False");
    assert!(message.contains("must be at least 2") && message.contains("data-orders-1-0"), "{message}");
    assert!(api.get(SET).is_none(), "brokers would take the messages for those of a cluster with one group");
    set_groups(&api, 2);
    eventually("both groups", || api.get(SET).and(api.get(SECOND_SET))).await;
    running.end().await;
}

#[tokio::test(start_paused = true)]
async fn brokers_learn_of_a_new_group_when_it_has_had_a_leader() {
    let (api, brokers) = replicas_with_pods(2).await;
    api.put(CLUSTER, cluster(sync_spec()));
    let running = Running::start(&api, brokers.port);
    eventually("a cluster that is ready", || {
        condition(&api.get(CLUSTER)?, "Ready").filter(|(status, ..)| status == "True")
    })
    .await;
    let configuration = config(&api);
    set_groups(&api, 2);
    eventually("the second group", || api.get(SECOND_SET)).await;
    eventually("a cluster that is not ready", || {
        condition(&api.get(CLUSTER)?, "Ready")
            .filter(|(status, _, message)| status == "False" && message.contains("orders-1"))
    })
    .await;
    assert_eq!(brokers.addresses(0).groups.len(), 1);
    assert_eq!(config(&api), configuration);

    let mut group = api.get(SECOND_GROUP).expect("there");
    group["status"]["voters"] =
        json!({ "version": 1, "mode": "Sync", "writeQuorum": 2, "nodeIds": ["1", "2", "3"] });
    api.put(SECOND_GROUP, group);
    eventually("addresses of both groups", || {
        (0..3).all(|ordinal| brokers.addresses(ordinal).groups.len() == 2).then_some(())
    })
    .await;
    let evicted = api.take_writes().into_iter().find(|(_, path)| path.ends_with("/eviction"));
    assert_eq!(evicted, None, "no broker is restarted");
    running.end().await;
}

const SECOND_CLAIM: &str = "/api/v1/namespaces/default/persistentvolumeclaims/data-orders-1-0";

async fn wait_message(api: &FakeApi, text: &str) {
    eventually(text, || {
        condition(&api.get(CLUSTER)?, "Ready").filter(|(.., message)| message.contains(text))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_group_is_removed_only_when_it_is_consumed_and_that_can_be_taken_back() {
    let (api, first) = replicas_with_pods(2).await;
    let second = first.start_second().await;
    api.put(CLUSTER, cluster(sync_spec()));
    let mut patient = context(api.client(), first.port);
    Arc::make_mut(&mut patient.settings).route_lifetime = Duration::MAX;
    let running = Running::start_with(&api, patient);
    wait_message(&api, "true of every").await;
    set_groups(&api, 2);
    (0..3).for_each(|ordinal| put_pod(&api, &second, ordinal));
    let wait_announced = async |departure: Departure| {
        eventually(departure.as_str_name(), || {
            (first.addresses(0).groups.get(1)?.departure() == departure).then_some(())
        })
        .await;
    };
    wait_announced(Departure::Staying).await;
    api.put(SECOND_CLAIM, claim(1, Value::Null));
    let (mut copy, copy_path) = (claim(1, Value::Null), format!("{SECOND_CLAIM}-backup"));
    copy["metadata"]["name"] = json!("data-orders-1-0-backup");
    api.put(&copy_path, copy);

    set_groups(&api, 1);
    wait_announced(Departure::Unrouted).await;
    let checks = second.backlog_checks();
    eventually("it waits for the routes of clients", || (second.backlog_checks() > checks + 2).then_some(()))
        .await;
    second.set_backlog(Some("a late message"));
    wait_message(&api, "a late message").await;
    wait_announced(Departure::Draining).await;
    set_groups(&api, 2);
    wait_announced(Departure::Staying).await;
    set_groups(&api, 1);
    wait_announced(Departure::Draining).await;
    running.end().await;
    assert!(api.get(SECOND_SET).and(api.get(SECOND_CLAIM)).is_some());

    second.set_backlog(None);
    let running = Running::start(&api, first.port);
    wait_announced(Departure::Unrouted).await;
    for object in [SECOND_SET, SECOND_CLAIM, SECOND_GROUP] {
        eventually(object, || api.get(object).is_none().then_some(())).await;
    }
    wait_message(&api, "true of every").await;
    assert_eq!(first.addresses(0).groups.len(), 1);
    assert!(api.get(SET).and(api.get(&pod_path("orders-0-0"))).and(api.get(&copy_path)).is_some());
    running.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_that_never_got_a_volume_is_removed_without_its_brokers() {
    let (api, brokers) = replicas_with_pods(2).await;
    api.put(CLUSTER, cluster(sync_spec()));
    let running = Running::start(&api, brokers.port);
    wait_message(&api, "true of every").await;
    set_groups(&api, 2);
    eventually("the second group", || api.get(SECOND_SET)).await;
    set_groups(&api, 1);
    eventually("its removal", || api.get(SECOND_GROUP).is_none().then_some(())).await;
    running.end().await;
}

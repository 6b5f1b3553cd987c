//! The observed state of a pod.

use k8s_openapi::api::core::v1::Pod;
use mainstay_operator::group::{decide::observed::PodState, host::StatefulSetRevision, pods::describe};
use serde_json::{Value, json};

/// The state of a pod with this status.
fn state(status: Value) -> PodState {
    let pod: Pod = serde_json::from_value(json!({ "status": status })).expect("has the right shape");
    describe(&pod, None).state
}

/// The state of a pod whose broker is in these states, now and before its last restart. Beside it, a proxy runs.
fn state_of_container(now: Value, before: Value) -> PodState {
    let container = |name: &str, now: Value, before: Value| {
        json!({
            "name": name, "image": "image:1", "imageID": "", "ready": false, "restartCount": 0,
            "state": now, "lastState": before,
        })
    };
    let proxy = container("a-proxy", json!({ "running": {} }), json!({}));
    state(json!({ "containerStatuses": [proxy, container("broker", now, before)] }))
}

#[test]
fn a_pod_that_does_not_run_says_why() {
    let failed = |text: &str| PodState::Failed(text.to_owned());
    let none = json!({});
    let waits = |reason: &str| json!({ "waiting": { "reason": reason, "message": "no such image" } });
    let killed = json!({ "terminated": { "exitCode": 137, "reason": "OOMKilled" } });
    let ended =
        json!({ "terminated": { "exitCode": 1, "reason": "Error", "message": "the volume is another's\n" } });
    for (now, before, expected) in [
        (json!({ "running": {} }), &ended, PodState::Running),
        (waits("ContainerCreating"), &none, PodState::Creating),
        (waits("ErrImagePull"), &none, failed("ErrImagePull: no such image")),
        (waits("CrashLoopBackOff"), &ended, failed("the broker has stopped: the volume is another's")),
        (killed, &none, failed("the broker has stopped: OOMKilled, exit code 137")),
    ] {
        assert_eq!(state_of_container(now.clone(), before.clone()), expected, "{now}");
    }

    let scheduled = |status: &str| {
        let condition = json!({ "type": "PodScheduled", "status": status, "message": "no node fits" });
        state(json!({ "conditions": [condition] }))
    };
    assert_eq!(scheduled("False"), PodState::Unscheduled("no node fits".to_owned()));
    assert_eq!(scheduled("True"), PodState::Creating);
}

#[test]
fn a_container_that_is_not_the_broker_is_named_if_it_fails() {
    let waits = |name: &str, reason: &str| {
        let state = json!({ "waiting": { "reason": reason } });
        json!([{ "name": name, "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state }])
    };
    let with_init = |reason: &str| {
        let (init, broker) = (waits("mesh", reason), waits("broker", "PodInitializing"));
        state(json!({ "initContainerStatuses": init, "containerStatuses": broker }))
    };
    let why = "container mesh, which is not the broker: CrashLoopBackOff";
    assert_eq!(with_init("CrashLoopBackOff"), PodState::Failed(why.to_owned()));
    assert_eq!(with_init("PodInitializing"), PodState::Creating);
}

#[test]
fn a_pod_is_outdated_if_the_newest_revision_differs_in_what_it_needs() {
    let newest = StatefulSetRevision {
        generation: Some(1),
        name: "3".to_owned(),
        equal: vec!["2".to_owned()],
        outdated_claims: Vec::new(),
    };
    let is_outdated = |own: &str, newest: Option<&StatefulSetRevision>| {
        let labels = json!({ "controller-revision-hash": own });
        let pod: Pod = serde_json::from_value(json!({ "metadata": { "labels": labels } })).expect("fits");
        describe(&pod, newest).outdated
    };
    assert_eq!(["1", "2", "3"].map(|own| is_outdated(own, Some(&newest))), [true, false, false]);
    assert!(!is_outdated("1", None), "while the newest one is not known");
}

//! The calls of group reconcilers: what the API server and brokers get, and what their refusals mean.

use std::time::Duration;

use http::Method;
use kube::Api;
use mainstay_crds::{BrokerGroup, group::OrderKind};
use mainstay_operator::group::{
    api::GroupApi,
    brokers::Brokers,
    credentials::ControlCredentials,
    decide::{
        observed::{Epoch, NodeId},
        pod_failure::{EventQuery, EventSubject},
    },
    host::{ApiRequest, BrokerRequest, HostError, HostResponse},
};
use mainstay_proto::{control::AdoptMembershipRequest, token::Token};
use serde_json::json;
use tokio::sync::oneshot;

use crate::support::{
    api::{BUDGET_SPENT, FakeApi, SEVERAL_BUDGETS},
    broker::FakeGroup,
    context, eventually,
};
use crate::world::*;

/// The group `orders-0` in the API server, and access to its objects.
async fn group(api: &FakeApi) -> (BrokerGroup, GroupApi) {
    let group = json!({
        "apiVersion": "mainstay.dev/v1alpha1", "kind": "BrokerGroup",
        "metadata": { "name": "orders-0", "namespace": "default" },
        "spec": { "cluster": "orders", "group": 0, "replicas": 3, "mode": "Sync", "failoverDelay": "0s" },
    });
    api.put(GROUP, group);
    let groups: Api<BrokerGroup> = Api::namespaced(api.client(), "default");
    let object = groups.get("orders-0").await.expect("there");
    (object.clone(), GroupApi::new(context(api.client(), 1), object))
}

#[tokio::test(start_paused = true)]
async fn a_status_is_written_only_if_the_group_has_not_changed() {
    let api = FakeApi::new();
    let (mut object, calls) = group(&api).await;
    object.status.get_or_insert_default().epoch = Some(1);
    let write = |object: &BrokerGroup| calls.call(ApiRequest::WriteStatus(Box::new(object.clone())));
    let Ok(HostResponse::Group(written)) = write(&object).await else { panic!("nothing prevents it") };
    assert_eq!(written.status, object.status);
    assert_eq!(write(&object).await.err(), Some(HostError::Conflict), "it has the old version");
    let Ok(HostResponse::Group(read)) = calls.call(ApiRequest::ReadGroup).await else {
        panic!("it is there")
    };
    assert_eq!(*read, *written);
    api.remove(GROUP);
    assert_eq!(calls.call(ApiRequest::ReadGroup).await.err(), Some(HostError::NotFound));
}

#[tokio::test(start_paused = true)]
async fn an_event_is_written_although_its_call_is_given_up() {
    const EVENTS: &str = "/apis/events.k8s.io/v1/namespaces/default/events";
    let api = FakeApi::new();
    let (_, calls) = group(&api).await;
    api.meanwhile(Method::POST, EVENTS, tokio::time::sleep(Duration::from_secs(2)));
    let event = ApiRequest::WriteEvent { warning: false, reason: "LeaderHandedOver", note: String::new() };
    assert!(tokio::time::timeout(Duration::from_secs(1), calls.call(event)).await.is_err());
    eventually("the event", || api.objects().into_iter().find(|(path, _)| path.starts_with(EVENTS))).await;
}

#[tokio::test(start_paused = true)]
async fn only_evictions_depend_on_pod_disruption_budgets() {
    let api = FakeApi::new();
    let brokers = FakeGroup::start("orders-0", 3, 2, "secret").await;
    let (_, calls) = group(&api).await;
    let path = pod_path("orders-0-1");
    let put = || {
        put_pod(&api, &brokers, 1);
        let pod = api.get(&path).expect("there");
        let uid = pod["metadata"]["uid"].as_str().expect("is text").to_owned();
        ("orders-0-1".to_owned(), uid)
    };

    let (name, uid) = put();
    let evict = ApiRequest::EvictPod { name: name.clone(), uid: uid.clone() };
    api.refuse_evictions(Some(BUDGET_SPENT));
    let refused = calls.call(evict.clone()).await;
    assert!(matches!(&refused, Err(HostError::Failed(why)) if why.contains("budget")), "{refused:?}");
    api.refuse_evictions(Some(SEVERAL_BUDGETS));
    assert_eq!(calls.call(evict).await.err(), Some(HostError::SeveralBudgets));
    assert!(api.get(&path).is_some());
    calls.call(ApiRequest::DeletePod { name, uid }).await.expect("nothing prevents it");
    assert!(api.get(&path).is_none());

    api.refuse_evictions(None);
    let (name, uid) = put();
    let other = ApiRequest::EvictPod { name: name.clone(), uid: "another".to_owned() };
    assert_eq!(calls.call(other).await.err(), Some(HostError::Conflict));
    let budget = "/apis/policy/v1/namespaces/default/poddisruptionbudgets/orders-0";
    let status =
        json!({ "disruptionsAllowed": 0, "disruptedPods": { "orders-0-1": "2026-05-01T10:00:00Z" } });
    let metadata = json!({ "name": "orders-0", "namespace": "default" });
    api.put(budget, json!({ "apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": metadata, "status": status }));
    let refused = calls.call(ApiRequest::EvictPod { name: name.clone(), uid: uid.clone() }).await;
    assert_eq!(refused.err(), Some(HostError::BudgetTaken { pod: name.clone() }));
    api.remove(budget);
    assert!(api.get(&path).is_some());
    calls.call(ApiRequest::EvictPod { name, uid }).await.expect("nothing prevents it");
    assert!(api.get(&path).is_none());
}

fn tokens(current: &str) -> ControlCredentials {
    let credentials = ControlCredentials::default();
    credentials.tokens.set_current(Token::new(current).expect("is printable"));
    credentials
}

#[tokio::test(start_paused = true)]
async fn the_newest_event_that_explains_a_failure_is_read() {
    let api = FakeApi::new();
    let (_, calls) = group(&api).await;
    let events = [
        ("a", "data-orders-0-1", "ProvisioningFailed", "2026-05-01T10:00:00Z"),
        ("b", "data-orders-0-1", "ProvisioningFailed", "2026-05-01T10:05:00Z"),
        ("c", "data-orders-0-1", "WaitForFirstConsumer", "2026-05-01T10:06:00Z"),
        ("d", "data-orders-0-2", "ProvisioningFailed", "2026-05-01T10:07:00Z"),
    ];
    for (name, claim, reason, last) in events {
        let path = format!("/apis/events.k8s.io/v1/namespaces/default/events/{name}");
        api.put(
            &path,
            json!({
                "apiVersion": "events.k8s.io/v1", "kind": "Event",
                "metadata": { "name": name, "namespace": "default" }, "eventTime": null,
                "regarding": { "kind": "PersistentVolumeClaim", "name": claim },
                "reason": reason, "deprecatedLastTimestamp": last, "note": name,
            }),
        );
    }
    for (subject, expected) in [(EventSubject::Claim, Some("b")), (EventSubject::StatefulSet, None)] {
        let query = EventQuery { member: "orders-0-1".to_owned(), subject };
        let answer = calls.call(ApiRequest::ReadFailure(query.clone())).await;
        let Ok(HostResponse::Failure(found)) = answer else { panic!("nothing prevents it: {answer:?}") };
        assert!(found.as_ref().is_none_or(|event| event.query == query));
        assert_eq!(found.map(|event| event.note).as_deref(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn brokers_get_orders_and_forced_memberships() {
    let group = FakeGroup::start("orders-0", 3, 1, "secret").await;
    let group = &group;
    let brokers = Brokers::new(tokens("secret"), group.port);
    let call = |ordinal: usize, request: BrokerRequest| {
        let (brokers, name) = (&brokers, group.pod(ordinal));
        async move { brokers.call(&name, &group.ip(ordinal).to_string(), request).await }
    };
    let kind = OrderKind::Campaign;
    let elect =
        |epoch| BrokerRequest::Elect { kind, epoch, as_of_clock_ms: 5, valid: Duration::from_secs(2) };
    call(1, elect(2)).await.expect("nothing prevents it");
    let refused = call(1, elect(2)).await;
    assert!(matches!(&refused, Err(HostError::Failed(why)) if why.contains("stale")), "{refused:?}");
    let epoch = Epoch { number: 2, candidate: 1 };
    let duration = Duration::from_secs(3);
    let lease = BrokerRequest::GrantLease { epoch, as_of_clock_ms: 5, duration };
    call(1, lease).await.expect("it leads in this epoch");
    assert_eq!((group.orders(), group.leases()), (vec![(1, 2), (1, 2)], vec![(1, 2)]));

    let voters = [1, 2, 9].into_iter().filter_map(NodeId::new).collect();
    let forced = BrokerRequest::ForceMembership { version: 2, voters, min_in_sync: 3 };
    call(0, forced).await.expect("it answers");
    let sent = AdoptMembershipRequest { version: 2, node_ids: vec![1, 2, 9], min_in_sync: Some(3) };
    assert_eq!(group.forced_memberships(), [(0, sent)]);

    let Ok(HostResponse::Report(report)) = call(0, BrokerRequest::Status).await else { panic!("it answers") };
    assert_eq!(Some(report.node), NodeId::new(1));
    let other = brokers.call("orders-0-2", &group.ip(0).to_string(), BrokerRequest::Status).await;
    assert!(other.is_err(), "another broker has the address: {other:?}");

    let stranger = Brokers::new(tokens("wrong"), group.port);
    let refused = stranger.call("orders-0-0", &group.ip(0).to_string(), BrokerRequest::Status).await;
    assert_eq!(refused.err(), Some(HostError::Unauthenticated));
}

#[tokio::test(start_paused = true)]
async fn an_eviction_is_tried_again_until_it_is_allowed() {
    let (api, brokers) = replicas_with_pods(2).await;
    (0..3).for_each(|ordinal| put_pod_of(&api, &brokers, ordinal, "revision-0"));
    api.refuse_evictions(Some(BUDGET_SPENT));
    api.put(CLUSTER, cluster(sync_spec()));
    let running = Running::start(&api, brokers.port);
    eventually("an attempt", || {
        api.take_writes().iter().any(|(_, path)| path.ends_with("/eviction")).then_some(())
    })
    .await;
    let pods = || (0..3).filter(|ordinal| api.get(&pod_path(&brokers.pod(*ordinal))).is_some()).count();
    assert_eq!(pods(), 3);
    api.refuse_evictions(None);
    eventually("another attempt", || (pods() == 2).then_some(())).await;
    running.end().await;
}

#[tokio::test(start_paused = true)]
async fn an_eviction_that_takes_long_ends_when_the_pod_is_needed() {
    let (api, brokers) = replicas_with_pods(2).await;
    (0..3).for_each(|ordinal| put_pod_of(&api, &brokers, ordinal, "revision-0"));
    let (begun, begin) = oneshot::channel();
    let (ended, end) = oneshot::channel::<()>();
    api.meanwhile(Method::POST, &format!("{}/eviction", pod_path("orders-0-1")), async move {
        let _until_the_request_ends = ended;
        let _ = begun.send(());
        std::future::pending().await
    });
    api.put(CLUSTER, cluster(sync_spec()));
    let running = Running::start(&api, brokers.port);
    let begun = tokio::time::timeout(Duration::from_secs(20), begin).await;
    begun.expect("a follower is evicted first").expect("the request goes on");
    api.remove(&pod_path("orders-0-2"));
    // Only the missing pod can end the request this soon, because its timeouts are longer.
    let ended = tokio::time::timeout(Duration::from_millis(1500), end).await;
    assert!(ended.is_ok(), "the request goes on");
    assert!(api.get(&pod_path("orders-0-1")).is_some());
    running.end().await;
}

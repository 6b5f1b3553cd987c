//! Leader election between two operators.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use k8s_openapi::api::coordination::v1::Lease;
use kube::Api;
use mainstay_operator::{
    context::OperatorClock,
    leader_election::{
        LeaseTiming,
        elector::{ActiveLease, LeaderElector},
    },
};
use tokio::time::Instant;

use serde_json::json;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::support::{api::FakeApi, eventually};

const LEASE: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases/mainstay";

fn elector(api: &FakeApi, identity: &str) -> (LeaderElector, ActiveLease) {
    let active_lease = ActiveLease::new(OperatorClock::start());
    let timing = LeaseTiming {
        lease_duration: Duration::from_secs(2),
        renew_deadline: Duration::from_millis(1200),
        slow_extension: Duration::ZERO,
        retry_period: Duration::from_millis(100),
    };
    let leases: Api<Lease> = Api::namespaced(api.client(), "default");
    let elector =
        LeaderElector::new(leases, "mainstay".to_owned(), identity.to_owned(), timing, active_lease.clone());
    (elector, active_lease)
}

#[tokio::test(start_paused = true)]
async fn one_operator_is_active_and_the_other_takes_over() {
    let api = FakeApi::new();
    let (mut first, first_lease) = elector(&api, "first");
    let (mut second, second_lease) = elector(&api, "second");
    first.acquire().await;
    assert!(first_lease.is_held());
    let renewing = tokio::spawn(async move {
        tokio::select! {
            () = first.renew() => panic!("lost the lease without a reason"),
            () = tokio::time::sleep(Duration::from_secs(3)) => {}
        }
        first
    });
    let acquired = tokio::time::timeout(Duration::from_millis(2800), second.acquire()).await;
    assert!(acquired.is_err(), "a lease that is being renewed is not acquired");
    let mut first = renewing.await.expect("no panic");
    let released = Instant::now();
    first.release().await;
    assert!(!first_lease.is_held());
    tokio::time::timeout(Duration::from_secs(1), second.acquire())
        .await
        .expect("a released lease is acquired at once");
    assert!(released.elapsed() < Duration::from_secs(1));

    // The second operator stops renewing. The first acquires the lease again, after the second has stopped acting.
    tokio::time::timeout(Duration::from_secs(5), first.acquire())
        .await
        .expect("an expired lease is acquired");
    assert!(first_lease.is_held() && !second_lease.is_held());
    tokio::time::timeout(Duration::from_secs(3), second.renew())
        .await
        .expect("the operator that lost the lease notices");
}

#[tokio::test(start_paused = true)]
async fn an_operator_that_loses_the_lease_stops_its_tasks_and_starts_them_again_with_the_next_lease() {
    let api = FakeApi::new();
    let (operator, _) = elector(&api, "first");
    let (started, running) = (AtomicUsize::new(0), std::sync::Arc::new(AtomicUsize::new(0)));
    let stop = CancellationToken::new();
    let start = |stop: &CancellationToken| {
        started.fetch_add(1, Ordering::SeqCst);
        let (stop, running) = (stop.clone(), running.clone());
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            running.fetch_add(1, Ordering::SeqCst);
            stop.cancelled().await;
            running.fetch_sub(1, Ordering::SeqCst);
        });
        tasks
    };
    let counts = |expected: (usize, usize)| {
        let (started, running) = (&started, &running);
        eventually("starts and running tasks", move || {
            let counts = (started.load(Ordering::SeqCst), running.load(Ordering::SeqCst));
            (counts == expected).then_some(())
        })
    };
    let check = async {
        counts((1, 1)).await;
        let mut lease = api.get(LEASE).expect("acquired");
        lease["spec"]["holderIdentity"] = json!("second");
        api.put(LEASE, lease);
        counts((1, 0)).await;
        counts((2, 1)).await;
        stop.cancel();
    };
    let (ended, ()) = tokio::join!(operator.run_while_active(&stop, start), check);
    ended.expect("no task ended by itself");
    assert_eq!(running.load(Ordering::SeqCst), 0);
    assert_eq!(api.get(LEASE).expect("there")["spec"]["holderIdentity"], "", "released");
}

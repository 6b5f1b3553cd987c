//! Fakes of the API server and of the brokers.
//!
//! All tests run on Tokio's paused clock, which advances only while every task waits. A busy machine therefore makes
//! a test slower, but never makes a timeout or a lease expire.

#![allow(dead_code, unreachable_pub)]

pub mod admin;
pub mod api;
pub mod broker;
mod rbac;

use std::{sync::Arc, time::Duration};

use mainstay_operator::{
    context::{Context, OperatorClock, OperatorSettings},
    leader_election::elector::ActiveLease,
    metrics::OperatorMetrics,
};

/// The context of an operator that is always active.
pub fn context(client: kube::Client, control_port: u16) -> Context {
    let clock = OperatorClock::start();
    let active_lease = ActiveLease::new(clock);
    active_lease.hold_forever();
    let settings = OperatorSettings {
        broker_image: "mainstay-broker:test".to_owned(),
        domain: "cluster.local".to_owned(),
        namespace: "mainstay-system".to_owned(),
        identity: "test".to_owned(),
        control_port,
        route_lifetime: Duration::ZERO,
    };
    Context {
        client,
        active_lease,
        metrics: Arc::new(OperatorMetrics::default()),
        settings: Arc::new(settings),
        clock,
    }
}

/// Waits until `check` finds something. Fails after 20 seconds.
#[track_caller]
pub fn eventually<T>(what: &str, mut check: impl FnMut() -> Option<T>) -> impl Future<Output = T> {
    let what = what.to_owned();
    async move {
        let deadline = tokio::time::Instant::now() + Duration::from_secs(20);
        loop {
            if let Some(found) = check() {
                return found;
            }
            assert!(tokio::time::Instant::now() < deadline, "timed out waiting for {what}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

/// Makes the paused clock advance in small steps. Otherwise it jumps to the timeout of a call whose bytes are still in
/// a socket.
fn limit_clock_steps() {
    tokio::spawn(async {
        loop {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
}

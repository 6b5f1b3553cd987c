//! The HTTP port for probes and metrics (8080).
//!
//! A broker is live while it has no fatal error, its replica takes steps, and its disk responds. It is ready when it can
//! answer client calls: as the leader, or by forwarding them to a leader that it is connected to. A follower also stays
//! ready through a failover.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use mainstay_node::host::{GroupHandle, Role};
use mainstay_node::metrics::{GroupMetrics, render};
use mainstay_node::peers::replication::{Directory, Outbox};
use mainstay_port::{Port, serve_http};
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tokio::net::TcpListener;
use tokio::sync::watch;

/// A replica or a disk that makes no progress for this long fails the liveness probe.
const STUCK_AFTER: Duration = Duration::from_secs(30);
/// A follower stays ready for this long without a leader. Otherwise only the lost leader's address would remain, and
/// gRPC waits 20 s for it.
const FAILOVER_GRACE: Duration = Duration::from_secs(10);
const OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The inputs of probes and metrics.
#[derive(Debug, Clone)]
pub(crate) struct Health {
    pub(crate) group: GroupHandle,
    pub(crate) metrics: Arc<GroupMetrics>,
    pub(crate) outbox: Outbox,
    pub(crate) directory: Arc<Directory>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) stopping: Arc<AtomicBool>,
    /// When a probe last found this broker connected to a leader.
    pub(crate) last_followed: Arc<Mutex<Option<Instant>>>,
    /// Why this broker cannot continue.
    pub(crate) fatal: watch::Receiver<Option<Arc<str>>>,
}

impl Health {
    fn liveness_problem(&self) -> Option<String> {
        if let Some(reason) = &*self.fatal.borrow() {
            return Some(reason.to_string());
        }
        let since_last_step = self.metrics.since_last_step();
        if since_last_step > STUCK_AFTER {
            return Some(format!("the replica has not taken a step for {} s", since_last_step.as_secs()));
        }
        let hung = self.group.log_metrics().hung_for(STUCK_AFTER);
        hung.map(|busy| format!("the log's writer has been waiting for the disk for {} s", busy.as_secs()))
    }

    fn readiness_problem(&self) -> Option<String> {
        if self.stopping.load(Ordering::Relaxed) {
            return Some("shutting down".to_owned());
        }
        let view = self.group.view();
        if view.is_leader() {
            return None;
        }
        if view.role == Role::Learner {
            // It may not know topics and consumer groups yet.
            return Some("not a voter of its group".to_owned());
        }
        let mut last_followed = self.last_followed.lock();
        let awaits_leader = last_followed.is_some_and(|at| at.elapsed() < FAILOVER_GRACE);
        match &view.leader {
            Some(leader) if self.outbox.is_connected(leader.node) => {
                *last_followed = Some(Instant::now());
                None
            }
            _ if awaits_leader && view.problem.is_empty() => None,
            Some(leader) if leader.node == view.node => Some("leader, but not caught up yet".to_owned()),
            Some(leader) => Some(format!("the leader {} cannot be reached", leader.node)),
            None if view.problem.is_empty() => Some("no leader is known".to_owned()),
            None => Some(view.problem),
        }
    }
}

/// Serves until the future is dropped.
pub(crate) async fn serve(port: Port, listener: TcpListener, health: Health) {
    let router = Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .with_state(health);
    serve_http(port, listener, router).await;
}

fn probe_response(problem: Option<String>) -> Response {
    match problem {
        None => (StatusCode::OK, "ok\n").into_response(),
        Some(problem) => (StatusCode::SERVICE_UNAVAILABLE, format!("{problem}\n")).into_response(),
    }
}

async fn livez(State(health): State<Health>) -> Response {
    probe_response(health.liveness_problem())
}

async fn readyz(State(health): State<Health>) -> Response {
    probe_response(health.readiness_problem())
}

async fn metrics(State(health): State<Health>) -> Response {
    match render(&health.registry, &health.group, &health.directory).await {
        Ok(text) => ([(header::CONTENT_TYPE, OPENMETRICS)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

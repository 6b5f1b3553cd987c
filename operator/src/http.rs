//! HTTP endpoints of the operator: probes and metrics.

use std::{sync::Arc, time::Duration};

use axum::{Router, extract::State, http::StatusCode, routing::get};
use mainstay_port::{ConnectionLimits, HTTP_CONNECTIONS, Port, serve_http};
use tokio::net::TcpListener;

use crate::{leader_election::elector::ActiveLease, metrics::OperatorMetrics};

/// A process that has not checked its lease for this long is stuck, and the liveness probe fails.
const STUCK_AFTER: Duration = Duration::from_secs(60);

#[derive(Clone)]
struct HttpState {
    metrics: Arc<OperatorMetrics>,
    active_lease: ActiveLease,
}

/// Serves `/livez`, `/readyz` and `/metrics` until the process ends.
pub async fn serve(listener: TcpListener, metrics: Arc<OperatorMetrics>, active_lease: ActiveLease) {
    let router = Router::new()
        .route("/livez", get(alive))
        .route("/readyz", get(alive))
        .route("/metrics", get(render))
        .with_state(HttpState { metrics, active_lease });
    serve_http(Port::new("http", ConnectionLimits::of(HTTP_CONNECTIONS)), listener, router).await;
}

async fn alive(State(shared): State<HttpState>) -> (StatusCode, &'static str) {
    if shared.active_lease.since_last_check() < STUCK_AFTER {
        (StatusCode::OK, "ok\n")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "the lease has not been checked for a minute\n")
    }
}

async fn render(State(shared): State<HttpState>) -> String {
    shared.metrics.active.set(i64::from(shared.active_lease.is_held()));
    shared.metrics.render()
}

//! Fencing by an administrator. The file `fenced` beside the configuration file names brokers, one in each line.
//!
//! Invariant: a broker that is named at its start does not open its data directory, and listens only for probes.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use mainstay_port::{ConnectionLimits, HTTP_CONNECTIONS, Port, serve_http};
use mainstay_proto::FENCED_ANSWER;

use crate::broker::{BrokerError, bind};

const FILE: &str = "fenced";
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Whether one broker is fenced.
#[derive(Debug, Clone)]
pub struct Fence {
    file: PathBuf,
    member: String,
}

impl Fence {
    pub fn beside(config_file: &Path, member: &str) -> Self {
        Self { file: config_file.with_file_name(FILE), member: member.to_owned() }
    }

    /// Whether the broker must not start. That includes a file that cannot be read.
    pub async fn is_set(&self) -> bool {
        let named = self.read().await;
        named
            .inspect_err(
                |error| tracing::error!(%error, file = %self.file.display(), "cannot read the fence"),
            )
            .unwrap_or(true)
    }

    /// A missing file names no broker.
    async fn read(&self) -> io::Result<bool> {
        let file = self.file.clone();
        match tokio::task::spawn_blocking(|| std::fs::read_to_string(file)).await? {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            names => Ok(names?.lines().any(|name| name.trim() == self.member)),
        }
    }

    pub async fn until_set(&self) {
        self.until(true).await;
        tracing::warn!(file = %self.file.display(), "broker fenced by an administrator; stopping");
    }

    /// Answers probes at `http` until the broker is not named any more. It is live, so that Kubernetes keeps its pod.
    ///
    /// # Errors
    /// When the port cannot be bound.
    pub async fn until_lifted(&self, http: SocketAddr) -> Result<(), BrokerError> {
        let listener = bind("listen.http", http).await?;
        tracing::warn!(file = %self.file.display(), "broker fenced by an administrator; not starting");
        let probes = Router::new()
            .route("/livez", get(async || "ok\n"))
            .fallback(async || (StatusCode::SERVICE_UNAVAILABLE, FENCED_ANSWER));
        tokio::select! {
            () = serve_http(Port::new("http", ConnectionLimits::of(HTTP_CONNECTIONS)), listener, probes) => {}
            () = self.until(false) => tracing::info!("fence lifted"),
        }
        Ok(())
    }

    /// An error changes nothing.
    async fn until(&self, is_set: bool) {
        while self.read().await.ok() != Some(is_set) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

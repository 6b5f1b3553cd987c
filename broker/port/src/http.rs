//! A port for probes and metrics. Nobody proves anything here, so a connection gets one request, and ends with the
//! port's patience at the latest.

use axum::Router;
use hyper::server::conn::http1::Builder;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::{Port, PortRefusal, Socket};

/// The connections that a port for probes and metrics needs at most.
pub const HTTP_CONNECTIONS: usize = 128;
const MAX_HEADER_BYTES: usize = 16 << 10;

/// Serves for ever. Dropping the future closes all connections.
pub async fn serve_http(port: Port, listener: TcpListener, router: Router) {
    let mut connections = JoinSet::new();
    loop {
        let socket = port.accept(&listener).await;
        while connections.try_join_next().is_some() {}
        connections.spawn(answer(socket, router.clone()));
    }
}

async fn answer(socket: Socket, router: Router) {
    let visitor = socket.visitor().clone();
    let serving = Builder::new()
        .keep_alive(false)
        .header_read_timeout(None)
        .max_buf_size(MAX_HEADER_BYTES)
        .serve_connection(TokioIo::new(socket), TowerToHyperService::new(router));
    if let Some(Err(error)) = visitor.closing().run_until_cancelled(serving).await
        && error.is_parse()
    {
        visitor.report(PortRefusal::Invalid);
    }
}

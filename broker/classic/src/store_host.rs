//! The *store host* in messages and offset ids: the IP address and port behind this broker group's address in routes.
//!
//! RocketMQ's tools find a message's broker group by comparing the two, and clients connect to the host in an offset
//! id. Behind a Service, the address of the broker's socket would serve neither. Names are resolved in the background.

use std::net::SocketAddr;
use std::time::Duration;

use mainstay_node::connection::Network;
use parking_lot::RwLock;
use tokio::net::lookup_host;
use tracing::debug;

use crate::session::Session;
use crate::{ClassicApi, route};

/// Addresses change when a Service is created again, or when the operator announces an external one.
const INTERVAL: Duration = Duration::from_secs(10);

/// The resolved addresses for the clients of each network.
#[derive(Debug, Default)]
pub(crate) struct StoreHosts {
    local: RwLock<Option<SocketAddr>>,
    external: RwLock<Option<SocketAddr>>,
}

/// The store host for this client. While the name in its routes is not resolved, that is the address of this broker.
pub(crate) fn of(api: &ClassicApi, session: &Session) -> SocketAddr {
    let (hosts, ends) = (&api.store_hosts, session.ends);
    match session.network {
        Network::Local => {
            hosts.local.read().unwrap_or_else(|| route::reached_address(&api.service.config, ends))
        }
        Network::External => hosts.external.read().unwrap_or(ends.broker),
    }
}

pub(crate) async fn keep_resolved(api: ClassicApi) {
    let (config, hosts) = (&api.service.config, &api.store_hosts);
    loop {
        if let Some(own) = api.service.cluster.addresses().group(config.group) {
            let local = config.listen.classic.and_then(|_| route::local_address(config, own));
            tokio::join!(
                resolve(local, &hosts.local),
                resolve(own.external_address.clone(), &hosts.external)
            );
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// A failed lookup keeps the last result. Of several IP addresses, all brokers choose the same one, and IPv4 before
/// IPv6 as Java does.
async fn resolve(address: Option<String>, resolved: &RwLock<Option<SocketAddr>>) {
    let Some(address) = address else { return };
    match lookup_host(&address).await {
        Ok(found) => *resolved.write() = found.min(),
        Err(error) => debug!(address, %error, "cannot resolve the address in classic routes"),
    }
}

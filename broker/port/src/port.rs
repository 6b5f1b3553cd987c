//! Who is connected to a port, and who has to go when it is full.
//!
//! A connection is a stranger until its protocol calls [`Visitor::trust`]. At the limit, a new connection displaces the
//! oldest stranger of the address that has the most. So a flood from one address displaces only itself.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;
use std::time::Duration;

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::refusals::Refusals;
use crate::{PortRefusal, Socket};

/// Pause after `accept` has failed, for example because of too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectionLimits {
    pub connections: usize,
    /// Time for the handshakes and the first request together, and for a peer to read anything of what waits for it.
    pub patience: Duration,
    /// Bytes that are read before the first request is accepted. Further ones stay in the socket.
    pub first_bytes: u64,
}

impl ConnectionLimits {
    pub const fn of(connections: usize) -> Self {
        Self { connections, patience: Duration::from_secs(30), first_bytes: u64::MAX }
    }
}

/// The connections of one or more listeners. Clones share them.
#[derive(Debug, Clone)]
pub struct Port(Arc<SharedPort>);

#[derive(Debug)]
struct SharedPort {
    name: &'static str,
    limits: ConnectionLimits,
    table: Mutex<Table>,
    refusals: Refusals,
}

#[derive(Debug, Default)]
struct Table {
    /// By address, and there by age. No address is without a stranger.
    strangers: HashMap<IpAddr, BTreeMap<u64, (SocketAddr, CancellationToken)>>,
    open: usize,
    /// Open connections that were displaced, and whose tasks have not noticed it yet.
    leaving: usize,
    next: u64,
}

impl Table {
    fn remove_stranger(&mut self, address: IpAddr, number: u64) -> Option<(SocketAddr, CancellationToken)> {
        let of_address = self.strangers.get_mut(&address)?;
        let removed = of_address.remove(&number);
        if of_address.is_empty() {
            self.strangers.remove(&address);
        }
        removed
    }

    fn displace(&mut self) -> Option<SocketAddr> {
        let oldest = self.strangers.iter().filter_map(|(address, strangers)| {
            Some((strangers.len(), Reverse(*strangers.keys().next()?), *address))
        });
        let (_, Reverse(number), address) = oldest.max()?;
        let (peer, closing) = self.remove_stranger(address, number)?;
        closing.cancel();
        self.leaving += 1;
        Some(peer)
    }
}

impl Port {
    /// `name` is for logs and metrics.
    pub fn new(name: &'static str, limits: ConnectionLimits) -> Self {
        Self(Arc::new(SharedPort { name, limits, table: Mutex::default(), refusals: Refusals::default() }))
    }

    pub fn name(&self) -> &'static str {
        self.0.name
    }

    pub fn limits(&self) -> ConnectionLimits {
        self.0.limits
    }

    /// The number of open connections.
    pub fn open(&self) -> usize {
        self.0.table.lock().open
    }

    pub fn refusals(&self, reason: PortRefusal) -> u64 {
        self.0.refusals.total(reason)
    }

    /// The next connection for which there is room. Cancelling this loses no connection.
    pub async fn accept(&self, listener: &TcpListener) -> Socket {
        let mut has_failed = false;
        loop {
            // Lets displaced connections end, and new ones speak, before further ones come.
            tokio::task::yield_now().await;
            match listener.accept().await {
                Ok((stream, peer)) => {
                    if let Some(visitor) = self.admit(peer) {
                        return Socket::new(stream, visitor, self.0.limits);
                    }
                }
                Err(error) => {
                    if !std::mem::replace(&mut has_failed, true) {
                        warn!(port = self.0.name, %error, "cannot accept a connection");
                    }
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    fn admit(&self, peer: SocketAddr) -> Option<Visitor> {
        let SharedPort { name, limits, table, refusals } = &*self.0;
        let mut table = table.lock();
        if table.open - table.leaving >= limits.connections {
            // Connections that are leaving still have their files.
            let may_displace = table.leaving <= limits.connections.div_ceil(4);
            let Some(displaced) = may_displace.then(|| table.displace()).flatten() else {
                refusals.add(name, peer, PortRefusal::Full);
                return None;
            };
            refusals.add(name, displaced, PortRefusal::Displaced);
        }
        let (number, closing) = (table.next, CancellationToken::new());
        table.next += 1;
        table.open += 1;
        table.strangers.entry(peer.ip()).or_default().insert(number, (peer, closing.clone()));
        Some(Visitor(Arc::new(Visit {
            port: self.clone(),
            peer,
            number,
            closing,
            has_spoken: AtomicBool::new(false),
            is_trusted: AtomicBool::new(false),
            reader: AtomicWaker::new(),
        })))
    }
}

/// One connection as its port knows it. Clones refer to the same connection.
#[derive(Debug, Clone)]
pub struct Visitor(Arc<Visit>);

#[derive(Debug)]
struct Visit {
    port: Port,
    peer: SocketAddr,
    number: u64,
    closing: CancellationToken,
    has_spoken: AtomicBool,
    /// Changes only under the lock of the table.
    is_trusted: AtomicBool,
    /// The task that has read [`ConnectionLimits::first_bytes`].
    reader: AtomicWaker,
}

impl Visitor {
    pub fn address(&self) -> SocketAddr {
        self.0.peer
    }

    /// Cancelled when the connection has to end. Cancelling it makes reads fail.
    pub fn closing(&self) -> &CancellationToken {
        &self.0.closing
    }

    /// Accepts the first request: from now on, the connection may be idle and may send any number of bytes.
    pub fn accept_request(&self) {
        self.0.has_spoken.store(true, Ordering::Release);
        self.0.reader.wake();
    }

    /// The peer has proved who it is, so it is never displaced. Includes [`Self::accept_request`].
    pub fn trust(&self) {
        if self.0.is_trusted.load(Ordering::Relaxed) {
            return;
        }
        self.accept_request();
        let mut table = self.0.port.0.table.lock();
        if table.remove_stranger(self.0.peer.ip(), self.0.number).is_some() {
            self.0.is_trusted.store(true, Ordering::Relaxed);
        }
    }

    /// Counts and logs a refusal.
    pub fn report(&self, reason: PortRefusal) {
        let port = &self.0.port.0;
        port.refusals.add(port.name, self.0.peer, reason);
    }

    /// Closes the connection, and reports that unless it is closing already.
    pub fn turn_away(&self, reason: PortRefusal) {
        if !self.0.closing.is_cancelled() {
            self.report(reason);
            self.0.closing.cancel();
        }
    }

    pub(crate) fn has_spoken(&self) -> bool {
        self.0.has_spoken.load(Ordering::Acquire)
    }

    pub(crate) fn wake_when_accepted(&self, waker: &Waker) {
        self.0.reader.register(waker);
    }

    /// Called once, when the socket is closed.
    pub(crate) fn leave(&self) {
        let mut table = self.0.port.0.table.lock();
        table.open -= 1;
        let was_stranger = table.remove_stranger(self.0.peer.ip(), self.0.number).is_some();
        if !was_stranger && !self.0.is_trusted.load(Ordering::Relaxed) {
            table.leaving -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_displaces_only_itself_and_trusted_connections_stay() {
        let port = Port::new("test", ConnectionLimits::of(4));
        let admit = |host: u8| port.admit(SocketAddr::from(([10, 0, 0, host], 1)));
        let [trusted, probe, mut older, mut newer] = [1, 2, 1, 1].map(|host| admit(host).unwrap());
        trusted.trust();
        for _ in 0..10 {
            let next = admit(1).unwrap();
            let closing = [&trusted, &probe, &older, &newer].map(|visitor| visitor.closing().is_cancelled());
            assert_eq!(closing, [false, false, true, false]);
            older.leave();
            (older, newer) = (newer, next);
        }
        for visitor in [&probe, &older, &newer] {
            visitor.trust();
        }
        assert!(admit(3).is_none());
        assert_eq!(
            (port.open(), port.refusals(PortRefusal::Displaced), port.refusals(PortRefusal::Full)),
            (4, 10, 1)
        );
        trusted.leave();
        assert!(admit(3).is_some());
    }
}

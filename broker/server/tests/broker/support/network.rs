//! A network with a relay for each direction between two nodes. The address of a relay stays the same when its target
//! restarts on another port. Isolating a node closes its connections and prevents new ones.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

pub(crate) struct Network {
    /// The address of each node, while it runs.
    targets: Vec<watch::Sender<Option<SocketAddr>>>,
    relays: BTreeMap<(usize, usize), Relay>,
}

struct Relay {
    address: String,
    open: watch::Sender<bool>,
    /// Number of open connections.
    passing: watch::Sender<usize>,
}

impl Network {
    /// Creates relays between all pairs of nodes.
    pub(crate) async fn between(nodes: usize) -> Self {
        let targets: Vec<_> = (0..nodes).map(|_| watch::Sender::new(None)).collect();
        let mut relays = BTreeMap::new();
        for from in 0..nodes {
            for to in (0..nodes).filter(|to| *to != from) {
                relays.insert((from, to), Relay::start(targets[to].subscribe()).await);
            }
        }
        Self { targets, relays }
    }

    /// Sets the address of a node that has started.
    pub(crate) fn started(&self, node: usize, address: SocketAddr) {
        self.targets[node].send_replace(Some(address));
    }

    /// Forgets the address of a node. A broker of another test may get its port, and has the same names and token.
    pub(crate) fn stopped(&self, node: usize) {
        self.targets[node].send_replace(None);
    }

    /// The address at which `from` reaches `to`.
    pub(crate) fn address(&self, from: usize, to: usize) -> Option<String> {
        self.relays.get(&(from, to)).map(|relay| relay.address.clone())
    }

    /// Cuts the node off from all others. Returns when its connections are closed.
    pub(crate) async fn isolate(&self, node: usize) {
        self.set(node, false);
        for ((from, to), relay) in &self.relays {
            if *from == node || *to == node {
                let _ = relay.passing.subscribe().wait_for(|passing| *passing == 0).await;
            }
        }
    }

    pub(crate) fn heal(&self, node: usize) {
        self.set(node, true);
    }

    fn set(&self, node: usize, open: bool) {
        for ((from, to), relay) in &self.relays {
            if *from == node || *to == node {
                relay.open.send_replace(open);
            }
        }
    }
}

impl Relay {
    async fn start(target: watch::Receiver<Option<SocketAddr>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (open, opened) = watch::channel(true);
        let passing = watch::Sender::new(0);
        let counted = passing.clone();
        tokio::spawn(async move {
            while let Ok((incoming, _)) = listener.accept().await {
                let Some(target) = *target.borrow() else { continue };
                let (opened, counted) = (opened.clone(), counted.clone());
                counted.send_modify(|passing| *passing += 1);
                tokio::spawn(async move {
                    pass(incoming, target, opened).await;
                    counted.send_modify(|passing| *passing -= 1);
                });
            }
        });
        Self { address, open, passing }
    }
}

async fn pass(mut incoming: TcpStream, target: SocketAddr, mut open: watch::Receiver<bool>) {
    if !*open.borrow_and_update() {
        return;
    }
    let Ok(mut outgoing) = TcpStream::connect(target).await else { return };
    let _ = incoming.set_nodelay(true);
    let _ = outgoing.set_nodelay(true);
    tokio::select! {
        _ = copy_bidirectional(&mut incoming, &mut outgoing) => {}
        _ = open.wait_for(|open| !open) => {}
    }
}

//! Identities of the other members from `Hello`, by member name. Kept until the process ends. Also knows which members
//! refuse this broker's credentials.

use std::collections::BTreeMap;
use std::time::Duration;
use std::time::Instant;

use mainstay_messaging::FeatureLevel;
use mainstay_record::NodeId;
use mainstay_replica::JoinStatus;
use mainstay_replica::KnownPeer;
use parking_lot::Mutex;

/// How long a refusal counts. The connection is tried again more often than that.
const REFUSAL_AGE: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub struct Directory {
    peers: Mutex<BTreeMap<String, KnownPeer>>,
    /// When a member last refused this broker's credentials.
    refusals: Mutex<BTreeMap<String, Instant>>,
}

impl Directory {
    /// Adds the name and the node id of this broker's own replica.
    pub(crate) fn add_own(&self, member: &str, node: NodeId) {
        self.update(
            member,
            KnownPeer { node, join_status: JoinStatus::default(), features: FeatureLevel::LATEST },
        );
    }

    /// Stores what a member said about itself. Returns whether it has changed.
    pub(crate) fn update(&self, member: &str, peer: KnownPeer) -> bool {
        let mut peers = self.peers.lock();
        let changed = peers.get(member) != Some(&peer);
        peers.insert(member.to_owned(), peer);
        changed
    }

    /// The name of the member that last identified itself as `node`.
    pub fn member(&self, node: NodeId) -> Option<String> {
        let peers = self.peers.lock();
        peers.iter().find(|(_, peer)| peer.node == node).map(|(member, _)| member.clone())
    }

    /// The node that last identified itself as `member`.
    pub(crate) fn node(&self, member: &str) -> Option<NodeId> {
        self.peers.lock().get(member).map(|peer| peer.node)
    }

    /// The highest feature level that `node` supports, or the first level while nothing is known of the node.
    pub(crate) fn features(&self, node: NodeId) -> FeatureLevel {
        let peers = self.peers.lock();
        peers.values().find(|peer| peer.node == node).map_or(FeatureLevel::FIRST, |peer| peer.features)
    }

    /// Notes that a member has refused this broker's credentials just now.
    pub(crate) fn credentials_refused(&self, member: &str) {
        self.refusals.lock().insert(member.to_owned(), Instant::now());
    }

    /// The members that refuse this broker's credentials.
    pub fn refusing(&self) -> Vec<String> {
        let mut refusals = self.refusals.lock();
        refusals.retain(|_, at| at.elapsed() < REFUSAL_AGE);
        refusals.keys().cloned().collect()
    }

    pub(crate) fn snapshot(&self) -> BTreeMap<String, KnownPeer> {
        self.peers.lock().clone()
    }
}

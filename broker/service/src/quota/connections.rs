//! The open connections of each user to this broker. A connection belongs to the user who signs its first request.

use foldhash::HashMap;
use mainstay_messaging::Metadata;
use mainstay_node::connection::ConnectionHandle;
use parking_lot::Mutex;

use crate::error::{Error, Reason, Result};

#[derive(Debug, Default)]
struct OfUser {
    /// Closed ones are removed before the list grows.
    connections: Vec<ConnectionHandle>,
    rejected: u64,
}

impl OfUser {
    fn open(&mut self) -> usize {
        self.connections.retain(ConnectionHandle::is_open);
        self.connections.len()
    }
}

/// Also has the users without a limit, because they may get one.
#[derive(Debug, Default)]
pub(super) struct Connections(Mutex<HashMap<String, OfUser>>);

impl Connections {
    pub(super) fn admit(&self, metadata: &Metadata, user: &str, connection: ConnectionHandle) -> Result<()> {
        let mut users = self.0.lock();
        if users.len() == users.capacity() {
            users.retain(|name, own| metadata.user(name).is_some() || own.open() > 0);
        }
        let own = users.entry(user.to_owned()).or_default();
        let limit = metadata.user(user).and_then(|user| user.quota.connections);
        let max = limit.map_or(usize::MAX, |limit| limit.get() as usize);
        if own.connections.len() >= max.min(own.connections.capacity()) && own.open() >= max {
            let text = format!("user '{user}' is at its quota of {max} connections to this broker");
            return Err(Error::new(Reason::OverQuota, text));
        }
        own.connections.push(connection);
        Ok(())
    }

    pub(super) fn count_rejection(&self, user: &str) {
        if let Some(own) = self.0.lock().get_mut(user) {
            own.rejected += 1;
        }
    }

    /// The open connections of a user, and the requests that were rejected on further ones.
    pub(super) fn counts(&self, user: &str) -> (u64, u64) {
        self.0.lock().get_mut(user).map_or((0, 0), |own| (own.open() as u64, own.rejected))
    }
}

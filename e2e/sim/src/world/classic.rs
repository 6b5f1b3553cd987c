//! The checks of classic clients: no member is forgotten, and every acknowledged message is consumed in the end.

use super::World;
use crate::client::{ClassicClient, Client};
use crate::time::{SECOND, Time};

/// Enough for the backlog of a whole run, with all retries, on the slowest network.
const TIMEOUT: Time = 180 * SECOND;

impl World {
    pub(super) async fn drain_classic_clients(&mut self) {
        self.change_classic_clients(|client| client.draining = true);
        let may_have_lost = |world: &Self| {
            world.oracle.has_forfeited_commits()
                || (world.plan.tail_may_be_truncated() && world.oracle.forced)
        };
        self.until(self.now + TIMEOUT, |world| may_have_lost(world) || world.unconsumed_classic().is_none())
            .await;
        let violation = self.classic_clients().find_map(|client| client.violation.clone());
        let unconsumed = self.unconsumed_classic().map(|id| format!("{id} is never consumed"));
        if let Some(what) = violation.or(unconsumed).filter(|_| !may_have_lost(self)) {
            self.oracle.violated("classic-consumers", what);
        }
        self.oracle.statistics.classic_retries +=
            self.classic_clients().map(|client| client.retries).sum::<u64>();
        self.change_classic_clients(|client| client.stopped = true);
        self.until(self.now + TIMEOUT, |world| world.classic_clients().all(ClassicClient::is_idle)).await;
    }

    fn unconsumed_classic(&self) -> Option<&String> {
        let mut acknowledged = self.classic_clients().flat_map(|client| &client.acknowledged);
        acknowledged.find(|id| !self.classic_clients().any(|client| client.consumed.contains(*id)))
    }

    fn classic_clients(&self) -> impl Iterator<Item = &ClassicClient> {
        self.clients.iter().filter_map(|client| match client {
            Client::Classic(client) => Some(&**client),
            _ => None,
        })
    }

    fn change_classic_clients(&mut self, change: fn(&mut ClassicClient)) {
        for client in &mut self.clients {
            if let Client::Classic(client) = client {
                change(client);
            }
        }
    }
}

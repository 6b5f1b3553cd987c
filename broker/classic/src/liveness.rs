//! Which consumers are alive, as far as this leader knows. None of this is in the log: a new leader gives every member
//! the full time for its next heartbeat.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use mainstay_messaging::GroupName;
use mainstay_messaging::classic::GroupChange;
use parking_lot::Mutex;
use tracing::info;

use crate::exchange::{ConnectionEnds, TIMEOUT};
use crate::{ClassicApi, members};

/// RocketMQ's limit, which is four heartbeats.
pub(crate) const MEMBER_TIMEOUT: Duration = Duration::from_secs(120);
/// A connection that has missed a heartbeat may have ended with its broker.
pub(crate) const CONNECTION_TIMEOUT: Duration = Duration::from_secs(40);
const INTERVAL: Duration = Duration::from_secs(10);

pub(crate) type MemberId = (GroupName, String);

/// The last heartbeats of each member.
#[derive(Debug, Default)]
pub(crate) struct Heartbeats(Mutex<HashMap<MemberId, LastHeard>>);

#[derive(Debug)]
struct LastHeard {
    at: Instant,
    /// A client has a connection to each broker group.
    connections: HashMap<ConnectionEnds, Instant>,
}

impl LastHeard {
    fn new(at: Instant) -> Self {
        Self { at, connections: HashMap::new() }
    }
}

impl Heartbeats {
    pub(crate) fn note(&self, member: MemberId, ends: ConnectionEnds) {
        let (mut known, now) = (self.0.lock(), Instant::now());
        let heard = known.entry(member).or_insert_with(|| LastHeard::new(now));
        heard.at = now;
        heard.connections.retain(|_, at| now < *at + CONNECTION_TIMEOUT);
        heard.connections.insert(ends, now);
    }

    /// Forgets a closed connection. Returns whether the member has another one.
    pub(crate) fn remains_after(&self, member: &MemberId, closed: ConnectionEnds) -> bool {
        self.0.lock().get_mut(member).is_some_and(|heard| {
            heard.connections.remove(&closed);
            !heard.connections.is_empty()
        })
    }

    /// The members that have been silent for too long. Forgets all clients that are not among `members`.
    fn expired(&self, members: impl Iterator<Item = MemberId>, now: Instant) -> Vec<MemberId> {
        let mut known = self.0.lock();
        let mut before = std::mem::take(&mut *known);
        known.extend(members.map(|id| before.remove_entry(&id).unwrap_or((id, LastHeard::new(now)))));
        known.iter().filter(|(_, heard)| heard.at + MEMBER_TIMEOUT <= now).map(|(id, _)| id.clone()).collect()
    }
}

pub(crate) async fn run_periodic_work(api: ClassicApi) {
    let api = &api;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let now = Instant::now();
        api.service.members.forget_gone_receivers(now);
        api.id_owners.forget_silent();
        let groups = api.service.members.all().await.unwrap_or_default();
        let members = groups
            .iter()
            .flat_map(|(name, group)| group.members.keys().map(|client| (name.clone(), client.clone())));
        for (group, client) in api.heartbeats.expired(members, now) {
            info!(%group, client, "removing a classic consumer without heartbeats");
            if members::change_group(api, &group, GroupChange::Leave { client }, Instant::now() + TIMEOUT)
                .await
                .is_err()
            {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_expires_after_a_full_timeout_under_one_leader() {
        let (heartbeats, start) = (Heartbeats::default(), Instant::now());
        let id = (GroupName::new("g").unwrap(), "client".to_owned());
        let expired = |seconds| {
            heartbeats.expired([id.clone()].into_iter(), start + Duration::from_secs(seconds)).len()
        };
        assert_eq!([0, 119, 120].map(expired), [0, 0, 1]);
        // A follower has no members to watch.
        heartbeats.expired(std::iter::empty(), start);
        assert_eq!([500, 619, 620].map(expired), [0, 0, 1]);
    }
}

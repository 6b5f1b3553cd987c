//! Finds the leader of a broker group, and the channel to each broker of the cluster.
//!
//! Forwarded client calls use the internal port as well: it serves the client API, too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use mainstay_proto::control::Role;
use mainstay_proto::control::StatusRequest;
use mainstay_record::GroupId;
use parking_lot::Mutex;

use super::AddressWatch;
use super::ClusterAddresses;
use super::channel::BrokerChannels;
use super::channel::PeerChannel;
use super::channel::PeerCredentials;
use super::clients;
use crate::config::Config;
use crate::host;
use crate::host::GroupHandle;

/// Timeout of a status call to one member.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

/// How long to wait for the other members after one reported that it leads. Another may lead in a newer epoch.
const GRACE: Duration = Duration::from_millis(50);

/// Returns the greatest answer. After the first one, the others have only [`GRACE`] left to arrive.
async fn newest<T: Ord>(mut requests: FuturesUnordered<impl Future<Output = Option<T>>>) -> Option<T> {
    let (mut newest, mut until) = (None, None);
    loop {
        let next = match until {
            Some(until) => tokio::time::timeout_at(until, requests.next()).await.ok().flatten(),
            None => requests.next().await,
        };
        let Some(answer) = next else { return newest };
        if answer.is_some() {
            until.get_or_insert_with(|| tokio::time::Instant::now() + GRACE);
        }
        newest = newest.max(answer);
    }
}

/// The brokers of the cluster, at their current addresses. Clones share their connections.
#[derive(Debug, Clone)]
pub struct Cluster {
    inner: Arc<SharedCluster>,
}

#[derive(Debug)]
struct SharedCluster {
    config: Arc<Config>,
    addresses: AddressWatch,
    credentials: PeerCredentials,
    /// By member name, with the address that they lead to.
    channels: Mutex<BTreeMap<String, (String, BrokerChannels)>>,
    own: GroupHandle,
    leaders: LeaderCache,
}

/// The last leader that was found for each group, by member name.
#[derive(Debug, Clone, Default)]
struct LeaderCache(Arc<Mutex<BTreeMap<GroupId, String>>>);

impl LeaderCache {
    fn get(&self, group: GroupId) -> Option<String> {
        self.0.lock().get(&group).cloned()
    }

    fn set(&self, group: GroupId, member: String) {
        self.0.lock().insert(group, member);
    }

    fn forget(&self, group: GroupId, member: &str) {
        let mut leaders = self.0.lock();
        if leaders.get(&group).is_some_and(|leader| leader == member) {
            leaders.remove(&group);
        }
    }
}

/// The channels to the leader of a group, for one call. Report its answer with [`Self::answered`].
///
/// Without an answer, the next call looks for the leader again: a broker that hangs keeps its connections open.
#[derive(Debug)]
pub struct LeaderConnection {
    channels: BrokerChannels,
    group: GroupId,
    member: String,
    leaders: LeaderCache,
    answered: bool,
}

impl LeaderConnection {
    pub fn channel(&self) -> PeerChannel {
        self.channels.calls.clone()
    }

    /// The channel for answers that contain messages, which a consumer may read slowly.
    pub fn messages(&self) -> PeerChannel {
        self.channels.messages.clone()
    }

    pub fn answered(mut self) {
        self.answered = true;
    }
}

impl Drop for LeaderConnection {
    fn drop(&mut self) {
        if !self.answered {
            self.leaders.forget(self.group, &self.member);
        }
    }
}

impl Cluster {
    pub fn new(config: Arc<Config>, addresses: AddressWatch, own: GroupHandle) -> Self {
        let credentials = PeerCredentials::of(&config);
        let (channels, leaders) = (Mutex::default(), LeaderCache::default());
        Self { inner: Arc::new(SharedCluster { config, addresses, credentials, channels, own, leaders }) }
    }

    /// The current addresses of all brokers.
    pub fn addresses(&self) -> Arc<ClusterAddresses> {
        self.inner.addresses.borrow().clone()
    }

    /// Waits until this broker's group takes no new messages, or the broker has stopped.
    pub async fn until_leaving(&self) {
        let _ = self
            .inner
            .addresses
            .clone()
            .wait_for(|addresses| addresses.is_leaving(self.inner.config.group))
            .await;
    }

    /// The channel to a member, by its name.
    pub fn member(&self, name: &str) -> Option<PeerChannel> {
        self.channels(name).map(|channels| channels.calls)
    }

    /// The channels to the current address of a member.
    fn channels(&self, name: &str) -> Option<BrokerChannels> {
        let addresses = self.addresses();
        let address = addresses.of_member(name)?;
        let mut channels = self.inner.channels.lock();
        if let Some((_, known)) = channels.get(name).filter(|(known, _)| known == address) {
            return Some(known.clone());
        }
        // Every address was checked, so this cannot fail.
        let new = BrokerChannels::new(address, &self.inner.credentials).ok()?;
        channels.retain(|name, _| addresses.of_member(name).is_some());
        channels.insert(name.to_owned(), (address.to_owned(), new.clone()));
        Some(new)
    }

    /// The leader of `group`, for one call. `None` while no leader is known, or if this broker leads: check
    /// [`GroupHandle::view`] first.
    pub async fn leader(&self, group: GroupId) -> Option<LeaderConnection> {
        let own = self.inner.own.view();
        // The leader does not send anything to a learner that waits or was removed.
        let name = if group == self.inner.config.group && own.role != host::Role::Learner {
            own.leader?.member?
        } else {
            self.find_leader(group).await?
        };
        if name == self.inner.config.member {
            return None;
        }
        let Some(channels) = self.channels(&name) else {
            // It has left the group.
            self.inner.leaders.forget(group, &name);
            return None;
        };
        Some(LeaderConnection {
            channels,
            group,
            member: name,
            leaders: self.inner.leaders.clone(),
            answered: false,
        })
    }

    /// Asks all members of the group, unless a leader was found before.
    async fn find_leader(&self, group: GroupId) -> Option<String> {
        if let Some(known) = self.inner.leaders.get(group) {
            return Some(known);
        }
        let addresses = self.addresses();
        let members = &addresses.group(group)?.members;
        let requests = members.iter().filter_map(|member| {
            let channel = self.member(&member.name)?;
            Some(async move {
                let mut client = clients::control(channel);
                let answer = tokio::time::timeout(STATUS_TIMEOUT, client.status(StatusRequest {})).await;
                let status = answer.ok()?.ok()?.into_inner();
                let epoch = status.epoch.unwrap_or_default();
                (status.role() == Role::Leader)
                    .then(|| ((epoch.number, epoch.candidate), member.name.clone()))
            })
        });
        let found = newest(requests.collect()).await?.1;
        self.inner.leaders.set(group, found.clone());
        Some(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_cached_leader_is_dropped_after_a_call_without_an_answer() {
        let (leaders, group) = (LeaderCache::default(), GroupId(1));
        let channels = BrokerChannels::new("127.0.0.1:1", &PeerCredentials::default()).unwrap();
        let connection = || LeaderConnection {
            channels: channels.clone(),
            group,
            member: "a".to_owned(),
            leaders: leaders.clone(),
            answered: false,
        };
        leaders.set(group, "a".to_owned());
        connection().answered();
        assert_eq!(leaders.get(group).as_deref(), Some("a"));
        drop(connection());
        assert_eq!(leaders.get(group), None);
        leaders.set(group, "b".to_owned());
        drop(connection());
        assert_eq!(leaders.get(group).as_deref(), Some("b"), "a leader found since then stays");
    }

    #[tokio::test]
    async fn the_newest_leader_wins_and_a_silent_member_delays_nothing() {
        let member = |answer: Option<Option<u32>>| async move {
            match answer {
                Some(answer) => answer,
                None => std::future::pending().await,
            }
        };
        let answers = [None, Some(Some(3)), Some(None), Some(Some(4)), Some(Some(2))];
        assert_eq!(newest(answers.map(member).into_iter().collect()).await, Some(4));
    }
}

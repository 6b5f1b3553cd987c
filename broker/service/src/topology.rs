//! The broker groups as clients see them: their names, their addresses, and whether this one takes new messages.

use std::borrow::Cow;
use std::sync::Arc;

use mainstay_messaging::{MAX_QUEUES, QueueId, Topic};
use mainstay_node::config::{BrokerGroup, Config};
use mainstay_node::connection::Network;
use mainstay_node::peers::Cluster;
use mainstay_record::GroupId;

use crate::error::{Error, Reason, Result};

#[derive(Debug, Clone)]
pub struct Topology {
    config: Arc<Config>,
    cluster: Cluster,
}

impl Topology {
    pub(crate) const fn new(config: Arc<Config>, cluster: Cluster) -> Self {
        Self { config, cluster }
    }

    /// The address of this broker group, for the messages that it stores.
    pub fn store_host(&self) -> String {
        let addresses = self.cluster.addresses();
        addresses.group(self.config.group).map(|group| group.address.clone()).unwrap_or_default()
    }

    /// The broker name of this broker group.
    pub fn own_broker_name(&self) -> String {
        broker_name(&self.config, self.config.group)
    }

    /// The number of queues that take new messages of the topic in this broker group.
    pub fn own_queues(&self, topic: &Topic) -> u32 {
        topic.queues_in(self.config.group, self.config.initial_groups())
    }

    /// Like [`Self::own_queues`], with the retired queues that consumers still read.
    pub(crate) fn own_readable_queues(&self, topic: &Topic) -> u32 {
        topic.readable_queues_in(self.config.group, self.config.initial_groups())
    }

    /// The queue of this broker group that takes a message which was meant for queue `id`.
    pub fn writable_queue(&self, topic: &Topic, id: QueueId) -> QueueId {
        topic.writable_queue(id, self.config.group, self.config.initial_groups())
    }

    /// The queue that a request names in `field`, if the topic has that queue in `group`. An updated topic may have had
    /// any queue, and clients keep their route for a while.
    pub fn queue(&self, topic: &Topic, group: GroupId, field: &str, id: i64) -> Result<QueueId> {
        let queues = topic.queues_in(group, self.config.initial_groups());
        let end = if topic.history.is_some() { MAX_QUEUES } else { queues };
        u32::try_from(id).ok().filter(|id| *id < end).map(QueueId).ok_or_else(|| {
            let text = format!("{field} is {id}, topic '{}' has {queues} queues on this broker", topic.name);
            Error::new(Reason::InvalidArgument, text)
        })
    }

    pub fn groups(&self) -> impl Iterator<Item = GroupId> + use<> {
        (0..self.cluster.addresses().groups.len() as u32).map(GroupId)
    }

    pub fn has_group(&self, group: GroupId) -> bool {
        self.cluster.addresses().group(group).is_some()
    }

    /// Whether this broker group takes no new messages.
    pub fn is_leaving(&self) -> bool {
        self.can_leave() && self.cluster.addresses().is_leaving(self.config.group)
    }

    /// Completes when this broker group takes no new messages. The groups that the cluster was created with never
    /// leave.
    pub(crate) async fn until_leaving(&self) {
        if self.can_leave() { self.cluster.until_leaving().await } else { std::future::pending().await }
    }

    fn can_leave(&self) -> bool {
        self.config.group.0 >= self.config.initial_groups()
    }
}

/// The groups with the addresses that a client in this network can reach.
///
/// # Errors
/// When a group has no such address. Clients then keep their last route, while a route without the group would hide
/// its messages.
pub fn seen_from(network: Network, groups: &[BrokerGroup]) -> Result<Cow<'_, [BrokerGroup]>> {
    let external = |group: &BrokerGroup| match &group.external_address {
        Some(address) => Ok(BrokerGroup { address: address.clone(), ..group.clone() }),
        None => {
            let problem = format!("broker group {} has no external address yet", group.id);
            Err(Error::new(Reason::Internal, problem))
        }
    };
    match network {
        Network::Local => Ok(Cow::Borrowed(groups)),
        Network::External => groups.iter().map(external).collect(),
    }
}

/// The broker name of a broker group in routes.
pub fn broker_name(config: &Config, group: GroupId) -> String {
    format!("{}-{}", config.cluster, group.0)
}

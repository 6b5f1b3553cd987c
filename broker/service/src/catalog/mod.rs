//! Looks up topics and consumer groups by their full names, and creates them on first use if the configuration allows
//! it.
//!
//! A lookup uses the metadata that this broker has applied. It reports an entry as missing only after it has asked the
//! leader of the metadata group.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstay_messaging::{
    Command, ConsumerGroup, CreateGroup, CreateTopic, DeliveryOrder, FeatureLevel, GroupName, GroupSettings,
    Metadata, QueueCount, RetryPolicy, Revision, StartPosition, Topic, TopicKind, TopicName, UserName,
};
use mainstay_node::config::{Config, DeliveryStart};
use mainstay_node::peers::clients;
use mainstay_proto::control::{WatchMetadataRequest, WatchMetadataResponse};
use mainstay_record::GroupId;
use mainstay_replica::WatchVerdict;

use self::definitions::Definitions;
use crate::error::{Error, Reason, Result};
use crate::leader::{Call, Forwarding, LeaderRouter, RetryRule};
use crate::store::Store;

pub(crate) mod broker_groups;
pub(crate) mod definitions;
pub(crate) mod sync;
pub(crate) mod updates;
pub mod wire;

/// Interval for checking whether newer metadata has been applied here.
const APPLIED_POLL_INTERVAL: Duration = Duration::from_millis(3);
/// Longest time that another broker waits for newer metadata.
const MAX_WATCH: Duration = Duration::from_secs(30);

#[derive(Debug, Clone)]
pub struct Catalog {
    config: Arc<Config>,
    store: Store,
    router: LeaderRouter,
    definitions: Definitions,
}

/// A topic or a consumer group.
trait CatalogEntry: Clone {
    type Name;
    const MISSING: Reason;
    const KIND: &'static str;

    fn name(text: &str) -> Result<Self::Name>;
    fn find<'a>(metadata: &'a Metadata, name: &str) -> Option<&'a Self>;
}

impl CatalogEntry for Topic {
    type Name = TopicName;
    const MISSING: Reason = Reason::TopicNotFound;
    const KIND: &'static str = "topic";

    fn name(text: &str) -> Result<TopicName> {
        wire::topic_name(text)
    }

    fn find<'a>(metadata: &'a Metadata, name: &str) -> Option<&'a Self> {
        metadata.topic(name)
    }
}

impl CatalogEntry for ConsumerGroup {
    type Name = GroupName;
    const MISSING: Reason = Reason::GroupNotFound;
    const KIND: &'static str = "consumer group";

    fn name(text: &str) -> Result<GroupName> {
        wire::group_name(text)
    }

    fn find<'a>(metadata: &'a Metadata, name: &str) -> Option<&'a Self> {
        metadata.group(name)
    }
}

impl Catalog {
    pub(crate) const fn new(
        config: Arc<Config>,
        store: Store,
        router: LeaderRouter,
        definitions: Definitions,
    ) -> Self {
        Self { config, store, router, definitions }
    }

    /// Topics, consumer groups and users, as last applied on this broker.
    pub fn metadata(&self) -> Arc<Metadata> {
        self.store.replica.metadata()
    }

    /// The topic with this name. A missing one is created for normal messages, if the configuration allows it.
    pub async fn topic(&self, name: &str, user: Option<&str>, deadline: Instant) -> Result<Topic> {
        let new = |name: &TopicName| {
            self.new_by_use(name, TopicKind::Normal).filter(|_| !name.as_str().starts_with('%'))
        };
        self.topic_for(user, name, new, deadline).await
    }

    /// The type and the queues of a topic that a client creates by using it, if the configuration allows that.
    pub fn new_by_use(&self, name: &TopicName, kind: TopicKind) -> Option<(TopicKind, u32)> {
        // The topics of a consumer group and the trace topic have settings of their own.
        let may_create = self.config.topics.auto_create && !name.is_derived() && !name.is_trace();
        may_create.then_some((kind, self.config.topics.queues))
    }

    /// The topic with this name. A missing one is not created.
    pub async fn existing_topic(&self, name: &str, deadline: Instant) -> Result<Topic> {
        self.entry(name, deadline, |_| None).await
    }

    /// The topic with this name. If it is missing, `new` may give the type and the queues to create it with. It then
    /// counts against the quota of `user`, unless it belongs to a consumer group or is the trace topic.
    pub async fn topic_for(
        &self,
        user: Option<&str>,
        name: &str,
        new: impl Fn(&TopicName) -> Option<(TopicKind, u32)>,
        deadline: Instant,
    ) -> Result<Topic> {
        let create = |name: TopicName| {
            let (kind, queues) = new(&name)?;
            let owner = owner(user).filter(|_| !name.is_derived() && !name.is_trace());
            let create = CreateTopic::new(name, kind, QueueCount::new(queues).ok()?);
            Some(Command::CreateTopic(CreateTopic { owner, ..create }))
        };
        self.entry(name, deadline, create).await
    }

    /// Checks that the topic exists, without creating it.
    pub async fn require_topic(&self, name: &str, deadline: Instant) -> Result<()> {
        if self.metadata().topic(name).is_some() || self.exists::<Topic>(name, deadline).await? {
            return Ok(());
        }
        Err(missing::<Topic>(name))
    }

    /// The consumer group for receiving from `topic`, which decides the order of a new one.
    pub async fn group(
        &self,
        name: &str,
        topic: &Topic,
        user: Option<&str>,
        deadline: Instant,
    ) -> Result<ConsumerGroup> {
        self.group_for(user, name, order_for(topic), deadline).await
    }

    /// The consumer group with this name. A missing one is created if the configuration allows it, and counts against
    /// the quota of `user`.
    pub async fn group_for(
        &self,
        user: Option<&str>,
        name: &str,
        order: DeliveryOrder,
        deadline: Instant,
    ) -> Result<ConsumerGroup> {
        self.entry(name, deadline, |name| create_group_command(&self.config, &name, order, user)).await
    }

    /// The consumer group with this name. A missing one is not created.
    pub async fn existing_group(&self, name: &str, deadline: Instant) -> Result<ConsumerGroup> {
        self.entry(name, deadline, |_| None).await
    }

    /// The consumer group with this name. It is created if it does not exist, whatever the configuration says.
    pub async fn ensure_group(&self, create: CreateGroup, deadline: Instant) -> Result<ConsumerGroup> {
        let name = create.name.clone();
        self.ensure(name.as_str(), Command::CreateGroup(create), deadline).await
    }

    /// As [`Self::ensure_group`], for topics.
    pub async fn ensure_topic(&self, create: CreateTopic, deadline: Instant) -> Result<Topic> {
        let name = create.name.clone();
        self.ensure(name.as_str(), Command::CreateTopic(create), deadline).await
    }

    /// Does not ask first whether the entry exists, because an import would fetch all metadata for each of its entries.
    async fn ensure<E: CatalogEntry>(&self, name: &str, create: Command, deadline: Instant) -> Result<E> {
        if self.find_applied::<E>(name).is_none() {
            Box::pin(self.definitions.create_from_any_broker(create, deadline)).await?;
        }
        Box::pin(self.wait_until_applied(name, deadline)).await
    }

    /// Validates a topic name, whether or not the topic exists. Allocates nothing for an existing topic.
    pub fn topic_name(&self, name: &str) -> Result<TopicName> {
        self.metadata().topic(name).map_or_else(|| wire::topic_name(name), |topic| Ok(topic.name.clone()))
    }

    /// As [`Self::topic_name`], for consumer groups.
    pub fn group_name(&self, name: &str) -> Result<GroupName> {
        self.metadata().group(name).map_or_else(|| wire::group_name(name), |group| Ok(group.name.clone()))
    }

    /// Fails if the consumers of the group may not each read all messages.
    pub fn require_broadcasting(&self, name: &GroupName) -> Result<()> {
        if self.metadata().group(name.as_str()).is_some_and(|group| group.settings.rejects_broadcasting) {
            let text =
                format!("consumer group '{name}' does not allow broadcasting (consumeBroadcastEnable)");
            return Err(Error::new(Reason::Forbidden, text));
        }
        Ok(())
    }

    /// How messages of `topics` are delivered to `group`, or would be if it were created by receiving from them.
    pub fn delivery_policy(
        &self,
        group: &str,
        mut topics: impl Iterator<Item: AsRef<str>>,
    ) -> DeliveryPolicy {
        let metadata = self.metadata();
        if let Some(ConsumerGroup { order, max_attempts, retry, .. }) = metadata.group(group) {
            return DeliveryPolicy { order: *order, max_attempts: *max_attempts, retry: retry.clone() };
        }
        let is_fifo = topics.any(|topic| {
            metadata.topic(topic.as_ref()).is_some_and(|topic| order_for(topic) == DeliveryOrder::Fifo)
        });
        DeliveryPolicy {
            order: if is_fifo { DeliveryOrder::Fifo } else { DeliveryOrder::Concurrent },
            max_attempts: self.config.consumer_groups.max_attempts,
            retry: RetryPolicy::default(),
        }
    }

    /// Waits for metadata newer than the caller's, and returns it. Returns only the version when the wait is over.
    pub async fn watch(&self, request: WatchMetadataRequest) -> Result<WatchMetadataResponse> {
        let until = Instant::now() + Duration::from_millis(request.wait_ms).min(MAX_WATCH);
        loop {
            let (view, metadata) = (self.store.replica.view(), self.metadata());
            match WatchVerdict::of(&view, &metadata, Revision(request.after_version)) {
                WatchVerdict::NotLeader => break,
                WatchVerdict::Newer
                    if request.feature_level < FeatureLevel::CHANGES.0 && metadata.needs_changes() =>
                {
                    let text =
                        "the metadata has settings that the caller's version does not support: upgrade it";
                    return Err(Error::new(Reason::FailedPrecondition, text));
                }
                WatchVerdict::Newer => return Ok(wire::metadata_to_wire(&metadata)),
                WatchVerdict::Unchanged if Instant::now() >= until => {
                    return Ok(WatchMetadataResponse { version: metadata.version.0, ..Default::default() });
                }
                WatchVerdict::Unchanged => tokio::time::sleep(APPLIED_POLL_INTERVAL).await,
            }
        }
        Err(Error::new(Reason::NotLeader, format!("{} does not lead the metadata group", self.config.member)))
    }

    /// Finds an entry or creates it. `command` returns `None` if the entry must not be created on first use.
    async fn entry<E: CatalogEntry>(
        &self,
        text: &str,
        deadline: Instant,
        command: impl FnOnce(E::Name) -> Option<Command>,
    ) -> Result<E> {
        if let Some(found) = self.find_applied(text) {
            return Ok(found);
        }
        let name = E::name(text)?;
        if !Box::pin(self.exists::<E>(text, deadline)).await? {
            let command = command(name).ok_or_else(|| missing::<E>(text))?;
            Box::pin(self.definitions.create_from_any_broker(command, deadline)).await?;
        }
        Box::pin(self.wait_until_applied(text, deadline)).await
    }

    fn find_applied<E: CatalogEntry>(&self, name: &str) -> Option<E> {
        E::find(&self.metadata(), name).cloned()
    }

    /// Waits until an existing entry is applied on this broker.
    async fn wait_until_applied<E: CatalogEntry>(&self, name: &str, deadline: Instant) -> Result<E> {
        loop {
            if let Some(found) = self.find_applied(name) {
                return Ok(found);
            }
            if Instant::now() >= deadline {
                let text = format!("{} '{name}' exists, but this broker has not applied it in time", E::KIND);
                return Err(Error::new(Reason::Timeout, text));
            }
            tokio::time::sleep(APPLIED_POLL_INTERVAL).await;
        }
    }

    /// Asks the leader of the metadata group.
    async fn exists<E: CatalogEntry>(&self, name: &str, deadline: Instant) -> Result<bool> {
        let local =
            || async { self.store.require_serving().map(|()| self.find_applied::<E>(name).is_some()) };
        let remote = |leader| async move {
            let applied = self.metadata();
            let request = WatchMetadataRequest {
                after_version: applied.version.0,
                wait_ms: 0,
                feature_level: FeatureLevel::LATEST.0,
            };
            let newest = clients::admin(leader).watch_metadata(request).await?.into_inner();
            Ok(match E::MISSING {
                _ if newest.version <= applied.version.0 => E::find(&applied, name).is_some(),
                Reason::TopicNotFound => newest.topics.iter().any(|topic| topic.name == name),
                _ => newest.groups.iter().any(|group| group.name == name),
            })
        };
        let call = Call {
            target: GroupId::METADATA,
            hops: 0,
            deadline,
            retry: RetryRule::ReadOnly,
            forwarding: Forwarding::Plain,
        };
        self.router.run(call, local, remote).await.map_err(|_| {
            Error::new(
                Reason::Timeout,
                format!("could not find out in time whether {} '{name}' exists", E::KIND),
            )
        })
    }
}

/// The command that creates a consumer group on first use, if the configuration allows it.
fn create_group_command(
    config: &Config,
    name: &GroupName,
    order: DeliveryOrder,
    user: Option<&str>,
) -> Option<Command> {
    let start = match config.consumer_groups.start {
        DeliveryStart::Earliest => StartPosition::Earliest,
        DeliveryStart::Latest => StartPosition::Latest,
    };
    let max_attempts = config.consumer_groups.max_attempts;
    config.consumer_groups.auto_create.then(|| {
        let (name, retry) = (name.clone(), RetryPolicy::default());
        Command::AutoCreateGroup(CreateGroup {
            name,
            start,
            order,
            max_attempts,
            retry,
            settings: GroupSettings::default(),
            owner: owner(user),
        })
    })
}

fn owner(user: Option<&str>) -> Option<UserName> {
    UserName::new(user?).ok()
}

/// Delivery order of a consumer group that is created by receiving from this topic.
const fn order_for(topic: &Topic) -> DeliveryOrder {
    match topic.kind {
        TopicKind::Fifo => DeliveryOrder::Fifo,
        _ => DeliveryOrder::Concurrent,
    }
}

/// How messages are delivered to a consumer group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeliveryPolicy {
    pub order: DeliveryOrder,
    pub max_attempts: u32,
    pub retry: RetryPolicy,
}

fn missing<E: CatalogEntry>(name: &str) -> Error {
    Error::new(E::MISSING, format!("{} '{name}' does not exist", E::KIND))
}

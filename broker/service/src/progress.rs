//! How far the queues of this broker group have come, and how far consumer groups have read them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use mainstay_messaging::classic::{ClassicGroup, MessageModel, TopicQueue};
use mainstay_messaging::{ConsumerGroup, GroupName, QueueOffset, Refusal, State, TopicName};
use mainstay_proto::control::{
    ConsumerQueueStatus, DescribeConsumerGroupResponse, DescribeTopicResponse, QueueStatus,
};

use crate::catalog::wire;
use crate::error::{Error, Reason, Result};
use crate::store::{Store, queues_of};
use crate::topology::Topology;

#[derive(Debug)]
pub struct ProgressReports {
    store: Store,
    topology: Topology,
}

/// An offset in a queue: its end, or that of a consumer group.
#[derive(Debug)]
pub struct QueuePosition {
    pub queue: TopicQueue,
    /// The offsets that the queue has.
    pub range: Range<QueueOffset>,
    pub offset: QueueOffset,
    /// When the message before `offset` was stored, in milliseconds since 1970, or 0.
    pub last_stored_at: u64,
    /// Messages that were delivered and not acknowledged. Consumers that pull do not tell.
    pub in_flight: u64,
}

/// When messages of a queue were stored, in milliseconds since 1970. `None` if there is no such message.
#[derive(Debug)]
pub struct QueueTimes {
    pub queue: TopicQueue,
    pub oldest: Option<u64>,
    pub newest: Option<u64>,
    /// The last message that the consumer group has consumed.
    pub consumed: Option<u64>,
    /// The first message that it has not consumed.
    pub unconsumed: Option<u64>,
}

impl QueuePosition {
    fn at(state: &State, (queue, range): (TopicQueue, Range<QueueOffset>), offset: QueueOffset) -> Self {
        Self { last_stored_at: time_before(state, &queue, offset), queue, range, offset, in_flight: 0 }
    }
}

impl ProgressReports {
    pub(crate) const fn new(store: Store, topology: Topology) -> Self {
        Self { store, topology }
    }

    pub async fn describe_topic(&self, name: TopicName) -> Result<DescribeTopicResponse> {
        let (group, missing) = (self.store.group().0, Refusal::UnknownTopic(name.to_string()));
        let topology = self.topology.clone();
        let described = self.store.inspect(move |state| {
            let topic = state.topic(name.as_str())?;
            let (writable, readable) = (topology.own_queues(topic), topology.own_readable_queues(topic));
            let status = |(queue, range): (TopicQueue, Range<QueueOffset>)| QueueStatus {
                group,
                queue: queue.id.0,
                min_offset: range.start.0,
                max_offset: range.end.0,
                retired: queue.id.0 >= writable,
                drained: queue.id.0 >= readable,
            };
            Some(DescribeTopicResponse {
                topic: Some(wire::topic_to_wire(topic)),
                queues: queues_of(state, &name).map(status).collect(),
            })
        });
        Ok(described.await?.ok_or(missing)?)
    }

    pub async fn describe_group(&self, name: GroupName) -> Result<DescribeConsumerGroupResponse> {
        let (broker_group, missing) = (self.store.group().0, Refusal::UnknownGroup(name.to_string()));
        let unused_ms = u64::try_from(self.unused_for(name.clone()).await?.as_millis()).unwrap_or(u64::MAX);
        let described = self.store.inspect(move |state| {
            let (group, mut queues) = (wire::group_to_wire(state.group(name.as_str())?), Vec::new());
            for topic in state.subscribed_topics(name.as_str()) {
                for queue in state.progress(name.as_str(), topic.as_str()).unwrap_or_default() {
                    queues.push(ConsumerQueueStatus {
                        topic: topic.to_string(),
                        group: broker_group,
                        queue: queue.queue.0,
                        next_offset: queue.next.0,
                        max_offset: queue.end.0,
                        in_flight: queue.in_flight,
                        lag: queue.lag,
                        min_offset: state
                            .queue_range(topic.as_str(), queue.queue)
                            .map_or(0, |range| range.start.0),
                    });
                }
            }
            Some(DescribeConsumerGroupResponse { group: Some(group), queues, unused_ms })
        });
        Ok(described.await?.ok_or(missing)?)
    }

    /// The end of each queue of the topic.
    pub async fn ends(&self, topic: TopicName) -> Result<Vec<QueuePosition>> {
        self.store
            .read(move |state| {
                let at_end = |(queue, range): (_, Range<_>)| {
                    QueuePosition::at(state, (queue, range.clone()), range.end)
                };
                queues_of(state, &topic).map(at_end).collect()
            })
            .await
    }

    /// The group's committed offset in each queue of `topics`, by default of those that it reads.
    pub async fn committed(
        &self,
        group: GroupName,
        topics: Option<BTreeSet<TopicName>>,
    ) -> Result<Vec<QueuePosition>> {
        self.store
            .read(move |state| {
                let topics = topics.unwrap_or_else(|| topics_read_by(state, &group));
                topics.iter().flat_map(|topic| commits(state, &group, topic)).collect()
            })
            .await
    }

    /// The committed offsets of all consumer groups, by group and topic. Fails if they are more than `most`.
    pub async fn all_committed(
        &self,
        most: usize,
    ) -> Result<BTreeMap<GroupName, BTreeMap<TopicName, Vec<QueuePosition>>>> {
        let found = self.store.read(move |state| {
            let (mut groups, mut room) = (BTreeMap::<_, BTreeMap<_, _>>::new(), most);
            for subscriber in state.subscribers() {
                let positions: Vec<_> = commits(state, subscriber.group, subscriber.topic).collect();
                room = room.checked_sub(positions.len())?;
                groups
                    .entry(subscriber.group.clone())
                    .or_default()
                    .insert(subscriber.topic.clone(), positions);
            }
            Some(groups)
        });
        found.await?.ok_or_else(|| {
            let why =
                format!("the consumer groups have more than {most} offsets: ask for one group at a time");
            Error::new(Reason::FailedPrecondition, why)
        })
    }

    pub async fn times(&self, group: GroupName, topic: TopicName) -> Result<Vec<QueueTimes>> {
        self.store
            .read(move |state| {
                let times = |QueuePosition { queue, range, offset, .. }| {
                    let at = |offset: Option<u64>| Some(state.queued_at(&queue, QueueOffset(offset?))?.0);
                    QueueTimes {
                        oldest: at(Some(range.start.0)),
                        newest: at(range.end.0.checked_sub(1)),
                        consumed: at(offset.0.checked_sub(1)),
                        unconsumed: at(Some(offset.0)),
                        queue,
                    }
                };
                commits(state, &group, &topic).map(times).collect()
            })
            .await
    }

    pub async fn groups_of_topic(&self, topic: String) -> Result<Vec<GroupName>> {
        let metadata = self.store.replica.metadata();
        self.store
            .read(move |state| {
                let subscribes = |group: &Arc<ClassicGroup>| group.selectors(&topic).next().is_some();
                let reads = |name: &GroupName| {
                    state.has_read(name.as_str(), &topic)
                        || state.classic_groups().get(name).is_some_and(subscribes)
                };
                metadata.groups.iter().map(|group| group.name.clone()).filter(reads).collect()
            })
            .await
    }

    pub async fn topics_of_group(&self, group: GroupName) -> Result<BTreeSet<TopicName>> {
        self.store.read(move |state| topics_read_by(state, &group)).await
    }

    /// How long no consumer has used the consumer group, as far as this leader knows.
    pub async fn unused_for(&self, group: GroupName) -> Result<Duration> {
        Ok(self.store.replica.unused_for(group).await?)
    }

    /// The consumer groups that were created by their first use. Empty unless this broker leads the metadata group.
    pub async fn auto_created_groups(&self) -> Vec<ConsumerGroup> {
        if !self.store.replica.view().leads_metadata() {
            return Vec::new();
        }
        self.store.inspect(|state| state.auto_created_groups().cloned().collect()).await.unwrap_or_default()
    }

    /// One of `topics` that the consumer group has not consumed in this broker group.
    pub async fn unconsumed_topic(
        &self,
        group: GroupName,
        topics: BTreeSet<String>,
    ) -> Result<Option<String>> {
        self.store
            .inspect(move |state| {
                topics.into_iter().find(|topic| state.unconsumed_by(group.as_str(), topic).is_some())
            })
            .await
    }

    /// Names some messages that keep this broker group from leaving, as far as its own consumer groups tell.
    pub async fn backlog(&self) -> Result<Option<String>> {
        let backlog = self.store.inspect(local_backlog).await?;
        self.require_leaving_leader().map(|()| backlog)
    }

    /// Only the serving leader of a group that takes no new messages can tell that nothing is left.
    pub fn require_leaving_leader(&self) -> Result<()> {
        let view = self.store.replica.view();
        if !view.is_leader() || !view.serving {
            return Err(Error::new(Reason::NotLeader, "this broker is not the serving leader"));
        }
        if !self.topology.is_leaving() {
            return Err(Error::new(Reason::FailedPrecondition, "this broker group still takes new messages"));
        }
        Ok(())
    }
}

/// The group's committed offset in each queue of the topic, or the start of the queue.
fn commits(state: &State, group: &GroupName, topic: &TopicName) -> impl Iterator<Item = QueuePosition> {
    let progress = state.progress(group.as_str(), topic.as_str()).unwrap_or_default();
    queues_of(state, topic).map(move |(queue, range)| {
        let offset = state.committed_offset(group.as_str(), &queue).unwrap_or(range.start);
        let in_flight = progress.get(queue.id.0 as usize).map_or(0, |progress| progress.in_flight);
        QueuePosition { in_flight, ..QueuePosition::at(state, (queue, range), offset) }
    })
}

/// The topics in which the group has offsets, or will have them soon.
fn topics_read_by(state: &State, group: &GroupName) -> BTreeSet<TopicName> {
    let members = state.classic_groups().get(group).into_iter().flat_map(|known| known.members.values());
    let subscribed = members
        .filter(|member| member.model == MessageModel::Clustering)
        .flat_map(|member| member.subscriptions.keys().cloned());
    subscribed.chain(state.subscribed_topics(group.as_str())).collect()
}

/// When the message before `offset` was stored, or 0.
fn time_before(state: &State, queue: &TopicQueue, offset: QueueOffset) -> u64 {
    offset
        .0
        .checked_sub(1)
        .and_then(|before| state.queued_at(queue, QueueOffset(before)))
        .map_or(0, |at| at.0)
}

fn local_backlog(state: &State) -> Option<String> {
    if state.delayed_count() > 0 {
        return Some("delayed messages are not due yet".to_owned());
    }
    if state.half_count() > 0 {
        return Some("transactions are open".to_owned());
    }
    state.unconsumed_topic().map(|topic| format!("topic '{topic}' has messages that were not consumed"))
}

//! The changes that the administrator makes to topics and consumer groups while messages flow.
//!
//! Each round ends without restrictions. Well after the faults, a round also marks the definitions as final, so that
//! every broker group knows when its consumers can drain.

use mainstay_messaging::classic::TopicQueue;
use mainstay_messaging::{
    Command, DeliveryOrder, Metadata, PurgeTopic, QueueCount, QueueId, QueueOffset, RetryPolicy, Skip,
    TopicKind, TopicPermission, UpdateGroup, UpdateTopic,
};

use super::groups::{DEAD_LETTER_READERS, Group, PAINTERS, READERS};
use super::{ClientContext, group, topic, topic_name};
use crate::time::{SECOND, Time};

/// After this time, no request from the phase with faults is under way.
const LATE_REQUESTS: Time = 10 * SECOND;

/// Whether no restriction will follow.
pub(crate) fn are_final(metadata: &Metadata) -> bool {
    metadata.group(DEAD_LETTER_READERS.name).is_some_and(|group| group.settings.rejects_broadcasting)
}

/// The changes of one round, in their order.
pub(super) fn round(groups: &[Group], context: &mut ClientContext<'_>) -> Vec<Command> {
    let count = if context.now < context.plan.chaos { 4 } else { 0 };
    let mut commands: Vec<Command> = (0..count).filter_map(|_| draw(groups, context)).collect();
    commands.extend((0..context.plan.topics.len()).map(|number| {
        let open = UpdateTopic::of(topic(&topic_name(number)));
        Command::UpdateTopic(UpdateTopic { permission: Some(TopicPermission::ReadWrite), ..open })
    }));
    let resume = |one: &Group| UpdateGroup { is_paused: Some(false), ..UpdateGroup::of(group(one.name)) };
    commands.extend(groups.iter().map(resume).map(Command::UpdateGroup));
    if context.now >= context.plan.chaos + LATE_REQUESTS {
        let mark = UpdateGroup { rejects_broadcasting: Some(true), ..resume(&DEAD_LETTER_READERS) };
        commands.push(Command::UpdateGroup(mark));
    }
    commands
}

/// The checker needs the attempts of a consumer group, and the order of one that gets message groups, to stay the same.
fn draw(groups: &[Group], context: &mut ClientContext<'_>) -> Option<Command> {
    let (plan, rng) = (context.plan, &mut *context.rng);
    let number = rng.index(plan.topics.len());
    let mut of_topic = UpdateTopic::of(topic(&topic_name(number)));
    let mut of_group = UpdateGroup::of(group(rng.pick(groups).name));
    match rng.below(20) {
        0..=7 => of_topic.queues = QueueCount::new(rng.between(plan.groups.into(), 8) as u32).ok(),
        8 => of_topic.kind = Some(TopicKind::Mixed),
        9 => of_topic.permission = Some(rng.pick(&[TopicPermission::ReadOnly, TopicPermission::WriteOnly])),
        10 => of_topic.max_bytes = Some(rng.pick(&[None, Some(1), Some(50_000)])),
        // Another broker group may need its own retention time to get space.
        11 if plan.groups == 1 => {
            of_topic.max_age_ms = Some(plan.retention.max_age_ms.filter(|_| rng.chance(800)))
        }
        12 => of_group.is_paused = Some(true),
        13 => of_group.retry = Some(RetryPolicy::Customized(vec![rng.between(0, 1000)])),
        14 | 15 => {
            let order = Some(rng.pick(&[DeliveryOrder::Fifo, DeliveryOrder::Concurrent]));
            of_group = UpdateGroup { order, ..UpdateGroup::of(group(READERS)) };
        }
        16 if rng.chance(300) && plan.topics[number] != TopicKind::Delay => {
            return Some(Command::PurgeTopic(PurgeTopic { name: of_topic.name }));
        }
        17..=19 => {
            // The broker counts this back from the newest message.
            let offset = QueueOffset(rng.below(2));
            let queue = TopicQueue { topic: of_topic.name, id: QueueId(0) };
            return Some(Command::Skip(Skip { group: group(PAINTERS), queue, offset }));
        }
        _ => return None,
    }
    let concerns_topic = of_topic != UpdateTopic::of(of_topic.name.clone());
    Some(if concerns_topic { Command::UpdateTopic(of_topic) } else { Command::UpdateGroup(of_group) })
}

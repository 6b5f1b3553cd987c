//! A classic client: it sends messages, and consumes its share of the queues by offset. It joins and leaves its
//! consumer group at random, sends failed messages back, and reads the dead letters as well.

use std::collections::{BTreeSet, VecDeque};

use mainstay_messaging::classic::{ClassicFields, GroupChange, Member, MessageModel, Retry, TopicQueue};
use mainstay_messaging::{
    Command, CreateGroup, CreateTopic, DeliveryOrder, Outcome, Publish, QueueCount, QueueId, RetryPolicy,
    StartPosition, TopicKind, TopicName,
};

use super::{ClientContext, ClientEffect, ClientInput, Connection, PAUSE, group, message, topic};
use crate::time::{SECOND, time_of_day};
use crate::wire::{Call, PullResult, Reply};

const TOPIC: &str = "classic";
const GROUP: &str = "pullers";
const QUEUES: u32 = 2;
const RETRY: Retry = Retry { delay_level: 1, max_reconsume_times: 2 };

#[derive(Debug, Default)]
pub(crate) struct ClassicClient {
    number: usize,
    /// The client gets another id each time it leaves.
    incarnation: u32,
    is_member: bool,
    connection: Connection,
    /// Each call is repeated until it is answered.
    calls: VecDeque<Call>,
    turn: usize,
    /// Neither sends nor leaves any more.
    pub(crate) draining: bool,
    pub(crate) stopped: bool,
    pub(crate) acknowledged: BTreeSet<String>,
    /// Processed, or read from the dead-letter queue.
    pub(crate) consumed: BTreeSet<String>,
    pub(crate) retries: u64,
    pub(crate) violation: Option<String>,
}

fn queues() -> Vec<TopicQueue> {
    let derived =
        [TopicName::retry_topic_of, TopicName::dead_letter_queue_of].map(|name| (name(&group(GROUP)), 0));
    (0..QUEUES)
        .map(|id| (topic(TOPIC), id))
        .chain(derived)
        .map(|(topic, id)| TopicQueue { topic, id: QueueId(id) })
        .collect()
}

impl ClassicClient {
    pub(crate) fn new(number: usize) -> Self {
        Self { number, ..Self::default() }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.connection.pending.is_none()
    }

    fn id(&self) -> String {
        format!("{}#{}", self.number, self.incarnation)
    }

    pub(super) fn take(&mut self, input: ClientInput, context: &mut ClientContext<'_>) {
        if matches!(input, ClientInput::Wake) && !self.stopped {
            if self.calls.is_empty() {
                self.plan_turn(context);
            }
            return self.connection.call(self.calls[0].clone(), 0, context);
        }
        let Some(reply) = self.connection.answer(input, context) else { return };
        let mut after = PAUSE;
        if let Some(reply @ (Reply::Done(_) | Reply::Pulled(_))) = reply
            && let Some(call) = self.calls.pop_front()
        {
            self.answered(call, reply, context);
            after = match (self.calls.is_empty(), self.is_member) {
                (false, _) => 0,
                (true, true) => PAUSE,
                (true, false) => SECOND,
            };
        }
        context.effects.push(ClientEffect::Wake { after });
    }

    fn plan_turn(&mut self, context: &mut ClientContext<'_>) {
        self.turn += 1;
        if !self.is_member {
            return self.join(context.plan.groups);
        }
        if !self.draining && context.rng.chance(30) {
            self.change(GroupChange::Leave { client: self.id() });
            (self.is_member, self.incarnation) = (false, self.incarnation + 1);
            return;
        }
        if !self.draining && context.rng.chance(200) {
            let message = message::create(
                format!("classic-{}-{}", self.number, self.turn),
                0,
                TopicKind::Normal,
                1,
                context,
            )
            .publish;
            // The flag says how often consumers fail.
            let classic =
                Some(ClassicFields { flag: context.rng.pick(&[0, 0, 0, 1, 2, 9]), reconsume_times: 0 });
            let queue = QueueId(context.rng.below(QUEUES.into()) as u32);
            self.propose(Command::Publish(Publish { topic: topic(TOPIC), queue, classic, ..message }));
        }
        let queues = queues();
        self.calls.push_back(Call::Pull(group(GROUP), queues[self.turn % queues.len()].clone()));
    }

    /// Creates what is missing, and joins. Every broker group gets the same share of the queues.
    fn join(&mut self, groups: u32) {
        self.propose(Command::CreateGroup(CreateGroup {
            name: group(GROUP),
            start: StartPosition::Earliest,
            order: DeliveryOrder::Concurrent,
            max_attempts: 17,
            retry: RetryPolicy::default(),
            owner: None,
            settings: Default::default(),
        }));
        for (name, queues) in [(topic(TOPIC), QUEUES), (TopicName::retry_topic_of(&group(GROUP)), 1)] {
            let queues = QueueCount::new(queues * groups).unwrap_or_else(|error| panic!("{error}"));
            self.propose(Command::CreateTopic(CreateTopic::new(name, TopicKind::Mixed, queues)));
        }
        let member =
            Member { model: MessageModel::Clustering, subscriptions: [].into(), description: String::new() };
        self.change(GroupChange::Join { client: self.id(), member });
        self.is_member = true;
    }

    fn answered(&mut self, call: Call, reply: Reply, context: &ClientContext<'_>) {
        match (call, reply) {
            (Call::Command(Command::Publish(message)), Reply::Done(Outcome::ClassicPublished { .. })) => {
                self.acknowledged.insert(message.message_id);
            }
            (Call::Pull(_, queue), Reply::Pulled(Some(pulled))) if pulled.members.contains(&self.id()) => {
                self.consume(queue, pulled, context)
            }
            (call, reply @ (Reply::Pulled(_) | Reply::Done(Outcome::Refused(_)))) => {
                self.violation = Some(format!("member {} is forgotten: {call:?} gets {reply:?}", self.id()));
                self.calls.clear();
                self.is_member = false;
            }
            _ => {}
        }
    }

    fn consume(&mut self, queue: TopicQueue, pulled: PullResult, context: &ClientContext<'_>) {
        // A delayed join may have brought an earlier id back. A real leader lets it expire.
        let (own, prefix) = (self.id(), format!("{}#", self.number));
        for client in pulled.members.iter().filter(|id| id.starts_with(&prefix) && **id != own) {
            self.change(GroupChange::Leave { client: client.clone() });
        }
        let is_assigned =
            queues().iter().zip(pulled.members.iter().cycle()).any(|share| share == (&queue, &own));
        if !is_assigned || pulled.messages.is_empty() {
            return;
        }
        for message in pulled.messages {
            let ClassicFields { flag, reconsume_times } = message.classic.unwrap_or_default();
            let is_dead = queue.topic.dead_letter_group().is_some();
            if is_dead != (reconsume_times > RETRY.max_reconsume_times) {
                self.violation =
                    Some(format!("{} is in {queue:?} after {reconsume_times} failures", message.message_id));
            }
            if is_dead || reconsume_times >= flag.unsigned_abs() {
                self.consumed.insert(message.message_id);
            } else {
                self.retries += 1;
                let copy =
                    RETRY.copy(message, &group(GROUP), &RetryPolicy::default(), time_of_day(context.now));
                self.propose(Command::Publish(copy));
            }
        }
        self.change(GroupChange::Commit { queue, offset: pulled.next });
    }

    fn change(&mut self, change: GroupChange) {
        self.propose(change.of(&group(GROUP)));
    }

    fn propose(&mut self, command: Command) {
        self.calls.push_back(Call::Command(command));
    }
}

//! Receives with filter results of the leader. Matching messages are delivered, others settled, and messages without a
//! result stay.
//!
//! As a check, tag filters are evaluated in this way as well. They must have the same result as without.

use mainstay_messaging::{
    Candidate, Command, CreateGroup, CreateTopic, DeleteTopic, DeliveryOrder, FeatureLevel, Filter,
    FilterResults, MAX_TAGS, MessageKind, Outcome, Publish, QueueCount, QueueId, QueueOffset, QueueSelection,
    RaiseFeatures, ReceiptHandle, Receive, ResetGroup, ResetTo, StartPosition, TopicKind,
};
use mainstay_record::{LogIndex, RecordId};
use proptest::prelude::*;
use proptest::sample::Index;

use crate::log::{
    GROUP, INVISIBLE, Log, TOPIC, create_group, create_topic, defined_group, group, message, receive, tags,
    topic,
};

/// Evaluates up to `limit` messages.
fn evaluated(log: &Log, receive: &Receive, limit: usize, matches: impl Fn(&Candidate) -> bool) -> Filter {
    let candidates = log.state.candidates(receive, log.now, limit);
    let results = candidates.messages.iter().map(|seen| (seen.queue, seen.offset, matches(seen)));
    Filter::Evaluated(FilterResults::new(candidates.topic, results))
}

fn even(seen: &Candidate) -> bool {
    seen.offset.0.is_multiple_of(2)
}

fn next(log: &Log, queue: usize) -> u64 {
    log.state.progress(GROUP, TOPIC).unwrap()[queue].next.0
}

#[test]
fn a_receive_stops_at_the_first_message_without_a_result() {
    let mut log = Log::with_queues(2);
    log.publish_to([0, 0, 0, 1, 0, 0]);
    let filter = evaluated(&log, &receive(10), 4, even);
    assert_eq!(log.take(Receive { filter: filter.clone(), ..receive(10) }), [(0, 0, 1), (0, 2, 1)]);
    assert_eq!((next(&log, 0), next(&log, 1)), (4, 0));
    assert_eq!(log.take(Receive { filter, ..receive(10) }), [], "the others have no result");
    assert_eq!((next(&log, 0), next(&log, 1)), (4, 0));
    let filter = evaluated(&log, &receive(10), 4, even);
    assert_eq!(log.take(Receive { filter, ..receive(10) }), [(1, 0, 1), (0, 4, 1)]);
    log.assert_replays(0, 1);
}

#[test]
fn messages_that_do_not_match_are_settled() {
    let mut log = Log::with_queues(1);
    log.publish_to([0; 5]);
    let filter = evaluated(&log, &receive(1), 3, |_| false);
    assert_eq!(log.take(Receive { filter, ..receive(1) }), []);
    assert_eq!(next(&log, 0), 3);
    assert_eq!(log.take(receive(10)), [(0, 3, 1), (0, 4, 1)]);
}

#[test]
fn expired_messages_are_evaluated_again() {
    let mut log = Log::with_queues(1);
    log.publish_to([0; 4]);
    let deliveries = log.receive(receive(10));
    for (delivery, invisible) in deliveries.iter().zip([10, 20, 30, 40]) {
        log.change(delivery.handle, invisible).unwrap();
    }
    log.wait(30);
    let filter = evaluated(&log, &receive(10), 10, even);
    log.wait(10);
    assert_eq!(log.take(Receive { filter, ..receive(10) }), [(0, 0, 2), (0, 2, 2)]);
    assert_eq!(log.ack(deliveries[1].handle), Ok(()), "it was settled");
    assert_eq!(log.take(receive(10)), [(0, 3, 2)]);
}

#[test]
fn a_topic_accepts_more_tags_than_its_table_holds() {
    let mut log = Log::with_queues(1);
    log.apply(Command::RaiseFeatures(RaiseFeatures { to: FeatureLevel::LATEST }));
    for number in 0..MAX_TAGS as u32 {
        // The first three records of this batch are those above.
        let record = RecordId { index: LogIndex(1), slot: 3 + number };
        let tag = number.to_string();
        // Without an id, so that they are not dropped as duplicates.
        let publish = Publish { message_id: String::new(), ..message(0, Some(&tag)) };
        log.state.apply(record, log.now, &Command::Publish(publish));
    }
    log.apply(create_group("late", StartPosition::Latest));
    let [red, green, blue] = ["red", "green", "blue"].map(|tag| log.publish(0, Some(tag)));
    assert_eq!([red, green, blue], [0, 1, 2].map(|number| MAX_TAGS as u64 + number));

    let by_tag = Receive { group: group("late"), filter: tags(&["green"]), ..receive(9) };
    assert_eq!(log.take(by_tag.clone()), [], "only the messages contain their tags");
    assert!(log.state.has_unlisted_tags(TOPIC), "the leader has to read them");
    let filter = evaluated(&log, &by_tag, 9, |seen| seen.offset.0 == green);
    assert_eq!(log.take(Receive { filter, ..by_tag }), [(0, green, 1)]);
}

#[test]
fn results_are_ignored_after_a_topic_is_recreated() {
    let mut log = Log::with_queues(1);
    log.publish_to([0; 2]);
    let filter = evaluated(&log, &receive(10), 10, |_| false);
    log.apply(Command::DeleteTopic(DeleteTopic { name: topic(TOPIC) }));
    log.apply(create_topic(1));
    log.publish_to([0; 2]);
    assert_eq!(log.take(Receive { filter, ..receive(10) }), []);
    assert_eq!(log.take(receive(10)), [(0, 0, 1), (0, 1, 1)]);
}

#[test]
fn a_reset_during_the_evaluation_loses_no_messages() {
    let mut log = Log::with_queues(1);
    log.publish_to([0; 4]);
    log.receive(receive(2));
    let filter = evaluated(&log, &receive(10), 10, even);
    let to = ResetTo::Earliest;
    log.apply(Command::ResetGroup(ResetGroup { group: group(GROUP), topic: topic(TOPIC), to }));
    assert_eq!(log.take(Receive { filter, ..receive(10) }), []);
    assert_eq!(log.take(receive(10)).len(), 4);
}

#[test]
fn there_may_be_no_candidates() {
    let mut log = Log::with_queues(2);
    let count = |log: &Log, receive: &Receive| log.state.candidates(receive, log.now, 10).messages.len();
    assert_eq!(count(&log, &receive(1)), 0);
    log.publish(1, None);
    assert_eq!(count(&log, &receive(1)), 1);
    let only = |queue| QueueSelection::Only(vec![QueueId(queue)]);
    assert_eq!(count(&log, &Receive { queues: only(0), ..receive(1) }), 0);
    assert_eq!(count(&log, &Receive { queues: only(7), ..receive(1) }), 0);
    assert_eq!(count(&log, &Receive { group: group("nobody"), ..receive(1) }), 0);
    assert_eq!(count(&log, &Receive { topic: topic("nothing"), ..receive(1) }), 0);
    assert_eq!(log.state.candidates(&receive(1), log.now, 0).messages.len(), 0);
    log.receive(receive(1));
    assert_eq!(count(&log, &receive(1)), 0);
    log.wait(INVISIBLE);
    let seen = log.state.candidates(&receive(1), log.now, 10).messages;
    let record = log.state.locate(TOPIC, QueueId(1), QueueOffset(0));
    assert_eq!(seen, [Candidate { queue: QueueId(1), offset: QueueOffset(0), record }]);
    assert!(record.is_some());
}

#[test]
fn a_message_group_waits_for_its_first_message_without_a_result() {
    let mut log = Twins::new(&Setup::Fifo).evaluated;
    for (number, group) in ["g", "g", "h", "g"].into_iter().enumerate() {
        log.apply(Command::Publish(grouped(0, group, "a", number as u32)));
    }
    let only = |offsets: &'static [u64]| {
        let results = offsets.iter().map(|at| (QueueId(0), QueueOffset(*at), true));
        Filter::Evaluated(FilterResults::new(log.state.topic(TOPIC).unwrap().revision, results))
    };
    let (first, rest, again) = (only(&[0]), only(&[1, 2, 3]), only(&[1]));
    let taken = log.receive(Receive { filter: first, ..receive(10) });
    assert_eq!(taken.len(), 1);
    assert_eq!(
        log.take(Receive { filter: rest, ..receive(10) }),
        [(0, 2, 1)],
        "the group's first is in flight"
    );
    log.wait(INVISIBLE);
    assert_eq!(log.take(Receive { filter: again, ..receive(10) }), [], "its first message has no result");
    assert_eq!(log.take(receive(10)), [(0, 0, 2), (0, 1, 1), (0, 3, 1), (0, 2, 2)]);
    log.assert_replays(0, 1);
}

const QUEUES: usize = 3;
const TAGS: [&str; 3] = ["a", "b", "c"];
const MESSAGE_GROUPS: [&str; 3] = ["g", "h", "i"];

/// How the messages are delivered.
#[derive(Debug, Clone)]
enum Setup {
    Concurrent,
    Fifo,
    Priority,
}

#[derive(Debug, Clone)]
enum Step {
    Publish(usize, usize, usize),
    Receive(Vec<usize>, u32, u64),
    Ack(Index),
    Change(Index, u64),
    Wait(u64),
    Reset(ResetTo),
}

fn wanted() -> impl Strategy<Value = Vec<usize>> {
    prop::sample::subsequence((0..TAGS.len()).collect::<Vec<_>>(), 0..=TAGS.len())
}

fn step() -> impl Strategy<Value = Step> {
    let to = prop::sample::select(vec![ResetTo::Earliest, ResetTo::Latest]);
    prop_oneof![
        40 => (0..QUEUES, 0..TAGS.len(), 0..MESSAGE_GROUPS.len())
            .prop_map(|(queue, tag, group)| Step::Publish(queue, tag, group)),
        30 => (wanted(), 0..5u32, 0..20u64)
            .prop_map(|(wanted, max, invisible)| Step::Receive(wanted, max, invisible)),
        15 => any::<Index>().prop_map(Step::Ack),
        10 => (any::<Index>(), 0..20u64).prop_map(|(handle, invisible)| Step::Change(handle, invisible)),
        20 => (1..12u64).prop_map(Step::Wait),
        1 => to.prop_map(Step::Reset),
    ]
}

/// A FIFO message with this tag.
fn grouped(queue: usize, message_group: &str, tag: &str, number: u32) -> Publish {
    Publish {
        kind: MessageKind::Fifo { message_group: message_group.to_owned() },
        message_id: format!("{message_group}-{number}"),
        ..message(queue as u32, Some(tag))
    }
}

/// Two logs with the same messages. In one the state filters by tag, in the other it gets filter results.
struct Twins {
    setup: Setup,
    by_tag: Log,
    evaluated: Log,
    /// Tag and message group of each message, by queue.
    messages: Vec<Vec<(usize, usize)>>,
}

impl Twins {
    fn new(setup: &Setup) -> Self {
        let log = || {
            let mut log = Log::empty(0, 1);
            let kind = match setup {
                Setup::Concurrent => TopicKind::Normal,
                Setup::Fifo => TopicKind::Fifo,
                Setup::Priority => TopicKind::Priority,
            };
            let queues = QueueCount::new(QUEUES as u32).unwrap();
            log.apply(Command::CreateTopic(CreateTopic::new(topic(TOPIC), kind, queues)));
            let order = match setup {
                Setup::Fifo => DeliveryOrder::Fifo,
                Setup::Concurrent | Setup::Priority => DeliveryOrder::Concurrent,
            };
            log.apply(Command::CreateGroup(CreateGroup { order, max_attempts: 4, ..defined_group(GROUP) }));
            log
        };
        Self { setup: setup.clone(), by_tag: log(), evaluated: log(), messages: vec![Vec::new(); QUEUES] }
    }

    fn both(&mut self, command: &Command) -> Result<(), TestCaseError> {
        let outcome = self.by_tag.apply(command.clone());
        prop_assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
        prop_assert_eq!(&self.evaluated.apply(command.clone()), &outcome);
        Ok(())
    }

    fn publish(&mut self, queue: usize, tag: usize, group: usize) -> Result<(), TestCaseError> {
        let number = self.messages.iter().map(Vec::len).sum::<usize>();
        let fifo = grouped(queue, MESSAGE_GROUPS[group], TAGS[tag], number as u32);
        let publish = match self.setup {
            Setup::Fifo => fifo,
            Setup::Concurrent => Publish { kind: MessageKind::Normal, ..fifo },
            Setup::Priority => Publish { kind: MessageKind::Priority { priority: queue as u32 }, ..fifo },
        };
        self.messages[queue].push((tag, group));
        self.both(&Command::Publish(publish))
    }

    fn matches<'a>(&'a self, wanted: &'a [usize]) -> impl Fn(&Candidate) -> bool + 'a {
        |seen| wanted.contains(&self.messages[seen.queue.0 as usize][seen.offset.0 as usize].0)
    }

    fn step(&mut self, step: Step, handles: &mut Vec<ReceiptHandle>) -> Result<(), TestCaseError> {
        match step {
            Step::Publish(queue, tag, group) => self.publish(queue, tag, group)?,
            Step::Receive(wanted, max, invisible_ms) => {
                let plain = Receive { invisible_ms, ..receive(max) };
                let names: Vec<_> = wanted.iter().map(|tag| TAGS[*tag]).collect();
                let filter = evaluated(&self.evaluated, &plain, usize::MAX, self.matches(&wanted));
                let by_tag = Command::Receive(Receive { filter: tags(&names), ..plain.clone() });
                let outcome = self.by_tag.apply(by_tag);
                let by_results = Command::Receive(Receive { filter, ..plain });
                prop_assert_eq!(&self.evaluated.apply(by_results), &outcome);
                let Outcome::Received { deliveries, .. } = outcome else { panic!("{outcome:?}") };
                handles.extend(deliveries.iter().map(|delivery| delivery.handle));
            }
            Step::Ack(_) | Step::Change(..) if handles.is_empty() => {}
            Step::Ack(index) => {
                let handle = handles[index.index(handles.len())];
                prop_assert_eq!(self.by_tag.ack(handle), self.evaluated.ack(handle));
            }
            Step::Change(index, invisible_ms) => {
                let handle = handles[index.index(handles.len())];
                let changed = self.by_tag.change(handle, invisible_ms);
                prop_assert_eq!(&changed, &self.evaluated.change(handle, invisible_ms));
                handles.extend(changed);
            }
            Step::Wait(millis) => {
                self.by_tag.wait(millis);
                self.evaluated.wait(millis);
            }
            Step::Reset(to) => {
                self.both(&Command::ResetGroup(ResetGroup { group: group(GROUP), topic: topic(TOPIC), to }))?;
            }
        }
        prop_assert_eq!(&self.by_tag.state, &self.evaluated.state);
        Ok(())
    }

    /// Receives and acknowledges all messages, while evaluating only `limit` of them at a time.
    fn drain_evaluated(&mut self, wanted: &[usize], limit: usize) -> Vec<(u32, u64)> {
        let mut found = Vec::new();
        for _ in 0..2000 {
            let receive = receive(2);
            if self.evaluated.state.candidates(&receive, self.evaluated.now, 1).messages.is_empty() {
                assert!(!self.evaluated.is_ready(&Filter::All), "a poll would wait forever");
                return found;
            }
            let filter = evaluated(&self.evaluated, &receive, limit, self.matches(wanted));
            for delivery in self.evaluated.receive(Receive { filter, ..receive }) {
                found.push((delivery.queue.0, delivery.offset.0));
                self.evaluated.ack(delivery.handle).unwrap();
            }
        }
        panic!("it never ends");
    }

    fn drain_by_tag(&mut self, wanted: &[usize]) -> Vec<(u32, u64)> {
        let names: Vec<_> = wanted.iter().map(|tag| TAGS[*tag]).collect();
        let mut found = Vec::new();
        loop {
            let deliveries = self.by_tag.receive(Receive { filter: tags(&names), ..receive(2) });
            if deliveries.is_empty() {
                return found;
            }
            for delivery in deliveries {
                found.push((delivery.queue.0, delivery.offset.0));
                self.by_tag.ack(delivery.handle).unwrap();
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn evaluated_filters_have_the_same_result_as_tag_filters(
        setup in prop::sample::select(vec![Setup::Concurrent, Setup::Fifo, Setup::Fifo, Setup::Priority]),
        steps in prop::collection::vec(step(), 1..80),
        wanted in wanted(),
        limit in 1..6usize,
    ) {
        let mut twins = Twins::new(&setup);
        let mut handles = Vec::new();
        for step in steps {
            twins.step(step, &mut handles)?;
        }
        twins.by_tag.wait(INVISIBLE);
        twins.evaluated.wait(INVISIBLE);
        let mut expected = twins.drain_by_tag(&wanted);
        let mut found = twins.drain_evaluated(&wanted, limit);
        if matches!(setup, Setup::Fifo) {
            let message_group = |(queue, at): &(u32, u64)| (*queue, twins.messages[*queue as usize][*at as usize].1);
            for (n, one) in found.iter().enumerate() {
                let overtaken =
                    found[n..].iter().any(|other| message_group(other) == message_group(one) && other < one);
                prop_assert!(!overtaken, "{one:?} before an earlier one of its message group");
            }
        }
        expected.sort_unstable();
        found.sort_unstable();
        prop_assert_eq!(found, expected);
        twins.evaluated.assert_replays(0, 1);
    }
}

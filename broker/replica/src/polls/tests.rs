use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use mainstay_messaging::{Filter, QueueId, QueueSelection};
use tokio::sync::oneshot;

use super::subscription::{SKIP_AT_ONCE, SKIP_PAUSE_MS};
use super::*;
use crate::error::ReceiveError;

type PollReceiver = oneshot::Receiver<Result<Vec<mainstay_messaging::Delivery>, ReceiveError>>;

fn poll(queues: QueueSelection, deadline: Instant) -> (Poll, PollReceiver) {
    let (reply, answer) = oneshot::channel();
    let receive = Receive {
        group: GroupName::new("readers").unwrap(),
        topic: TopicName::new("letters").unwrap(),
        queues,
        max: 1,
        filter: Filter::All,
        invisible_ms: 1000,
        attempt_id: None,
        by: String::new(),
    };
    (Poll { receive, property_filter: None, deadline, reply }, answer)
}

fn only(queue: u32) -> QueueSelection {
    QueueSelection::Only(vec![QueueId(queue)])
}

/// Gives the same answer for every receive, and counts the questions.
struct FixedBacklog {
    available: Available,
    due: Option<Timestamp>,
    asked: Cell<usize>,
}

impl FixedBacklog {
    fn new(available: Available) -> Self {
        Self { available, due: None, asked: Cell::new(0) }
    }
}

impl Backlog for FixedBacklog {
    fn available(&self, _: &Receive, most: usize) -> Available {
        self.asked.set(self.asked.get() + 1);
        match self.available {
            Available::Messages(messages) => Available::Messages(messages.min(most)),
            other => other,
        }
    }

    fn repeats(&self, receive: &Receive) -> bool {
        receive.attempt_id.as_deref() == Some("again")
    }

    fn next_due(&self, _: &TopicName, _: &GroupName) -> Option<Timestamp> {
        self.due
    }
}

fn take_with(polls: &mut Polls, messages: usize) -> Vec<WaitingPoll> {
    polls.take_ready(Timestamp(0), &FixedBacklog::new(Available::Messages(messages)))
}

fn take(polls: &mut Polls) -> Vec<WaitingPoll> {
    take_with(polls, 1)
}

fn arrivals(waiting: &[WaitingPoll]) -> Vec<u64> {
    waiting.iter().map(|waiting| waiting.arrival).collect()
}

#[test]
fn polls_are_served_in_order_and_only_while_there_are_messages() {
    let (mut polls, end) = (Polls::default(), Instant::now() + Duration::from_secs(9));
    let mut answers = Vec::new();
    for queues in [only(0), only(0), only(1), QueueSelection::All] {
        let (poll, answer) = poll(queues, end);
        polls.add(poll);
        answers.push(answer);
    }
    let first = take(&mut polls);
    assert_eq!(arrivals(&first), [1, 3]);
    assert!(take(&mut polls).is_empty(), "no subscription was woken");
    for waiting in first {
        polls.receive_done(&waiting.poll.receive);
    }
    let second = take(&mut polls);
    assert_eq!(arrivals(&second), [2]);
    polls.receive_done(&second[0].poll.receive);
    assert_eq!(arrivals(&take(&mut polls)), [4]);
    assert_eq!(polls.len(), 0);
}

#[test]
fn there_are_as_many_receives_in_flight_as_messages_for_them() {
    let (mut polls, end) = (Polls::default(), Instant::now() + Duration::from_secs(9));
    let mut answers = Vec::new();
    for _ in 0..3000 {
        let (mut poll, answer) = poll(QueueSelection::All, end);
        poll.receive.max = 2;
        polls.add(poll);
        answers.push(answer);
    }
    let backlog = FixedBacklog::new(Available::Messages(9));
    let first = polls.take_ready(Timestamp(0), &backlog);
    assert_eq!(arrivals(&first), [1, 2, 3, 4, 5], "the last one may get a single message");
    assert_eq!(backlog.asked.get(), 1, "equivalent polls are examined together");
    polls.receive_done(&first[0].poll.receive);
    assert!(take_with(&mut polls, 7).is_empty(), "the receives in flight may take all that is left");
    polls.receive_done(&first[1].poll.receive);
    assert_eq!(arrivals(&take_with(&mut polls, 8)), [6], "a receive took less than it asked for");
}

#[test]
fn a_repeated_attempt_does_not_wait_for_others() {
    let (mut polls, end) = (Polls::default(), Instant::now() + Duration::from_secs(9));
    let (one, _one) = poll(QueueSelection::All, end);
    polls.add(one);
    assert_eq!(arrivals(&take(&mut polls)), [1]);
    let (mut two, _two) = poll(QueueSelection::All, end);
    two.receive.attempt_id = Some("again".to_owned());
    polls.add(two);
    assert_eq!(arrivals(&take(&mut polls)), [2]);
}

#[test]
fn an_exclusive_poll_is_not_overtaken_for_ever() {
    let (mut polls, end) = (Polls::default(), Instant::now() + Duration::from_secs(9));
    let (one, _one) = poll(QueueSelection::All, end);
    let (mut two, _two) = poll(QueueSelection::All, end);
    let expression = mainstay_messaging::sql::SqlExpression::parse("a = 1").unwrap();
    two.property_filter = Some(PropertyFilter::new(Arc::new(expression), 1));
    let (three, _three) = poll(QueueSelection::All, end);
    for poll in [one, two, three] {
        polls.add(poll);
    }
    let first = take_with(&mut polls, 9);
    assert_eq!(arrivals(&first), [1]);
    polls.receive_done(&first[0].poll.receive);
    let second = take_with(&mut polls, 9);
    assert_eq!(arrivals(&second), [2]);
    polls.receive_done(&second[0].poll.receive);
    assert_eq!(arrivals(&take_with(&mut polls, 9)), [3]);
}

#[test]
fn a_poll_that_got_nothing_keeps_its_place() {
    let (mut polls, end) = (Polls::default(), Instant::now() + Duration::from_secs(9));
    let (one, _one) = poll(QueueSelection::All, end);
    let (two, _two) = poll(QueueSelection::All, end);
    polls.add(one);
    polls.add(two);
    let first = take(&mut polls).pop().unwrap();
    polls.receive_done(&first.poll.receive);
    polls.requeue(first);
    assert_eq!(take(&mut polls)[0].arrival, 1);
}

#[test]
fn polls_of_disconnected_clients_are_skipped() {
    let (mut polls, end) = (Polls::default(), Instant::now() + Duration::from_secs(9));
    let (one, answer) = poll(QueueSelection::All, end);
    let (two, _two) = poll(QueueSelection::All, end);
    polls.add(one);
    polls.add(two);
    drop(answer);
    assert_eq!(take(&mut polls)[0].arrival, 2);
}

#[test]
fn polls_of_disconnected_clients_are_removed_once_many_wait() {
    let (mut polls, end) = (Polls::default(), Instant::now() + Duration::from_secs(9));
    let (first, _first) = poll(QueueSelection::All, end);
    polls.add(first);
    for _ in 1..1024 {
        let (disconnected, _) = poll(QueueSelection::All, end);
        polls.add(disconnected);
    }
    assert_eq!(polls.len(), 1024);
    let (last, _last) = poll(QueueSelection::All, end);
    polls.add(last);
    assert_eq!(polls.len(), 2);
    assert_eq!(arrivals(&take_with(&mut polls, 9)), [1, 1025]);
}

#[test]
fn due_messages_wake_polls_and_deadlines_end_them() {
    let (mut polls, end) = (Polls::default(), Instant::now() + Duration::from_secs(9));
    let (one, _one) = poll(only(0), end);
    polls.add(one);
    let backlog = FixedBacklog { due: Some(Timestamp(500)), ..FixedBacklog::new(Available::Nothing) };
    let none = polls.take_ready(Timestamp(0), &backlog);
    assert!(none.is_empty());
    assert_eq!((polls.next_due(), polls.next_deadline()), (Some(Timestamp(500)), Some(end)));
    polls.wake_due(Timestamp(499));
    assert!(take(&mut polls).is_empty());
    polls.wake_due(Timestamp(500));
    let taken = take(&mut polls);
    assert_eq!(taken.len(), 1);
    polls.receive_done(&taken[0].poll.receive);
    let (two, _two) = poll(only(0), end);
    polls.add(two);
    assert!(polls.expired(end - Duration::from_millis(1)).is_empty());
    assert_eq!(polls.expired(end).len(), 1);
    assert!(take(&mut polls).is_empty());
}

#[test]
fn a_publish_wakes_the_groups_of_its_topic_only() {
    let (mut polls, end) = (Polls::default(), Instant::now() + Duration::from_secs(9));
    let (one, _one) = poll(only(0), end);
    polls.add(one);
    assert!(polls.take_ready(Timestamp(0), &FixedBacklog::new(Available::Nothing)).is_empty());
    polls.wake(Wake::Topic(&TopicName::new("parcels").unwrap()));
    assert!(take(&mut polls).is_empty());
    polls.wake(Wake::Topic(&TopicName::new("letters").unwrap()));
    assert_eq!(take(&mut polls).len(), 1);
}

/// Takes the ready polls at `now`, when the filters reject `count` messages.
fn take_filtered_out(polls: &mut Polls, now: u64, count: u64) -> Vec<WaitingPoll> {
    polls.take_ready(Timestamp(now), &FixedBacklog::new(Available::FilteredOut(count)))
}

#[test]
fn filtered_out_messages_are_skipped_at_once_then_after_a_pause_or_when_there_are_many() {
    let (mut polls, end) = (Polls::default(), Instant::now() + Duration::from_secs(9));
    let (one, _one) = poll(QueueSelection::All, end);
    polls.add(one);
    let letters = TopicName::new("letters").unwrap();
    let mut skip = |now, count| {
        polls.wake(Wake::Topic(&letters));
        polls.wake_due(Timestamp(now));
        let taken = take_filtered_out(&mut polls, now, count).pop();
        let skips = taken.is_some();
        if let Some(waiting) = taken {
            polls.receive_done(&waiting.poll.receive);
            polls.requeue(waiting);
            polls.take_ready(Timestamp(now), &FixedBacklog::new(Available::Nothing));
        }
        (skips, polls.next_due())
    };
    let paused_until = |at: u64| Some(Timestamp(at + SKIP_PAUSE_MS));
    assert_eq!(skip(1000, 1), (true, None));
    assert_eq!(skip(1001, 1), (false, paused_until(1000)), "it is woken by time");
    assert_eq!(skip(1000 + SKIP_PAUSE_MS - 1, SKIP_AT_ONCE - 1), (false, paused_until(1000)));
    assert_eq!(skip(1000 + SKIP_PAUSE_MS, 1), (true, None));
    assert_eq!(skip(1001 + SKIP_PAUSE_MS, SKIP_AT_ONCE), (true, None));
}

#[test]
fn a_poll_that_accepts_a_message_comes_before_one_that_rejects_it() {
    let (mut polls, end) = (Polls::default(), Instant::now() + Duration::from_secs(9));
    let (rejecting, _rejecting) = poll(QueueSelection::All, end);
    let (mut accepting, _accepting) = poll(QueueSelection::All, end);
    accepting.receive.max = 2;
    polls.add(rejecting);
    polls.add(accepting);
    let first = polls.take_ready(Timestamp(0), &MatchesPairs);
    assert_eq!(arrivals(&first), [2]);
    assert!(take_filtered_out(&mut polls, 0, 1).is_empty(), "no subscription was woken");
    polls.receive_done(&first[0].poll.receive);
    assert_eq!(take_filtered_out(&mut polls, 0, 1)[0].arrival, 1);
}

/// Has a message only for receives of two messages; the filters of others reject it.
struct MatchesPairs;

impl Backlog for MatchesPairs {
    fn available(&self, receive: &Receive, _: usize) -> Available {
        if receive.max == 2 { Available::Messages(1) } else { Available::FilteredOut(1) }
    }

    fn repeats(&self, _: &Receive) -> bool {
        false
    }

    fn next_due(&self, _: &TopicName, _: &GroupName) -> Option<Timestamp> {
        None
    }
}

//! The gRPC consumers that poll this leader. They do not join their group, so their polls are all that is known of them.

use std::hash::BuildHasher;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use foldhash::HashMap;
use mainstay_messaging::classic::Expression;
use mainstay_messaging::{GroupName, TopicName};

/// A group belongs to its gRPC consumers for this long after the end of their last poll.
const OWNED_FOR: Duration = Duration::from_secs(5);
/// A consumer is listed for this long after the end of its poll, because it may be busy with the messages.
const LISTED_FOR: Duration = Duration::from_secs(30);
/// Entries of all groups together. Beyond this, a group still gets its first entry, so that it does not look offline.
const MAX_LISTED: usize = 10_000;
/// A client's texts are cut to this many bytes.
const MAX_TEXT_BYTES: usize = 200;

/// One poll, as the client describes itself in it.
#[derive(Debug, Clone, Copy)]
pub struct ReceiverPoll<'a> {
    pub client: &'a str,
    pub language: &'a str,
    pub address: Option<SocketAddr>,
    pub topic: &'a TopicName,
    pub filter: &'a str,
    pub is_sql: bool,
    pub end: Instant,
}

/// A client that receives from one topic.
#[derive(Debug, Clone)]
pub struct Receiver {
    pub client: String,
    pub language: String,
    pub address: Option<SocketAddr>,
    pub topic: TopicName,
    pub filter: Expression,
    poll_end: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Receivers {
    groups: HashMap<GroupName, PolledGroup>,
    listed: usize,
}

#[derive(Debug)]
struct PolledGroup {
    poll_end: Instant,
    /// By the hash of client, topic and filter, so that a further poll allocates nothing.
    receivers: HashMap<u64, Receiver>,
}

impl Receivers {
    pub(super) fn note(&mut self, group: &GroupName, poll: ReceiverPoll<'_>) {
        let key = self.groups.hasher().hash_one((poll.client, poll.topic, poll.filter));
        let new = || PolledGroup { poll_end: poll.end, receivers: HashMap::default() };
        let group = self.groups.entry(group.clone()).or_insert_with(new);
        group.poll_end = group.poll_end.max(poll.end);
        if let Some(known) = group.receivers.get_mut(&key) {
            (known.poll_end, known.address) = (known.poll_end.max(poll.end), poll.address);
        } else if self.listed < MAX_LISTED || group.receivers.is_empty() {
            group.receivers.insert(key, poll.into());
            self.listed += 1;
        }
    }

    pub(super) fn own(&self, group: &GroupName, now: Instant) -> bool {
        self.groups.get(group).is_some_and(|group| now < group.poll_end + OWNED_FOR)
    }

    /// The most recent poll comes last.
    pub(super) fn of(&self, group: &GroupName) -> Vec<Receiver> {
        let group = self.groups.get(group).into_iter();
        let mut receivers: Vec<_> = group.flat_map(|group| group.receivers.values().cloned()).collect();
        receivers.sort_by_key(|receiver| receiver.poll_end);
        receivers
    }

    pub(super) fn forget_gone(&mut self, now: Instant) {
        self.groups.retain(|_, group| {
            group.receivers.retain(|_, receiver| now < receiver.poll_end + LISTED_FOR);
            group.receivers.shrink_to_fit();
            now < group.poll_end + LISTED_FOR
        });
        self.listed = self.groups.values().map(|group| group.receivers.len()).sum();
    }
}

impl From<ReceiverPoll<'_>> for Receiver {
    fn from(poll: ReceiverPoll<'_>) -> Self {
        let cut = |text: &str| {
            let ends = (0..=MAX_TEXT_BYTES.min(text.len())).rev();
            ends.filter_map(|end| text.get(..end)).map(str::to_owned).next().unwrap_or_default()
        };
        let filter = cut(poll.filter);
        Self {
            client: cut(poll.client),
            language: cut(poll.language),
            address: poll.address,
            topic: poll.topic.clone(),
            filter: if poll.is_sql { Expression::Sql(filter) } else { Expression::Tags(filter) },
            poll_end: poll.end,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_client_ids_is_bounded_hides_no_other_group_and_is_forgotten() {
        let (mut receivers, end) = (Receivers::default(), Instant::now());
        let [loud, quiet] = ["loud", "quiet"].map(|name| GroupName::new(name).unwrap());
        let (topic, filter) = (&TopicName::new("t").unwrap(), &"€".repeat(100));
        let poll =
            ReceiverPoll { client: "c", language: "", address: None, topic, filter, is_sql: false, end };
        for number in 0..=MAX_LISTED {
            receivers.note(&loud, ReceiverPoll { client: &number.to_string(), ..poll });
        }
        receivers.note(&quiet, poll);
        receivers.forget_gone(end + OWNED_FOR);
        assert!(receivers.own(&quiet, end) && !receivers.own(&quiet, end + OWNED_FOR));
        assert_eq!([&loud, &quiet].map(|group| receivers.of(group).len()), [MAX_LISTED, 1]);
        assert_eq!(receivers.of(&quiet)[0].filter.text().len(), 198);
        receivers.forget_gone(end + LISTED_FOR);
        assert_eq!((receivers.groups.len(), receivers.listed), (0, 0));
    }
}

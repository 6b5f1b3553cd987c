//! Tests snapshots with correct checksums and wrong content.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use mainstay_record::{GroupId, LogIndex, RecordId, Timestamp};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;

use super::frame::PartWriter;
use super::item::{Header, Item, Totals};
use super::{Restore, RestoreError};
use crate::command::{Command, CreateGroup, CreateTopic, Filter, QueueSelection, Receive};
use crate::consumers::delivery::{Lease, Leases};
use crate::consumers::group::{ConsumerGroup, DeliveryOrder, StartPosition};
use crate::consumers::retry::RetryPolicy;
use crate::message::{Encoding, MessageKind, Publish};
use crate::queues::chunk::{Chunk, Indexed};
use crate::queues::tags::TagId;
use crate::state::{CreatedAt, GroupState, State};
use crate::topics::{QueueCount, Topic, TopicKind};
use crate::types::names::{GroupName, TopicName};
use crate::types::receipt_handle::DeliveryToken;
use crate::types::{QueueId, Revision};
use crate::users::{Rights, User, UserName, UserSecret};

fn restored(payloads: &[BytesMut]) -> Result<State, RestoreError> {
    let mut writer = PartWriter::default();
    let mut restore = Restore::new(GroupId(0), 1);
    for payload in payloads {
        let mut part = PartWriter::begin();
        part.extend_from_slice(payload);
        restore.feed(&writer.seal(part))?;
    }
    restore.finish()
}

fn of_items(items: &[Item]) -> Result<State, RestoreError> {
    let payloads: Vec<BytesMut> = items.iter().map(|item| encoded(std::slice::from_ref(item))).collect();
    let apart = restored(&payloads);
    assert_eq!(apart, restored(&[encoded(items)]), "the division into parts does not matter");
    apart
}

fn encoded(items: &[Item]) -> BytesMut {
    let mut out = BytesMut::new();
    items.iter().for_each(|item| item.encode(&mut out));
    out
}

fn header() -> Item {
    Item::Header(Header { group: GroupId(0), groups: 1, version: Revision(2) })
}

fn group(name: &str) -> Item {
    let group = ConsumerGroup {
        name: GroupName::new(name).unwrap(),
        start: StartPosition::Earliest,
        order: DeliveryOrder::Concurrent,
        max_attempts: 3,
        retry: RetryPolicy::default(),
        revision: Revision(1),
        created_at: Timestamp(5),
        owner: None,
        settings: Default::default(),
        was_updated: false,
    };
    Item::Group(Box::new(GroupState { group, created: CreatedAt::Time(Timestamp(5)), auto_created: false }))
}

fn user(name: &str) -> Item {
    Item::User(Box::new(User {
        name: UserName::new(name).unwrap(),
        secret: UserSecret::new("long-enough").unwrap(),
        rights: Rights::granted(vec!["publish:topic:t*".parse().unwrap()]).unwrap(),
        revision: Revision(1),
        quota: Default::default(),
    }))
}

fn topic(name: &str) -> Item {
    Item::Topic(Box::new(Topic::new(
        TopicName::new(name).unwrap(),
        TopicKind::Normal,
        QueueCount::new(2).unwrap(),
        Revision(2),
    )))
}

/// An empty text is a free number.
fn tags(texts: &[&str]) -> Item {
    Item::Tags(Arc::new(texts.iter().map(|text| (!text.is_empty()).then(|| Arc::from(*text))).collect()))
}

fn message(index: u64, tag: u32) -> Indexed {
    let record = RecordId { index: LogIndex(index), slot: 0 };
    Indexed::new(record, Timestamp(index), TagId::from_raw(tag))
}

/// Messages from `offset` on, at these log indexes.
fn chunk(offset: u64, indexes: &[u64], tag: u32) -> Item {
    let mut chunk = Chunk::new(offset, message(indexes[0], tag));
    indexes[1..].iter().for_each(|index| chunk.push(&message(*index, tag)));
    Item::Chunk(Arc::new(chunk))
}

fn cursor(next: u64, leased: &[u64]) -> Item {
    let token = DeliveryToken { record: message(9, 0).record, made_at: Timestamp(9) };
    let lease = Lease { token, expires_at: Timestamp(20), attempt: 1, counted: true };
    Item::Cursor(next, Arc::new(leased.iter().map(|offset| (*offset, lease)).collect::<Leases>()), Vec::new())
}

/// A topic whose first queue has five messages from offset 3 on, and a consumer group that has received some of them.
fn valid() -> Vec<Item> {
    vec![
        header(),
        group("g"),
        topic("t"),
        tags(&["a", "", "b"]),
        Item::Queue(8),
        chunk(3, &[10, 11, 15], 3),
        chunk(6, &[16, 30], 1),
        Item::Queue(0),
        Item::Subscription(Revision(1), 1, Vec::new()),
        cursor(7, &[3, 6]),
        cursor(0, &[]),
        Item::End(Totals { groups: 1, topics: 1, subscriptions: 1, messages: 5, pending: 0, remembered: 0 }),
    ]
}

fn with(at: usize, item: Item) -> Result<State, RestoreError> {
    let mut items = valid();
    items[at] = item;
    of_items(&items)
}

fn without(at: usize) -> Result<State, RestoreError> {
    let mut items = valid();
    items.remove(at);
    of_items(&items)
}

fn doubled(at: usize, item: Item) -> Result<State, RestoreError> {
    let mut items = valid();
    items.insert(at, item);
    of_items(&items)
}

#[track_caller]
fn refused(found: Result<State, RestoreError>, text: &str) {
    assert_eq!(found.map(|_| ()).map_err(|error| error.to_string()), Err(text.to_owned()));
}

#[test]
fn a_valid_snapshot_is_restored() {
    let state = of_items(&valid()).unwrap();
    assert_eq!(state.totals().messages, 5);
    let index = &state.topics.get("t").unwrap().queues[0];
    assert_eq!((index.start(), index.end(), index.get(5).unwrap()), (3, 8, message(15, 3)));
    let wanted = state.topics.get("t").unwrap().tags.resolve(&Filter::Tags(vec!["b".into()]));
    assert_eq!(index.next_match(0, &wanted).unwrap().0, 3);
    assert!(index.has_match(5, &wanted) && !index.has_match(6, &wanted));
}

/// Existing snapshots must remain readable. If this test fails, the format needs a new version.
#[test]
fn the_format_does_not_change() {
    let mut part = PartWriter::begin();
    part.extend_from_slice(&encoded(&valid()));
    let part = PartWriter::default().seal(part);
    assert_eq!(part[..4], *b"MSS\x02");
    assert_eq!(
        (part.len(), crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, &part)),
        (464, 2_118_522_760)
    );
}

/// The other tests do not cover users.
#[test]
fn users_come_first_and_are_sorted() {
    let with_users = |users: &[&str], at: usize| {
        let mut items = valid();
        items.splice(at..at, users.iter().map(|name| user(name)));
        of_items(&items)
    };
    let state = with_users(&["ann", "ben"], 1).unwrap();
    assert_eq!(state.users.len(), 2);
    assert_eq!(restored(&[payload(&state)]), Ok(state));
    let order = "invalid snapshot: user has an invalid sort order";
    refused(with_users(&["ben", "ann"], 1), order);
    refused(with_users(&["ann", "ann"], 1), order);
    refused(with_users(&["ann"], 0), "invalid snapshot: unexpected user");
    refused(with_users(&["ann"], 2), "invalid snapshot: unexpected user");
}

#[test]
fn items_must_be_in_order() {
    refused(without(0), "invalid snapshot: unexpected consumer group");
    refused(doubled(1, header()), "invalid snapshot: unexpected header");
    refused(doubled(4, group("h")), "invalid snapshot: unexpected consumer group");
    refused(without(2), "invalid snapshot: unexpected tag");
    refused(doubled(5, tags(&["c"])), "invalid snapshot: unexpected tag");
    refused(without(4), "invalid snapshot: unexpected chunk");
    refused(doubled(9, chunk(8, &[31], 0)), "invalid snapshot: unexpected chunk");
    refused(without(8), "invalid snapshot: unexpected cursor");
    refused(doubled(10, cursor(0, &[])), "invalid snapshot: unexpected cursor");
}

#[test]
fn numbers_of_items_are_checked() {
    refused(without(7), "invalid snapshot: topic has an invalid number of queues");
    refused(doubled(8, Item::Queue(0)), "invalid snapshot: unexpected queue");
    refused(without(10), "invalid snapshot: subscription has an invalid number of cursors");
    refused(without(1), "invalid snapshot: subscription has an invalid consumer group");
    let totals = Totals { groups: 1, topics: 1, subscriptions: 1, messages: 6, pending: 0, remembered: 0 };
    refused(with(11, Item::End(totals)), "invalid snapshot: end has an invalid total");
    refused(without(11), "the snapshot is incomplete");
    let mut more = valid();
    more.push(header());
    refused(restored(&[encoded(&more)]), "17 unexpected bytes after the end of the snapshot");
}

#[test]
fn items_are_sorted_and_unique() {
    refused(doubled(2, group("g")), "invalid snapshot: consumer group has an invalid sort order");
    refused(doubled(2, group("a")), "invalid snapshot: consumer group has an invalid sort order");
    let end = |name| {
        let mut items = valid();
        items.splice(11..11, [topic(name), Item::Queue(0), Item::Queue(0)]);
        of_items(&items)
    };
    refused(end("t"), "invalid snapshot: topic has an invalid sort order");
    refused(end("s"), "invalid snapshot: topic has an invalid sort order");
    refused(end("u"), "invalid snapshot: topic has an invalid revision");
    refused(with(3, tags(&["a", "a"])), "invalid snapshot: tag has an invalid text");
    let mut items = valid();
    items.splice(11..11, [Item::Subscription(Revision(1), 0, Vec::new()), cursor(7, &[]), cursor(0, &[])]);
    refused(of_items(&items), "invalid snapshot: subscription has an invalid sort order");
}

#[test]
fn queues_have_no_gaps_and_records_ascend() {
    let misplaced = "invalid snapshot: chunk has an invalid position in its queue";
    refused(with(6, chunk(7, &[16], 1)), misplaced);
    refused(with(6, chunk(5, &[16], 1)), misplaced);
    refused(with(6, chunk(6, &[14, 16], 1)), misplaced);
    refused(with(5, chunk(u64::MAX - 9, &[10], 1)), misplaced);
    refused(with(5, chunk(3, &[10, 15, 11], 3)), "invalid snapshot: chunk has an invalid order of records");
    refused(with(6, chunk(6, &[16, 30], 4)), "invalid snapshot: chunk has an invalid tag");
    refused(with(6, chunk(6, &[16, 30], 2)), "invalid snapshot: chunk has an invalid tag");
    refused(with(4, Item::Queue(9)), "invalid snapshot: queue has an invalid end");
    refused(with(7, Item::Queue(1 << 63)), "invalid snapshot: queue has an invalid end");
}

#[test]
fn every_tag_has_a_message() {
    let idle = "invalid snapshot: topic has an invalid tag without a message";
    refused(with(3, tags(&["a", "c", "b"])), idle);
    refused(with(3, tags(&["a", "", "b", "c"])), idle);
    refused(with(3, tags(&["a", "", "b", ""])), idle);
    refused(with(3, tags(&["a", "", "a"])), "invalid snapshot: tag has an invalid text");
}

#[test]
fn cursors_and_leases_are_within_their_queue() {
    let next = "invalid snapshot: cursor has an invalid next offset";
    refused(with(9, cursor(2, &[])), next);
    refused(with(9, cursor(9, &[])), next);
    refused(with(10, cursor(1, &[])), next);
    let leased = "invalid snapshot: cursor has an invalid leased offset";
    refused(with(9, cursor(7, &[2])), leased);
    refused(with(9, cursor(7, &[7])), leased);
    refused(
        with(8, Item::Subscription(Revision(1), 3, Vec::new())),
        "invalid snapshot: subscription has an invalid next queue",
    );
    refused(
        with(8, Item::Subscription(Revision(2), 1, Vec::new())),
        "invalid snapshot: subscription has an invalid consumer group",
    );
}

/// A state that was created by commands.
fn state_with_messages() -> State {
    let mut state = State::new(GroupId(0), 1);
    let (topic, group) = (TopicName::new("t").unwrap(), GroupName::new("g").unwrap());
    let queues = QueueCount::new(2).unwrap();
    let mut at = 0;
    let mut apply = |command: Command| {
        at += 1;
        state.apply(RecordId { index: LogIndex(at), slot: 0 }, Timestamp(at), &command)
    };
    apply(Command::CreateTopic(CreateTopic::new(topic.clone(), TopicKind::Mixed, queues)));
    apply(Command::CreateGroup(CreateGroup {
        name: group.clone(),
        start: StartPosition::Latest,
        order: DeliveryOrder::Fifo,
        max_attempts: 1,
        retry: RetryPolicy::default(),
        owner: None,
        settings: Default::default(),
    }));
    let mut publish = |queue, tag: Option<&str>, kind| {
        apply(Command::Publish(Publish {
            topic: topic.clone(),
            queue: QueueId(queue),
            kind,
            tag: tag.map(str::to_owned),
            message_id: format!("{queue}{tag:?}"),
            keys: Vec::new(),
            properties: Vec::new(),
            classic: None,
            fingerprint: None,
            trace_context: None,
            born_at: Timestamp(0),
            born_host: String::new(),
            encoding: Encoding::Identity,
            body: Bytes::new(),
        }));
    };
    let fifo = || MessageKind::Fifo { message_group: "orders-1".to_owned() };
    (0..5).for_each(|n| publish(n % 2, Some(if n > 2 { "a" } else { "b" }), fifo()));
    publish(0, None, MessageKind::Normal);
    publish(0, Some("late"), MessageKind::Delay { deliver_at: Timestamp(500) });
    publish(1, Some("half"), MessageKind::Transaction { check_after_ms: None });
    let (queues, filter) = (QueueSelection::All, Filter::All);
    apply(Command::Receive(Receive {
        group,
        topic,
        queues,
        max: 2,
        filter,
        invisible_ms: 9,
        attempt_id: Some("first".to_owned()),
        by: String::new(),
    }));
    state
}

fn payload(state: &State) -> BytesMut {
    let parts: Vec<Bytes> = state.freeze().into_parts().collect();
    BytesMut::from(&parts[0][16..])
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1024, failure_persistence: None, ..ProptestConfig::default() })]

    /// Restoring returns an error or a usable state that can be frozen again.
    #[test]
    fn damaged_content_does_not_panic(damage in vec((any::<Index>(), any::<u8>()), 1..4)) {
        let mut bytes = payload(&state_with_messages());
        for (at, byte) in damage {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        if let Ok(mut state) = restored(&[bytes]) {
            let again = restored(&[payload(&state)]);
            prop_assert_eq!(again.as_ref(), Ok(&state));
            let names: Vec<TopicName> = state.topics.keys().cloned().collect();
            let groups: Vec<GroupName> = state.groups.keys().cloned().collect();
            for (topic, group) in names.into_iter().zip(groups) {
                let (queues, filter) = (QueueSelection::All, Filter::All);
                let (attempt_id, by) = (None, String::new());
                let receive = Receive { group, topic, queues, max: 9, filter, invisible_ms: 9, attempt_id, by };
                state.apply(RecordId { index: LogIndex(99), slot: 0 }, Timestamp(99), &Command::Receive(receive));
            }
        }
    }

    #[test]
    fn arbitrary_content_does_not_panic(bytes in vec(any::<u8>(), 0..200)) {
        let mut with_header = encoded(&[header()]);
        with_header.extend_from_slice(&bytes);
        prop_assert!(restored(&[BytesMut::from(&bytes[..])]).is_err());
        prop_assert!(restored(&[with_header]).is_err());
    }
}

//! Commands in records of the log, the messaging state that they create, and its snapshots.

use bytes::{Bytes, BytesMut};
use mainstay_messaging::classic::TopicQueue;
use mainstay_messaging::{
    Ack, ChangeInvisible, Check, Command, CopyForward, CreateGroup, CreateTopic, CreateUser, DeadLetter,
    Decision, DeleteGroup, DeleteTopic, DeliveryOrder, Encoding, EndTransaction, FeatureLevel, Filter,
    FilterResults, GroupName, MessageKind, MessageRecord, NoteChecks, Outcome, Publish, PublishTarget,
    PurgeTopic, QueueCount, QueueId, QueueOffset, QueueSelection, RaiseFeatures, RaiseVersion, Recall,
    Receive, ReleaseDue, ResetGroup, ResetTo, Restore, RetryPolicy, Rights, SetOffset, Skip, StartPosition,
    State, SyncMetadata, TopicKind, TopicName, Trim, UpdateGroup, UpdateTopic, UserName, UserSecret,
};
use mainstay_record::{GroupId, LogIndex, RecordId, Timestamp};

use crate::{Input, InputBuilder, checksum};

const TOPIC: &str = "orders";
const GROUP: &str = "billing";
/// The timestamp of the first record.
const START: Timestamp = Timestamp(1_000_000);

/// Decodes one record.
pub(super) fn command(bytes: &[u8]) {
    let record = Bytes::copy_from_slice(bytes);
    let id = MessageRecord::read(&record).map(|message| message.id.to_owned());
    let Ok(command) = Command::decode(&record) else { return };
    let again = encoded(&command);
    assert_eq!(Command::decode(&again).as_ref(), Ok(&command));
    assert!(again.len() <= command.encoded_len_hint(), "longer than the hint for {command:?}");
    if let Command::Publish(publish) = command {
        assert_eq!(id.as_ref(), Some(&publish.message_id));
    }
}

pub(super) fn command_seeds() -> Vec<Vec<u8>> {
    sample_records().into_iter().map(|(_, bytes)| bytes.to_vec()).collect()
}

/// Applies a series of records to two replicas of a state. Both must stay equal, and a snapshot must restore the same
/// state.
pub(super) fn commands(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let group = GroupId(u32::from(input.byte() & 1));
    let mut replicas = [State::new(group, 2), State::new(group, 2)];
    let mut now = START;
    let mut at = 0;
    while !input.is_empty() && at < 400 {
        now = now.plus_millis(input.u32().into());
        let bytes = input.chunk();
        let record = RecordId { index: LogIndex(1 + at / 3), slot: (at % 3) as u32 };
        let outcomes = replicas.each_mut().map(|replica| replica.apply_encoded(record, now, &bytes));
        assert_eq!(outcomes[0], outcomes[1]);
        at += 1;
    }
    let [one, other] = replicas;
    assert_eq!(one, other);
    query(&one, now);
    assert_eq!(restored(group, 2, &frozen(&one)), Ok(one));
}

/// Calls the queries of a state.
fn query(state: &State, now: Timestamp) {
    let _ = (state.next_release(), state.next_check(), state.due_checks(now, 10), state.half_count());
    let metadata = state.metadata();
    for topic in &metadata.topics {
        let topic = topic.name.as_str();
        let _ = (state.local_queues(topic), state.half_messages(topic), state.dropped_transactions(topic));
        for queue in (0..3).map(QueueId) {
            let _ = (state.queue_range(topic, queue), state.offset_since(topic, queue, now));
            let _ = state.locate(topic, queue, QueueOffset(0));
        }
        for group in &metadata.groups {
            let group = group.name.as_str();
            let _ = (state.progress(group, topic), state.next_due(group, topic, now));
            let _ = state.ready(group, topic, &QueueSelection::All, &Filter::All, now);
        }
    }
    let _ = state.message_status(RecordId { index: LogIndex(2), slot: 0 });
}

pub(super) fn commands_seeds() -> Vec<Vec<u8>> {
    let records = sample_records();
    let whole = records
        .iter()
        .fold(InputBuilder::new().byte(0), |builder, (pause, bytes)| builder.u32(*pause).chunk(bytes));
    let followed = SyncMetadata { metadata: state_after(&records).metadata() };
    let follower = InputBuilder::new().byte(1).u32(0).chunk(&encoded(&Command::SyncMetadata(followed)));
    let short = records
        .iter()
        .take(6)
        .fold(InputBuilder::new().byte(0), |builder, (pause, bytes)| builder.u32(*pause).chunk(bytes));
    vec![whole.done(), follower.done(), short.done()]
}

/// Restores a snapshot from the bytes, or from a part with a correct checksum. A restored state must survive another
/// snapshot, and accept further records.
pub(super) fn snapshot(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let framed = input.byte() & 1 == 1;
    let bytes = match framed {
        true => part(input.rest()),
        false => Bytes::copy_from_slice(input.rest()),
    };
    let Ok(mut state) = restored(GroupId(0), 1, &bytes) else { return };
    assert_eq!(restored(GroupId(0), 1, &frozen(&state)).as_ref(), Ok(&state));
    // The state may have timestamps after these records, which is impossible in a real log. It must only survive that.
    let mut now = START.plus_millis(1 << 40);
    query(&state, now);
    for (at, (pause, bytes)) in sample_records().iter().enumerate() {
        now = now.plus_millis(u64::from(*pause));
        let record = RecordId { index: LogIndex((1 << 40) + at as u64), slot: 0 };
        state.apply_encoded(record, now, bytes).expect("a good record");
    }
    let _ = restored(GroupId(0), 1, &frozen(&state));
}

pub(super) fn snapshot_seeds() -> Vec<Vec<u8>> {
    let records = sample_records();
    let mut seeds = Vec::new();
    for length in [0, 3, 6, 12, 20, 30, records.len()] {
        let bytes = frozen(&state_after(&records[..length.min(records.len())]));
        seeds.push(InputBuilder::new().byte(0).raw(&bytes).done());
        seeds.push(InputBuilder::new().byte(1).raw(&bytes[PART_HEADER..]).done());
    }
    seeds
}

const PART_HEADER: usize = 16;

/// The first part of a snapshot, with these items.
fn part(items: &[u8]) -> Bytes {
    let mut part = b"MSS\x02".to_vec();
    part.extend((items.len() as u32).to_le_bytes());
    part.extend([0; 4]);
    let crc = checksum::crc32c(&[&[0; 4], &part[4..12], items]);
    part.extend(crc.to_le_bytes());
    part.extend(items);
    part.into()
}

fn frozen(state: &State) -> Bytes {
    let parts: Vec<Bytes> = state.freeze().into_parts().collect();
    parts.concat().into()
}

fn restored(group: GroupId, groups: u32, bytes: &Bytes) -> Result<State, mainstay_messaging::RestoreError> {
    let mut restore = Restore::new(group, groups);
    restore.feed(bytes)?;
    restore.finish()
}

fn encoded(command: &Command) -> Bytes {
    let mut bytes = BytesMut::new();
    command.encode(&mut bytes);
    bytes.freeze()
}

fn state_after(records: &[(u32, Bytes)]) -> State {
    let mut state = State::new(GroupId(0), 1);
    let mut now = START;
    for (at, (pause, bytes)) in records.iter().enumerate() {
        now = now.plus_millis(u64::from(*pause));
        let record = RecordId { index: LogIndex(1 + at as u64 / 3), slot: (at % 3) as u32 };
        state.apply_encoded(record, now, bytes).expect("a good record");
    }
    state
}

/// Records commands, and applies them to a state at once, so that they can use real handles.
struct Recorder {
    state: State,
    now: Timestamp,
    records: Vec<(u32, Bytes)>,
    pause: u32,
}

impl Recorder {
    fn wait(&mut self, millis: u32) {
        self.pause += millis;
    }

    fn apply(&mut self, command: Command) -> Outcome {
        let at = self.records.len() as u64;
        let record = RecordId { index: LogIndex(1 + at / 3), slot: (at % 3) as u32 };
        let pause = std::mem::take(&mut self.pause);
        self.now = self.now.plus_millis(pause.into());
        self.records.push((pause, encoded(&command)));
        self.state.apply(record, self.now, &command)
    }

    fn publish(&mut self, topic: &str, queue: u32, kind: MessageKind, tag: Option<&str>) -> Outcome {
        let message_id = format!("id-{}", self.records.len());
        self.apply(Command::Publish(Publish {
            topic: name(topic),
            queue: QueueId(queue),
            kind,
            tag: tag.map(str::to_owned),
            message_id,
            keys: vec!["key".to_owned()],
            properties: vec![("a".to_owned(), "1".to_owned())],
            classic: None,
            fingerprint: None,
            trace_context: Some("00-1-2-01".to_owned()),
            born_at: Timestamp(5),
            born_host: "here".to_owned(),
            encoding: Encoding::Identity,
            body: Bytes::from_static(b"body"),
        }))
    }

    fn receive(&mut self, receive: Receive) -> Vec<mainstay_messaging::ReceiptHandle> {
        match self.apply(Command::Receive(receive)) {
            Outcome::Received { deliveries, .. } => deliveries.iter().map(|one| one.handle).collect(),
            other => panic!("{other:?}"),
        }
    }
}

fn name(topic: &str) -> TopicName {
    TopicName::new(topic).expect("a topic's name")
}

fn group(name: &str) -> GroupName {
    GroupName::new(name).expect("a group's name")
}

fn receive(topic: &str, max: u32) -> Receive {
    Receive {
        group: group(GROUP),
        topic: name(topic),
        queues: QueueSelection::All,
        max,
        filter: Filter::All,
        invisible_ms: 1000,
        attempt_id: None,
        by: "client".to_owned(),
    }
}

/// A meaningful series of records with almost every command. Each has the milliseconds since the previous one.
pub(super) fn sample_records() -> Vec<(u32, Bytes)> {
    let mut recorder =
        Recorder { state: State::new(GroupId(0), 1), now: START, records: Vec::new(), pause: 0 };
    definitions(&mut recorder);
    messages(&mut recorder);
    consuming(&mut recorder);
    transactions(&mut recorder);
    changes(&mut recorder);
    recorder.records
}

fn definitions(recorder: &mut Recorder) {
    let kinds = [(TOPIC, TopicKind::Mixed), ("ranked", TopicKind::Priority), ("lined", TopicKind::Fifo)];
    for (topic, kind) in kinds {
        let queues = QueueCount::new(2).expect("two");
        recorder.apply(Command::CreateTopic(CreateTopic::new(name(topic), kind, queues)));
    }
    for (at, order) in [DeliveryOrder::Concurrent, DeliveryOrder::Fifo].into_iter().enumerate() {
        let retry = [
            RetryPolicy::Customized(vec![10, 20]),
            RetryPolicy::Exponential { initial: 10, max: 1000, multiplier: 2 },
        ][at]
            .clone();
        let create = if at == 0 { Command::CreateGroup } else { Command::AutoCreateGroup };
        recorder.apply(create(CreateGroup {
            name: group([GROUP, "in-line"][at]),
            start: [StartPosition::Earliest, StartPosition::Latest][at],
            order,
            max_attempts: 2,
            retry,
            owner: None,
            settings: Default::default(),
        }));
    }
    let grants = vec!["publish,subscribe:topic:orders*".parse().expect("a grant")];
    recorder.apply(Command::CreateUser(CreateUser {
        name: UserName::new("user").expect("a name"),
        secret: UserSecret::new("s3cret-s3cret").expect("a secret"),
        rights: Rights::granted(grants).expect("one grant"),
        quota: Default::default(),
    }));
}

fn messages(recorder: &mut Recorder) {
    for n in 0..6u32 {
        recorder.publish(TOPIC, n % 2, MessageKind::Normal, [None, Some("a"), Some("b")][n as usize % 3]);
        recorder.wait(1);
        let message_group = format!("group-{}", n % 2);
        recorder.publish("lined", n % 2, MessageKind::Fifo { message_group }, None);
        recorder.publish("ranked", 0, MessageKind::Priority { priority: n }, None);
    }
    let deliver_at = recorder.now.plus_millis(5000);
    let delayed = recorder.publish(TOPIC, 0, MessageKind::Delay { deliver_at }, Some("a"));
    recorder.publish(TOPIC, 1, MessageKind::Delay { deliver_at: deliver_at.plus_millis(100_000) }, None);
    if let Outcome::Published { target: PublishTarget::Delayed(recall), .. } = delayed {
        let by = String::new();
        recorder.apply(Command::Recall(Recall { topic: name(TOPIC), handle: recall, by }));
    }
}

fn consuming(recorder: &mut Recorder) {
    let handles = recorder.receive(receive(TOPIC, 4));
    let (topic, by) = (name(TOPIC), "client".to_owned());
    let acked = handles[..1].to_vec();
    let ack = Ack { group: group(GROUP), topic: topic.clone(), handles: acked, by: by.clone() };
    recorder.apply(Command::Ack(ack));
    recorder.apply(Command::ChangeInvisible(ChangeInvisible {
        group: group(GROUP),
        topic: topic.clone(),
        handle: handles[1],
        invisible_ms: 50,
        at_least_retry_delay: true,
        by: by.clone(),
    }));
    let (given_back, invisible_ms) = (topic.clone(), 10);
    recorder.apply(Command::GiveBack(ChangeInvisible {
        group: group(GROUP),
        topic: given_back,
        handle: handles[3],
        invisible_ms,
        at_least_retry_delay: false,
        by: String::new(),
    }));
    recorder.apply(Command::DeadLetter(DeadLetter { group: group(GROUP), topic, handle: handles[2], by }));
    let tags = Filter::Tags(vec!["a".to_owned(), "b".to_owned()]);
    recorder.receive(Receive {
        filter: tags,
        queues: QueueSelection::Only(vec![QueueId(1)]),
        ..receive(TOPIC, 2)
    });
    let revision = recorder.state.topic("ranked").map(|topic| topic.revision).expect("it is there");
    let results = (0..4).map(|at| (QueueId(0), QueueOffset(at), at % 2 == 0));
    let filter = Filter::Evaluated(FilterResults::new(revision, results));
    recorder.receive(Receive { filter, ..receive("ranked", 4) });
    let attempt_id = Some("attempt".to_owned());
    recorder.receive(Receive { group: group("in-line"), attempt_id, ..receive("lined", 3) });
    recorder.apply(Command::SetOffset(SetOffset {
        group: group("in-line"),
        topic: name("lined"),
        queue: QueueId(0),
        offset: QueueOffset(1),
    }));
    recorder.wait(3000);
    for _ in 0..3 {
        recorder.receive(receive(TOPIC, 10));
        recorder.receive(Receive { group: group("in-line"), ..receive("lined", 3) });
        recorder.wait(2000);
    }
    recorder.apply(Command::ReleaseDue(ReleaseDue { max: 100, time_of_day: None }));
}

fn transactions(recorder: &mut Recorder) {
    let half = MessageKind::Transaction { check_after_ms: Some(1000) };
    for decision in [Some(Decision::Commit), Some(Decision::Rollback), None] {
        let outcome = recorder.publish(TOPIC, 0, half.clone(), None);
        let Outcome::Published { target: PublishTarget::Half(transaction), .. } = outcome else {
            panic!("{outcome:?}")
        };
        let topic = name(TOPIC);
        match decision {
            Some(decision) => {
                let by = "client".to_owned();
                recorder.apply(Command::EndTransaction(EndTransaction { topic, transaction, decision, by }));
            }
            None => {
                recorder.wait(7000);
                let checks = vec![Check { transaction, asked: true }];
                recorder.apply(Command::NoteChecks(NoteChecks { topic, checks }));
            }
        }
    }
}

fn changes(recorder: &mut Recorder) {
    let reset = |to| ResetGroup { group: group(GROUP), topic: name(TOPIC), to };
    for to in [ResetTo::Time(START), ResetTo::Earliest, ResetTo::Latest] {
        recorder.apply(Command::ResetGroup(reset(to)));
    }
    recorder.apply(Command::RaiseVersion(RaiseVersion { epoch: 3 }));
    recorder.apply(Command::RaiseFeatures(RaiseFeatures { to: FeatureLevel::LATEST }));
    updates(recorder);
    recorder.apply(Command::TrimConsumed(Trim { through: LogIndex(3) }));
    recorder.apply(Command::Trim(Trim { through: LogIndex(4) }));
    copies(recorder);
    recorder.apply(Command::DeleteGroup(DeleteGroup { name: group("in-line"), with_dead_letters: true }));
    recorder.apply(Command::DeleteTopic(DeleteTopic { name: name("ranked") }));
}

fn updates(recorder: &mut Recorder) {
    let (queues, max_bytes) = (QueueCount::new(3).ok(), Some(Some(1)));
    recorder.apply(Command::UpdateTopic(UpdateTopic { queues, max_bytes, ..UpdateTopic::of(name(TOPIC)) }));
    recorder.apply(Command::UpdateGroup(UpdateGroup {
        order: Some(DeliveryOrder::Fifo),
        ..UpdateGroup::of(group(GROUP))
    }));
    recorder.publish(TOPIC, 2, MessageKind::Normal, None);
    let queue = TopicQueue { topic: name(TOPIC), id: QueueId(2) };
    recorder.apply(Command::Skip(Skip { group: group(GROUP), queue, offset: QueueOffset(0) }));
    recorder.apply(Command::PurgeTopic(PurgeTopic { name: name("ranked") }));
}

/// Copies forward every message that the state still retains.
fn copies(recorder: &mut Recorder) {
    for kept in recorder.state.kept_through(LogIndex(u64::MAX), usize::MAX) {
        let from = kept.record;
        let at = 3 * (from.index.0 - 1) + u64::from(from.slot);
        let (_, bytes) = &recorder.records[at as usize];
        let Ok(Command::Publish(message)) = Command::decode(bytes) else { panic!("{bytes:?}") };
        let (first, stored_at, places) = (from, START, kept.places);
        recorder.apply(Command::CopyForward(Box::new(CopyForward {
            first,
            from,
            stored_at,
            places,
            message,
        })));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sample_records_have_almost_every_command() {
        let mut kinds: Vec<u8> = sample_records().iter().map(|(_, bytes)| bytes[1]).collect();
        kinds.sort_unstable();
        kinds.dedup();
        assert_eq!(
            kinds,
            [
                1, 2, 3, 4, 5, 6, 7, 8, 9, 11, 12, 13, 14, 15, 16, 17, 18, 23, 24, 25, 26, 27, 28, 32, 33,
                36, 37
            ]
        );
    }

    #[test]
    fn seeds_are_valid() {
        for bytes in snapshot_seeds() {
            let (framed, rest) = bytes.split_first().expect("not empty");
            let whole = if *framed == 1 { part(rest) } else { Bytes::copy_from_slice(rest) };
            assert!(restored(GroupId(0), 1, &whole).is_ok());
        }
    }
}

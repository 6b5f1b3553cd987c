//! Restores a state from a snapshot. Each item is checked against those before it. Memory is allocated only for data
//! that the snapshot really contains.

mod scheduled;
mod topic;

use bytes::Bytes;
use mainstay_record::GroupId;

use self::topic::TopicBuilder;
use super::RestoreError;
use super::frame::PartReader;
use super::item::{self, Totals};
use super::scheduled::{DELAYED, ENDED, HALF, RECENT_ID};
use crate::codec::fields::{DecodeError, Reader};
use crate::consumers::group::DeliveryOrder;
use crate::state::State;
use crate::types::Revision;
use crate::types::names::{GroupName, TopicName};
use crate::users::{self, UserName};

/// Restores a state from the parts of a snapshot.
#[derive(Debug)]
pub struct Restore {
    reader: PartReader,
    builder: Builder,
    failed: Option<RestoreError>,
}

impl Restore {
    /// Restores broker group `group` of a cluster that was created with `groups` broker groups. Snapshots of others are
    /// refused.
    pub fn new(group: GroupId, groups: u32) -> Self {
        Self { reader: PartReader::default(), builder: Builder::new(group, groups), failed: None }
    }

    /// Reads more bytes of the snapshot. They may be divided in any way.
    ///
    /// # Errors
    /// When the snapshot is damaged or inconsistent. All later calls then return the same error.
    pub fn feed(&mut self, bytes: &Bytes) -> Result<(), RestoreError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        let fed = self.take(bytes.clone());
        self.failed = fed.as_ref().err().cloned();
        fed
    }

    fn take(&mut self, mut bytes: Bytes) -> Result<(), RestoreError> {
        while !bytes.is_empty() {
            if self.builder.at == Section::End {
                return Err(RestoreError::Trailing(bytes.len()));
            }
            if let Some(part) = self.reader.next(&mut bytes)? {
                self.builder.take(&part)?;
            }
        }
        Ok(())
    }

    /// The restored state.
    ///
    /// # Errors
    /// When the snapshot is incomplete, or an earlier call returned an error.
    pub fn finish(self) -> Result<State, RestoreError> {
        match self.failed {
            Some(error) => Err(error),
            None if self.builder.at == Section::End && !self.reader.has_partial_input() => {
                Ok(self.builder.state)
            }
            None => Err(RestoreError::Incomplete),
        }
    }
}

/// The current section of the snapshot, which determines the items that may follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Section {
    Start,
    Features,
    Users,
    Groups,
    Tags,
    Queues,
    Subscriptions,
    Delayed,
    HalfMessages,
    Ended,
    RecentIds,
    Copies,
    End,
}

#[derive(Debug)]
struct Builder {
    state: State,
    at: Section,
    orders: foldhash::HashMap<Revision, DeliveryOrder>,
    last_user: Option<UserName>,
    last_group: Option<GroupName>,
    topic: Option<TopicBuilder>,
}

const fn invalid(item: &'static str, field: &'static str) -> RestoreError {
    RestoreError::Invalid { item, field }
}

/// Reads the fields of an item.
fn read<'a, T>(
    item: &'static str,
    input: &mut Reader<'a>,
    fields: impl FnOnce(&mut Reader<'a>) -> Result<T, DecodeError>,
) -> Result<T, RestoreError> {
    fields(input).map_err(|error| RestoreError::of_item(item, &error))
}

impl Builder {
    fn new(group: GroupId, groups: u32) -> Self {
        Self {
            state: State::new(group, groups),
            at: Section::Start,
            orders: foldhash::HashMap::default(),
            last_user: None,
            last_group: None,
            topic: None,
        }
    }

    fn take(&mut self, part: &Bytes) -> Result<(), RestoreError> {
        let mut input = Reader::new(part);
        while !input.is_empty() {
            if self.at == Section::End {
                return Err(RestoreError::Trailing(input.left()));
            }
            let kind = read("item", &mut input, |input| input.byte("kind"))?;
            self.take_item(kind, &mut input)?;
        }
        Ok(())
    }

    fn take_item(&mut self, kind: u8, input: &mut Reader<'_>) -> Result<(), RestoreError> {
        match (kind, self.at) {
            (item::HEADER, Section::Start) => self.header(input),
            (item::FEATURES, Section::Features) => self.features(input),
            (item::USER, Section::Features | Section::Users) => self.user(input),
            (item::GROUP, Section::Features | Section::Users | Section::Groups) => self.group(input),
            (item::AUTO_CREATED, Section::Groups) => self.auto_created(),
            (item::CLASSIC, Section::Groups) => self.classic_group(input),
            (item::TOPIC, at) if at > Section::Start && at <= Section::Subscriptions => self.topic(input),
            (item::TOPIC_DETAILS, Section::Tags) => self.in_topic("topic", |topic| topic.details(input)),
            (item::SKIPPED, Section::Subscriptions) => {
                self.in_topic("skipped message", |topic| topic.skipped(input))
            }
            (item::TAG, Section::Tags) => self.in_topic("tag", |topic| topic.tag(input)),
            (item::FREE_TAG, Section::Tags) => self.in_topic("tag", TopicBuilder::free_tag),
            (item::QUEUE, Section::Tags | Section::Queues) => {
                self.at = Section::Queues;
                self.in_topic("queue", |topic| topic.queue(input))
            }
            (item::CHUNK, Section::Queues) => self.in_topic("chunk", |topic| topic.chunk(input)),
            (item::SUBSCRIPTION, Section::Tags | Section::Queues | Section::Subscriptions) => {
                self.at = Section::Subscriptions;
                self.subscription(input)
            }
            (item::CURSOR, Section::Subscriptions) => self.in_topic("cursor", |topic| topic.cursor(input)),
            (DELAYED, at) if at > Section::Start && at <= Section::Delayed => {
                self.pending(Section::Delayed, input)
            }
            (HALF, at) if at > Section::Start && at <= Section::HalfMessages => {
                self.pending(Section::HalfMessages, input)
            }
            (ENDED, at) if at > Section::Start && at <= Section::Ended => self.pending(Section::Ended, input),
            (RECENT_ID, at) if at > Section::Start && at <= Section::RecentIds => {
                self.pending(Section::RecentIds, input)
            }
            (item::COPY, at) if at > Section::Start => self.copy(input),
            (item::OFFSET_HISTORY, _) if self.state.features.guards_offsets() => {
                read("history of offsets", input, |input| self.state.offsets.restore(input))
            }
            (item::END, at) if at > Section::Start => self.end(input),
            (kind, _) => Err(match name_of(kind) {
                Some(item) => RestoreError::Misplaced { item },
                None => RestoreError::UnknownItem(kind),
            }),
        }
    }

    fn in_topic(
        &mut self,
        item: &'static str,
        take: impl FnOnce(&mut TopicBuilder) -> Result<(), RestoreError>,
    ) -> Result<(), RestoreError> {
        take(self.topic.as_mut().ok_or(RestoreError::Misplaced { item })?)
    }

    fn header(&mut self, input: &mut Reader<'_>) -> Result<(), RestoreError> {
        let header = read("header", input, item::header)?;
        let (expected, expected_groups) = (self.state.broker_group, self.state.initial_groups);
        if (header.group, header.groups) != (expected, expected_groups) {
            let (group, groups) = (header.group, header.groups);
            return Err(RestoreError::OtherGroup { group, groups, expected, expected_groups });
        }
        self.state.version = header.version;
        self.at = Section::Features;
        Ok(())
    }

    fn features(&mut self, input: &mut Reader<'_>) -> Result<(), RestoreError> {
        self.state.features = read("feature level", input, item::features)?;
        self.at = Section::Users;
        Ok(())
    }

    fn user(&mut self, input: &mut Reader<'_>) -> Result<(), RestoreError> {
        let user = read("user", input, users::user)?;
        if self.last_user.as_ref().is_some_and(|last| *last >= user.name) {
            return Err(invalid("user", "sort order"));
        }
        self.at = Section::Users;
        self.last_user = Some(user.name.clone());
        self.state.users.insert(user.name.clone(), user);
        Ok(())
    }

    fn group(&mut self, input: &mut Reader<'_>) -> Result<(), RestoreError> {
        let group = read("consumer group", input, item::group)?;
        self.at = Section::Groups;
        let name = group.group.name.clone();
        if self.last_group.as_ref().is_some_and(|last| *last >= name) {
            return Err(invalid("consumer group", "sort order"));
        }
        self.last_group = Some(name.clone());
        self.orders.insert(group.group.revision, group.group.order);
        self.state.groups.insert(name, group);
        Ok(())
    }

    fn classic_group(&mut self, input: &mut Reader<'_>) -> Result<(), RestoreError> {
        const ITEM: &str = "classic consumers";
        let name = self.last_group.clone().filter(|name| !self.state.classic.contains_key(name));
        let group = read(ITEM, input, crate::classic::codec::group)?;
        self.state.classic.insert(name.ok_or(RestoreError::Misplaced { item: ITEM })?, group.into());
        Ok(())
    }

    fn auto_created(&mut self) -> Result<(), RestoreError> {
        let group = self.last_group.as_ref().and_then(|name| self.state.groups.get_mut(name));
        let group = group.filter(|group| !group.auto_created);
        group.ok_or(invalid("consumer group", "creation"))?.auto_created = true;
        Ok(())
    }

    fn topic(&mut self, input: &mut Reader<'_>) -> Result<(), RestoreError> {
        let topic = read("topic", input, item::topic)?;
        if self.finish_topic()?.is_some_and(|last| last >= topic.name) {
            return Err(invalid("topic", "sort order"));
        }
        let share = topic.readable_queues_in(self.state.broker_group, self.state.initial_groups);
        self.topic = Some(TopicBuilder::new(topic, share as usize));
        self.at = Section::Tags;
        Ok(())
    }

    fn subscription(&mut self, input: &mut Reader<'_>) -> Result<(), RestoreError> {
        const ITEM: &str = "subscription";
        let group = Revision(read(ITEM, input, |input| input.u64_le("consumer group"))?);
        let next_queue = read(ITEM, input, |input| input.u32_le("next queue"))?;
        let attempts = read(ITEM, input, item::attempts)?;
        let order = *self.orders.get(&group).ok_or(invalid(ITEM, "consumer group"))?;
        self.in_topic(ITEM, |topic| topic.subscription(group, order, next_queue, attempts))
    }

    /// Completes the current topic and returns its name, if there is one.
    fn finish_topic(&mut self) -> Result<Option<TopicName>, RestoreError> {
        let Some(topic) = self.topic.take() else { return Ok(None) };
        let state = topic.finish()?;
        let name = state.topic.name.clone();
        if self.state.topic_names.insert(state.topic.revision, name.clone()).is_some() {
            return Err(invalid("topic", "revision"));
        }
        self.state.topics.insert(name.clone(), state);
        Ok(Some(name))
    }

    fn copy(&mut self, input: &mut Reader<'_>) -> Result<(), RestoreError> {
        const ITEM: &str = "copied message";
        self.finish_topic()?;
        self.at = Section::Copies;
        let (first, now, topic) = read(ITEM, input, item::copy)?;
        let is_there = self.state.topic_names.contains_key(&topic) && first != now;
        if is_there && self.state.copies.insert(first, now, topic) {
            Ok(())
        } else {
            Err(invalid(ITEM, "record"))
        }
    }

    fn end(&mut self, input: &mut Reader<'_>) -> Result<(), RestoreError> {
        let totals: Totals = read("end", input, item::totals)?;
        self.finish_topic()?;
        if !self.state.topics.values().all(|topic| topic.tags.is_complete()) {
            return Err(invalid("topic", "tag without a message"));
        }
        if totals != self.state.totals() {
            return Err(invalid("end", "total"));
        }
        self.at = Section::End;
        Ok(())
    }
}

const fn name_of(kind: u8) -> Option<&'static str> {
    match kind {
        item::HEADER => Some("header"),
        item::FEATURES => Some("feature level"),
        item::USER => Some("user"),
        item::GROUP | item::AUTO_CREATED | item::CLASSIC => Some("consumer group"),
        item::TOPIC | item::TOPIC_DETAILS => Some("topic"),
        item::SKIPPED => Some("skipped message"),
        item::TAG | item::FREE_TAG => Some("tag"),
        item::QUEUE => Some("queue"),
        item::CHUNK => Some("chunk"),
        item::SUBSCRIPTION => Some("subscription"),
        item::CURSOR => Some("cursor"),
        DELAYED => Some("delayed message"),
        HALF => Some("half message"),
        ENDED => Some("ended transaction"),
        RECENT_ID => Some("message id"),
        item::COPY => Some("copied message"),
        item::OFFSET_HISTORY => Some("history of offsets"),
        item::END => Some("end"),
        _ => None,
    }
}

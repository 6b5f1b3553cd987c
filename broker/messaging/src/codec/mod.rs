//! The binary format of commands in log records.
//!
//! A record consists of a version byte, a byte for the command, and the command's fields in a fixed order. Numbers are
//! LEB128, and texts and lists start with their length. Decoding accepts any bytes. It returns either a valid command
//! or an error that names the wrong field.

mod changes;
mod consumers;
pub(crate) mod fields;
mod message;
mod metadata;
mod scheduled;
pub(crate) mod settings;

use bytes::{BufMut, Bytes, BytesMut};
use mainstay_record::{LogIndex, Timestamp};

use self::fields::{Reader, WriteFields};
use crate::changes::PurgeTopic;
use crate::classic;
use crate::command::{
    Command, DeleteGroup, DeleteTopic, Filter, RaiseFeatures, RaiseVersion, Receive, ReleaseDue,
    SyncMetadata, Trim,
};
use crate::features::FeatureLevel;
use crate::types::names::TRACE_TOPIC;
use crate::users::{self, DeleteUser, Rights};

pub use self::fields::DecodeError;
pub use self::message::MessageRecord;
pub(crate) use self::message::{MessageKindRef, PublishHeader, publish_header};
pub(crate) use self::metadata::{group, put_group, put_topic, topic};

const VERSION: u8 = 2;

const CREATE_TOPIC: u8 = 1;
const DELETE_TOPIC: u8 = 2;
const CREATE_GROUP: u8 = 3;
const DELETE_GROUP: u8 = 4;
const RESET_GROUP: u8 = 5;
const PUBLISH: u8 = 6;
const RECEIVE: u8 = 7;
const ACK: u8 = 8;
const CHANGE_INVISIBLE: u8 = 9;
const SYNC_METADATA: u8 = 10;
const TRIM: u8 = 11;
const DEAD_LETTER: u8 = 12;
const SET_OFFSET: u8 = 13;
const END_TRANSACTION: u8 = 14;
const NOTE_CHECKS: u8 = 15;
const RECALL: u8 = 16;
const RELEASE_DUE: u8 = 17;
const CREATE_USER: u8 = 18;
const CHANGE_USER: u8 = 19;
const DELETE_USER: u8 = 20;
const CHANGE_METADATA: u8 = 21;
const DELETE_GROUP_KEEP_DEAD_LETTERS: u8 = 22;
const RAISE_VERSION: u8 = 23;
const RAISE_FEATURES: u8 = 24;
const TRIM_CONSUMED: u8 = 25;
const COPY: u8 = 26;
const AUTO_CREATE_GROUP: u8 = 27;
const GIVE_BACK: u8 = 28;
const CLASSIC: u8 = 29;
const RESEND: u8 = 30;
const RELEASE_BY_TIME_OF_DAY: u8 = 31;
const UPDATE_TOPIC: u8 = 32;
const UPDATE_GROUP: u8 = 33;
const SET_READABLE: u8 = 34;
const TRIM_TOPIC: u8 = 35;
const PURGE_TOPIC: u8 = 36;
const SKIP: u8 = 37;

/// Maximum length of a short field with its overhead, in bytes.
const FIXED: usize = 64;

impl Command {
    const fn code(&self) -> u8 {
        match self {
            Self::CreateTopic(_) => CREATE_TOPIC,
            Self::DeleteTopic(_) => DELETE_TOPIC,
            Self::CreateGroup(_) => CREATE_GROUP,
            Self::DeleteGroup(DeleteGroup { with_dead_letters: true, .. }) => DELETE_GROUP,
            Self::DeleteGroup(_) => DELETE_GROUP_KEEP_DEAD_LETTERS,
            Self::ResetGroup(_) => RESET_GROUP,
            Self::Publish(_) => PUBLISH,
            Self::Receive(_) => RECEIVE,
            Self::Ack(_) => ACK,
            Self::ChangeInvisible(_) => CHANGE_INVISIBLE,
            Self::DeadLetter(_) => DEAD_LETTER,
            Self::Resend(_) => RESEND,
            Self::SetOffset(_) => SET_OFFSET,
            Self::EndTransaction(_) => END_TRANSACTION,
            Self::NoteChecks(_) => NOTE_CHECKS,
            Self::Recall(_) => RECALL,
            Self::ReleaseDue(ReleaseDue { time_of_day: None, .. }) => RELEASE_DUE,
            Self::ReleaseDue(_) => RELEASE_BY_TIME_OF_DAY,
            Self::CreateUser(_) => CREATE_USER,
            Self::ChangeUser(_) => CHANGE_USER,
            Self::DeleteUser(_) => DELETE_USER,
            Self::SyncMetadata(_) => SYNC_METADATA,
            Self::ChangeMetadata(_) => CHANGE_METADATA,
            Self::RaiseVersion(_) => RAISE_VERSION,
            Self::RaiseFeatures(_) => RAISE_FEATURES,
            Self::Trim(_) => TRIM,
            Self::TrimConsumed(_) => TRIM_CONSUMED,
            Self::CopyForward(_) => COPY,
            Self::AutoCreateGroup(_) => AUTO_CREATE_GROUP,
            Self::GiveBack(_) => GIVE_BACK,
            Self::Classic(..) => CLASSIC,
            Self::UpdateTopic(_) => UPDATE_TOPIC,
            Self::UpdateGroup(_) => UPDATE_GROUP,
            Self::SetReadable(_) => SET_READABLE,
            Self::TrimTopic(_) => TRIM_TOPIC,
            Self::PurgeTopic(_) => PURGE_TOPIC,
            Self::Skip(_) => SKIP,
        }
    }

    /// Appends the encoded command.
    pub fn encode(&self, out: &mut BytesMut) {
        out.put_u8(VERSION);
        out.put_u8(self.code());
        match self {
            Self::CreateTopic(create) => metadata::encode_create_topic(create, out),
            Self::DeleteTopic(delete) => out.put_text(delete.name.as_str()),
            Self::CreateGroup(create) | Self::AutoCreateGroup(create) => {
                metadata::encode_create_group(create, out);
            }
            Self::DeleteGroup(delete) => out.put_text(delete.name.as_str()),
            Self::ResetGroup(reset) => consumers::encode_reset(reset, out),
            Self::Publish(publish) => message::encode(publish, out),
            Self::Receive(receive) => consumers::encode_receive(receive, out),
            Self::Ack(ack) => consumers::encode_ack(ack, out),
            Self::ChangeInvisible(change) | Self::GiveBack(change) => consumers::encode_change(change, out),
            Self::DeadLetter(dead) => consumers::encode_dead_letter(dead, out),
            Self::Resend(resend) => message::encode_resend(resend, out),
            Self::SetOffset(set) => consumers::encode_set_offset(set, out),
            Self::EndTransaction(end) => scheduled::encode_end(end, out),
            Self::NoteChecks(note) => scheduled::encode_checks(note, out),
            Self::Recall(recall) => scheduled::encode_recall(recall, out),
            Self::ReleaseDue(release) => {
                out.put_number(release.max.into());
                if let Some(time_of_day) = release.time_of_day {
                    out.put_number(time_of_day.0);
                }
            }
            Self::CreateUser(create) => users::encode_create(create, out),
            Self::ChangeUser(change) => users::encode_change(change, out),
            Self::DeleteUser(delete) => out.put_text(delete.name.as_str()),
            Self::SyncMetadata(sync) => metadata::encode_metadata(&sync.metadata, out),
            Self::ChangeMetadata(changes) => metadata::encode_changes(changes, out),
            Self::RaiseVersion(raise) => out.put_number(raise.epoch.into()),
            Self::RaiseFeatures(raise) => out.put_number(raise.to.0.into()),
            Self::Trim(trim) | Self::TrimConsumed(trim) => out.put_number(trim.through.0),
            Self::CopyForward(copy) => message::encode_copy(copy, out),
            Self::Classic(group, change) => {
                out.put_text(group.as_str());
                classic::codec::put_change(change, out);
            }
            Self::UpdateTopic(update) => changes::encode_update_topic(update, out),
            Self::UpdateGroup(update) => changes::encode_update_group(update, out),
            Self::SetReadable(set) => changes::encode_set_readable(set, out),
            Self::TrimTopic(trim) => changes::encode_trim_topic(trim, out),
            Self::PurgeTopic(purge) => out.put_text(purge.name.as_str()),
            Self::Skip(skip) => changes::encode_skip(skip, out),
        }
    }

    /// Decodes a record. The body of a message shares the memory of the record.
    ///
    /// # Errors
    /// When this version does not support the command, or the record is invalid.
    pub fn decode(record: &Bytes) -> Result<Self, DecodeError> {
        let mut input = Reader::new(record);
        let command = match command_code(&mut input)? {
            CREATE_TOPIC => Self::CreateTopic(metadata::decode_create_topic(&mut input)?),
            DELETE_TOPIC => Self::DeleteTopic(DeleteTopic { name: input.name("topic")? }),
            CREATE_GROUP => Self::CreateGroup(metadata::decode_create_group(&mut input)?),
            code @ (DELETE_GROUP | DELETE_GROUP_KEEP_DEAD_LETTERS) => Self::DeleteGroup(DeleteGroup {
                name: input.name("consumer group")?,
                with_dead_letters: code == DELETE_GROUP,
            }),
            RESET_GROUP => Self::ResetGroup(consumers::decode_reset(&mut input)?),
            PUBLISH => Self::Publish(message::decode(&mut input)?),
            RECEIVE => Self::Receive(consumers::decode_receive(&mut input)?),
            ACK => Self::Ack(consumers::decode_ack(&mut input)?),
            CHANGE_INVISIBLE => Self::ChangeInvisible(consumers::decode_change(&mut input)?),
            DEAD_LETTER => Self::DeadLetter(consumers::decode_dead_letter(&mut input)?),
            RESEND => Self::Resend(Box::new(message::decode_resend(&mut input)?)),
            SET_OFFSET => Self::SetOffset(consumers::decode_set_offset(&mut input)?),
            END_TRANSACTION => Self::EndTransaction(scheduled::decode_end(&mut input)?),
            NOTE_CHECKS => Self::NoteChecks(scheduled::decode_checks(&mut input)?),
            RECALL => Self::Recall(scheduled::decode_recall(&mut input)?),
            RELEASE_DUE => Self::ReleaseDue(ReleaseDue { max: input.number32("max")?, time_of_day: None }),
            RELEASE_BY_TIME_OF_DAY => Self::ReleaseDue(ReleaseDue {
                max: input.number32("max")?,
                time_of_day: Some(Timestamp(input.number("time of day")?)),
            }),
            CREATE_USER => Self::CreateUser(users::decode_create(&mut input)?),
            CHANGE_USER => Self::ChangeUser(users::decode_change(&mut input)?),
            DELETE_USER => Self::DeleteUser(DeleteUser { name: input.name("user")? }),
            SYNC_METADATA => {
                Self::SyncMetadata(SyncMetadata { metadata: metadata::decode_metadata(&mut input)? })
            }
            CHANGE_METADATA => Self::ChangeMetadata(metadata::decode_changes(&mut input)?),
            RAISE_VERSION => Self::RaiseVersion(RaiseVersion { epoch: input.number32("epoch")? }),
            RAISE_FEATURES => {
                let to = FeatureLevel(input.number32("feature level")?);
                if to > FeatureLevel::LATEST {
                    return Err(DecodeError::NewerFeatures(to.0));
                }
                Self::RaiseFeatures(RaiseFeatures { to })
            }
            TRIM => Self::Trim(Trim { through: LogIndex(input.number("last batch")?) }),
            TRIM_CONSUMED => Self::TrimConsumed(Trim { through: LogIndex(input.number("last batch")?) }),
            COPY => Self::CopyForward(Box::new(message::decode_copy(&mut input)?)),
            AUTO_CREATE_GROUP => Self::AutoCreateGroup(metadata::decode_create_group(&mut input)?),
            GIVE_BACK => Self::GiveBack(consumers::decode_change(&mut input)?),
            CLASSIC => Self::Classic(input.name("consumer group")?, classic::codec::change(&mut input)?),
            UPDATE_TOPIC => Self::UpdateTopic(changes::decode_update_topic(&mut input)?),
            UPDATE_GROUP => Self::UpdateGroup(changes::decode_update_group(&mut input)?),
            SET_READABLE => Self::SetReadable(changes::decode_set_readable(&mut input)?),
            TRIM_TOPIC => Self::TrimTopic(changes::decode_trim_topic(&mut input)?),
            PURGE_TOPIC => Self::PurgeTopic(PurgeTopic { name: input.name("topic")? }),
            SKIP => Self::Skip(changes::decode_skip(&mut input)?),
            unknown => return Err(DecodeError::UnknownCommand(unknown)),
        };
        input.finish()?;
        Ok(command)
    }

    /// Whether only replicas at [`FeatureLevel::CLASSIC`] can apply this command.
    pub fn is_classic(&self) -> bool {
        match self {
            Self::Classic(..) => true,
            Self::Publish(publish) => publish.classic.is_some(),
            Self::CreateTopic(create) if create.name.retry_group().is_some() => true,
            // Older replicas cannot decode this name, in whichever field it is.
            other => {
                let mut record = BytesMut::new();
                other.encode(&mut record);
                record.windows(TRACE_TOPIC.len()).any(|bytes| bytes == TRACE_TOPIC.as_bytes())
            }
        }
    }

    /// Maximum length of the encoded command in bytes, to reserve memory.
    pub fn encoded_len_hint(&self) -> usize {
        match self {
            Self::Publish(publish) => FIXED + message::length(publish),
            Self::Resend(resend) => 4 * FIXED + message::length(&resend.message),
            Self::CopyForward(copy) => (2 + copy.places.len()) * FIXED + message::length(&copy.message),
            Self::CreateGroup(create) | Self::AutoCreateGroup(create) => {
                5 * FIXED + settings::LENGTH + metadata::retry_length(&create.retry)
            }
            Self::UpdateGroup(update) => 5 * FIXED + update.retry.as_ref().map_or(0, metadata::retry_length),
            Self::Skip(_) => 8 * FIXED,
            Self::Receive(receive) => receive.encoded_len_hint(),
            Self::Ack(ack) => 5 * FIXED + ack.handles.len() * FIXED,
            Self::NoteChecks(note) => 5 * FIXED + note.checks.len() * FIXED,
            Self::SyncMetadata(sync) => FIXED + metadata::metadata_length(&sync.metadata),
            Self::ChangeMetadata(changes) => FIXED + metadata::changes_length(changes),
            Self::CreateUser(create) => FIXED + users::length(&create.rights),
            Self::ChangeUser(change) => {
                FIXED + users::length(change.rights.as_ref().unwrap_or(&Rights::Admin))
            }
            Self::Classic(_, change) => 2 * FIXED + classic::codec::change_length(change),
            _ => 5 * FIXED,
        }
    }
}

impl Receive {
    /// Like [`Command::encoded_len_hint`].
    pub fn encoded_len_hint(&self) -> usize {
        let filter = match &self.filter {
            Filter::All => 0,
            Filter::Tags(tags) => tags.iter().map(|tag| FIXED + tag.len()).sum(),
            Filter::Evaluated(filter_results) => filter_results.encoded_len_hint(),
        };
        8 * FIXED + filter + self.attempt_id.as_ref().map_or(0, String::len) + self.by.len()
    }
}

fn command_code(input: &mut Reader<'_>) -> Result<u8, DecodeError> {
    match input.byte("version")? {
        VERSION => input.byte("command"),
        unknown => Err(DecodeError::UnknownVersion(unknown)),
    }
}

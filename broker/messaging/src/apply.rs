//! Hands each command to the rule that applies it.

use bytes::Bytes;
use mainstay_record::{RecordId, Timestamp};

use crate::codec;
use crate::codec::fields::DecodeError;
use crate::command::{Command, Trim};
use crate::consumers::commands::Attempt;
use crate::features::FeatureLevel;
use crate::outcome::Outcome;
use crate::state::State;

impl State {
    /// Applies the command of `record`. `now` is the timestamp of its batch.
    pub fn apply(&mut self, record: RecordId, now: Timestamp, command: &Command) -> Outcome {
        let outcome = match command {
            Command::CreateTopic(create) => self.create_topic(create),
            Command::DeleteTopic(delete) => self.delete_topic(&delete.name),
            Command::CreateGroup(create) => self.create_group(record, now, create, false),
            Command::AutoCreateGroup(create) => self.create_group(record, now, create, true),
            Command::DeleteGroup(delete) => self.delete_group(delete),
            Command::CreateUser(create) => self.create_user(create),
            Command::ChangeUser(change) => self.change_user(change),
            Command::DeleteUser(delete) => self.delete_user(&delete.name),
            Command::ResetGroup(reset) => self.reset_group(reset),
            Command::Publish(publish) => self.publish(record, now, &publish.into()),
            Command::Receive(receive) => self.receive(record, now, receive),
            Command::Ack(ack) => self.ack(now, ack),
            Command::ChangeInvisible(change) => self.change_invisible(record, now, change, Attempt::Counted),
            Command::GiveBack(change) => self.change_invisible(record, now, change, Attempt::NotCounted),
            Command::DeadLetter(dead) => self.dead_letter(record, now, dead),
            Command::Resend(resend) => self.resend(record, now, resend),
            Command::SetOffset(set) => {
                self.set_offset(set).inspect(|_| self.guard_reset(&set.group, &set.topic, Some(set.queue)))
            }
            Command::EndTransaction(end) => self.end_transaction(record, now, end),
            Command::NoteChecks(note) => self.note_checks(now, note),
            Command::Classic(group, change) => self.change_classic_group(record, now, group, change),
            Command::Recall(recall) => self.recall(recall),
            Command::ReleaseDue(release) => Ok(self.release_due(record, now, release)),
            Command::SyncMetadata(sync) => self.sync_metadata(record, &sync.metadata),
            Command::ChangeMetadata(changes) => self.change_metadata(record, changes),
            Command::RaiseVersion(raise) => {
                self.add_seam(record, now);
                self.raise_version(*raise)
            }
            Command::RaiseFeatures(raise) => Ok(self.raise_features(raise.to)),
            Command::Trim(trim) => {
                if *trim == Trim::EXPIRED_IDS {
                    self.forget_expired_ids(now);
                }
                Ok(self.trim(trim.through))
            }
            Command::TrimConsumed(trim) => Ok(self.trim_consumed(trim.through)),
            Command::CopyForward(copy) => Ok(self.copy_forward(record, copy)),
            Command::UpdateTopic(update) => self.update_topic(record, update),
            Command::UpdateGroup(update) => self.update_group(update),
            Command::SetReadable(set) => self.set_readable(record, *set),
            Command::TrimTopic(trim) => Ok(self.trim_topic(*trim)),
            Command::PurgeTopic(purge) => self.purge_topic(&purge.name),
            Command::Skip(skip) => self.skip(skip),
        };
        outcome.unwrap_or_else(Outcome::Refused)
    }

    fn raise_features(&mut self, to: FeatureLevel) -> Outcome {
        let raised = to > self.features;
        self.features = self.features.max(to);
        Outcome::FeaturesRaised { raised }
    }

    /// Applies an encoded record. This is cheaper than [`Command::decode`] and [`Self::apply`], because it reads only
    /// those parts of a message that the state needs.
    ///
    /// # Errors
    /// When this version does not support the command. The state is then unchanged, and no later record may be applied.
    pub fn apply_encoded(
        &mut self,
        record: RecordId,
        now: Timestamp,
        bytes: &Bytes,
    ) -> Result<Outcome, DecodeError> {
        match codec::publish_header(bytes)? {
            Some(header) => Ok(self.publish(record, now, &header).unwrap_or_else(Outcome::Refused)),
            None => Ok(self.apply(record, now, &Command::decode(bytes)?)),
        }
    }
}

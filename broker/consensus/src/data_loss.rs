//! Members that may have lost log entries: why they do not count in elections, and when they count again.
//!
//! A member loses acknowledged entries if its machine fails with flush Async, or if its log was empty or corrupt. It
//! then has to catch up. It follows and acknowledges as usual, but its vote counts only if *all* members vote: then no
//! missing member can know more, and the best remaining log wins. So a group in which every member lost power becomes
//! available again, while a single such member cannot override the others.
//!
//! A member has caught up once it has every entry that a leader may have committed by counting its lost copies:
//! - Entries that older leaders committed, or still can commit, are before the first batch of the current leader,
//!   because that leader was elected by members that count.
//! - Entries that the current leader committed with a lost copy are at or below any commit index that it sends after it
//!   learned of the loss, because it counts only new acknowledgements from then on. [`crate::AppendHeader::losses`]
//!   shows whether it knows.
//!
//! So the member has caught up when it has persisted everything through a commit index that the leader sent after it
//! learned of the loss, if the entry there is of the leader's own epoch.

use bytes::{BufMut, Bytes, BytesMut};
use mainstay_planted::{Fault, planted};
use mainstay_record::LogIndex;

use crate::core::Core;
use crate::{Action, AppendHeader};

/// Whether a member's log is complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogIntegrity {
    /// How often acknowledged entries may have been lost from this log, ever. Never decreases; must be increased
    /// durably before a core starts on a log that may have lost entries.
    pub losses: u64,
    /// Whether all entries that may have been lost are back.
    pub caught_up: bool,
}

impl Default for LogIntegrity {
    /// Nothing was ever lost.
    fn default() -> Self {
        Self { losses: 0, caught_up: true }
    }
}

/// Bytes that do not encode a [`LogIntegrity`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LogIntegrityError {
    #[error("log integrity: format version {0} is unknown")]
    UnknownFormat(u8),
    #[error("log integrity: {0} bytes, expected {LEN}")]
    BadLength(usize),
    #[error("log integrity: {0} is neither caught up (1) nor catching up (0)")]
    BadFlag(u8),
}

const FORMAT: u8 = 1;
const LEN: usize = 10;

impl LogIntegrity {
    /// After one more loss.
    #[must_use]
    pub const fn after_loss(self) -> Self {
        Self { losses: self.losses + 1, caught_up: false }
    }

    pub fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(LEN);
        bytes.put_u8(FORMAT);
        bytes.put_u64_le(self.losses);
        bytes.put_u8(u8::from(self.caught_up));
        bytes.freeze()
    }

    /// # Errors
    /// Bytes that [`Self::encode`] does not produce.
    pub fn decode(bytes: &[u8]) -> Result<Self, LogIntegrityError> {
        let raw: &[u8; LEN] = bytes.try_into().map_err(|_| LogIntegrityError::BadLength(bytes.len()))?;
        if raw[0] != FORMAT {
            return Err(LogIntegrityError::UnknownFormat(raw[0]));
        }
        let mut losses = [0; 8];
        losses.copy_from_slice(&raw[1..9]);
        let caught_up = match raw[9] {
            0 => false,
            1 => true,
            other => return Err(LogIntegrityError::BadFlag(other)),
        };
        Ok(Self { losses: u64::from_le_bytes(losses), caught_up })
    }
}

impl Core {
    /// Remembers the leader's commit index as the point to catch up to, if the leader knows of the loss.
    pub(crate) fn note_commit(&mut self, header: &AppendHeader) {
        let knows = header.losses == self.integrity.losses || planted(Fault::CatchUpEarly);
        if self.integrity.caught_up || !knows {
            return;
        }
        if let Some(follower) = &mut self.follower {
            follower.caught_up_at.get_or_insert(header.commit);
        }
    }

    /// Called on a follower whenever more of its log is persisted or known to match the leader's.
    pub(crate) fn update_follower_integrity(&mut self, out: &mut Vec<Action>) {
        if self.integrity.caught_up {
            return;
        }
        let Some(follower) = &mut self.follower else { return };
        let Some(at) = follower.caught_up_at else { return };
        if at > follower.matched().min(self.log.persisted()) {
            return;
        }
        if self.log.entry(at).is_some_and(|entry| entry.epoch == follower.epoch) {
            self.mark_caught_up(out);
        } else {
            // The leader had committed nothing of its own epoch yet, so wait for a later commit index.
            follower.caught_up_at = None;
        }
    }

    /// A catching-up leader was elected by all members, so it has everything that is left. It counts again once it has
    /// committed and persisted a batch of its own epoch.
    pub(crate) fn update_leader_integrity(&mut self, first: LogIndex, out: &mut Vec<Action>) {
        if !self.integrity.caught_up && self.commit.min(self.log.persisted()) >= first {
            self.mark_caught_up(out);
        }
    }

    fn mark_caught_up(&mut self, out: &mut Vec<Action>) {
        self.integrity.caught_up = true;
        out.push(Action::StoreLogIntegrity(self.integrity));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_round_trips_and_corruption_is_refused() {
        for integrity in [LogIntegrity::default(), LogIntegrity::default().after_loss()] {
            assert_eq!(LogIntegrity::decode(&integrity.encode()), Ok(integrity));
        }
        let bytes = LogIntegrity::default().after_loss().encode();
        assert_eq!(LogIntegrity::decode(&bytes[..9]), Err(LogIntegrityError::BadLength(9)));
        let corrupt = |at: usize| {
            let mut bytes = bytes.to_vec();
            bytes[at] = 7;
            LogIntegrity::decode(&bytes)
        };
        assert_eq!(corrupt(0), Err(LogIntegrityError::UnknownFormat(7)));
        assert_eq!(corrupt(9), Err(LogIntegrityError::BadFlag(7)));
    }
}

//! Entries that a waiting reset need not copy into quarantine, because a leader's log has them.
//!
//! A replica that resets its log at startup knows no leader yet, so it has to ask for the whole log to be copied.

use mainstay_record::LogIndex;

use super::LogView;
use crate::extent::Extent;

impl LogView {
    pub(crate) fn exempt_from_quarantine(&self, leader_log: Extent) {
        self.state.lock().exempt = Some(leader_log);
    }

    /// Where the quarantine of `own` has to begin, if a reset has asked for everything `after` this index.
    pub(crate) fn quarantine_after(&self, after: LogIndex, own: &Extent) -> LogIndex {
        let shared = self.state.lock().exempt.as_ref().and_then(|exempt| own.shared_with(exempt));
        shared.map_or(after, |shared| shared.max(after))
    }
}

//! The memberships in the log, and which one is in effect: the newest, from when its batch is appended, committed or
//! not, until that batch is truncated.

use mainstay_record::{Batch, BatchKind, LogIndex};

use crate::fingerprint::Fingerprinter;
use crate::{LogSummary, Membership, MembershipError};

#[derive(Debug, Clone)]
pub(crate) struct MembershipHistory {
    /// In log order, never empty. The first is the one that the process started with.
    entries: Vec<(LogIndex, Membership)>,
    /// Set by the operator; in effect until the log has one of the same version or a newer one.
    forced: Option<Membership>,
}

impl MembershipHistory {
    pub(crate) fn add_to(&self, fingerprint: &mut Fingerprinter<'_>) {
        let Self { entries, forced } = self;
        fingerprint.word(entries.len() as u64);
        for (at, membership) in entries {
            fingerprint.word(at.0).membership(membership);
        }
        fingerprint.word(forced.as_ref().map_or(0, Membership::version));
    }

    pub(crate) fn new(log: &LogSummary) -> Self {
        let mut entries = log.memberships.clone();
        if entries.first().is_none_or(|(at, _)| *at > log.base.index) {
            entries.insert(0, (LogIndex::ZERO, log.membership.clone()));
        }
        Self { entries, forced: log.forced_membership.clone() }
    }

    fn newest(&self) -> &(LogIndex, Membership) {
        // The list is never empty, so this cannot panic.
        &self.entries[self.entries.len() - 1]
    }

    pub(crate) fn current(&self) -> &Membership {
        let newest = &self.newest().1;
        self.forced.as_ref().filter(|forced| forced.version() > newest.version()).unwrap_or(newest)
    }

    /// Index of the batch with the current membership; `None` if it is not in the log.
    pub(crate) fn in_log_at(&self) -> Option<LogIndex> {
        let (at, newest) = self.newest();
        (*at > LogIndex::ZERO && newest == self.current()).then_some(*at)
    }

    pub(crate) const fn forced(&self) -> Option<&Membership> {
        self.forced.as_ref()
    }

    pub(crate) fn set_forced(&mut self, membership: Membership) {
        self.forced = Some(membership);
    }

    /// Starts from the membership of an installed snapshot.
    pub(crate) fn reset(&mut self, at: LogIndex, membership: Membership) {
        self.entries = vec![(at, membership)];
    }

    /// The membership in `batch`; `None` if it is a batch of another kind.
    pub(crate) fn read(batch: &Batch) -> Result<Option<Membership>, MembershipError> {
        if batch.header().kind != BatchKind::Membership {
            return Ok(None);
        }
        Membership::decode(&batch.record(0).unwrap_or_default()).map(Some)
    }

    pub(crate) fn appended(&mut self, at: LogIndex, membership: Membership) {
        self.entries.push((at, membership));
    }

    /// The membership in effect at `index`, and all newer ones.
    pub(crate) fn since(&self, index: LogIndex) -> impl Iterator<Item = &Membership> {
        let after = self.entries.partition_point(|(at, _)| *at <= index);
        self.entries[after.saturating_sub(1)..].iter().map(|(_, membership)| membership)
    }

    /// The membership in effect at `index` and the index of its batch; `None` if it is not known any more.
    pub(crate) fn at(&self, index: LogIndex) -> Option<&(LogIndex, Membership)> {
        let after = self.entries.partition_point(|(at, _)| *at <= index);
        self.entries.get(after.checked_sub(1)?)
    }

    /// Forgets the memberships before the one in effect at `index`; the log cannot be truncated that far any more.
    pub(crate) fn compacted(&mut self, index: LogIndex) {
        let after = self.entries.partition_point(|(at, _)| *at <= index);
        self.entries.drain(..after.saturating_sub(1));
    }

    pub(crate) fn truncated(&mut self, keep: LogIndex) {
        while self.entries.len() > 1 && self.entries[self.entries.len() - 1].0 > keep {
            self.entries.pop();
        }
        if let [(at, _)] = self.entries.as_mut_slice()
            && *at > keep
        {
            // The batch is gone, but a node that once belonged to a group still needs to know its peers.
            *at = LogIndex::ZERO;
        }
    }
}

#[cfg(test)]
mod tests {
    use mainstay_record::NodeId;

    use super::*;
    use crate::Mode;

    #[test]
    fn truncation_restores_the_older_membership() {
        let of = |version| Membership::new(version, Mode::Raft, vec![NodeId::new(1).unwrap()]).unwrap();
        let mut log = MembershipHistory { entries: vec![(LogIndex::ZERO, of(1))], forced: None };
        assert!(log.in_log_at().is_none());
        log.appended(LogIndex(2), of(1));
        log.appended(LogIndex(7), of(2));
        log.truncated(LogIndex(7));
        assert_eq!((log.current().version(), log.in_log_at().is_some()), (2, true));
        log.truncated(LogIndex(6));
        assert_eq!((log.current().version(), log.in_log_at().is_some()), (1, true));
        log.truncated(LogIndex(1));
        assert_eq!((log.current().version(), log.in_log_at().is_some()), (1, false));
    }
}

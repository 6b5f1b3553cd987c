//! The checks at the end of a run, when all replicas are equal and all consumers have stopped.

use std::collections::BTreeSet;

use mainstay_checker::{Durability, History, Moment, Options, check_with};
use mainstay_messaging::{Command, Publish};
use mainstay_record::{Batch, BatchKind, EntryId};

use super::World;
use crate::client::{Client, Subscribed, send_id};
use crate::plan::Fault;
use crate::time::CLOCKS_BELIEVED;

impl World {
    pub(super) fn check_results(&mut self) {
        let reference = match self.reference() {
            Ok(reference) => reference,
            Err(what) => return self.oracle.violated("replicas-identical", what),
        };
        let quarantined_batches = self.quarantined_batches();
        let ids: BTreeSet<_> = reference.log.iter().map(Batch::id).collect();
        let deleted = self.oracle.excused_batches(&ids);
        let (stored, mut quarantined) = (send_ids(&reference.log), send_ids(&quarantined_batches));
        let kept = ids.into_iter().chain(quarantined_batches.iter().chain(&deleted).map(Batch::id)).collect();
        self.committed_entries_exist(&kept);
        if let Some(trial) = self.plan.trial {
            self.check_trial(trial, &stored, &quarantined);
        }
        quarantined.extend(send_ids(&deleted));
        if self.plan.trial.is_none() {
            self.acknowledged_messages_exist(&stored, &quarantined);
        }
        self.consumers_finished();
        let excused = if self.oracle.may_lose_committed { self.not_in(&stored) } else { quarantined };
        let stored_once = self.plan.upgraded_at == Some(0) || !is_retried_across_upgrade(&reference.log);
        self.check_histories(excused, reference.expired, stored_once);
    }

    fn quarantined_batches(&mut self) -> Vec<Batch> {
        let loaded: Result<Vec<_>, String> = self
            .brokers()
            .map(|(node, broker)| broker.quarantined_batches(&self.machines[node].disk))
            .collect();
        match loaded {
            Ok(batches) => batches.into_iter().flatten().collect(),
            Err(what) => {
                self.oracle.violated("quarantine-readable", what);
                Vec::new()
            }
        }
    }

    /// Every committed entry must be in the log, or in quarantine after a forced promotion.
    fn committed_entries_exist(&mut self, kept: &BTreeSet<EntryId>) {
        if self.oracle.may_lose_committed {
            return;
        }
        if let Some(id) = self.oracle.overridden(kept).first() {
            self.oracle.violated("nothing-destroyed", format!("the committed entry {id} is lost"));
        }
    }

    fn acknowledged_messages_exist(&mut self, stored: &BTreeSet<String>, quarantined: &BTreeSet<String>) {
        let lost = self.histories().into_iter().flat_map(|history| &history.sends).find_map(|send| {
            let kept = stored.contains(&send.id) || quarantined.contains(&send.id);
            (send.outcome.ok().is_some() && !kept).then(|| send.id.clone())
        });
        if let Some(id) = lost {
            self.oracle
                .violated("acknowledged-is-kept", format!("{id} is neither in the log nor in quarantine"));
        }
    }

    fn consumers_finished(&mut self) {
        let Some(state) = self.leader().and_then(|(_, leader)| leader.state()) else { return };
        for Subscribed { topic, group, .. } in self.subscriptions() {
            let progress = state.progress(group.name, &topic).unwrap_or_default();
            let stuck =
                progress.iter().find(|queue| queue.in_flight > 0 || (group.tag.is_none() && queue.lag > 0));
            if let Some(stuck) = stuck {
                let what = format!("{} does not finish {topic}: {stuck:?}", group.name);
                return self.oracle.violated("no-stuck-consumer", what);
            }
        }
    }

    pub(super) fn histories(&self) -> Vec<&History> {
        self.clients.iter().filter_map(Client::history).collect()
    }

    /// Whether every leader can observe a clock that was never wrong. Then the group clock is never ahead.
    fn has_correct_clocks(&self) -> bool {
        let wrong = self.machines.iter().filter(|machine| machine.clock.set_at.is_some()).count();
        2 * wrong <= self.plan.membership.write_quorum()
    }

    /// Until when wrong clocks may have made delayed messages due. A single broker follows a correction at once. At
    /// older feature levels, messages are due by timestamps, which stay ahead.
    fn wrong_clocks_until(&self) -> Option<Moment> {
        let corrected = self.machines.iter().filter_map(|machine| machine.clock.set_at).max()?;
        let followed = if self.machines.len() == 1 { corrected } else { corrected + CLOCKS_BELIEVED };
        Some(Moment(1000 * if self.plan.upgraded_at == Some(0) { followed } else { self.now }))
    }

    /// Checks the histories of the clients against the guarantees of the replication mode.
    fn check_histories(
        &mut self,
        quarantined: BTreeSet<String>,
        expired: BTreeSet<String>,
        stored_once: bool,
    ) {
        let cut = self.plan.tail_may_be_truncated() && self.oracle.forced;
        let durability = if cut || self.oracle.has_forfeited_commits() {
            Durability::TailMayBeTruncated { quarantined }
        } else {
            Durability::Full
        };
        let fifo_redelivery = self.plan.upgraded_at == Some(0);
        let mut options = Options {
            durability,
            expired,
            stored_once,
            fifo_redelivery,
            queues_may_change: self.plan.changes,
            ..Options::default()
        };
        if self.plan.faults.contains(&Fault::ClockJump) {
            // Timeouts and the deduplication window are measured with clocks that jump.
            let jumps = std::time::Duration::from_secs(3 * 3600);
            options.invisible_tolerance = jumps;
            options.stored_once = false;
            if !self.has_correct_clocks() {
                options.wrong_clocks_until = self.wrong_clocks_until();
            }
        }
        let histories: Vec<History> = self.histories().into_iter().cloned().collect();
        histories.iter().for_each(|history| self.oracle.statistics.count_seen(history));
        let report = check_with(&histories, &options);
        if !report.passed() {
            self.oracle.violated("history", format!("{report}"));
        }
    }
}

fn messages(batches: &[Batch]) -> impl Iterator<Item = Publish> {
    let data = batches.iter().filter(|batch| batch.header().kind == BatchKind::Data);
    data.flat_map(Batch::records).filter_map(|record| match Command::decode(&record) {
        Ok(Command::Publish(publish)) => Some(publish),
        _ => None,
    })
}

/// The ids of the sends of all messages in these batches.
pub(super) fn send_ids(batches: &[Batch]) -> BTreeSet<String> {
    messages(batches).map(|message| send_id(&message)).collect()
}

/// Whether a message is in the log first without its fingerprint and then with it. The broker is then in doubt, and
/// stores the message twice.
fn is_retried_across_upgrade(log: &[Batch]) -> bool {
    let mut before = BTreeSet::new();
    messages(log).any(|message| {
        if message.fingerprint.is_none() {
            before.insert(send_id(&message));
        }
        message.fingerprint.is_some() && before.contains(&send_id(&message))
    })
}

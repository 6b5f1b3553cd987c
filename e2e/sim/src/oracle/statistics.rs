//! Counters that show whether the runs reach the situations that they are meant to test.

use mainstay_checker::{Ack, History, Outcome as Seen};
use mainstay_messaging::Outcome;

/// Counters of one or more runs.
#[derive(Debug, Default, Clone, Copy)]
pub struct Statistics {
    pub elections: u64,
    pub committed: u64,
    pub truncations: u64,
    pub quarantined: u64,
    pub rewinds: u64,
    pub acknowledged: u64,
    pub delivered: u64,
    pub starts: u64,
    pub fatal: u64,
    pub lost_disks: u64,
    pub operator_orders: u64,
    pub operator_leases: u64,
    pub snapshots: u64,
    /// Completed snapshot transfers.
    pub snapshot_transfers: u64,
    /// Snapshot transfers that were started but not completed.
    pub interrupted_transfers: u64,
    /// Logs that were reset because they were truncated below the oldest snapshot.
    pub log_resets: u64,
    pub prefix_truncations: u64,
    /// Messages that retention deleted.
    pub trimmed: u64,
    /// Queue positions of messages that were copied forward in the log.
    pub copied: u64,
    /// Groups that raised their feature level.
    pub feature_upgrades: u64,
    /// Leaders that were killed after they had replicated nothing for a while.
    pub unreplicated_leaders: u64,
    /// Power cuts of a single node with flush Async.
    pub unsynced_power_cuts: u64,
    /// Power cuts with flush Async that may have lost acknowledged messages.
    pub lost_flush_windows: u64,
    pub lost_logs: u64,
    pub lost_volumes: u64,
    /// New volumes whose replica became a voter and has caught up.
    pub replaced_volumes: u64,
    /// Completed membership changes.
    pub membership_changes: u64,
    /// Completed changes of the replication mode.
    pub mode_changes: u64,
    /// Specs with fewer replicas that were in force when the next spec came.
    pub scale_downs: u64,
    /// Calls of operators whose credentials a broker has refused.
    pub refused_calls: u64,
    /// Forced memberships that an operator has sent to a broker.
    pub forced_memberships: u64,
    /// Delayed messages that were released into their queues.
    pub released: u64,
    pub recalled: u64,
    pub dead_letters: u64,
    /// Acknowledged messages that were redelivered because an earlier message of their group had failed.
    pub fifo_redeliveries: u64,
    pub ended_transactions: u64,
    pub transaction_checks: u64,
    /// Retried sends that were already stored.
    pub deduplicated: u64,
    /// Records that brought newer metadata to another broker group.
    pub metadata_syncs: u64,
    /// Groups that needed an administrator to elect a leader, because a volume was lost while others were recovering.
    pub accepted_data_losses: u64,
    /// Groups whose disks have a limited size.
    pub limited_disks: u64,
    /// Requests that were refused because the disks lacked space.
    pub refused_for_space: u64,
    /// Groups that filled their limited disks, and had space again at the end.
    pub space_recoveries: u64,
    /// Those of them that got their space from expired messages alone.
    pub recoveries_by_expiry: u64,
    /// Messages that classic consumers sent back.
    pub classic_retries: u64,
    /// Updates that have changed a topic or a consumer group.
    pub updates: u64,
    pub skipped: u64,
}

impl Statistics {
    pub fn add(&mut self, other: &Self) {
        self.elections += other.elections;
        self.committed += other.committed;
        self.truncations += other.truncations;
        self.quarantined += other.quarantined;
        self.rewinds += other.rewinds;
        self.acknowledged += other.acknowledged;
        self.delivered += other.delivered;
        self.starts += other.starts;
        self.fatal += other.fatal;
        self.lost_disks += other.lost_disks;
        self.operator_orders += other.operator_orders;
        self.operator_leases += other.operator_leases;
        self.snapshots += other.snapshots;
        self.snapshot_transfers += other.snapshot_transfers;
        self.interrupted_transfers += other.interrupted_transfers;
        self.log_resets += other.log_resets;
        self.prefix_truncations += other.prefix_truncations;
        self.trimmed += other.trimmed;
        self.copied += other.copied;
        self.feature_upgrades += other.feature_upgrades;
        self.unreplicated_leaders += other.unreplicated_leaders;
        self.unsynced_power_cuts += other.unsynced_power_cuts;
        self.lost_flush_windows += other.lost_flush_windows;
        self.lost_logs += other.lost_logs;
        self.lost_volumes += other.lost_volumes;
        self.replaced_volumes += other.replaced_volumes;
        self.membership_changes += other.membership_changes;
        self.mode_changes += other.mode_changes;
        self.scale_downs += other.scale_downs;
        self.refused_calls += other.refused_calls;
        self.forced_memberships += other.forced_memberships;
        self.released += other.released;
        self.recalled += other.recalled;
        self.dead_letters += other.dead_letters;
        self.fifo_redeliveries += other.fifo_redeliveries;
        self.ended_transactions += other.ended_transactions;
        self.transaction_checks += other.transaction_checks;
        self.deduplicated += other.deduplicated;
        self.metadata_syncs += other.metadata_syncs;
        self.accepted_data_losses += other.accepted_data_losses;
        self.limited_disks += other.limited_disks;
        self.refused_for_space += other.refused_for_space;
        self.space_recoveries += other.space_recoveries;
        self.recoveries_by_expiry += other.recoveries_by_expiry;
        self.classic_retries += other.classic_retries;
        self.updates += other.updates;
        self.skipped += other.skipped;
    }

    /// Counts redeliveries in the history of a consumer.
    pub(crate) fn count_seen(&mut self, history: &History) {
        let confirmed = history.acks.iter().filter(|ack| matches!(ack.outcome, Seen::Ok(())));
        let comes_again = |ack: &&Ack| {
            let later = history.deliveries.iter().filter(|delivery| Some(delivery.at) > ack.call.completed);
            later.into_iter().any(|delivery| (&delivery.id, &delivery.position) == (&ack.id, &ack.position))
        };
        self.fifo_redeliveries += confirmed.filter(comes_again).count() as u64;
    }

    /// Counts the outcome of a command in the log.
    pub(crate) fn count(&mut self, outcome: &Outcome) {
        match outcome {
            Outcome::Trimmed { messages } => self.trimmed += messages,
            Outcome::CopiedForward { places } => self.copied += u64::from(*places),
            Outcome::FeaturesRaised { raised } => self.feature_upgrades += u64::from(*raised),
            Outcome::Published { duplicate: true, .. } => self.deduplicated += 1,
            Outcome::Received { dead_letters, .. } => self.dead_letters += u64::from(*dead_letters),
            Outcome::DeadLettered(Ok(())) => self.dead_letters += 1,
            Outcome::Synced { applied } => self.metadata_syncs += u64::from(*applied),
            Outcome::DueReleased { released, .. } => self.released += u64::from(*released),
            Outcome::Updated { changed } => self.updates += u64::from(*changed),
            Outcome::Skipped => self.skipped += 1,
            Outcome::Recalled(Ok(_)) => self.recalled += 1,
            Outcome::TransactionEnded(Ok(_)) => self.ended_transactions += 1,
            _ => {}
        }
    }
}

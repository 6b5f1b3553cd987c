//! The table of guarantees: which acknowledged messages may be lost, for each configuration of a group and each fault.
//!
//! Both the tests and the document use this table, so they always agree.

use mainstay_sim::{FlushType, Kind, Loss, TrialFault};

/// A configuration of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Row {
    SingleFlushAsync,
    SingleFlushSync,
    AsyncReplication,
    QuorumFlushAsync,
    QuorumFlushSync,
}

/// A fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Column {
    ProcessKilled,
    PowerLostOneNode,
    PowerLostAllNodes,
    DiskLost,
    LeaderCutOff,
}

pub(crate) const ROWS: [Row; 5] = [
    Row::SingleFlushAsync,
    Row::SingleFlushSync,
    Row::AsyncReplication,
    Row::QuorumFlushAsync,
    Row::QuorumFlushSync,
];

pub(crate) const COLUMNS: [Column; 5] = [
    Column::ProcessKilled,
    Column::PowerLostOneNode,
    Column::PowerLostAllNodes,
    Column::DiskLost,
    Column::LeaderCutOff,
];

impl Row {
    pub(crate) const fn title(self) -> &'static str {
        match self {
            Self::SingleFlushAsync => "1 replica, flush Async",
            Self::SingleFlushSync => "1 replica, flush Sync",
            Self::AsyncReplication => "Async replication (flush Async)",
            Self::QuorumFlushAsync => "Sync or Raft, W>=2, flush Async",
            Self::QuorumFlushSync => "Sync or Raft, W>=2, flush Sync",
        }
    }

    /// The replication modes of this row. Each of them is tested.
    pub(crate) const fn kinds(self) -> &'static [Kind] {
        match self {
            Self::SingleFlushAsync | Self::SingleFlushSync => &[Kind::Single],
            Self::AsyncReplication => &[Kind::Async],
            Self::QuorumFlushAsync | Self::QuorumFlushSync => &[Kind::Sync, Kind::Raft],
        }
    }

    pub(crate) const fn flush(self) -> FlushType {
        match self {
            Self::SingleFlushAsync | Self::AsyncReplication | Self::QuorumFlushAsync => FlushType::Async,
            Self::SingleFlushSync | Self::QuorumFlushSync => FlushType::Sync,
        }
    }
}

impl Column {
    pub(crate) const fn title(self) -> &'static str {
        match self {
            Self::ProcessKilled => "process killed",
            Self::PowerLostOneNode => "power lost, one node",
            Self::PowerLostAllNodes => "power lost, all nodes",
            Self::DiskLost => "one disk lost",
            Self::LeaderCutOff => "leader partitioned",
        }
    }

    pub(crate) const fn fault(self) -> TrialFault {
        match self {
            Self::ProcessKilled => TrialFault::ProcessKilled,
            Self::PowerLostOneNode => TrialFault::PowerLostOneNode,
            Self::PowerLostAllNodes => TrialFault::PowerLostAllNodes,
            Self::DiskLost => TrialFault::DiskLost,
            Self::LeaderCutOff => TrialFault::LeaderCutOff,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Cell {
    pub(crate) row: Row,
    pub(crate) column: Column,
    /// The loss that the test allows.
    pub(crate) loss: Loss,
    /// The fate of acknowledged messages, for the document.
    pub(crate) outcome: &'static str,
    /// How the loss is reported, for the document.
    pub(crate) report: &'static str,
    /// The test function in `cells.rs`.
    pub(crate) test: &'static str,
}

/// The cell of a test.
pub(crate) fn cell(test: &str) -> &'static Cell {
    CELLS.iter().find(|cell| cell.test == test).unwrap_or_else(|| panic!("no cell has the test {test}"))
}

pub(crate) const CELLS: [Cell; 25] = [
    Cell {
        row: Row::SingleFlushAsync,
        column: Column::ProcessKilled,
        loss: Loss::Nothing,
        outcome: "kept: written data is in the page cache, which survives the process",
        report: "restart counted by Kubernetes; unavailable until the broker is back",
        test: "single_flush_async_process_killed",
    },
    Cell {
        row: Row::SingleFlushAsync,
        column: Column::PowerLostOneNode,
        loss: Loss::FlushWindow,
        outcome: "lost at most: messages that were acknowledged in the last flush interval (200 ms) and the \
            time of two fdatasyncs; older messages are kept",
        report: "the broker warns at startup that its log may have lost its tail; it cannot tell which \
            messages were in it",
        test: "single_flush_async_power_lost_one_node",
    },
    Cell {
        row: Row::SingleFlushAsync,
        column: Column::PowerLostAllNodes,
        loss: Loss::FlushWindow,
        outcome: "the same: there is one node",
        report: "the same",
        test: "single_flush_async_power_lost_all_nodes",
    },
    Cell {
        row: Row::SingleFlushAsync,
        column: Column::DiskLost,
        loss: Loss::Everything,
        outcome: "lost: there was one copy; the broker starts empty on the new disk, with a new node id",
        report: "a new node id; the topics are lost, too, so clients are told that they do not exist",
        test: "single_flush_async_disk_lost",
    },
    Cell {
        row: Row::SingleFlushAsync,
        column: Column::LeaderCutOff,
        loss: Loss::Unavailable,
        outcome: "kept; nothing is acknowledged during the partition",
        report: "clients get timeouts, never an acknowledgement",
        test: "single_flush_async_leader_cut_off",
    },
    Cell {
        row: Row::SingleFlushSync,
        column: Column::ProcessKilled,
        loss: Loss::Nothing,
        outcome: "kept",
        report: "restart counted by Kubernetes; unavailable until the broker is back",
        test: "single_flush_sync_process_killed",
    },
    Cell {
        row: Row::SingleFlushSync,
        column: Column::PowerLostOneNode,
        loss: Loss::Nothing,
        outcome: "kept: messages are on the disk before they are acknowledged",
        report: "unavailable until the broker is back",
        test: "single_flush_sync_power_lost_one_node",
    },
    Cell {
        row: Row::SingleFlushSync,
        column: Column::PowerLostAllNodes,
        loss: Loss::Nothing,
        outcome: "kept: there is one node",
        report: "unavailable until the broker is back",
        test: "single_flush_sync_power_lost_all_nodes",
    },
    Cell {
        row: Row::SingleFlushSync,
        column: Column::DiskLost,
        loss: Loss::Everything,
        outcome: "lost: there was one copy; the broker starts empty on the new disk, with a new node id",
        report: "a new node id; the topics are lost, too, so clients are told that they do not exist",
        test: "single_flush_sync_disk_lost",
    },
    Cell {
        row: Row::SingleFlushSync,
        column: Column::LeaderCutOff,
        loss: Loss::Unavailable,
        outcome: "kept; nothing is acknowledged during the partition",
        report: "clients get timeouts, never an acknowledgement",
        test: "single_flush_sync_leader_cut_off",
    },
    Cell {
        row: Row::AsyncReplication,
        column: Column::ProcessKilled,
        loss: Loss::TailQuarantined,
        outcome: "kept if the leader restarts before another replica is promoted; otherwise, the failover \
            truncates what had not been replicated, and a quarantine file keeps it",
        report: "quarantined tails in status, condition `Quarantined` and event; `mainstay quarantine` shows \
            and republishes them",
        test: "async_replication_process_killed",
    },
    Cell {
        row: Row::AsyncReplication,
        column: Column::PowerLostOneNode,
        loss: Loss::FlushWindowAndTail,
        outcome: "lost at most: the part of the old leader's flush window that had not been replicated; an \
            older unreplicated tail is in a quarantine file once the node is back",
        report: "quarantined tails in status, condition and event; messages of the flush window are not \
            counted, but the broker warns at startup that its log may have lost acknowledged entries",
        test: "async_replication_power_lost_one_node",
    },
    Cell {
        row: Row::AsyncReplication,
        column: Column::PowerLostAllNodes,
        loss: Loss::FlushWindow,
        outcome: "lost at most: the flush window; the election waits for all replicas, and the longest log wins. \
            With flush Sync, the same as for a killed process",
        report: "messages of the flush window are not counted, but the broker warns at startup that its log may \
            have lost acknowledged entries",
        test: "async_replication_power_lost_all_nodes",
    },
    Cell {
        row: Row::AsyncReplication,
        column: Column::DiskLost,
        loss: Loss::TailOnLostDisk,
        outcome: "lost at most: messages that were only on the lost disk, because they had not been \
            replicated; the other replicas continue without it",
        report: "the lost messages cannot be counted; the broker with the new volume logs that it waits to \
            be added to the group; an event `ReplacingMember` when the operator replaces the lost node",
        test: "async_replication_disk_lost",
    },
    Cell {
        row: Row::AsyncReplication,
        column: Column::LeaderCutOff,
        loss: Loss::TailQuarantined,
        outcome: "the old leader stops when its lease ends; messages that it acknowledged until then but \
            could not replicate are in a quarantine file once it is back",
        report: "quarantined tails in status, condition `Quarantined` and event; `mainstay quarantine` shows \
            and republishes them",
        test: "async_replication_leader_cut_off",
    },
    Cell {
        row: Row::QuorumFlushAsync,
        column: Column::ProcessKilled,
        loss: Loss::Nothing,
        outcome: "kept",
        report: "leader and epoch in the group's status, an event for the failover",
        test: "quorum_flush_async_process_killed",
    },
    Cell {
        row: Row::QuorumFlushAsync,
        column: Column::PowerLostOneNode,
        loss: Loss::Nothing,
        outcome: "kept: the other replicas have it; the node catches up before it votes or leads again",
        report: "the broker warns at startup that its log may have lost acknowledged entries, and that it \
            does not vote until it has caught up",
        test: "quorum_flush_async_power_lost_one_node",
    },
    Cell {
        row: Row::QuorumFlushAsync,
        column: Column::PowerLostAllNodes,
        loss: Loss::FlushWindow,
        outcome: "lost at most: messages that were acknowledged in the last flush interval (200 ms) and the \
            time of two fdatasyncs; older messages are kept; replicas never diverge",
        report: "each broker warns at startup that its log may have lost acknowledged entries; the \
            most advanced one is elected, but only when all are back",
        test: "quorum_flush_async_power_lost_all_nodes",
    },
    Cell {
        row: Row::QuorumFlushAsync,
        column: Column::DiskLost,
        loss: Loss::Nothing,
        outcome: "kept: the other replicas have it; they continue without the lost node until the operator \
            has replaced it and the new one has caught up",
        report: "the broker with the new volume logs that it waits to be added to the group; an event \
            `ReplacingMember` or `MembershipNamed`",
        test: "quorum_flush_async_disk_lost",
    },
    Cell {
        row: Row::QuorumFlushAsync,
        column: Column::LeaderCutOff,
        loss: Loss::Nothing,
        outcome: "kept; the old leader cannot acknowledge anything, and another replica is elected",
        report: "leader and epoch in the group's status, an event for the failover",
        test: "quorum_flush_async_leader_cut_off",
    },
    Cell {
        row: Row::QuorumFlushSync,
        column: Column::ProcessKilled,
        loss: Loss::Nothing,
        outcome: "kept",
        report: "leader and epoch in the group's status, an event for the failover",
        test: "quorum_flush_sync_process_killed",
    },
    Cell {
        row: Row::QuorumFlushSync,
        column: Column::PowerLostOneNode,
        loss: Loss::Nothing,
        outcome: "kept",
        report: "leader and epoch in the group's status, an event for the failover",
        test: "quorum_flush_sync_power_lost_one_node",
    },
    Cell {
        row: Row::QuorumFlushSync,
        column: Column::PowerLostAllNodes,
        loss: Loss::Nothing,
        outcome: "kept: every acknowledged message was on the disks of a write quorum",
        report: "unavailable until a majority is back",
        test: "quorum_flush_sync_power_lost_all_nodes",
    },
    Cell {
        row: Row::QuorumFlushSync,
        column: Column::DiskLost,
        loss: Loss::Nothing,
        outcome: "kept: the other replicas have it; they continue without the lost node until the operator \
            has replaced it and the new one has caught up",
        report: "the broker with the new volume logs that it waits to be added to the group; an event \
            `ReplacingMember` or `MembershipNamed`",
        test: "quorum_flush_sync_disk_lost",
    },
    Cell {
        row: Row::QuorumFlushSync,
        column: Column::LeaderCutOff,
        loss: Loss::Nothing,
        outcome: "kept; the old leader cannot acknowledge anything, and another replica is elected",
        report: "leader and epoch in the group's status, an event for the failover",
        test: "quorum_flush_sync_leader_cut_off",
    },
];

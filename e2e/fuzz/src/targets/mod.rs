//! The list of all targets.

mod broker;
mod classic;
mod consensus;
mod files;
mod fix_checksums;
mod folder;
mod messaging;
mod record;
mod storage;
mod texts;

use crate::Target;

macro_rules! targets {
    ($($name:literal, $description:literal, $run:expr, $seeds:expr;)*) => {
        &[$(Target { name: $name, description: $description, run: $run, seeds: $seeds }),*]
    };
}

/// All targets.
pub const ALL: &[Target] = targets! {
    "record_batch", "a batch of records", record::batch, record::seeds;
    "log_folder", "mutated files of a log", storage::log_folder, storage::log_folder_seeds;
    "snapshot_files", "mutated snapshot files, stored or received", storage::snapshot_files, storage::snapshot_files_seeds;
    "state_file", "small state files, and the format file of a data folder", storage::state_file, storage::state_file_seeds;
    "log_base", "the start of a log", storage::log_base, storage::log_base_seeds;
    "hard_state", "the vote of a replica", consensus::hard_state, consensus::hard_state_seeds;
    "log_integrity", "the losses of a log", consensus::log_integrity, consensus::log_integrity_seeds;
    "membership", "the members of a group", consensus::membership, consensus::membership_seeds;
    "replica_message", "a message between replicas", consensus::envelope, consensus::envelope_seeds;
    "snapshot_transfer", "parts of a snapshot transfer", consensus::snapshot_transfer, consensus::snapshot_transfer_seeds;
    "consensus_core", "a series of messages to a consensus core", consensus::core, consensus::core_seeds;
    "command", "a command of the messaging state", messaging::command, messaging::command_seeds;
    "commands", "a series of commands for a messaging state", messaging::commands, messaging::commands_seeds;
    "messaging_snapshot", "a snapshot of the messaging state", messaging::snapshot, messaging::snapshot_seeds;
    "handles", "receipt handles, transaction ids, recall handles", texts::handles, texts::handles_seeds;
    "names", "names of topics, groups and users, secrets, node ids", texts::names, texts::names_seeds;
    "grants", "access rights of users", texts::grants, texts::grants_seeds;
    "authorization", "the headers of signed calls", texts::authorization, texts::authorization_seeds;
    "tag_filter", "tag filters", texts::tags, texts::tags_seeds;
    "sql_filter", "SQL filters", texts::sql, texts::sql_seeds;
    "configuration", "broker.toml", files::configuration, files::configuration_seeds;
    "histories", "history files for the checker", files::histories, files::histories_seeds;
    "client_api", "calls of clients", broker::client_api, broker::client_api_seeds;
    "telemetry", "the Telemetry stream of a client", broker::telemetry, broker::telemetry_seeds;
    "internal_port", "calls of operator, administrators and replicas", broker::internal, broker::internal_seeds;
    "classic_frame", "a frame of the classic protocol", classic::frame, classic::frame_seeds;
    "classic_body", "batches, messages, ids and JSON in classic frames", classic::body, classic::body_seeds;
    "classic_api", "requests of classic clients", broker::classic_api, broker::classic_api_seeds;
};

/// Finds a target by name.
pub fn find(name: &str) -> Option<&'static Target> {
    ALL.iter().find(|target| target.name == name)
}

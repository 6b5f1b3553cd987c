//! Snapshots of the whole state.
//!
//! [`State::freeze`] copies almost nothing, so the replica can continue to apply the log while another thread encodes
//! the [`FrozenState`] in parts of about 1 MiB. [`Restore`] reads the parts and checks all of their content. It returns
//! either a complete and consistent state or an error.
//!
//! Equal states have equal snapshots, because the content of maps is sorted by name or revision. Data that can be
//! derived is not stored.
//!
//! [`State::freeze`]: crate::State::freeze

mod frame;
mod freeze;
mod item;
mod restore;
mod scheduled;
#[cfg(test)]
mod tests;

pub use freeze::{FrozenState, SnapshotParts};
pub use restore::Restore;

use mainstay_record::GroupId;

use crate::codec::fields::DecodeError;

/// Why a snapshot cannot be restored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    #[error("the snapshot has feature level {0}, which only newer versions support")]
    NewerFeatures(u32),
    #[error("not a snapshot")]
    NotASnapshot,
    #[error("unsupported snapshot format {0}")]
    UnknownVersion(u8),
    #[error("snapshot part {part} is too long: {length} bytes")]
    TooLong { part: u32, length: u32 },
    #[error("snapshot part {found} is out of order, expected part {expected}")]
    OutOfOrder { expected: u32, found: u32 },
    #[error("snapshot part {part} is damaged: checksum is {found:08x}, expected {computed:08x}")]
    BadChecksum { part: u32, found: u32, computed: u32 },
    #[error(
        "the snapshot belongs to broker group {} of {groups}, expected {} of {expected_groups}",
        .group.0, .expected.0
    )]
    OtherGroup { group: GroupId, groups: u32, expected: GroupId, expected_groups: u32 },
    #[error("invalid snapshot: {item} is truncated in its {field}")]
    Truncated { item: &'static str, field: &'static str },
    #[error("invalid snapshot: {item} has an invalid {field}")]
    Invalid { item: &'static str, field: &'static str },
    #[error("invalid snapshot: unknown item kind {0}")]
    UnknownItem(u8),
    #[error("invalid snapshot: unexpected {item}")]
    Misplaced { item: &'static str },
    #[error("the snapshot is incomplete")]
    Incomplete,
    #[error("{0} unexpected bytes after the end of the snapshot")]
    Trailing(usize),
}

impl RestoreError {
    fn of_item(item: &'static str, error: &DecodeError) -> Self {
        match error {
            DecodeError::Truncated(field) => Self::Truncated { item, field },
            DecodeError::Invalid(field) => Self::Invalid { item, field },
            DecodeError::NewerFeatures(level) => Self::NewerFeatures(*level),
            DecodeError::UnknownVersion(_) | DecodeError::UnknownCommand(_) | DecodeError::Trailing(_) => {
                Self::Invalid { item, field: "format" }
            }
        }
    }
}

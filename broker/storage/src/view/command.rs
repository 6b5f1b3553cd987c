//! Commands for the writer. They run in order, except that a truncation of the prefix may overtake those that wait for
//! disk space.

use std::sync::mpsc::Sender;

use mainstay_record::{Batch, LogIndex, TailFate};

use crate::error::RepairError;
use crate::recovery::LogBase;

/// A command for the writer.
#[derive(Debug)]
pub(crate) enum WriterCommand {
    Append(Vec<Batch>),
    Truncate(LogIndex, TailFate),
    TruncatePrefix(LogIndex),
    /// Lets the log start after the base. Before that, copies the batches after the index into quarantine files.
    Reset(Box<LogBase>, Option<LogIndex>),
    /// Makes the written batches durable, whatever the flush type.
    Flush,
    SetComplete(Sender<()>),
    Repair(Batch, Sender<Result<(), RepairError>>),
}

impl WriterCommand {
    pub(crate) const fn is_reset(&self) -> bool {
        matches!(self, Self::Reset(..))
    }
}

/// Takes the first truncation of the prefix out of some commands, unless a reset comes before it.
pub(crate) fn take_prefix_truncation(commands: &mut Vec<WriterCommand>) -> Option<LogIndex> {
    let decides = |command: &WriterCommand| {
        matches!(command, WriterCommand::TruncatePrefix(_) | WriterCommand::Reset(..))
    };
    let at = commands.iter().position(decides)?;
    let WriterCommand::TruncatePrefix(through) = commands[at] else { return None };
    commands.remove(at);
    Some(through)
}

/// The last batch that survives all truncations of the tail among some commands. `None` if there are none.
pub(crate) fn last_kept(commands: &[WriterCommand]) -> Option<LogIndex> {
    let keep = |command: &WriterCommand| {
        if let WriterCommand::Truncate(keep, _) = command { Some(*keep) } else { None }
    };
    commands.iter().filter_map(keep).min()
}

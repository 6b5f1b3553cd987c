//! `mainstay log …`: checks, prints and repairs the log of a stopped broker.
//!
//! Each command locks the data directory, which fails while the broker is running. `verify` and `dump` change no files.

mod dump;
mod report;

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use mainstay_record::LogIndex;
use mainstay_storage::inspect::{Dump, Repair, Repaired, repair, verify};
use mainstay_storage::{DataFolder, RealFileSystem};
use serde::Serialize;

use crate::output::{Format, print_done};

#[derive(Debug, Subcommand)]
pub(crate) enum LogCommand {
    /// Read the whole log and report what is in it. Exits with 1 if the log is damaged.
    Verify(DataArgs),
    /// Print batches and their records.
    Dump {
        #[command(flatten)]
        folder: DataArgs,
        /// Index of the first batch.
        #[arg(long, default_value_t = 1)]
        from: u64,
        /// Index of the last batch.
        #[arg(long, default_value_t = u64::MAX)]
        through: u64,
        /// Also print the content of the records.
        #[arg(long)]
        records: bool,
    },
    /// Repair a log, so that the broker can start or vote.
    Repair {
        #[command(flatten)]
        folder: DataArgs,
        #[command(flatten)]
        how: RepairArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct DataArgs {
    /// The broker's data directory.
    #[arg(long, value_name = "FOLDER")]
    data: PathBuf,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct RepairArgs {
    /// Complete interrupted operations and cut a write that never became durable, as a start of the broker does.
    #[arg(long)]
    cut_torn_tail: bool,
    /// Keep the log before the first damage and move the rest into a directory beside it. Only for a broker without other
    /// replicas. Intact messages after the damage go into quarantine; `mainstay quarantine republish` sends them again.
    #[arg(long)]
    set_aside_damage: bool,
    /// Let a recovering replica vote again from its next start, although it may lack acknowledged messages. Only for a
    /// group that cannot elect a leader because another volume is lost for good.
    #[arg(long)]
    accept_data_loss: bool,
}

impl DataArgs {
    /// Locks the data directory. Any other directory is refused and stays unchanged.
    fn lock(&self) -> anyhow::Result<DataFolder> {
        if !self.data.join("format").exists() {
            bail!("{} is not the data folder of a broker: it has no file \"format\"", self.data.display());
        }
        let locked = DataFolder::open(&RealFileSystem, &self.data);
        locked.context("`mainstay log` works only while the broker is stopped")
    }
}

pub(crate) fn run(command: LogCommand, format: Format) -> anyhow::Result<()> {
    match command {
        LogCommand::Verify(folder) => {
            let locked = folder.lock()?;
            let report = verify(Arc::new(RealFileSystem), locked.path())?;
            report::print(&report, format)?;
            match report.damage.len() {
                0 => Ok(()),
                1 => bail!("the log is damaged at one place"),
                several => bail!("the log is damaged at {several} places"),
            }
        }
        LogCommand::Dump { folder, from, through, records } => {
            let locked = folder.lock()?;
            let range = (LogIndex(from), LogIndex(through));
            let batches = Dump::open(Arc::new(RealFileSystem), locked.path(), range.0, range.1)?;
            dump::print(batches, records, format)
        }
        LogCommand::Repair { folder, how } => {
            let locked = folder.lock()?;
            if how.accept_data_loss {
                return accept_data_loss(&locked, format);
            }
            let how = if how.cut_torn_tail { Repair::CutTornTail } else { Repair::MoveCorruptSuffix };
            run_repair(locked.path(), how, format)
        }
    }
}

#[derive(Debug, Default, Serialize)]
struct RepairJson {
    done: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    kept_through: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    folder: Option<PathBuf>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    moved: Vec<PathBuf>,
    bytes: u64,
    what: Vec<String>,
    /// Intact records after the damage, which are now in quarantine files.
    rescued_records: u64,
}

fn accept_data_loss(folder: &DataFolder, format: Format) -> anyhow::Result<()> {
    let last = verify(Arc::new(RealFileSystem), folder.path())?.last.index;
    folder.accept_data_loss(&RealFileSystem, last)?;
    let sentence = format!(
        "At its next start, this replica votes with its log through index {last}. Acknowledged messages that no \
         voting replica has are then lost."
    );
    let done = RepairJson { done: "data loss accepted", kept_through: Some(last.0), ..RepairJson::default() };
    print_done(format, &sentence, &done)
}

const REPUBLISH: &str =
    "Start the broker, then send their messages again with `mainstay quarantine republish`.";

fn run_repair(folder: &Path, how: Repair, format: Format) -> anyhow::Result<()> {
    let (sentence, done) = match repair(Arc::new(RealFileSystem), folder, how)? {
        Repaired::Nothing => {
            let done = RepairJson { done: "nothing", ..RepairJson::default() };
            ("Nothing had to be repaired.".to_owned(), done)
        }
        Repaired::Cut(torn) => {
            let (bytes, what) = (torn.bytes, vec![torn.what.to_string()]);
            let sentence = format!(
                "Cut {bytes} bytes of a write that never became durable, from byte {} of {}.",
                torn.offset,
                torn.segment.display()
            );
            (sentence, RepairJson { done: "cut", bytes, what, ..RepairJson::default() })
        }
        Repaired::Rescued(files) => {
            let rescued_records = files.iter().map(|file| file.records).sum();
            let sentence = format!(
                "An interrupted repair is now complete. {rescued_records} intact records after the damage \
                 are in quarantine files. {REPUBLISH}"
            );
            (sentence, RepairJson { done: "rescued", rescued_records, ..RepairJson::default() })
        }
        Repaired::CorruptSuffixMoved(suffix, rescued) => {
            let mut sentence = format!(
                "Kept the log through index {}. Moved the rest, {} bytes, to {}. Damage:\n  {}",
                suffix.kept_through.index,
                suffix.bytes,
                suffix.folder.display(),
                suffix.what.join("\n  ")
            );
            let rescued = rescued.iter().map(|file| file.records).sum();
            if rescued > 0 {
                let _ = write!(
                    sentence,
                    "\n{rescued} intact records after the damage are in quarantine files. {REPUBLISH}"
                );
            }
            let done = RepairJson {
                done: "set aside",
                kept_through: Some(suffix.kept_through.index.0),
                folder: Some(suffix.folder),
                moved: suffix.moved,
                bytes: suffix.bytes,
                what: suffix.what,
                rescued_records: rescued,
            };
            (sentence, done)
        }
    };
    print_done(format, &sentence, &done)
}

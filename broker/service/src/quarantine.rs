//! The quarantine files of this broker: tails of its log that a promoted replica did not have.
//!
//! A file does not change until it is marked as republished, so republishing can be repeated.

use std::path::Path;
use std::sync::Arc;

use mainstay_messaging::{Command, Publish};
use mainstay_node::host::GroupHandle;
use mainstay_record::{BatchKind, LogIndex};
use mainstay_storage::{FileSystem, QuarantineFile};

use crate::error::{Error, Reason, Result};

#[derive(Debug)]
pub struct Quarantine {
    member: String,
    replica: GroupHandle,
    fs: Arc<dyn FileSystem>,
}

impl Quarantine {
    pub(crate) const fn new(member: String, replica: GroupHandle, fs: Arc<dyn FileSystem>) -> Self {
        Self { member, replica, fs }
    }

    /// Reads the file with the same name as the last part of `path`.
    pub async fn read(&self, path: &str) -> Result<(QuarantineFile, QuarantineContents)> {
        let wanted = Path::new(path).file_name();
        let found = self
            .replica
            .quarantined()
            .into_iter()
            .find(|file| wanted.is_some() && file.path.file_name() == wanted);
        let file = found.ok_or_else(|| {
            Error::new(
                Reason::NotFound,
                format!("{} has no unpublished quarantine file '{path}'", self.member),
            )
        })?;
        let (fs, log) = (Arc::clone(&self.fs), self.replica.log().clone());
        let read =
            tokio::task::spawn_blocking(move || Ok((file.clone(), contents(&file, &*fs, log.first())?)))
                .await;
        read.map_err(|error| Error::new(Reason::Internal, error.to_string()))?
    }

    /// Stops reporting a file whose messages were all acknowledged.
    pub async fn mark_republished(&self, file: &QuarantineFile) -> Result<()> {
        let (marked, fs) = (file.clone(), Arc::clone(&self.fs));
        let marking = tokio::task::spawn_blocking(move || {
            marked.mark_republished(&*fs).map_err(|error| error.to_string())
        });
        marking.await.unwrap_or_else(|error| Err(error.to_string())).map_err(|error| {
            Error::new(
                Reason::Internal,
                format!("all messages were acknowledged, but the file could not be marked: {error}"),
            )
        })?;
        self.replica.dismiss_quarantine_file(file);
        Ok(())
    }
}

/// A message in a quarantine file, and its former position in the log.
#[derive(Debug)]
pub struct QuarantinedPublish {
    pub index: LogIndex,
    pub slot: u32,
    pub publish: Publish,
}

#[derive(Debug)]
pub struct QuarantineContents {
    pub messages: Vec<QuarantinedPublish>,
    /// Number of records that are not messages.
    pub others: u64,
}

/// Reads the messages of a quarantine file. A message that was copied forward is included only if the log, which starts
/// at `first`, no longer has the original.
fn contents(file: &QuarantineFile, fs: &dyn FileSystem, first: LogIndex) -> Result<QuarantineContents> {
    let batches = file.load(fs).map_err(|error| Error::new(Reason::Damaged, error.to_string()))?;
    let mut contents = QuarantineContents { messages: Vec::new(), others: 0 };
    for batch in &batches {
        if batch.header().kind != BatchKind::Data {
            contents.others += u64::from(batch.header().records);
            continue;
        }
        for (slot, record) in (0..).zip(batch.records()) {
            match Command::decode(&record) {
                Ok(Command::Publish(publish)) => {
                    contents.messages.push(QuarantinedPublish { index: batch.index(), slot, publish });
                }
                Ok(Command::CopyForward(copy)) if copy.from.index < first => {
                    contents.messages.push(QuarantinedPublish {
                        index: batch.index(),
                        slot,
                        publish: copy.message,
                    });
                }
                Ok(_) => contents.others += 1,
                Err(error) => {
                    let text = format!("record {}/{slot} cannot be read: {error}", batch.index());
                    return Err(Error::new(Reason::Damaged, text));
                }
            }
        }
    }
    Ok(contents)
}

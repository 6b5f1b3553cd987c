//! Reads the batches of a closed log one after another.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;

use mainstay_record::{Batch, LogIndex};

use super::Inspection;
use crate::error::{OpenError, ReadError};
use crate::fs::FileSystem;
use crate::index::IndexedReader;

/// Approximate size of one read.
const PIECE: usize = 1024 * 1024;

/// Iterator over the batches of a log, up to its end or the first damage.
#[derive(Debug)]
pub struct Dump {
    reader: IndexedReader,
    ready: VecDeque<Batch>,
    next: LogIndex,
    through: LogIndex,
}

impl Dump {
    /// The batches from `from` through `through`, as far as the log holds them. Verifies the whole log first;
    /// [`super::verify`] tells what is wrong after the last batch.
    pub fn open(
        fs: Arc<dyn FileSystem>,
        directory: &Path,
        from: LogIndex,
        through: LogIndex,
    ) -> Result<Self, OpenError> {
        let inspection = Inspection::open(Arc::clone(&fs), directory)?;
        let reader = IndexedReader::new(fs);
        let scan = inspection.scan(&reader)?;
        let through = through.min(scan.tail.last().index);
        let next = from.max(scan.tail.base().index.next());
        let mut index = reader.index().write();
        for segment in scan.segments {
            index.begin_segment(segment);
        }
        index.set_epochs(scan.tail.epochs());
        drop(index);
        Ok(Self { reader, ready: VecDeque::new(), next, through })
    }
}

impl Iterator for Dump {
    type Item = Result<Batch, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ready.is_empty() && self.next <= self.through {
            match self.reader.read(self.next, self.through, PIECE) {
                Ok(batches) => {
                    self.next = LogIndex(self.next.0 + batches.len() as u64);
                    self.ready.extend(batches);
                }
                Err(error) => {
                    self.next = LogIndex(u64::MAX);
                    return Some(Err(error));
                }
            }
        }
        self.ready.pop_front().map(Ok)
    }
}

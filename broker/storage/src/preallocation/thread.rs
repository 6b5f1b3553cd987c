//! Housekeeping on its own thread, so that a new segment does not stall the writer.
//!
//! If the writer needs a segment before the thread has made one, it takes a file whose space is only reserved, which is
//! there at once.
//!
//! A full disk does not stop the log, because nothing that was written is in doubt. The thread retries until there is
//! space and reports the shortage meanwhile. It also continues to remove segments, which frees space.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::space::{Space, SpaceCell};
use super::{Housekeeping, Preallocator};
use crate::error::{IoFailure, is_full};
use crate::fs::OpenFile;
use crate::index::SealJob;

/// How often the thread retries while the disk is full.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How often the idle thread checks the free space.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_millis(50);

type PreallocationResult = Result<(OpenFile, u64), IoFailure>;

#[derive(Debug)]
enum Task {
    Make(u64),
    Seal(SealJob),
    Retire(Vec<PathBuf>),
}

/// Disk space for the log, shared by the writer, the handle and the preallocation thread.
#[derive(Debug, Default)]
pub(crate) struct SpaceStatus {
    /// The space that was left at the last check.
    pub(crate) space: SpaceCell,
    /// Bytes that were available for new segments at the last check; `u64::MAX` if unknown.
    pub(crate) available: AtomicU64,
    /// Bytes that still fit into the active segment.
    pub(crate) room: AtomicU64,
    /// Bytes of the disk that the log leaves to others, above all to the next snapshot.
    pub(crate) kept_free: AtomicU64,
    /// A preallocated segment is ready.
    ready: AtomicBool,
    /// The last attempt to make a segment found no space.
    pub(crate) refused: AtomicBool,
    quit: AtomicBool,
}

impl SpaceStatus {
    /// Updates the status from the free space on the disk.
    pub(crate) fn update(&self, preallocator: &Preallocator) {
        let (ready, refused) = (self.ready.load(Ordering::Relaxed), self.refused.load(Ordering::Relaxed));
        let kept_free = self.kept_free.load(Ordering::Relaxed);
        let available = preallocator.available(ready).map(|bytes| bytes.saturating_sub(kept_free));
        self.available.store(available.unwrap_or(u64::MAX), Ordering::Relaxed);
        let segment = preallocator.full_size();
        self.space.set(Space::classify(self.space.get(), available, segment, ready, refused));
    }
}

#[derive(Debug)]
pub(crate) struct PreallocationThread {
    preallocator: Preallocator,
    status: Arc<SpaceStatus>,
    tasks: Option<Sender<Task>>,
    made: Receiver<PreallocationResult>,
    /// A segment was requested and not taken yet.
    pending: bool,
    thread: Option<JoinHandle<()>>,
}

impl PreallocationThread {
    pub(crate) fn start(preallocator: Preallocator, status: Arc<SpaceStatus>) -> io::Result<Self> {
        let (tasks, queue) = channel();
        let (results, made) = channel();
        let worker = Worker {
            preallocator: preallocator.clone(),
            status: Arc::clone(&status),
            queue,
            results,
            wanted: None,
        };
        let thread = thread::Builder::new().name("log-prealloc".to_owned()).spawn(move || worker.run())?;
        Ok(Self { preallocator, status, tasks: Some(tasks), made, pending: false, thread: Some(thread) })
    }

    fn send(&self, task: Task) -> bool {
        self.tasks.as_ref().is_some_and(|tasks| tasks.send(task).is_ok())
    }

    /// The requested segment, if it is ready and large enough.
    fn ready(&mut self, needed: u64) -> Option<PreallocationResult> {
        let made = self.made.try_recv().ok()?;
        self.pending = false;
        self.status.ready.store(false, Ordering::Relaxed);
        match made {
            Ok((file, length)) if length < needed => {
                self.preallocator.discard(&file);
                None
            }
            made => Some(made),
        }
    }
}

impl Housekeeping for PreallocationThread {
    fn prepare(&mut self, capacity: u64) {
        if !self.pending {
            self.pending = self.send(Task::Make(capacity));
        }
    }

    fn take(&mut self, planned: u64, needed: u64) -> PreallocationResult {
        if let Some(made) = self.ready(needed) {
            // A busy writer can fill a disk between two checks of the thread.
            self.status.update(&self.preallocator);
            return made;
        }
        self.status.update(&self.preallocator);
        match self.preallocator.reserve(planned) {
            // The thread retries from now on.
            Err(error) if is_full(&error) => {
                self.prepare(planned);
                Err(IoFailure { path: "the next segment".into(), ..error })
            }
            reserved => reserved.map(|file| (file, planned)),
        }
    }

    fn take_first(&mut self, capacity: u64) -> PreallocationResult {
        let made =
            self.ready(capacity).unwrap_or_else(|| Ok((self.preallocator.allocate(capacity)?, capacity)));
        self.status.update(&self.preallocator);
        made.map_err(|error| IoFailure { path: "the next segment".into(), ..error })
    }

    fn seal(&mut self, job: SealJob) {
        self.send(Task::Seal(job));
    }

    fn retire(&mut self, segments: Vec<PathBuf>) {
        self.send(Task::Retire(segments));
    }
}

impl Drop for PreallocationThread {
    fn drop(&mut self) {
        self.status.quit.store(true, Ordering::Relaxed);
        self.tasks = None;
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            let _ = thread.join();
        }
    }
}

#[derive(Debug)]
struct Worker {
    preallocator: Preallocator,
    status: Arc<SpaceStatus>,
    queue: Receiver<Task>,
    results: Sender<PreallocationResult>,
    /// Size of a requested segment for which there was no space yet.
    wanted: Option<u64>,
}

impl Worker {
    /// Executes tasks until the sender is dropped. Tasks that were sent before that are still executed.
    fn run(mut self) {
        loop {
            let next = match self.wanted {
                Some(_) => self.queue.recv_timeout(RETRY_INTERVAL),
                None => self.queue.recv_timeout(CHECK_INTERVAL),
            };
            match next {
                Ok(Task::Make(capacity)) => self.wanted = Some(capacity),
                Ok(Task::Seal(job)) => job.run(),
                Ok(Task::Retire(segments)) => self.preallocator.retire_all(&segments),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            if let Some(capacity) = self.wanted {
                self.make(capacity);
            }
            self.status.update(&self.preallocator);
        }
    }

    fn make(&mut self, capacity: u64) {
        let made = self.preallocator.make(capacity, &mut pace(&self.status));
        let full = made.as_ref().is_err_and(is_full);
        self.status.refused.store(full, Ordering::Relaxed);
        if !full {
            self.wanted = None;
            self.status.ready.store(made.is_ok(), Ordering::Relaxed);
            let _ = self.results.send(made.map(|file| (file, capacity)));
        }
    }
}

/// Pauses after each piece for as long as the piece took, so that the writer gets its share of the disk.
fn pace(status: &SpaceStatus) -> impl FnMut() -> bool {
    let mut began = Instant::now();
    move || {
        thread::park_timeout(began.elapsed().min(LONGEST_PAUSE));
        began = Instant::now();
        !status.quit.load(Ordering::Relaxed)
    }
}

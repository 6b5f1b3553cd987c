//! Memory for messages that are being sent to consumers.
//!
//! A consumer that reads its messages slowly keeps them in the broker's memory. Once other consumers have to wait for
//! that memory, the broker closes the connection that has held messages the longest. Those messages are redelivered.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use std::time::Instant;

use parking_lot::Mutex;
use tracing::warn;

use crate::connection::ConnectionHandle;
use crate::memory::Reservation;
use crate::memory::SMALL;
use crate::memory::Share;

/// How long an answer waits for memory before the broker closes a slow connection.
const RESERVE_TIMEOUT: Duration = Duration::from_millis(500);
/// Connections are never closed as slow before this time.
const MIN_READ_TIME: Duration = Duration::from_secs(10);

/// Separate shares for large and small messages.
#[derive(Debug, Clone)]
pub struct AnswerShares {
    pub large: AnswerShare,
    pub small: AnswerShare,
}

impl AnswerShares {
    /// The share for a complete answer of this many bytes.
    pub const fn of(&self, bytes: usize) -> &AnswerShare {
        if bytes <= SMALL { &self.small } else { &self.large }
    }

    pub(super) fn new(large: usize, small: usize) -> Self {
        Self { large: AnswerShare::new(large), small: AnswerShare::new(small) }
    }
}

/// Share of the memory budget that knows which connections hold it.
#[derive(Debug, Clone)]
pub struct AnswerShare {
    share: Share,
    readers: Arc<Mutex<ResponseReaders>>,
}

#[derive(Debug, Default)]
struct ResponseReaders {
    /// Ordered by when their messages were loaded.
    by_age: BTreeMap<u64, ResponseReader>,
    next: u64,
}

#[derive(Debug)]
struct ResponseReader {
    since: Instant,
    connection: ConnectionHandle,
}

/// Memory of one part of an answer, released on drop.
#[derive(Debug)]
pub struct AnswerReservation {
    reservation: Reservation,
    /// Key in [`ResponseReaders::by_age`] if the messages go to a client of this broker.
    reader: Option<u64>,
    readers: Arc<Mutex<ResponseReaders>>,
}

impl AnswerShare {
    pub(super) fn new(bytes: usize) -> Self {
        Self { share: Share::new(bytes), readers: Arc::default() }
    }

    pub const fn share(&self) -> &Share {
        &self.share
    }

    /// Waits for memory, and closes slow connections if that takes longer than [`RESERVE_TIMEOUT`].
    pub async fn reserve(&self, bytes: usize) -> AnswerReservation {
        let mut taking = std::pin::pin!(self.share.reserve(bytes));
        let reservation = loop {
            match tokio::time::timeout(RESERVE_TIMEOUT, &mut taking).await {
                Ok(reservation) => break reservation,
                Err(_) => self.close_slowest_reader(),
            }
        };
        AnswerReservation { reservation, reader: None, readers: Arc::clone(&self.readers) }
    }

    fn close_slowest_reader(&self) {
        let readers = self.readers.lock();
        let mut slow = readers.by_age.values().take_while(|reader| reader.since.elapsed() >= MIN_READ_TIME);
        if let Some(reader) = slow.find(|reader| reader.connection.is_open()) {
            warn!(
                kept_ms = reader.since.elapsed().as_millis(),
                "closing slow client connection: its unread messages use memory that others wait for"
            );
            reader.connection.close();
        }
    }
}

impl AnswerReservation {
    /// Records that the messages are loaded and that `connection` now reads them. `None` if they go to another broker.
    pub fn held_by(&mut self, connection: Option<&ConnectionHandle>) {
        let Some(connection) = connection.filter(|_| self.reader.is_none()) else { return };
        let mut readers = self.readers.lock();
        let number = readers.next;
        readers.next += 1;
        readers
            .by_age
            .insert(number, ResponseReader { since: Instant::now(), connection: connection.clone() });
        self.reader = Some(number);
    }

    /// Keeps `bytes` and releases the rest.
    pub fn shrink(&mut self, bytes: usize) {
        self.reservation.shrink(bytes);
    }

    /// Keeps `bytes` for messages that are still being sent. The client has read everything before them, so its time
    /// starts again.
    pub fn keep_only(&mut self, bytes: usize) {
        self.shrink(bytes);
        let reader = self.reader.take().and_then(|number| self.readers.lock().by_age.remove(&number));
        self.held_by(reader.map(|reader| reader.connection).as_ref());
    }
}

impl Drop for AnswerReservation {
    fn drop(&mut self) {
        if let Some(number) = self.reader.take() {
            self.readers.lock().by_age.remove(&number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_slowest_connection_is_closed_after_its_minimum_read_time() {
        let answers = AnswerShare::new(100 << 10);
        let ((slow, _slow), (fresh, _fresh)) = (ConnectionHandle::for_test(), ConnectionHandle::for_test());
        let (mut kept, mut read) = (answers.reserve(60 << 10).await, answers.reserve(40 << 10).await);
        answers.close_slowest_reader();
        kept.held_by(Some(&slow));
        read.held_by(Some(&fresh));
        answers.close_slowest_reader();
        assert!(!slow.is_closing(), "it still has time to read");
        if let Some(reader) = answers.readers.lock().by_age.values_mut().next() {
            reader.since -= MIN_READ_TIME;
        }
        answers.close_slowest_reader();
        assert!(slow.is_closing() && !fresh.is_closing());
        drop(kept);
        assert_eq!(answers.readers.lock().by_age.len(), 1);
    }
}

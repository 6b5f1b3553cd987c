//! Turns a cursor into one of the other delivery order. Receipt handles stay valid, and attempts go on counting.

use mainstay_record::{LogIndex, RecordId, Timestamp};

use crate::consumers::concurrent::ConcurrentCursor;
use crate::consumers::cursor::Cursor;
use crate::consumers::delivery::{Lease, Leases};
use crate::consumers::fifo::FifoCursor;
use crate::consumers::group::{DeliveryOrder, MAX_UNACKED};
use crate::queues::index::QueueIndex;
use crate::types::receipt_handle::DeliveryToken;

/// The lease of a message that was never delivered, and is due at once. Time 0 would mean that it is acknowledged.
const UNDELIVERED: Lease = Lease {
    token: DeliveryToken { record: RecordId { index: LogIndex::ZERO, slot: 0 }, made_at: Timestamp(0) },
    expires_at: Timestamp(1),
    attempt: 0,
    counted: true,
};

impl Cursor {
    pub(crate) fn reorder(&mut self, order: DeliveryOrder, index: &QueueIndex) {
        *self = match (&*self, order) {
            (Self::Concurrent(cursor), DeliveryOrder::Fifo) => {
                Self::Fifo(FifoCursor::with_leases(cursor.next(), Leases::clone(cursor.leases()), index))
            }
            (Self::Fifo(cursor), DeliveryOrder::Concurrent) => Self::Concurrent(unordered(cursor, index)),
            _ => return,
        };
    }
}

/// Messages that have waited for their message group become due. If there are more than may be in flight, the cursor
/// goes back to the first of the others, and later messages that were consumed are delivered again.
fn unordered(cursor: &FifoCursor, index: &QueueIndex) -> ConcurrentCursor {
    let mut leases = Leases::clone(cursor.leases());
    leases.retain(|_, lease| !lease.is_acknowledged());
    let mut waiting: Vec<u64> = cursor.waiting_offsets(index).collect();
    waiting.sort_unstable();
    let next = waiting.get(MAX_UNACKED.saturating_sub(leases.len())).copied().unwrap_or(cursor.next());
    leases.retain(|offset, _| *offset < next);
    leases
        .extend(waiting.into_iter().take_while(|offset| *offset < next).map(|offset| (offset, UNDELIVERED)));
    ConcurrentCursor::restored(next, leases)
}

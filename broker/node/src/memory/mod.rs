//! The broker's memory budget. Everything that clients can make grow reserves memory here before it is allocated.
//!
//! The budget is split into shares, so that one kind of work cannot starve another. A share serves reservations in
//! order. Work that is larger than its share reserves all of it, and so runs alone. Small calls have their own shares,
//! because an acknowledgement must not wait behind large messages.

mod accounts;
mod answers;
mod decoded;
mod default_budget;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;

use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::Semaphore;

pub use self::accounts::{Account, Basis, Held, Purpose};
pub use self::answers::{AnswerReservation, AnswerShares};
pub use self::decoded::FIELD_OVERHEAD;
pub(crate) use self::decoded::unusual_field_bytes;
pub(crate) use self::default_budget::{default_budget, state_limit};
use crate::memory::accounts::ACCOUNT_EIGHTHS;
use crate::memory::accounts::Accounts;

/// Memory is reserved in units of this many bytes.
pub const UNIT: usize = 1024;
/// Calls up to this size count as small.
pub const SMALL: usize = 64 << 10;
/// Smallest budget in bytes: the largest possible message still fits into every share for large calls.
pub const MIN_BUDGET: u64 = 64 << 20;

/// The connections that a port may have with a budget of `bytes`. Their buffers are outside the budget.
pub(crate) fn connections_within(bytes: u64) -> usize {
    const CONNECTION_BYTES: u64 = 64 << 10;
    usize::try_from(bytes / CONNECTION_BYTES).unwrap_or(usize::MAX)
}

/// All shares of one broker's budget.
#[derive(Debug, Clone)]
pub struct Budget {
    /// The way to the shares for requests and polls, for all that comes from a client's connection.
    pub accounts: Arc<Accounts>,
    /// What has arrived of requests that are not complete yet.
    pub arriving: Share,
    /// gRPC calls that wait for a message of their client. Like the buffers of connections, this is on top of the
    /// budget.
    pub open_calls: Share,
    /// gRPC calls without valid credentials, until their refusal is sent.
    pub unsigned_calls: Share,
    /// Requests of clients, until the response.
    pub requests: CallShares,
    /// Bytes that have arrived of requests that still wait for memory.
    pub unread: Share,
    /// Long polls that wait for messages.
    pub polls: Share,
    /// Commands that are being replicated.
    pub(crate) proposals: CallShares,
    /// Messages that are being sent to consumers.
    pub answers: AnswerShares,
    /// Bytes of the cache of the newest log batches. A second cache of this size holds recently read batches.
    pub batches: usize,
    /// Bytes that the leader may send to one follower ahead of its acknowledgements.
    pub window: usize,
}

impl Budget {
    /// Splits `bytes` into the shares.
    pub fn new(bytes: u64) -> Self {
        // In 128ths of the budget.
        let part = |count: u64| usize::try_from(bytes / 128 * count).unwrap_or(usize::MAX);
        let share = |count: u64| Share::new(part(count));
        let (arriving, small, large, polls, unread) = (share(5), share(5), share(22), share(8), share(5));
        let open_calls = share(32);
        let clients = [&arriving, &small, &large, &polls, &unread, &open_calls].map(Share::clone);
        // A stranger's request is never held, so it needs no share for polls.
        let brief = share(1);
        let strangers = [share(3), brief.clone(), share(1), brief.clone(), brief.clone(), brief];
        Self {
            accounts: Arc::new(Accounts::new(clients, strangers)),
            arriving,
            open_calls,
            unsigned_calls: share(1),
            requests: CallShares { large, small },
            unread,
            polls,
            proposals: CallShares { large: share(16), small: share(5) },
            answers: AnswerShares::new(part(16), part(8)),
            batches: part(8),
            window: part(8),
        }
    }

    /// Shares with the names that metrics give them.
    pub fn shares(&self) -> [(&'static str, &Share); 14] {
        [
            ("requests", &self.requests.large),
            ("small_requests", &self.requests.small),
            ("arriving_requests", &self.arriving),
            ("unread_requests", &self.unread),
            ("open_calls", &self.open_calls),
            ("polls", &self.polls),
            ("proposals", &self.proposals.large),
            ("small_proposals", &self.proposals.small),
            ("answers", self.answers.large.share()),
            ("small_answers", self.answers.small.share()),
            ("strangers", self.accounts.share_of_strangers(Purpose::LargeCall)),
            ("small_strangers", self.accounts.share_of_strangers(Purpose::SmallCall)),
            ("arriving_strangers", self.accounts.share_of_strangers(Purpose::Arriving)),
            ("unsigned_calls", &self.unsigned_calls),
        ]
    }
}

/// Separate shares for small and large calls.
#[derive(Debug, Clone)]
pub struct CallShares {
    large: Share,
    small: Share,
}

impl CallShares {
    /// The share for a call of this many bytes.
    pub const fn of(&self, bytes: usize) -> &Share {
        if bytes <= SMALL { &self.small } else { &self.large }
    }

    /// Bytes of the largest call that fits into an account.
    pub fn largest(&self) -> usize {
        self.large.part(ACCOUNT_EIGHTHS).bytes()
    }
}

/// Part of the budget. Clones refer to the same part.
#[derive(Debug, Clone)]
pub struct Share(Arc<ShareState>);

#[derive(Debug)]
struct ShareState {
    free: Arc<Semaphore>,
    units: u32,
    /// Reservations that had to wait.
    waits: AtomicU64,
}

/// Reserved memory, released on drop.
#[derive(Debug)]
pub struct Reservation(Option<OwnedSemaphorePermit>);

impl Share {
    pub fn new(bytes: usize) -> Self {
        let units = u32::try_from(bytes / UNIT).unwrap_or(u32::MAX).clamp(1, u32::MAX >> 3);
        Self(Arc::new(ShareState {
            free: Arc::new(Semaphore::new(units as usize)),
            units,
            waits: AtomicU64::default(),
        }))
    }

    /// A limit within this share. Work has to reserve in both.
    fn part(&self, eighths: usize) -> Self {
        Self::new(self.bytes() / 8 * eighths)
    }

    fn units_of(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.div_ceil(UNIT)).unwrap_or(u32::MAX).min(self.0.units)
    }

    /// Reserves memory without waiting; `None` if the share is exhausted or others already wait for it.
    pub fn try_reserve(&self, bytes: usize) -> Option<Reservation> {
        let permit = Arc::clone(&self.0.free).try_acquire_many_owned(self.units_of(bytes));
        permit.ok().map(|permit| Reservation(Some(permit)))
    }

    /// Waits until earlier reservations are served and the share has enough memory.
    pub async fn reserve(&self, bytes: usize) -> Reservation {
        if let Some(reservation) = self.try_reserve(bytes) {
            return reservation;
        }
        self.0.waits.fetch_add(1, Ordering::Relaxed);
        // The semaphore is never closed, so waiting cannot fail.
        Reservation(Arc::clone(&self.0.free).acquire_many_owned(self.units_of(bytes)).await.ok())
    }

    /// Whether [`Self::reserve`] would wait now.
    pub fn would_wait(&self, bytes: usize) -> bool {
        self.0.free.available_permits() < self.units_of(bytes) as usize
    }

    pub fn bytes(&self) -> usize {
        self.0.units as usize * UNIT
    }

    pub fn used(&self) -> usize {
        self.bytes().saturating_sub(self.0.free.available_permits() * UNIT)
    }

    pub(crate) fn waits(&self) -> u64 {
        self.0.waits.load(Ordering::Relaxed)
    }
}

impl Reservation {
    /// Converts the reservation into a permit that releases the memory on drop.
    pub(crate) fn into_permit(self) -> Option<OwnedSemaphorePermit> {
        self.0
    }

    /// Keeps `bytes` and releases the rest.
    pub fn shrink(&mut self, bytes: usize) {
        let Some(permit) = &mut self.0 else { return };
        drop(permit.split(permit.num_permits().saturating_sub(bytes.div_ceil(UNIT))));
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn reservations_are_bounded_served_in_order_and_released() {
        let share = Share::new(100 * UNIT);
        let first = share.try_reserve(60 * UNIT).unwrap();
        let mut large = Box::pin(share.reserve(70 * UNIT));
        assert!((&mut large).now_or_never().is_none());
        assert!(share.try_reserve(41 * UNIT).is_none());
        assert!(share.reserve(1).now_or_never().is_none(), "an earlier reservation waits");
        assert_eq!(
            (share.used(), share.waits()),
            (100 * UNIT, 2),
            "free memory is kept for the first waiting reservation"
        );
        drop(first);
        let mut large = large.now_or_never().unwrap();
        large.shrink(10 * UNIT);
        assert_eq!(share.used(), 10 * UNIT);
        drop(large);
        let all = share.try_reserve(usize::MAX).expect("a reservation larger than the share gets all of it");
        assert!(share.try_reserve(1).is_none());
        drop(all);
        assert_eq!(share.used(), 0);
    }

    #[test]
    fn small_calls_do_not_wait_for_large_ones() {
        let budget = Budget::new(MIN_BUDGET);
        let _large = budget.requests.of(usize::MAX).try_reserve(usize::MAX).unwrap();
        assert!(budget.requests.of(5 << 20).try_reserve(1).is_none());
        assert!(budget.requests.of(SMALL).try_reserve(SMALL).is_some());

        let sum: usize = budget.shares().iter().map(|(_, share)| share.bytes()).sum();
        assert!(
            sum - budget.open_calls.bytes() + 2 * budget.batches + 2 * budget.window <= MIN_BUDGET as usize
        );
    }
}

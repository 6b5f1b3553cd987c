//! Who may take how much of the memory for requests.
//!
//! Each user has an account, or each connection where there is no access control. Connections that have not proved who
//! they are have one for each address, in shares of their own. An account gets three quarters of a share at most.
//!
//! A request that is still arriving grows in [`Purpose::Arriving`], and gets its place among the calls when it is
//! complete. It never waits to grow, because half-received requests would then wait for each other. If it cannot grow,
//! it waits for its whole [`Basis::Announced`] length, after which it needs nothing more.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::Weak;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;

use crate::memory::Reservation;
use crate::memory::SMALL;
use crate::memory::Share;
use crate::memory::UNIT;

/// Eighths of a share that one account may take.
pub(super) const ACCOUNT_EIGHTHS: usize = 6;
/// Eighths of a share that announced lengths may take. The rest is for requests that have arrived.
const ANNOUNCED_EIGHTHS: usize = 7;

/// Selects a share.
#[derive(Debug, Clone, Copy)]
pub enum Purpose {
    Arriving,
    SmallCall,
    LargeCall,
    Poll,
    Unread,
    /// A gRPC call that waits for a message of its client.
    Open,
}

/// One share for each [`Purpose`], in that order.
pub(super) type Shares = [Share; 6];

impl Purpose {
    pub const fn of_call(bytes: usize) -> Self {
        if bytes <= SMALL { Self::SmallCall } else { Self::LargeCall }
    }
}

/// How the size of a reservation is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Basis {
    Arrived,
    Announced,
}

#[derive(Debug)]
struct Pool {
    shares: Shares,
    announced: Shares,
}

impl Pool {
    fn new(shares: Shares) -> Arc<Self> {
        Arc::new(Self { announced: parts(&shares, ANNOUNCED_EIGHTHS), shares })
    }

    fn open_account(self: &Arc<Self>) -> Arc<Account> {
        Arc::new(Account { own: parts(&self.shares, ACCOUNT_EIGHTHS), pool: Arc::clone(self) })
    }
}

fn parts(shares: &Shares, eighths: usize) -> Shares {
    shares.each_ref().map(|share| share.part(eighths))
}

#[derive(Debug, PartialEq, Eq, Hash)]
enum AccountOwner {
    User(String),
    Stranger(IpAddr),
}

/// The accounts of one broker. An account ends with its last connection.
#[derive(Debug)]
pub struct Accounts {
    clients: Arc<Pool>,
    strangers: Arc<Pool>,
    by_owner: Mutex<HashMap<AccountOwner, Weak<Account>>>,
}

impl Accounts {
    pub(super) fn new(clients: Shares, strangers: Shares) -> Self {
        Self { clients: Pool::new(clients), strangers: Pool::new(strangers), by_owner: Mutex::default() }
    }

    /// A new account, for a broker without access control.
    pub fn of_connection(&self) -> Arc<Account> {
        self.clients.open_account()
    }

    pub fn of_user(&self, name: &str) -> Arc<Account> {
        self.of(AccountOwner::User(name.to_owned()), &self.clients)
    }

    pub fn of_stranger(&self, address: IpAddr) -> Arc<Account> {
        self.of(AccountOwner::Stranger(address), &self.strangers)
    }

    pub(super) fn share_of_strangers(&self, purpose: Purpose) -> &Share {
        &self.strangers.shares[purpose as usize]
    }

    fn of(&self, owner: AccountOwner, pool: &Arc<Pool>) -> Arc<Account> {
        let mut by_owner = self.by_owner.lock();
        if let Some(account) = by_owner.get(&owner).and_then(Weak::upgrade) {
            return account;
        }
        if by_owner.len() == by_owner.capacity() {
            by_owner.retain(|_, account| account.strong_count() > 0);
        }
        let account = pool.open_account();
        by_owner.insert(owner, Arc::downgrade(&account));
        account
    }
}

#[derive(Debug)]
pub struct Account {
    own: Shares,
    pool: Arc<Pool>,
}

/// Memory that counts against a share and against the limits within it. It is released on drop.
#[derive(Debug, Default)]
pub struct Held([Option<Reservation>; 3]);

impl From<Reservation> for Held {
    fn from(reservation: Reservation) -> Self {
        Self([None, None, Some(reservation)])
    }
}

impl Account {
    /// Bytes that this account may take. A larger reservation gets these.
    pub fn limit(&self, purpose: Purpose) -> usize {
        self.own[purpose as usize].bytes()
    }

    /// The narrowest comes first, so that an account at its limit waits without holding up others.
    fn limits(&self, purpose: Purpose, basis: Basis) -> [Option<&Share>; 3] {
        let at = purpose as usize;
        let announced = (basis == Basis::Announced).then_some(&self.pool.announced[at]);
        [Some(&self.own[at]), announced, Some(&self.pool.shares[at])]
    }

    pub fn try_reserve(&self, purpose: Purpose, basis: Basis, bytes: usize) -> Option<Held> {
        let (mut held, bytes) = (Held::default(), bytes.min(self.limit(purpose)));
        for (slot, share) in held.0.iter_mut().zip(self.limits(purpose, basis)) {
            if let Some(share) = share {
                *slot = Some(share.try_reserve(bytes)?);
            }
        }
        Some(held)
    }

    pub async fn reserve(&self, purpose: Purpose, basis: Basis, bytes: usize) -> Held {
        let (mut held, bytes) = (Held::default(), bytes.min(self.limit(purpose)));
        if self.own[purpose as usize].would_wait(bytes) {
            self.pool.shares[purpose as usize].0.waits.fetch_add(1, Ordering::Relaxed);
        }
        for (at, share) in self.limits(purpose, basis).into_iter().enumerate() {
            if let Some(share) = share {
                held.0[at] = Some(share.reserve(bytes).await);
            }
        }
        held
    }

    /// Makes `arrived` cover the first `bytes` of a request. False if that memory is not free.
    pub fn try_grow(&self, arrived: &mut Held, bytes: usize) -> bool {
        if bytes > self.limit(Purpose::Arriving) {
            return false;
        }
        let permit = arrived.0[0].as_ref().and_then(|own| own.0.as_ref());
        let missing = bytes.saturating_sub(permit.map_or(0, |permit| permit.num_permits() * UNIT));
        let Some(more) = self.try_reserve(Purpose::Arriving, Basis::Arrived, missing) else { return false };
        for (slot, more) in arrived.0.iter_mut().zip(more.0) {
            match (slot, more) {
                (Some(Reservation(Some(permit))), Some(Reservation(Some(more)))) => permit.merge(more),
                (slot, more) => *slot = more,
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::super::{Budget, MIN_BUDGET};
    use super::*;

    const PURPOSES: [Purpose; 6] = [
        Purpose::Arriving,
        Purpose::SmallCall,
        Purpose::LargeCall,
        Purpose::Poll,
        Purpose::Unread,
        Purpose::Open,
    ];

    #[test]
    fn no_connection_user_or_stranger_takes_all_of_a_share() {
        let accounts = Budget::new(MIN_BUDGET).accounts;
        let stranger = |host: u8| accounts.of_stranger(IpAddr::from([10, 0, 0, host]));
        let connection = accounts.of_connection();
        for (greedy, same, other) in [
            (Arc::clone(&connection), connection, accounts.of_connection()),
            (accounts.of_user("a"), accounts.of_user("a"), accounts.of_user("b")),
            (stranger(1), stranger(1), stranger(2)),
        ] {
            for purpose in PURPOSES {
                let _all = greedy.try_reserve(purpose, Basis::Announced, usize::MAX).unwrap();
                let mut waiting = Box::pin(same.reserve(purpose, Basis::Arrived, SMALL));
                assert!((&mut waiting).now_or_never().is_none());
                assert!(other.try_reserve(purpose, Basis::Arrived, SMALL).is_some(), "{purpose:?}");
            }
        }
    }

    #[test]
    fn half_received_requests_complete_one_after_the_other() {
        let budget = Budget::new(MIN_BUDGET);
        let account = budget.accounts.of_connection();
        let mut arrived: [Held; 4] = Default::default();
        let mut bytes = SMALL;
        while arrived.iter_mut().all(|held| account.try_grow(held, bytes)) {
            bytes += SMALL;
        }
        assert!(budget.arriving.used() > budget.arriving.bytes() / 2);
        for held in arrived {
            assert!(account.reserve(Purpose::LargeCall, Basis::Announced, 4 << 20).now_or_never().is_some());
            drop(held);
        }
        assert_eq!(budget.arriving.used(), 0);
    }
}

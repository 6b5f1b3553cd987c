//! Bounds the memory of sends that wait for a quota.
//!
//! A waiting send keeps the memory of its request, on the broker that its client is connected to. All of them wait on
//! the leader, so a bound there leaves memory to other clients on every broker of the group.

use mainstay_node::memory::{Budget, Reservation, SMALL, Share};

/// A limit within the budget's shares for requests.
#[derive(Debug)]
pub(super) struct WaitingRoom {
    small: Share,
    large: Share,
}

impl WaitingRoom {
    /// Half of the memory for requests.
    pub(super) fn within(budget: &Budget) -> Self {
        Self { small: budget.requests.of(0).clone(), large: budget.requests.of(usize::MAX).clone() }.half()
    }

    /// A limit within this one, for one user or topic.
    pub(super) fn half(&self) -> Self {
        Self { small: Share::new(self.small.bytes() / 2), large: Share::new(self.large.bytes() / 2) }
    }

    /// Reserves room for a request, here and in `outer`.
    pub(super) fn try_enter(&self, outer: &Self, bytes: usize) -> Option<[Reservation; 2]> {
        let reserve = |room: &Self| if bytes <= SMALL { &room.small } else { &room.large }.try_reserve(bytes);
        Some([reserve(self)?, reserve(outer)?])
    }
}

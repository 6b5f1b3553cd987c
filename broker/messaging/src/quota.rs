//! Quotas of topics and users. They belong to the metadata; each broker counts against them by itself.

use std::num::{NonZeroU32, NonZeroU64};

/// Messages and bytes of message bodies a second. `None` is unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RateLimits {
    pub messages_in: Option<NonZeroU64>,
    pub bytes_in: Option<NonZeroU64>,
    pub messages_out: Option<NonZeroU64>,
    pub bytes_out: Option<NonZeroU64>,
}

/// The limits of one user. `None` is unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct UserQuota {
    pub rates: RateLimits,
    pub connections: Option<NonZeroU32>,
    /// Existing topics that the user has created.
    pub topics: Option<NonZeroU32>,
    /// Existing consumer groups that the user has created.
    pub groups: Option<NonZeroU32>,
}

//! Consumers: those that receive and acknowledge each message, and those that pull from an offset.

pub(crate) mod deliveries;
pub(crate) mod filter;
pub(crate) mod load;
pub(crate) mod members;
pub(crate) mod offsets;
pub(crate) mod receivers;
pub(crate) mod reset;
pub(crate) mod visibility;

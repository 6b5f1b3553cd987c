//! Simple clients for these tests. Unlike the official clients, they send every request only once and know the address
//! of every broker.

pub(crate) mod connect;
pub(crate) mod consume;
pub(crate) mod produce;
pub(crate) mod progress;

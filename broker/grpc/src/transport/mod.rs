//! HTTP/2 for the ports of clients, tuned for many small calls.

pub(crate) mod http2;
pub(crate) mod unary;
mod wakeups;

//! The wire format of RocketMQ's classic remoting protocol, without sockets and without the broker's rules.
//!
//! Every decoder accepts any bytes, and allocates no more than a small multiple of their length.
//!
//! - [`Frame`], [`Fields`]: requests and responses, with a JSON header or a compact one.
//! - [`request`], [`response`]: their codes.
//! - [`body`]: the JSON bodies of requests.
//! - [`message`]: messages, their properties and their ids.
//! - [`signature`]: how clients sign requests.

pub mod body;
mod codes;
mod compact_header;
mod fields;
mod frame;
mod json_header;
pub mod message;
mod reader;
pub mod signature;
#[cfg(test)]
mod tests;

pub use codes::{request, response};
pub use fields::Fields;
pub use frame::{Frame, FrameKind, HeaderFormat, Language};
pub use reader::WireError;

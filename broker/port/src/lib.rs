//! The limits that every listening port has, whatever its protocol.
//!
//! - [`Port`]: how many connections it takes, and who has to go at the limit.
//! - [`Socket`]: how long a connection may take for its first request, and to read.
//! - [`PortRefusal`]: what is counted and logged.
//! - [`serve_http`]: a port for probes and metrics.

mod http;
mod port;
mod refusals;
mod socket;

pub use self::http::{HTTP_CONNECTIONS, serve_http};
pub use self::port::{ConnectionLimits, Port, Visitor};
pub use self::refusals::PortRefusal;
pub use self::socket::Socket;

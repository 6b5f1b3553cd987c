//! The program `mainstay-broker`: its ports and probes, and the wiring of node, service and front ends.
//!
//! - `broker`: starts and stops everything in order. `front_ends`: lets the admin API reach the clients.
//! - [`listen`]: the ports for clients. `internal`: the port for replicas, operator and command line (8082).
//! - `http`: probes and metrics on port 8080.
//! - `fence`: keeps a broker from running while an administrator says so.

mod broker;
mod fence;
mod front_ends;
mod http;
mod internal;
pub mod listen;

pub use broker::{BoundAddresses, Broker, BrokerError, Ports};
pub use fence::Fence;

//! The broker: services, replication transport, configuration and what ties them together.
//!
//! - [`config`]: the configuration, checked as a whole.
//! - [`host`]: runs this broker's replica. All changes of state go through [`host::GroupHandle`].
//! - [`peers`]: connections to the other brokers; `peers::replication` is the transport between replicas.
//! - [`rocketmq`], [`listen`]: the client API on port 8081. Calls are forwarded to the leader of their group.
//! - `internal`: the port for replicas, operator and command line (8082). Its services are `peers::replication`,
//!   `control` and `admin`; `membership` serves the last two.
//! - `fence`: keeps a broker from running while an administrator says so.
//! - `memory`: the budget for all memory that clients can make grow.
//! - `http`: probes and metrics on port 8080. `spans`: tracing spans of a message's path through the broker.

mod admin;
mod broker;
pub mod config;
mod control;
mod fence;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod host;
mod http;
mod internal;
pub mod listen;
mod membership;
mod memory;
mod metrics;
pub mod peers;
pub mod rocketmq;
mod spans;
mod watched_files;

pub use broker::{Addresses, Broker, BrokerError, Ports};
pub use fence::Fence;
pub use spans::TARGET as SPAN_TARGET;

//! A running replica and its peers: everything that a broker needs before it knows a client protocol.
//!
//! - [`config`]: the configuration, checked as a whole.
//! - [`host`]: runs this broker's replica. All changes of state go through [`host::GroupHandle`].
//! - [`peers`]: connections to the other brokers; [`peers::replication`] is the transport between replicas.
//! - [`memory`]: the budget for all memory that clients can make grow.
//! - [`connection`], [`port_limits`]: accepted connections, and how many a port may have.
//! - [`metrics`], [`spans`]: what the broker tells Prometheus and OpenTelemetry.

pub mod config;
pub mod connection;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod host;
pub mod memory;
pub mod metrics;
pub mod peers;
pub mod port_limits;
pub mod spans;
pub mod watched_files;

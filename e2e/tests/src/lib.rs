//! End-to-end scenarios: the real operator and brokers on a real Kubernetes, with official clients and failures.
//!
//! All scenarios share a [`World`], which is a cluster with the images and the chart. Each has its own [`Deployment`],
//! which is a `BrokerCluster` in a namespace, and [`Traffic`] from official clients. A scenario passes only if the
//! history checker finds no violation and the expected failure was really observed.

mod changes;
mod deployment;
mod log;
mod prometheus;
mod runner;
mod scenarios;
mod sigkill;
mod traffic;
mod world;

pub use deployment::{Credentials, Deployment, Leader};
pub use runner::{Outcome, run};
pub use scenarios::{Scenario, all, short};
pub use traffic::{Failover, Order, Outside, Traffic, TrafficOptions};
pub use world::{Precision, Registry, World};

//! Tests of whole brokers, through their APIs. Some tests control the brokers' disks and network.
//!
//! All tests are in one program, because every test program links the whole broker.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

mod administrator;
mod bootstrap;
mod certificates;
mod classic;
mod client;
mod config;
mod disk;
mod filters;
mod leader_router;
mod leadership_transfer;
mod membership;
mod metadata;
mod metrics;
mod mutual_tls;
#[cfg(feature = "opentelemetry")]
mod opentelemetry;
mod operator_orders;
mod polls;
mod ports;
mod program;
mod raft;
mod rocketmq;
mod scaling;
mod server;
mod single;
mod snapshot_transfer;
mod snapshots;
mod space;
mod state_memory;
mod support;
mod tokens;
mod trace;
mod users;

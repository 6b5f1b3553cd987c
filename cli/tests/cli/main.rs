//! Tests of the `mainstay` program against brokers that run in the test process.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on panics")]

mod changes;
mod log;
mod member;
mod messages;
mod older_broker;
mod output;
mod ports;
mod server;
mod user;

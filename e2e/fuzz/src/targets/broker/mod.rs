//! Calls to a whole broker over its ports: from clients, administrators, the operator and other replicas.

mod classic_api;
mod client_api;
mod internal;
mod requests;
mod test_broker;

pub(super) use classic_api::{classic_api, classic_api_seeds};
pub(super) use client_api::{client_api, client_api_seeds, telemetry, telemetry_seeds};
pub(super) use internal::{internal, internal_seeds};

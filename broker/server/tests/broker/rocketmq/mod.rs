//! The client API over the wire, one file for each concern.

mod auth;
mod auth_client_ids;
mod auto_renewal;
mod clients;
mod delivery;
mod filters;
mod forwarding;
mod invalid_requests;
mod limits;
mod message_types;
mod message_types_failover;
mod replicas;
mod send_errors;
mod unused_groups;

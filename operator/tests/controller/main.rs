//! The controller with an API server in memory and brokers on loopback addresses.

mod access;
mod actions;
mod certificates;
mod chart;
mod client_services;
mod config_maps;
mod declared_changes;
mod declared_status;
mod existing_clusters;
mod failover;
mod group_calls;
mod groups;
mod leader_election;
mod network;
mod pod_settings;
mod pods;
mod repair;
mod resources;
mod restore;
mod scaling;
mod specs;
mod support;
mod tokens;
mod verdicts;
mod volumes;
mod world;

//! Connections to the other brokers of the cluster, all of them to the internal port (8082).

mod addresses;
mod channel;
pub(crate) mod clients;
mod cluster;
pub(crate) mod replication;

pub(crate) use addresses::{AddressBook, AddressWatch, ClusterAddresses};
pub(crate) use channel::connect;
pub use channel::{Credentials, PeerChannel};
pub use cluster::{Cluster, LeaderConnection};

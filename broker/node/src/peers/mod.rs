//! Connections to the other brokers of the cluster, all of them to the internal port (8082).

mod addresses;
mod channel;
pub mod clients;
mod cluster;
pub mod replication;

pub use addresses::AddressBook;
pub(crate) use addresses::{AddressWatch, ClusterAddresses};
pub(crate) use channel::connect;
pub use channel::{PeerChannel, PeerCredentials};
pub use cluster::{Cluster, LeaderConnection};

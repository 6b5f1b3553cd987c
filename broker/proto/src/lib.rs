//! The protocols a Mainstay broker speaks, generated from the files in `proto/`.
//!
//! - [`rocketmq`]: the client API of Apache RocketMQ 5; names and numbers are the wire contract.
//! - [`replication`]: between the replicas of one group.
//! - [`control`]: from the operator and the command line.
//! - [`signature`]: how clients sign their calls.
//! - [`tls`], [`token`]: how callers of the internal port prove who they are.
//! - [`dialer`]: how they connect to it.
//! - [`outcome`]: what they may conclude from an error.

#[allow(missing_debug_implementations, clippy::all, unreachable_pub)]
mod generated {
    pub mod apache {
        pub mod rocketmq {
            pub mod v2 {
                tonic::include_proto!("apache.rocketmq.v2");
            }
        }
    }
    pub mod mainstay {
        pub mod replication {
            pub mod v1 {
                tonic::include_proto!("mainstay.replication.v1");
            }
        }
        pub mod control {
            pub mod v1 {
                tonic::include_proto!("mainstay.control.v1");
            }
        }
    }
}

pub mod dialer;
pub mod outcome;
pub mod signature;
pub mod tls;
pub mod token;

use std::fmt;

use ring::digest;

pub use generated::apache::rocketmq::v2 as rocketmq;
pub use generated::mainstay::control::v1 as control;
pub use generated::mainstay::replication::v1 as replication;

/// The body of `/readyz` while a broker is fenced by an administrator and has its data folder closed. The command line
/// waits for it, also with brokers of other versions.
pub const FENCED_ANSWER: &str = "fenced by an administrator\n";

impl fmt::Debug for control::UserSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("UserSecret(..)")
    }
}

impl control::Topic {
    /// The number of queues that take nothing new and are still read.
    pub fn retired_queues(&self) -> u32 {
        self.history.map_or(0, |history| history.readable.saturating_sub(self.queues))
    }

    /// Whether both have the same type, queues and settings. An older broker ignores settings that it does not know, so
    /// callers compare what they have asked for with what is in force.
    pub fn has_settings_of(&self, other: &Self) -> bool {
        let settings = |topic: &Self| {
            let permission = match topic.permission() {
                control::TopicPermission::Unspecified => control::TopicPermission::ReadWrite,
                given => given,
            };
            let quota = topic.quota.unwrap_or_default();
            (topic.r#type, topic.queues, permission, topic.retention_ms, topic.retention_bytes, quota)
        };
        settings(self) == settings(other)
    }
}

impl control::SetAddressesRequest {
    /// A hash of the addresses, for `StatusResponse.addresses_revision`. Brokers send their tokens to these addresses,
    /// so the operator has to notice if somebody else changes them.
    pub fn revision(&self) -> String {
        // Not a hash of the encoded message, because another version may have more fields.
        let members = |group: &control::GroupAddresses| -> Vec<(String, String)> {
            group.members.iter().map(|broker| (broker.member.clone(), broker.address.clone())).collect()
        };
        let groups: Vec<_> = self.groups.iter().map(|group| (&group.address, members(group))).collect();
        // The text is no message for people, and `Debug` must stay: all versions must compute the same hash.
        let mut text = format!("{groups:?}");
        for (id, group) in self.groups.iter().enumerate().filter(|(_, group)| group.departure != 0) {
            text += &format!(" {id}:{}", group.departure);
        }
        for (id, group) in self.groups.iter().enumerate() {
            text.extend(group.external_address.iter().map(|address| format!(" {id}={address}")));
        }
        short_hash(text.as_bytes())
    }
}

fn short_hash(bytes: &[u8]) -> String {
    let hash = digest::digest(&digest::SHA256, bytes);
    hash.as_ref().iter().take(16).map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::control::{
        BrokerAddress, CreateUserRequest, GroupAddresses, SetAddressesRequest, StoredUser, UserSecret,
    };

    #[test]
    fn secrets_of_users_are_not_printed() {
        let secret = Some(UserSecret { text: "s3cret-s3cret".to_owned() });
        let created = format!("{:?}", CreateUserRequest { user: None, secret: secret.clone() });
        let stored = format!("{:?}", StoredUser { user: None, secret });
        assert!(!created.contains("s3cret") && !stored.contains("s3cret"), "{created} {stored}");
    }

    #[test]
    fn other_addresses_have_another_revision() {
        let revision = |groups: &[&[(&str, &str)]]| {
            let broker = |(member, address): &(&str, &str)| BrokerAddress {
                member: (*member).to_owned(),
                address: (*address).to_owned(),
            };
            let group = |members: &&[(&str, &str)]| GroupAddresses {
                address: "brokers:8081".to_owned(),
                members: members.iter().map(broker).collect(),
                ..GroupAddresses::default()
            };
            SetAddressesRequest { groups: groups.iter().map(group).collect() }.revision()
        };
        let (a, b) = (("a", "a:1"), ("b", "b:1"));
        let known = revision(&[&[a], &[b]]);
        assert_eq!(known, "0d169b1ee5b813b632be97377213b8a8", "the same in every version");
        for other in [
            revision(&[&[a], &[b, ("c", "stranger:1")]]),
            revision(&[&[a], &[("b", "stranger:1")]]),
            revision(&[&[a, b], &[]]),
            revision(&[&[b], &[a]]),
        ] {
            assert_ne!(other, known);
        }
    }
}

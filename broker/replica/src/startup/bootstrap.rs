//! How a new group agrees on its first members without a coordinator.
//!
//! A node without a membership does not participate in any group. Once it has met all configured members, and none of
//! them has a membership either, it creates one from their node ids. If a member has one that includes this node, the
//! node uses that one. The result is the same on every node, and is stored before the first vote. Brokers that are not
//! among the configured members come later, and never create a membership.
//!
//! So a volume that is lost later cannot create a second group: the replacement node meets a member whose membership
//! does not include it, and waits as a learner until it is added.

use std::collections::BTreeMap;

use mainstay_consensus::{Membership, Mode};
use mainstay_record::NodeId;

use crate::host::KnownPeer;

/// The next step of a node without a membership.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum BootstrapStep {
    /// Wait for the reason given.
    Wait(String),
    /// Join the group as one of its members.
    Join(Membership),
    /// The group exists without this node: wait as a learner until it is added.
    BecomeLearner(Mode),
    /// This node cannot join, and only an operator can change that.
    Fence(String),
}

pub(super) fn decide(
    own: NodeId,
    mode: Mode,
    members: &[String],
    peers: &BTreeMap<String, KnownPeer>,
) -> BootstrapStep {
    let known = peers.values().filter_map(|peer| peer.join_status.membership.as_ref());
    if let Some(newest) = known.max_by_key(|membership| membership.version()) {
        return if newest.contains(own) {
            BootstrapStep::Join(newest.clone())
        } else {
            BootstrapStep::BecomeLearner(newest.mode())
        };
    }
    let missing: Vec<&str> =
        members.iter().filter(|member| !peers.contains_key(*member)).map(String::as_str).collect();
    if !missing.is_empty() {
        return BootstrapStep::Wait(format!(
            "a new group starts once all of its members are reachable; missing: {}",
            missing.join(", ")
        ));
    }
    let nodes: Vec<_> = members.iter().filter_map(|member| peers.get(member)).map(|peer| peer.node).collect();
    if !nodes.contains(&own) {
        return BootstrapStep::Wait("the first members of the group have not formed it yet".to_owned());
    }
    match Membership::new(1, mode, nodes) {
        Ok(membership) => BootstrapStep::Join(membership),
        Err(error) => BootstrapStep::Fence(format!("the members cannot form a group: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use mainstay_messaging::FeatureLevel;

    use super::*;
    use crate::host::JoinStatus;

    fn node(raw: u64) -> NodeId {
        NodeId::new(raw).unwrap()
    }

    fn members() -> Vec<String> {
        vec!["a".to_owned(), "b".to_owned()]
    }

    fn peers(known: &[(&str, u64, Option<&Membership>)]) -> BTreeMap<String, KnownPeer> {
        let entry = |(name, raw, membership): &(&str, u64, Option<&Membership>)| {
            let join_status = JoinStatus { membership: membership.cloned(), joined: membership.is_some() };
            let peer = KnownPeer { node: node(*raw), join_status, features: FeatureLevel::LATEST };
            (String::from(*name), peer)
        };
        known.iter().map(entry).collect()
    }

    #[test]
    fn all_nodes_create_the_same_group_once_they_have_met() {
        let waiting = decide(node(2), Mode::Raft, &members(), &peers(&[("a", 2, None)]));
        assert!(matches!(waiting, BootstrapStep::Wait(text) if text.ends_with("missing: b")));
        let all = peers(&[("a", 2, None), ("b", 1, None)]);
        let created = Membership::new(1, Mode::Raft, vec![node(1), node(2)]).unwrap();
        for own in [1, 2] {
            assert_eq!(decide(node(own), Mode::Raft, &members(), &all), BootstrapStep::Join(created.clone()));
        }
    }

    #[test]
    fn an_existing_group_is_joined_by_its_members_only() {
        let existing = Membership::new(1, Mode::Raft, vec![node(1), node(2)]).unwrap();
        let all = peers(&[("a", 2, None), ("b", 1, Some(&existing))]);
        assert_eq!(decide(node(2), Mode::Raft, &members(), &all), BootstrapStep::Join(existing.clone()));
        let replaced = peers(&[("a", 3, None), ("b", 1, Some(&existing))]);
        assert_eq!(
            decide(node(3), Mode::Raft, &members(), &replaced),
            BootstrapStep::BecomeLearner(Mode::Raft)
        );
    }

    #[test]
    fn a_broker_that_is_not_a_first_member_waits_for_the_group() {
        let all = peers(&[("a", 1, None), ("b", 2, None), ("c", 3, None)]);
        assert!(matches!(decide(node(3), Mode::Raft, &members(), &all), BootstrapStep::Wait(_)));
        let existing = Membership::new(1, Mode::Raft, vec![node(1), node(2)]).unwrap();
        let formed = peers(&[("a", 1, Some(&existing)), ("c", 3, None)]);
        assert_eq!(
            decide(node(3), Mode::Raft, &members(), &formed),
            BootstrapStep::BecomeLearner(Mode::Raft)
        );
    }

    /// While a group grows from one member to three, or shrinks back, a broker knows either membership or none.
    #[test]
    fn an_empty_volume_never_forms_a_group_beside_a_member_with_data() {
        let configured = ["a", "b", "c"].map(str::to_owned);
        let one = Membership::new(1, Mode::Async, vec![node(1)]).unwrap();
        let three = Membership::new(3, Mode::Raft, vec![node(1), node(2), node(3)]).unwrap();
        for (own, others) in [("a", ["b", "c"]), ("b", ["c", "a"]), ("c", ["a", "b"])] {
            for with_data in [&one, &three] {
                for other in [None, Some(&one), Some(&three)] {
                    let all = [(own, 9, None), (others[0], 1, other), (others[1], 2, Some(with_data))];
                    for reachable in 1..=3 {
                        let decision = decide(node(9), Mode::Raft, &configured, &peers(&all[..reachable]));
                        assert!(
                            !matches!(decision, BootstrapStep::Join(_)),
                            "{own}, {reachable}: {decision:?}"
                        );
                    }
                }
            }
        }
    }

    #[test]
    fn copied_volumes_cannot_form_a_group() {
        let all = peers(&[("a", 1, None), ("b", 1, None)]);
        assert!(matches!(decide(node(1), Mode::Raft, &members(), &all), BootstrapStep::Fence(_)));
    }
}

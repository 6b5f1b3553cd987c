//! The membership changes that the command line can ask for, and the membership that each one leads to.
//!
//! Only wrong arguments are refused here. The leader checks everything else.

use std::fmt;

use anyhow::{bail, ensure};
use mainstay_proto::control::{ChangeMembershipRequest, Mode, StatusResponse};
use mainstay_record::{NodeId, majority};

use super::status::{self, GroupStatus, hex};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MembersEdit {
    Replace { old: NodeId, new: NodeId },
    Add { node: NodeId },
    Remove { node: NodeId },
    MinInSync { copies: u32 },
}

/// The membership after a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NewMembership {
    /// Version of the membership before the change.
    pub(super) old_version: u64,
    /// Sorted.
    pub(super) voters: Vec<u64>,
    pub(super) write_quorum: u32,
    /// Set only if the change sets it.
    min_in_sync: Option<u32>,
}

impl fmt::Display for NewMembership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let voters: Vec<String> = self.voters.iter().map(|node| hex(*node)).collect();
        write!(f, "members {}; write quorum {}", voters.join(", "), self.write_quorum)
    }
}

impl NewMembership {
    pub(super) fn request(&self) -> ChangeMembershipRequest {
        ChangeMembershipRequest {
            version: self.old_version,
            node_ids: self.voters.clone(),
            min_in_sync: self.min_in_sync,
            mode: Mode::Unspecified.into(),
        }
    }
}

impl MembersEdit {
    pub(super) fn apply_to(self, group: &GroupStatus) -> anyhow::Result<NewMembership> {
        let (id, leader) = (group.id, group.leader()?);
        let old_version = leader.membership_version;
        ensure!(
            !leader.changing,
            "a membership change of broker group {id} is in progress (version {old_version}): wait until it \
             is complete, or cancel it with `mainstay member abandon`"
        );
        let mut voters = status::voters(leader);
        match self {
            Self::Replace { old, new } => {
                ensure!(old != new, "OLD and NEW are the same node {old}");
                remove_voter(id, &mut voters, "OLD", old)?;
                add_voter(group, &mut voters, "NEW", new)?;
            }
            Self::Add { node } => add_voter(group, &mut voters, "NODE", node)?,
            Self::Remove { node } => {
                remove_voter(id, &mut voters, "NODE", node)?;
                ensure!(!voters.is_empty(), "NODE: {node} is the last member of broker group {id}");
                let needed = leader.write_quorum;
                ensure!(
                    leader.mode() != Mode::Sync || needed as usize <= voters.len(),
                    "NODE: without {node}, {} members are left, but {needed} must have each message: lower \
                     this number first with `mainstay member min-in-sync`",
                    voters.len()
                );
            }
            Self::MinInSync { copies } => check_copies(leader, id, voters.len(), copies)?,
        }
        voters.sort_unstable();
        let min_in_sync = if let Self::MinInSync { copies } = self { Some(copies) } else { None };
        let write_quorum = match leader.mode() {
            Mode::Raft => majority(voters.len()) as u32,
            _ => min_in_sync.unwrap_or(leader.write_quorum),
        };
        Ok(NewMembership { old_version, voters, write_quorum, min_in_sync })
    }
}

fn remove_voter(group: u32, voters: &mut Vec<u64>, argument: &str, node: NodeId) -> anyhow::Result<()> {
    if !voters.contains(&node.get()) {
        let known: Vec<String> = voters.iter().map(|voter| hex(*voter)).collect();
        bail!(
            "{argument}: {node} is not a member of broker group {group}; its members are {}",
            known.join(", ")
        );
    }
    voters.retain(|voter| *voter != node.get());
    Ok(())
}

fn add_voter(group: &GroupStatus, voters: &mut Vec<u64>, argument: &str, node: NodeId) -> anyhow::Result<()> {
    let id = group.id;
    ensure!(!voters.contains(&node.get()), "{argument}: {node} is already a member of broker group {id}");
    // The leader would wait forever for a node that does not exist.
    ensure!(
        group.reachable().any(|status| status.node_id == node.get()),
        "{argument}: no broker of group {id} answers as node {node}"
    );
    voters.push(node.get());
    Ok(())
}

fn check_copies(leader: &StatusResponse, group: u32, voters: usize, copies: u32) -> anyhow::Result<()> {
    ensure!(
        leader.mode() == Mode::Sync,
        "COPIES: can be set only in mode Sync; broker group {group} is in mode {}",
        leader.mode().as_str_name().to_lowercase()
    );
    ensure!(
        copies >= 1 && copies as usize <= voters,
        "COPIES: {copies} is not 1 to {voters}, the number of members"
    );
    ensure!(copies != leader.write_quorum, "COPIES: is already {copies}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::status::tests::sync_group;
    use super::*;

    fn node(raw: u64) -> NodeId {
        NodeId::new(raw).unwrap()
    }

    fn refusal(change: MembersEdit, group: &GroupStatus) -> String {
        change.apply_to(group).unwrap_err().to_string()
    }

    #[test]
    fn changes_lead_to_new_memberships() {
        let group = sync_group(true);
        let voters = |change: MembersEdit| change.apply_to(&group).unwrap().voters;
        assert_eq!(voters(MembersEdit::Replace { old: node(2), new: node(9) }), [1, 3, 9]);
        assert_eq!(voters(MembersEdit::Add { node: node(9) }), [1, 2, 3, 9]);
        assert_eq!(voters(MembersEdit::Remove { node: node(1) }), [2, 3]);
        let changed = MembersEdit::MinInSync { copies: 3 }.apply_to(&group).unwrap();
        assert_eq!((changed.voters.clone(), changed.write_quorum), (vec![1, 2, 3], 3));
        let request = changed.request();
        assert_eq!((request.version, request.min_in_sync), (1, Some(3)));
        let kept = MembersEdit::Add { node: node(9) }.apply_to(&group).unwrap();
        assert_eq!((kept.request().min_in_sync, kept.write_quorum), (None, 2));
    }

    #[test]
    fn in_mode_raft_the_write_quorum_is_the_majority_of_the_new_members() {
        let mut group = sync_group(true);
        group.brokers[0].status.as_mut().unwrap().set_mode(Mode::Raft);
        assert_eq!(MembersEdit::Add { node: node(9) }.apply_to(&group).unwrap().write_quorum, 3);
    }

    #[test]
    fn wrong_arguments_are_named() {
        let mut group = sync_group(true);
        let same = refusal(MembersEdit::Replace { old: node(9), new: node(9) }, &group);
        assert!(same.contains("OLD and NEW"), "{same}");
        let unknown = refusal(MembersEdit::Replace { old: node(7), new: node(9) }, &group);
        assert!(unknown.starts_with("OLD: 0000000000000007 is not a member"), "{unknown}");
        let absent = refusal(MembersEdit::Replace { old: node(2), new: node(8) }, &group);
        assert!(absent.starts_with("NEW: no broker"), "{absent}");
        let again = refusal(MembersEdit::Add { node: node(3) }, &group);
        assert!(again.starts_with("NODE: 0000000000000003 is already a member"), "{again}");
        for copies in [0, 4] {
            let out_of_range = refusal(MembersEdit::MinInSync { copies }, &group);
            assert!(out_of_range.starts_with(&format!("COPIES: {copies} is not 1 to 3")), "{out_of_range}");
        }
        assert!(refusal(MembersEdit::MinInSync { copies: 2 }, &group).contains("already"));
        group.brokers[0].status.as_mut().unwrap().write_quorum = 3;
        let too_few = refusal(MembersEdit::Remove { node: node(2) }, &group);
        assert!(too_few.contains("min-in-sync"), "{too_few}");
        group.brokers[0].status.as_mut().unwrap().changing = true;
        let busy = refusal(MembersEdit::Remove { node: node(2) }, &group);
        assert!(busy.contains("in progress") && busy.contains("abandon"), "{busy}");
        group.brokers[0].status = None;
        assert!(refusal(MembersEdit::Remove { node: node(2) }, &group).contains("no leader"));
    }
}

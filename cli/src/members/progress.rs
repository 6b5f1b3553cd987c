//! How far a membership change is, according to the group's leader.

use mainstay_proto::control::{Part, StatusResponse};

use super::change::NewMembership;
use super::status::{self, GroupStatus, hex};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ChangeProgress {
    Complete {
        version: u64,
    },
    /// With what it is waiting for.
    Ongoing(String),
    /// The leader does not know the change any more.
    Failed(String),
}

pub(super) fn check(expected: &NewMembership, group: &GroupStatus) -> ChangeProgress {
    let leader = match group.leader() {
        Ok(leader) => leader,
        Err(error) => return ChangeProgress::Ongoing(error.to_string()),
    };
    if leader.changing {
        return ChangeProgress::Ongoing(waiting_for(expected, leader));
    }
    let (version, name) = (leader.membership_version, &leader.member);
    let same = status::voters(leader) == expected.voters && leader.write_quorum == expected.write_quorum;
    if same && version > expected.old_version {
        return ChangeProgress::Complete { version };
    }
    ChangeProgress::Failed(if version == expected.old_version {
        format!("the leader {name} does not know it: it was abandoned, or lost when the leader changed")
    } else {
        format!("the leader {name} has a different membership (version {version})")
    })
}

fn waiting_for(expected: &NewMembership, leader: &StatusResponse) -> String {
    let version = leader.membership_version;
    if version > expected.old_version {
        return format!(
            "waiting for quorums of the old and the new members to commit it (version {version})"
        );
    }
    let learners = leader.members.iter().filter(|member| member.part() == Part::Newcomer);
    let lines: Vec<String> = learners
        .map(|member| {
            let heard = if member.heard_ms_ago.is_some() { "" } else { ", not heard from yet" };
            let unnamed = || format!("node {}", hex(member.node_id));
            let name = if member.member.is_empty() { unnamed() } else { member.member.clone() };
            let has = member.persisted_index;
            format!("{name} is catching up: has {has} of {} entries{heard}", leader.last_index)
        })
        .collect();
    if lines.is_empty() { "waiting to hear from the members".to_owned() } else { lines.join("; ") }
}

#[cfg(test)]
mod tests {
    use mainstay_proto::control::MemberStatus;
    use mainstay_record::NodeId;

    use super::super::change::MembersEdit;
    use super::super::status::tests::{set_membership, sync_group};
    use super::*;

    #[test]
    fn a_change_is_followed_until_it_is_complete() {
        let mut group = sync_group(true);
        let node = |raw| NodeId::new(raw).unwrap();
        let expected = MembersEdit::Replace { old: node(3), new: node(9) }.apply_to(&group).unwrap();
        let leader = group.brokers[0].status.as_mut().unwrap();
        leader.changing = true;
        let newcomer = MemberStatus { node_id: 9, part: Part::Newcomer.into(), ..MemberStatus::default() };
        leader.members.push(newcomer);
        let ChangeProgress::Ongoing(line) = check(&expected, &group) else { panic!("not ongoing") };
        assert!(line.contains("0000000000000009 is catching up: has 0 of 100"), "{line}");
        set_membership(&mut group, 2, &[1, 2, 3, 9]);
        let ChangeProgress::Ongoing(line) = check(&expected, &group) else { panic!("not ongoing") };
        assert!(line.contains("version 2"), "{line}");
        group.brokers[0].status.as_mut().unwrap().changing = false;
        set_membership(&mut group, 3, &[1, 2, 9]);
        assert_eq!(check(&expected, &group), ChangeProgress::Complete { version: 3 });
    }

    #[test]
    fn a_change_that_the_leader_does_not_know_has_failed() {
        let mut group = sync_group(true);
        let expected = MembersEdit::Add { node: NodeId::new(9).unwrap() }.apply_to(&group).unwrap();
        assert!(
            matches!(check(&expected, &group), ChangeProgress::Failed(why) if why.contains("does not know it"))
        );
        set_membership(&mut group, 5, &[1, 2]);
        assert!(matches!(check(&expected, &group), ChangeProgress::Failed(why) if why.contains("version 5")));
        group.brokers[0].status = None;
        assert!(
            matches!(check(&expected, &group), ChangeProgress::Ongoing(line) if line.contains("no leader"))
        );
    }

    #[test]
    fn a_change_of_the_write_quorum_is_complete_only_with_the_new_one() {
        let mut group = sync_group(false);
        let expected = MembersEdit::MinInSync { copies: 3 }.apply_to(&group).unwrap();
        set_membership(&mut group, 3, &[1, 2, 3]);
        assert!(matches!(check(&expected, &group), ChangeProgress::Failed(_)));
        group.brokers[0].status.as_mut().unwrap().write_quorum = 3;
        assert_eq!(check(&expected, &group), ChangeProgress::Complete { version: 3 });
    }
}

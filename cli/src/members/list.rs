//! The table of `mainstay member list`: the members that the leader knows, and brokers that are not members.

use mainstay_proto::control::{BrokerStatus, MemberStatus, Part, Role, StatusResponse};
use serde::Serialize;

use super::status::{GroupStatus, hex};
use crate::output::Row;

#[derive(Debug, Serialize)]
pub(super) struct MemberRow {
    group: u32,
    /// `None` for a node without a broker, such as one whose volume is lost.
    member: Option<String>,
    node_id: Option<String>,
    part: &'static str,
    leads: bool,
    persisted_index: Option<u64>,
    /// In log entries behind the leader.
    lag: Option<u64>,
    heard_ms_ago: Option<u64>,
    membership_version: u64,
    changing: bool,
    write_quorum: u32,
}

impl Row for MemberRow {
    const COLUMNS: &'static [&'static str] = &[
        "group",
        "member",
        "node",
        "part",
        "leads",
        "persisted",
        "lag",
        "heard",
        "version",
        "changing",
        "write quorum",
    ];

    fn cells(&self) -> Vec<String> {
        let number = |value: Option<u64>| value.map_or_else(|| "-".to_owned(), |value| value.to_string());
        let text = |value: &Option<String>| value.clone().unwrap_or_else(|| "-".to_owned());
        vec![
            self.group.to_string(),
            text(&self.member),
            text(&self.node_id),
            self.part.to_owned(),
            self.leads.to_string(),
            number(self.persisted_index),
            number(self.lag),
            self.heard_ms_ago.map_or_else(|| "-".to_owned(), |millis| format!("{millis} ms ago")),
            self.membership_version.to_string(),
            self.changing.to_string(),
            self.write_quorum.to_string(),
        ]
    }
}

pub(super) fn rows(group: &GroupStatus) -> Vec<MemberRow> {
    let leader = group.leader().ok();
    let known = leader.map_or(&[][..], |leader| &leader.members);
    let mut rows: Vec<MemberRow> = leader
        .map(|leader| known.iter().map(|member| member_row(group, leader, member)).collect())
        .unwrap_or_default();
    for broker in &group.brokers {
        let node = broker.status.as_ref().map(|status| status.node_id);
        let listed = known.iter().any(|member| match node {
            Some(node) => member.node_id == node,
            None => member.member == broker.member,
        });
        if !listed {
            rows.push(non_member_row(group, leader, broker));
        }
    }
    rows.sort_by(|one, other| (&one.member, &one.node_id).cmp(&(&other.member, &other.node_id)));
    rows
}

fn member_row(group: &GroupStatus, leader: &StatusResponse, member: &MemberStatus) -> MemberRow {
    // A broker knows its own node id, while the name that the leader remembers for a node may be outdated.
    let is = |broker: &&BrokerStatus| broker.status.as_ref().is_some_and(|s| s.node_id == member.node_id);
    let name = group.brokers.iter().find(is).map(|broker| broker.member.clone());
    let remembered = (!member.member.is_empty()).then(|| member.member.clone());
    MemberRow {
        group: group.id,
        member: name.or(remembered),
        node_id: Some(hex(member.node_id)),
        part: match member.part() {
            Part::Voter => "voter",
            Part::Newcomer => "newcomer",
            Part::Leaving => "leaving",
            Part::Unspecified => "unknown",
        },
        leads: member.node_id == leader.node_id,
        persisted_index: Some(member.persisted_index),
        lag: Some(leader.last_index.saturating_sub(member.persisted_index)),
        heard_ms_ago: member.heard_ms_ago,
        membership_version: leader.membership_version,
        changing: leader.changing,
        write_quorum: leader.write_quorum,
    }
}

fn non_member_row(group: &GroupStatus, leader: Option<&StatusResponse>, broker: &BrokerStatus) -> MemberRow {
    let own = broker.status.as_ref();
    let source = leader.or(own);
    let persisted = own.map(|status| status.persisted_index);
    MemberRow {
        group: group.id,
        member: Some(broker.member.clone()),
        node_id: own.map(|status| hex(status.node_id)),
        part: match own.map(StatusResponse::role) {
            None => "unreachable",
            Some(Role::Learner) => "waiting",
            Some(Role::Bootstrapping) => "bootstrapping",
            Some(Role::Fenced) => "fenced",
            // Only a leader reports the members.
            Some(_) => "unknown",
        },
        leads: false,
        persisted_index: persisted,
        lag: leader.zip(persisted).map(|(leader, persisted)| leader.last_index.saturating_sub(persisted)),
        heard_ms_ago: None,
        membership_version: source.map_or(0, |status| status.membership_version),
        changing: source.is_some_and(|status| status.changing),
        write_quorum: source.map_or(0, |status| status.write_quorum),
    }
}

#[cfg(test)]
mod tests {
    use super::super::status::tests::sync_group;
    use super::*;

    fn summary(group: &GroupStatus) -> Vec<(String, String, &'static str)> {
        let text = |value: Option<String>| value.unwrap_or_else(|| "-".to_owned());
        rows(group).into_iter().map(|row| (text(row.member), text(row.node_id), row.part)).collect()
    }

    #[test]
    fn a_lost_node_and_its_replacement_are_both_listed() {
        let mut group = sync_group(false);
        // Pod 2 came back as node 9. The leader has no name for node 3 any more.
        let leader = group.brokers[0].status.as_mut().unwrap();
        leader.members[2].member.clear();
        let returned = group.brokers[2].status.as_mut().unwrap();
        returned.node_id = 9;
        returned.set_role(Role::Learner);
        let expected = [
            ("-", "0000000000000003", "voter"),
            ("orders-0-0", "0000000000000001", "voter"),
            ("orders-0-1", "0000000000000002", "voter"),
            ("orders-0-2", "0000000000000009", "waiting"),
        ];
        assert_eq!(summary(&group), expected.map(|(pod, node, part)| (pod.into(), node.into(), part)));
        let row = rows(&group).remove(3);
        assert_eq!((row.persisted_index, row.lag, row.write_quorum), (Some(90), Some(10), 2));
    }

    #[test]
    fn without_a_leader_it_is_unknown_who_is_a_member() {
        let mut group = sync_group(false);
        group.brokers[0].status = None;
        let parts: Vec<_> = summary(&group).into_iter().map(|(_, _, part)| part).collect();
        assert_eq!(parts, ["unreachable", "unknown", "unknown"]);
    }
}

//! The state of a broker group, as its brokers report it.

use std::collections::BTreeMap;

use anyhow::{anyhow, bail};
use mainstay_proto::control::{BrokerStatus, ClusterStatusRequest, MemberStatus, Part, Role, StatusResponse};

use crate::connect::{Admin, rpc_error};

#[derive(Debug)]
pub(super) struct GroupStatus {
    pub(super) id: u32,
    pub(super) brokers: Vec<BrokerStatus>,
}

impl GroupStatus {
    pub(super) async fn fetch(admin: &mut Admin, id: u32) -> anyhow::Result<Self> {
        let groups = fetch_all(admin).await?;
        find(&groups, id)?;
        let found = groups.into_iter().find(|group| group.id == id);
        found.ok_or_else(|| anyhow!("there is no broker group {id}"))
    }

    /// The statuses of the brokers that answered.
    pub(super) fn reachable(&self) -> impl Iterator<Item = &StatusResponse> {
        self.brokers.iter().filter_map(|broker| broker.status.as_ref())
    }

    /// The leader with the newest epoch: a former leader may not know yet that it was replaced.
    pub(super) fn leader(&self) -> anyhow::Result<&StatusResponse> {
        let epoch = |status: &StatusResponse| status.epoch.map(|epoch| (epoch.number, epoch.candidate));
        let leaders = self.reachable().filter(|status| status.role() == Role::Leader);
        let newest = leaders.max_by_key(|status| epoch(status));
        newest.ok_or_else(|| anyhow!("broker group {} has no leader that answers", self.id))
    }
}

/// The sorted nodes that count in quorums. While a change is being committed, these are the old and the new ones.
pub(super) fn voters(leader: &StatusResponse) -> Vec<u64> {
    let mut voters: Vec<u64> = leader.members.iter().filter(|m| is_voter(m)).map(|m| m.node_id).collect();
    voters.sort_unstable();
    voters
}

fn is_voter(member: &MemberStatus) -> bool {
    member.part() == Part::Voter
}

pub(super) fn hex(node: u64) -> String {
    format!("{node:016x}")
}

pub(super) async fn fetch_all(admin: &mut Admin) -> anyhow::Result<Vec<GroupStatus>> {
    let answer = admin.cluster_status(ClusterStatusRequest {}).await.map_err(|status| rpc_error(&status))?;
    let mut groups: BTreeMap<u32, Vec<BrokerStatus>> = BTreeMap::new();
    for broker in answer.into_inner().brokers {
        groups.entry(broker.group).or_default().push(broker);
    }
    Ok(groups.into_iter().map(|(id, brokers)| GroupStatus { id, brokers }).collect())
}

pub(super) fn find(groups: &[GroupStatus], id: u32) -> anyhow::Result<&GroupStatus> {
    if let Some(found) = groups.iter().find(|group| group.id == id) {
        return Ok(found);
    }
    let known: Vec<String> = groups.iter().map(|group| group.id.to_string()).collect();
    bail!("--group {id}: there is no such broker group, only {}", known.join(", "))
}

#[cfg(test)]
pub(super) mod tests {
    use mainstay_proto::control::{Epoch, Mode};

    use super::*;

    /// A leader (node 1) with two followers (nodes 2 and 3). With `waiting`, also node 9, which is not a member.
    pub(crate) fn sync_group(waiting: bool) -> GroupStatus {
        let broker = |node: u64, role: Role| BrokerStatus {
            member: format!("orders-0-{}", node - 1),
            status: Some(StatusResponse {
                member: format!("orders-0-{}", node - 1),
                node_id: node,
                role: role.into(),
                epoch: Some(Epoch { number: 4, candidate: 1 }),
                membership_version: 1,
                last_index: 100,
                persisted_index: 90,
                mode: Mode::Sync.into(),
                write_quorum: 2,
                ..StatusResponse::default()
            }),
            ..BrokerStatus::default()
        };
        let mut brokers = vec![broker(1, Role::Leader), broker(2, Role::Follower), broker(3, Role::Follower)];
        if waiting {
            brokers.push(broker(9, Role::Learner));
        }
        let mut group = GroupStatus { id: 0, brokers };
        set_membership(&mut group, 1, &[1, 2, 3]);
        group
    }

    /// Changes the membership that the leader reports.
    pub(crate) fn set_membership(group: &mut GroupStatus, version: u64, voters: &[u64]) {
        let member = |node: &u64| MemberStatus {
            node_id: *node,
            member: format!("orders-0-{}", node - 1),
            persisted_index: 95,
            heard_ms_ago: Some(12),
            part: Part::Voter.into(),
        };
        let leader = group.brokers[0].status.as_mut().unwrap();
        leader.membership_version = version;
        leader.members = voters.iter().map(member).collect();
    }

    #[test]
    fn the_newest_leader_counts_and_unknown_groups_are_named() {
        let mut group = sync_group(false);
        let former = group.brokers[1].status.as_mut().unwrap();
        former.set_role(Role::Leader);
        former.epoch = Some(Epoch { number: 3, candidate: 2 });
        assert_eq!(group.leader().unwrap().node_id, 1);
        assert_eq!(voters(group.leader().unwrap()), [1, 2, 3]);
        group.brokers[0].status = None;
        assert_eq!(group.leader().unwrap().node_id, 2);
        let error = find(&[group], 7).unwrap_err().to_string();
        assert!(error.contains("--group 7"), "{error}");
    }
}

//! The members of the group: the operator replaces lost replicas, and an administrator removes and adds members. The
//! operator also changes the mode and the number of members when the spec does.

use mainstay_consensus::{Membership, Mode};
use mainstay_crds::cluster::SpecMode;
use mainstay_operator::group::decide::action::{MembershipChange, NewMode};
use mainstay_operator::group::host::BrokerRequest;
use mainstay_record::{NodeId, majority};

use super::{World, new_disk};
use crate::api::spec_mode;
use crate::broker::{Broker, Input};
use crate::machine::Machine;
use crate::plan::Kind;
use crate::wire::RequestId;

impl World {
    /// The membership as the serving leader knows it, unless a change is under way.
    fn settled_membership(&self) -> Option<&Membership> {
        self.leader().and_then(|(_, leader)| leader.settled_membership())
    }

    /// Whether the replica of every machine is a voter.
    pub(super) fn has_all_members(&self) -> bool {
        self.settled_membership().is_some_and(|membership| {
            self.machines.iter().all(|machine| !machine.is_joining && membership.contains(machine.id))
        })
    }

    /// Notes which replicas on new volumes have become voters that have caught up.
    pub(super) fn note_joined(&mut self) {
        for node in 0..self.machines.len() {
            let machine = &self.machines[node];
            let has_joined = machine.is_joining
                && machine.broker.as_ref().is_some_and(Broker::counts)
                && self.settled_membership().is_some_and(|membership| membership.contains(machine.id));
            if has_joined {
                self.machines[node].is_joining = false;
                self.oracle.statistics.replaced_volumes += 1;
            }
        }
    }

    /// Replaces the volume of a node with an empty one. Its new replica waits until the operator puts it in the place
    /// of the lost one.
    pub(super) fn replace_volume(&mut self, node: usize) {
        self.kill(node);
        self.oracle.log_lost(self.machines[node].id);
        let disk = new_disk(&self.plan, &mut self.rng);
        self.machines[node].replace_volume(disk);
        self.restart_later(node);
    }

    /// An administrator removes a member of a healthy group. Of any other group, removed members are added again.
    pub(super) fn change_members(&mut self) {
        if self.lossy_nodes() > 0 {
            return self.add_members();
        }
        let removed = self.rng.index(self.machines.len());
        self.remove_member(removed);
    }

    pub(super) fn remove_member(&mut self, removed: usize) {
        let mut members: Vec<NodeId> = self.machines.iter().map(|machine| machine.id).collect();
        members.remove(removed);
        self.request_members(members);
    }

    /// An administrator adds all running replicas that are not members. Lost members are left to the operator.
    pub(super) fn add_members(&mut self) {
        let Some(membership) = self.settled_membership() else { return };
        let voters = membership.voters();
        let exists = |voter: &NodeId| self.machines.iter().any(|machine| machine.id == *voter);
        let is_new = |machine: &&Machine| machine.is_up() && !voters.contains(&machine.id);
        let new: Vec<NodeId> = self.machines.iter().filter(is_new).map(|machine| machine.id).collect();
        if !new.is_empty() && voters.iter().all(exists) {
            let members = [voters, &new].concat();
            self.request_members(members);
        }
    }

    /// A user applies a spec with another mode. A group that may never lose a message keeps to the modes that promise
    /// the same.
    pub(super) fn change_mode(&mut self) {
        let modes: &[SpecMode] = match self.plan.kind {
            Kind::Async => &[SpecMode::Async, SpecMode::Sync, SpecMode::Raft],
            _ => &[SpecMode::Sync, SpecMode::Raft],
        };
        let mode = self.rng.pick(modes);
        let majority = majority(self.plan.members());
        self.change_spec(|spec| {
            spec.mode = mode;
            spec.min_in_sync = (mode == SpecMode::Sync).then_some(majority as i32);
        });
    }

    /// A user applies a spec with any number of replicas that fits the mode.
    pub(super) fn scale(&mut self) {
        let fits = |replicas: &usize| self.plan.kind != Kind::Raft || replicas % 2 == 1;
        let sizes: Vec<usize> = (1..=self.plan.members()).filter(fits).collect();
        let replicas = self.rng.pick(&sizes);
        self.scale_to(replicas);
    }

    pub(super) fn scale_to(&mut self, replicas: usize) {
        let has_shrunk =
            self.settled_membership().is_some_and(|now| now.members().len() < self.plan.members());
        self.oracle.statistics.scale_downs += u64::from(has_shrunk);
        let (mode, write_quorum) = (spec_mode(self.plan.kind), self.plan.membership.write_quorum());
        self.change_spec(|spec| {
            spec.replicas = replicas as i32;
            spec.mode = if replicas == 1 { SpecMode::None } else { mode };
            spec.min_in_sync = (spec.mode == SpecMode::Sync).then_some(write_quorum.min(replicas) as i32);
        });
    }

    /// Whether the group has the mode that the spec asks for.
    pub(super) fn has_requested_mode(&self) -> bool {
        let spec = &self.api.group.spec;
        self.settled_membership().is_some_and(|membership| match (spec.mode, membership.mode()) {
            (SpecMode::Sync, Mode::Sync { min_in_sync }) => spec.min_in_sync == Some(min_in_sync as i32),
            (SpecMode::None | SpecMode::Async, Mode::Async) | (SpecMode::Raft, Mode::Raft) => true,
            _ => false,
        })
    }

    /// Asks the leader for these members, as `mainstay member` does. The answer is ignored.
    fn request_members(&mut self, members: Vec<NodeId>) {
        let Some((leader, broker)) = self.leader() else { return };
        let Some(version) = broker.settled_membership().map(Membership::version) else { return };
        self.next_request += 1;
        let call = RequestId(self.next_request);
        let change = MembershipChange { version, voters: members, mode: NewMode::Same };
        let request = BrokerRequest::ChangeMembership(change);
        self.input(leader, Input::Control { call, request });
    }
}

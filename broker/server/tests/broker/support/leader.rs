//! Finding and choosing the leader of a group, and writing to a group whose leader may change at any moment.

use std::time::{Duration, Instant};

use mainstay_consensus::ElectionRole;
use mainstay_messaging::{Command, Outcome};
use mainstay_node::host::{GroupView, Role};

use super::{Group, SHORT_LEASE, TIMEOUT, bodies, create_group, create_topic, publish, soon, until};

/// An order to campaign expires soon, so that it cannot disturb a leader that was elected meanwhile.
const ORDER_VALID: Duration = Duration::from_secs(2);

impl Group {
    /// Waits for a serving leader, and returns its index.
    pub(crate) async fn leader(&self) -> usize {
        until("a leader serves", async || self.running().into_iter().find(|node| self.serves(*node))).await
    }

    pub(crate) fn serves(&self, node: usize) -> bool {
        let view = self.view(node);
        view.is_leader() && view.serving
    }

    /// Makes the node lead, and waits until it serves. No election timeout has to pass for this.
    pub(crate) async fn lead(&self, node: usize) {
        until("the chosen node serves", async || {
            self.ask_to_lead(node).await;
            self.serves(node).then_some(())
        })
        .await;
    }

    /// Asks the leader to transfer its leadership to the node. Without a leader, orders the node to campaign.
    async fn ask_to_lead(&self, node: usize) {
        let Some(epoch) = self.next_epoch(node).await else { return };
        let handle = self.handle(node);
        let leader = self.running().into_iter().find(|other| self.view(*other).role == Role::Leader);
        let _ = match leader {
            Some(leader) => self.handle(leader).step_down(Some(self.view(node).node)).await,
            None => handle.campaign(epoch, handle.clock_now().plus(ORDER_VALID)).await,
        };
    }

    /// The number of the epoch that the node can campaign for, if it is a follower.
    async fn next_epoch(&self, node: usize) -> Option<u64> {
        let view = self.status(node).await.consensus?;
        (view.role == ElectionRole::Follower).then_some(view.highest.number + 1)
    }

    /// Orders a campaign, and waits until the node has won it. It may lack the followers to serve.
    pub(crate) async fn elect(&self, node: usize) {
        let handle = self.handle(node);
        until("the node is elected", async || {
            if let Some(epoch) = self.next_epoch(node).await {
                let _ = handle.campaign(epoch, handle.clock_now().plus(TIMEOUT)).await;
            }
            (handle.view().role == Role::Leader).then_some(())
        })
        .await;
    }

    /// Promotes the node by force, and waits until it serves under the operator's lease.
    pub(crate) async fn promote(&self, node: usize) {
        let handle = self.handle(node);
        let epoch = until("the node follows", async || self.next_epoch(node).await).await;
        handle.promote(epoch, handle.clock_now().plus(TIMEOUT)).await.unwrap();
        until("the node is promoted", async || (handle.view().role == Role::Leader).then_some(())).await;
        self.grant_long_lease(node).await;
    }

    /// Gives the leader an operator's lease that outlasts the test, and waits until it serves.
    pub(crate) async fn grant_long_lease(&self, leader: usize) {
        let handle = self.handle(leader);
        handle.grant_lease(handle.view().epoch, handle.clock_now().plus(TIMEOUT * 10)).await.unwrap();
        until("the leader serves under the lease", async || self.serves(leader).then_some(())).await;
    }

    /// Waits until all running nodes follow one leader, and this leader has heard from all members.
    pub(crate) async fn until_all_follow(&self) {
        until("all nodes follow one leader", async || {
            let leader = self.status(self.leader().await).await.consensus?;
            let follows = |view: GroupView| view.leader.is_some() && view.epoch == leader.epoch;
            let all_follow = self.running().into_iter().map(|index| self.view(index)).all(follows);
            (all_follow && leader.members.iter().all(|member| member.heard_at.is_some())).then_some(())
        })
        .await;
    }

    /// Checks that no node leads for longer than an election under [`super::Plan::failover`] takes.
    pub(crate) async fn assert_no_election(&self, why: &str) {
        let end = Instant::now() + SHORT_LEASE * 4;
        while Instant::now() < end {
            assert!(self.running().into_iter().all(|node| !self.view(node).is_leader()), "{why}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits until the node has applied and persisted everything that the leader has applied. A follower applies batches
    /// from memory, so a kill could still take them from it.
    pub(crate) async fn until_replicated(&self, node: usize) {
        let applied = self.status(self.leader().await).await.applied;
        until("the log is replicated", async || {
            let status = self.status(node).await;
            (status.applied >= applied && status.consensus?.persisted >= applied).then_some(())
        })
        .await;
    }

    /// Proposes the command to the current leader until one acknowledges it, as a client would. An earlier attempt may
    /// have been stored as well.
    pub(crate) async fn propose(&self, command: Command) -> Outcome {
        until("a leader acknowledges the command", async || {
            self.handle(self.leader().await).propose(command.clone(), soon()).await.ok()
        })
        .await
    }

    /// Creates topic `orders` and consumer group `readers` through any leader.
    pub(crate) async fn prepare_topic(&self) {
        for command in [create_topic("orders"), create_group("readers")] {
            let outcome = self.propose(command).await;
            assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
        }
    }

    /// Sends a message to `orders` through any leader. The broker drops a repeated attempt by its message id.
    pub(crate) async fn send(&self, body: &str) {
        let outcome = self.propose(publish("orders", body)).await;
        assert!(matches!(outcome, Outcome::Published { .. }), "{outcome:?}");
    }

    /// The bodies of all messages in `orders` on a serving leader, which has applied everything that was acknowledged.
    pub(crate) async fn bodies(&self) -> Vec<String> {
        bodies(&self.handle(self.leader().await)).await
    }
}

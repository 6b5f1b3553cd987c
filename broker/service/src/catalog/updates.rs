//! Updates topics and consumer groups in place, for all front ends and from any broker.
//!
//! Invariant: an update succeeds only when the leaders of all broker groups have applied it.

use std::time::Instant;

use futures::TryFutureExt;
use mainstay_messaging::{Command, Metadata, Outcome, Refusal, Revision, UpdateGroup, UpdateTopic};
use mainstay_node::peers::PeerChannel;
use mainstay_proto::control::admin_client::AdminClient;
use mainstay_proto::control::{UpdateConsumerGroupResponse, UpdateTopicResponse};
use mainstay_record::GroupId;
use tonic::Response;
use tracing::info;

use super::broker_groups::BrokerGroups;
use super::wire;
use crate::error::Result;
use crate::leader::admin::{forwarded, rejection};
use crate::leader::{LeaderRouter, RetryRule};
use crate::store::Store;

#[derive(Debug)]
pub struct Updates {
    store: Store,
    router: LeaderRouter,
    broker_groups: BrokerGroups,
    initial_groups: u32,
}

impl Updates {
    pub(crate) const fn new(
        store: Store,
        router: LeaderRouter,
        broker_groups: BrokerGroups,
        initial_groups: u32,
    ) -> Self {
        Self { store, router, broker_groups, initial_groups }
    }

    pub async fn topic(&self, update: &UpdateTopic, deadline: Instant) -> Result<UpdateTopicResponse> {
        let local = || self.topic_on_leader(update, deadline);
        let remote = |mut leader: AdminClient<PeerChannel>| async move {
            leader
                .update_topic(forwarded(wire::topic_update_request(update)))
                .map_ok(Response::into_inner)
                .await
        };
        let updating =
            self.router.run_admin(GroupId::METADATA, 0, deadline, RetryRule::Idempotent, local, remote);
        let updated = Box::pin(updating).await?.map_err(|status| rejection(&status))?;
        Box::pin(self.broker_groups.wait_for(Revision(updated.version), deadline)).await.map(|()| updated)
    }

    pub async fn group(
        &self,
        update: &UpdateGroup,
        deadline: Instant,
    ) -> Result<UpdateConsumerGroupResponse> {
        let local = || self.group_on_leader(update, deadline);
        let remote = |mut leader: AdminClient<PeerChannel>| async move {
            let request = forwarded(wire::group_update_request(update));
            leader.update_consumer_group(request).map_ok(Response::into_inner).await
        };
        let updating =
            self.router.run_admin(GroupId::METADATA, 0, deadline, RetryRule::Idempotent, local, remote);
        let updated = Box::pin(updating).await?.map_err(|status| rejection(&status))?;
        Box::pin(self.broker_groups.wait_for(Revision(updated.version), deadline)).await.map(|()| updated)
    }

    /// The part of [`Self::topic`] that runs on the leader of the metadata group.
    pub async fn topic_on_leader(
        &self,
        update: &UpdateTopic,
        deadline: Instant,
    ) -> Result<UpdateTopicResponse> {
        let name = update.name.as_str();
        let find = |metadata: &Metadata| {
            metadata.topic(name).cloned().ok_or_else(|| Refusal::UnknownTopic(name.to_owned()))
        };
        self.store.require_serving()?;
        let before = find(&self.store.replica.metadata())?;
        let after = update.applied_to(&before, self.initial_groups)?;
        let changed = after != before && self.propose(Command::UpdateTopic(update.clone()), deadline).await?;
        if changed {
            info!(topic = name, kind = after.kind.as_str(), queues = after.queues.get(), "updated topic");
        }
        let metadata = self.store.replica.metadata();
        Ok(UpdateTopicResponse {
            topic: Some(wire::topic_to_wire(&find(&metadata)?)),
            changed,
            version: metadata.version.0,
        })
    }

    /// The part of [`Self::group`] that runs on the leader of the metadata group.
    pub async fn group_on_leader(
        &self,
        update: &UpdateGroup,
        deadline: Instant,
    ) -> Result<UpdateConsumerGroupResponse> {
        let name = update.name.as_str();
        let find = |metadata: &Metadata| {
            metadata.group(name).cloned().ok_or_else(|| Refusal::UnknownGroup(name.to_owned()))
        };
        self.store.require_serving()?;
        let before = find(&self.store.replica.metadata())?;
        let after = update.applied_to(&before)?;
        let changed = after != before && self.propose(Command::UpdateGroup(update.clone()), deadline).await?;
        if changed {
            let (order, attempts, paused) = (after.order, after.max_attempts, after.settings.is_paused);
            info!(group = name, %order, attempts, paused, "updated consumer group");
        }
        let metadata = self.store.replica.metadata();
        let group = Some(wire::group_to_wire(&find(&metadata)?));
        Ok(UpdateConsumerGroupResponse { group, changed, version: metadata.version.0 })
    }

    /// Returns whether the update has changed anything.
    async fn propose(&self, update: Command, deadline: Instant) -> Result<bool> {
        Box::pin(self.broker_groups.require_upgraded(deadline)).await?;
        Ok(self.store.propose(update, deadline).await? == Outcome::Updated { changed: true })
    }
}

//! How far each broker group is with the metadata: its feature level, its version, and its retired queues.
//!
//! Invariant: the metadata gets nothing that needs [`FeatureLevel::CHANGES`] before all broker groups are at that
//! level. An older one would take an updated topic for a new one, and delete its messages.

use std::time::{Duration, Instant};

use futures::TryFutureExt;
use futures::future::try_join_all;
use mainstay_messaging::{Command, FeatureLevel, QueueCount, RetiredQueues, Revision};
use mainstay_proto::control::{ReportMetadataRequest, ReportMetadataResponse};
use mainstay_proto::outcome::NOT_UPGRADED;
use mainstay_record::GroupId;
use tonic::Response;
use tracing::{debug, info};

use super::APPLIED_POLL_INTERVAL;
use crate::error::{Error, Reason, Result};
use crate::leader::admin::{ADMIN_TIMEOUT, forwarded, rejection};
use crate::leader::{LeaderRouter, RetryRule};
use crate::store::Store;
use crate::topology::Topology;

/// Time between two checks of the retired queues.
const RETIRE_INTERVAL: Duration = Duration::from_secs(2);
/// How long a broker group gets to report its feature level. An older one never does, and the rejection has to reach
/// the caller before its own deadline.
const LEVEL_TIMEOUT: Duration = Duration::from_millis(1500);

#[derive(Debug, Clone)]
pub struct BrokerGroups {
    store: Store,
    router: LeaderRouter,
    topology: Topology,
}

impl BrokerGroups {
    pub(crate) const fn new(store: Store, router: LeaderRouter, topology: Topology) -> Self {
        Self { store, router, topology }
    }

    /// The report of the broker group that this broker leads.
    pub async fn own_report(&self, request: ReportMetadataRequest) -> Result<ReportMetadataResponse> {
        let found = self.store.read(move |state| {
            let needed = request.with_queues.then(|| state.retired_queues().needed);
            (state.features(), state.metadata_version(), needed.unwrap_or_default())
        });
        let (level, version, needed) = found.await?;
        Ok(ReportMetadataResponse {
            feature_level: level.0,
            version: version.0,
            needed_queues: needed.iter().map(|(topic, queues)| (topic.0, queues.get())).collect(),
        })
    }

    async fn report(
        &self,
        group: GroupId,
        request: ReportMetadataRequest,
        deadline: Instant,
    ) -> Result<ReportMetadataResponse> {
        let remote = |mut leader: mainstay_proto::control::admin_client::AdminClient<_>| async move {
            leader.report_metadata(forwarded(request)).map_ok(Response::into_inner).await
        };
        let report = self.router.run_admin(
            group,
            0,
            deadline,
            RetryRule::ReadOnly,
            || self.own_report(request),
            remote,
        );
        Box::pin(report).await?.map_err(|status| rejection(&status))
    }

    /// Fails unless all broker groups understand updates, settings and quotas.
    pub(super) async fn require_upgraded(&self, deadline: Instant) -> Result<()> {
        if self.store.replica.metadata().needs_changes() {
            return Ok(());
        }
        let deadline = deadline.min(Instant::now() + LEVEL_TIMEOUT);
        let check = |group| async move {
            loop {
                match self.report(group, ReportMetadataRequest::default(), deadline).await {
                    Ok(report) if report.feature_level >= FeatureLevel::CHANGES.0 => return Ok(()),
                    // A new leader raises the level as soon as it knows all replicas.
                    Ok(_) if Instant::now() < deadline => tokio::time::sleep(APPLIED_POLL_INTERVAL).await,
                    _ => break,
                }
            }
            let text = format!(
                "{NOT_UPGRADED}, and broker group {group} has not confirmed that; nothing was stored"
            );
            Err(Error::new(Reason::NoQuorum, text))
        };
        try_join_all(self.topology.groups().map(check)).await.map(drop)
    }

    /// Waits until the leaders of all broker groups, and this broker, have applied a version of the metadata.
    pub(super) async fn wait_for(&self, version: Revision, deadline: Instant) -> Result<()> {
        let others = self.topology.groups().filter(|group| *group != GroupId::METADATA);
        let wait = |group| async move {
            while !self
                .report(group, ReportMetadataRequest::default(), deadline)
                .await
                .is_ok_and(|report| report.version >= version.0)
            {
                if Instant::now() >= deadline {
                    let text =
                        format!("the change is stored, but broker group {group} has not confirmed it yet");
                    return Err(Error::unknown(Reason::Timeout, &text));
                }
                tokio::time::sleep(APPLIED_POLL_INTERVAL).await;
            }
            Ok(())
        };
        try_join_all(others.map(wait)).await?;
        // The change is in force. This only lets the caller's next request to this broker see it.
        while self.store.replica.metadata().version < version && Instant::now() < deadline {
            tokio::time::sleep(APPLIED_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Keeps retired queues in the routes for as long as they have unconsumed messages. Runs until it is dropped, and
    /// acts only on the leader of the metadata group.
    pub async fn retire_queues(self) {
        loop {
            tokio::time::sleep(RETIRE_INTERVAL).await;
            if self.store.replica.view().leads_metadata()
                && let Err(error) = self.update_routes(Instant::now() + ADMIN_TIMEOUT).await
            {
                debug!(%error, "cannot check whether retired queues are consumed");
            }
        }
    }

    async fn update_routes(&self, deadline: Instant) -> Result<()> {
        let metadata = self.store.replica.metadata();
        // A forced promotion can lose an update that other broker groups have applied, so they are always asked.
        if self.topology.groups().count() == 1 && metadata.topics.iter().all(|topic| topic.history.is_none())
        {
            return Ok(());
        }
        let retired = |report: ReportMetadataResponse| {
            let needed = report.needed_queues.into_iter();
            let needed =
                needed.filter_map(|(topic, queues)| Some((Revision(topic), QueueCount::new(queues).ok()?)));
            RetiredQueues { version: Revision(report.version), needed: needed.collect() }
        };
        let reports = self.topology.groups().map(|group| {
            self.report(group, ReportMetadataRequest { with_queues: true }, deadline).map_ok(retired)
        });
        for set in RetiredQueues::decide(&metadata, &try_join_all(reports).await?) {
            self.store.propose(Command::SetReadable(set), deadline).await?;
            if let Some(topic) = metadata.topics.iter().find(|topic| topic.revision == set.topic) {
                let (writable, readable) = (topic.queues.get(), set.queues.get());
                info!(topic = %topic.name, writable, readable, "the number of readable queues has changed");
            }
        }
        Ok(())
    }
}

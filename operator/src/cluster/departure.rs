//! Removes the last broker group if the spec asks for fewer: it takes no new messages, is consumed, leaves the routes,
//! and is deleted. Each step is recorded on its `BrokerGroup` by compare-and-swap, so any operator can take the next
//! one.
//!
//! Invariant: a group is deleted only if it never had a volume, or if it has no needed message after every broker has
//! known for [`crate::context::OperatorSettings::route_lifetime`] that it takes no new ones.

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::{
    Api, ResourceExt,
    api::{DeleteParams, ListParams, Patch, PatchParams, Preconditions},
    core::{ApiResource, DynamicObject},
};
use mainstay_crds::{BrokerGroup, condition::reason, group::Departure};
use serde_json::json;
use tokio::time::Instant;
use tracing::info;

use super::{
    apply,
    group_tasks::GroupTasks,
    resources::{
        Plan, addresses,
        groups::{departure, group_of, has_formed},
        objects::Kind,
    },
    status::SpecRefusal,
    volumes,
};
use crate::{
    api_error,
    context::Context,
    group::{brokers::Brokers, pods},
    names,
};

/// The cluster as it was just read and applied.
pub(super) struct Removal<'a> {
    pub(super) context: &'a Context,
    pub(super) plan: &'a Plan,
    pub(super) tasks: &'a GroupTasks,
    pub(super) brokers: Brokers,
    pub(super) pods: &'a [Pod],
    pub(super) claims: &'a [PersistentVolumeClaim],
}

/// The text for the status, after a step or instead of one.
type DepartureProgress = Result<&'static str, String>;

impl Removal<'_> {
    /// Takes the next step for the last group, and says what it waits for. `unrouted_since` is kept between calls.
    pub(super) async fn advance(
        &self,
        last: Option<&BrokerGroup>,
        unrouted_since: &mut Option<Instant>,
    ) -> Option<SpecRefusal> {
        let is_surplus = self.plan.groups > self.plan.spec.groups.unsigned_abs();
        if !matches!(self.plan.departure, Some((_, Departure::Unrouted))) {
            *unrouted_since = None;
        }
        let id = self.plan.departure.map(|(id, _)| id).or(is_surplus.then(|| self.plan.groups - 1))?;
        let progress = match last.filter(|group| number(group) == id) {
            Some(group) => self.step(group, is_surplus, unrouted_since).await,
            None => Ok("it has volumes, so its brokers start first"),
        };
        let name = names::group(&self.plan.identity.name, id);
        let message = format!("{name} is being removed: {}", progress.map_or_else(|why| why, str::to_owned));
        Some(SpecRefusal { reason: reason::SCALING, message })
    }

    async fn step(
        &self,
        group: &BrokerGroup,
        is_surplus: bool,
        unrouted_since: &mut Option<Instant>,
    ) -> DepartureProgress {
        match departure(group) {
            // A volume has come at the last moment, so its brokers may have taken messages.
            Some(Departure::Deleting) if !has_formed(group) && !self.has_never_run(group) => {
                self.record(group, Some(Departure::Draining)).await
            }
            Some(Departure::Deleting) => {
                if has_formed(group) {
                    self.check_informed()?;
                }
                self.delete(group).await.map_err(|error| api_error::brief(&error))
            }
            _ if !is_surplus => self.record(group, None).await,
            _ if self.has_never_run(group) => self.record(group, Some(Departure::Deleting)).await,
            None => self.record(group, Some(Departure::Draining)).await,
            Some(Departure::Draining) => match self.backlog(group).await? {
                Some(backlog) => Err(backlog),
                None => self.record(group, Some(Departure::Unrouted)).await,
            },
            Some(Departure::Unrouted) => {
                let is_due = unrouted_since
                    .is_some_and(|since| since.elapsed() >= self.context.settings.route_lifetime);
                match self.backlog(group).await? {
                    Some(_) => self.record(group, Some(Departure::Draining)).await,
                    None if is_due => self.record(group, Some(Departure::Deleting)).await,
                    None => {
                        unrouted_since.get_or_insert_with(Instant::now);
                        Ok("its messages are consumed, but clients may still have it in their routes")
                    }
                }
            }
        }
    }

    /// Whether the group has had neither a leader nor a volume.
    fn has_never_run(&self, group: &BrokerGroup) -> bool {
        let mut claims = self.claims.iter().filter(|claim| group_of(claim) == Some(number(group)));
        !has_formed(group) && claims.all(volumes::is_empty)
    }

    /// Fails until every broker knows of the last step.
    fn check_informed(&self) -> Result<(), String> {
        for group in 0..self.plan.groups {
            let revision = addresses::known_to(self.plan, group, &self.context.settings.domain).revision;
            let reports = self.tasks.reports(group)?;
            if let Some((pod, _)) =
                reports.iter().find(|(_, report)| report.addresses_revision.as_ref() != Some(&revision))
            {
                return Err(format!("{pod} does not know that yet; an older version must be upgraded first"));
            }
        }
        Ok(())
    }

    /// Names messages of the group that are still needed. Fails if that cannot be known.
    async fn backlog(&self, group: &BrokerGroup) -> Result<Option<String>, String> {
        self.check_informed()?;
        let reports = self.tasks.reports(number(group))?;
        if let Some((pod, _)) = reports.iter().find(|(_, report)| !report.quarantined.is_empty()) {
            return Ok(Some(format!("{pod} has quarantined messages, which nobody else has")));
        }
        let (leader, led) = reports.iter().find(|(_, report)| report.serving).ok_or("it has no leader")?;
        // A former leader may have messages that it has not put into quarantine yet.
        if let Some((pod, _)) = reports.iter().find(|(_, report)| report.last_epoch != led.last_epoch) {
            return Err(format!("{pod} has not caught up"));
        }
        let ip = self.pods.iter().find(|pod| pod.name_any() == *leader).and_then(pods::ip);
        let ip = ip.ok_or_else(|| format!("pod {leader} has no address"))?;
        self.brokers.backlog(leader, &ip).await.map_err(|error| format!("{leader}: {error}"))
    }

    async fn record(&self, group: &BrokerGroup, next: Option<Departure>) -> DepartureProgress {
        if !self.context.active_lease.is_held() {
            return Err("this operator is not active any more".to_owned());
        }
        let patch = json!({ "metadata": {
            "resourceVersion": group.resource_version(),
            "annotations": { (names::DEPARTURE_ANNOTATION): next },
        } });
        let api = apply::api(&self.context.client, &self.plan.identity, Kind::BrokerGroup);
        let written = api.patch(&group.name_any(), &PatchParams::default(), &Patch::Merge(&patch)).await;
        written.map_err(|error| api_error::brief(&error))?;
        let departure = next.map_or_else(|| "called off".to_owned(), |next| next.to_string());
        info!(group = group.name_any(), departure, "recorded the next step of the group's removal");
        Ok(if next.is_some() {
            "the brokers are being informed of the next step"
        } else {
            "the removal is cancelled"
        })
    }

    /// Deletes one kind of object after the other. The `BrokerGroup` is last, because it records the removal.
    async fn delete(&self, group: &BrokerGroup) -> Result<&'static str, kube::Error> {
        let stages = [
            [Kind::StatefulSet, Kind::PodDisruptionBudget, Kind::Service].map(apply::resource).to_vec(),
            vec![ApiResource::erase::<Pod>(&()), ApiResource::erase::<PersistentVolumeClaim>(&())],
            vec![apply::resource(Kind::BrokerGroup)],
        ];
        for stage in stages {
            let mut found = 0;
            for resource in &stage {
                found += self.delete_all(resource, number(group)).await?;
            }
            if found > 0 {
                break;
            }
        }
        Ok("its pods and volume claims are being deleted")
    }

    /// Deletes the group's objects of one kind. Returns how many there were.
    async fn delete_all(&self, resource: &ApiResource, group: u32) -> Result<usize, kube::Error> {
        let identity = &self.plan.identity;
        let api: Api<DynamicObject> =
            Api::namespaced_with(self.context.client.clone(), &identity.namespace, resource);
        let mut found = api
            .list(&ListParams::default().labels(&names::group_selector(&identity.name, group)))
            .await?
            .items;
        // Users may have given the same labels to objects of their own, such as a copy of a volume.
        found.retain(|object| match resource.kind.as_str() {
            "Pod" | "PersistentVolumeClaim" => {
                names::is_pod_or_claim(&identity.name, group, &object.name_any())
            }
            _ => apply::belongs_to(identity, &object.metadata),
        });
        for object in found.iter().filter(|object| object.metadata.deletion_timestamp.is_none()) {
            if !self.context.active_lease.is_held() {
                break;
            }
            let same = Preconditions { uid: object.uid(), resource_version: None };
            api.delete(&object.name_any(), &DeleteParams::background().preconditions(same)).await?;
            info!(kind = resource.kind, name = object.name_any(), "deleted an object of a removed group");
        }
        Ok(found.len())
    }
}

fn number(group: &BrokerGroup) -> u32 {
    group.spec.group.unsigned_abs()
}

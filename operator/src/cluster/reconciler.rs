//! Reconciles one `BrokerCluster`: checks the spec, applies its objects, runs a reconciler for each broker group, and
//! writes the status. A spec that is refused changes nothing, and the existing groups are reconciled as before.

use std::{sync::Arc, time::Duration};

use k8s_openapi::{api::core::v1::Pod, jiff::Timestamp};
use kube::{
    Api, CustomResourceExt, ResourceExt,
    api::{ListParams, PostParams},
    core::DynamicObject,
};
use mainstay_crds::{BrokerCluster, BrokerClusterStatus, BrokerGroup, condition::reason};
use serde_json::Value;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::{
    actions,
    apply::{self, AppliedGroups, ApplyError},
    certificate::RotationEvent,
    config_cleanup,
    credentials::ClusterCredentials,
    departure::Removal,
    gauges,
    group_tasks::GroupTasks,
    last_applied::LastApplied,
    network,
    refusals::{invalid, missing_group, not_applied, surplus_pods, unlisted},
    resources::{FieldError, Identity, Plan, actions::Actions, groups::ExistingGroups, read_spec},
    running::WatchedCluster,
    secrets,
    status::{self, ObservedGroup, SpecRefusal},
    storage_class, volumes,
};
use crate::{
    api_error::brief,
    context::Context,
    events,
    group::{brokers::Brokers, credentials::ControlCredentials, pods::PodCache},
    names,
    verdicts::Shown,
};

/// Time between two applications of an unchanged spec, which undo changes that others made to the objects.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
/// Time between two applications because of changed objects, in case somebody changes them again and again.
const REPAIR_INTERVAL: Duration = Duration::from_secs(2);
/// Time until the next attempt after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// How often the credentials of the internal port are read. The operator may not watch Secrets.
const CREDENTIALS_INTERVAL: Duration = Duration::from_secs(5);
/// How long after the start the old status stays while a group has not been observed yet.
const FIRST_OBSERVATION_TIMEOUT: Duration = Duration::from_secs(10);
/// Time between two updates of the status.
const STATUS_INTERVAL: Duration = Duration::from_millis(500);

/// Reconciles the cluster until `stop` is cancelled. The reconciler keeps `credentials` up to date.
pub(super) async fn run(
    context: Context,
    cluster: Arc<WatchedCluster>,
    pods: PodCache,
    credentials: ControlCredentials,
    stop: CancellationToken,
) {
    let mut reconciler = ClusterReconciler::new(&context, pods, stop.child_token());
    reconciler.credentials.own = credentials;
    tokio::select! {
        () = reconciler.run(&cluster) => {}
        () = stop.cancelled() => {}
    }
    reconciler.groups.join().await;
}

/// The result of the last successful application of a spec.
struct Applied {
    administrator_secret: Option<String>,
    groups: AppliedGroups,
    /// A change of several steps that is not complete yet.
    pending: Option<SpecRefusal>,
    /// Some claims may not have the owner yet that `whenDeleted` asks for.
    owners_pending: bool,
}

struct ClusterReconciler<'a> {
    context: &'a Context,
    credentials: ClusterCredentials,
    groups: GroupTasks,
    /// Since when no broker names the group that leaves in its routes.
    unrouted_since: Option<Instant>,
    /// Generation and actions of the `BrokerCluster` that was last reconciled, successfully or not.
    reconciled: Option<(Option<i64>, Result<Actions, FieldError>)>,
    applied: Option<Applied>,
    last_applied: LastApplied,
    refusal: Option<SpecRefusal>,
    started: Instant,
    /// Generation and message of the refusal for which an event was written.
    reported_refusal: Option<(Option<i64>, String)>,
    gauges: Option<Shown>,
}

impl<'a> ClusterReconciler<'a> {
    fn new(context: &'a Context, pods: PodCache, stop: CancellationToken) -> Self {
        Self {
            context,
            credentials: ClusterCredentials::default(),
            groups: GroupTasks::new(pods, stop),
            unrouted_since: None,
            reconciled: None,
            applied: None,
            last_applied: LastApplied::default(),
            refusal: None,
            started: Instant::now(),
            reported_refusal: None,
            gauges: None,
        }
    }

    async fn run(&mut self, cluster: &WatchedCluster) {
        let mut tick = tokio::time::interval(STATUS_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut due = Instant::now();
        let mut next_repair = due;
        let mut credentials_due = due;
        loop {
            tokio::select! {
                _ = tick.tick() => {}
                () = cluster.changed.notified() => due = due.min(next_repair),
            }
            let lease = &self.context.active_lease;
            let Some(object) = cluster.newest().filter(|_| lease.is_held()) else { continue };
            let version = Some((object.metadata.generation, read_actions(&object)));
            let now = Instant::now();
            if now >= due || self.reconciled != version || self.members_have_changed() {
                let Some(refusal) = lease.while_held(Box::pin(self.reconcile(&object))).await else {
                    continue;
                };
                self.refusal = refusal;
                let is_done = self.refusal.is_none()
                    && self
                        .applied
                        .as_ref()
                        .is_some_and(|applied| applied.pending.is_none() && !applied.owners_pending);
                due = now + if is_done { RESYNC_INTERVAL } else { RETRY_INTERVAL };
                next_repair = now + REPAIR_INTERVAL;
                self.reconciled = version;
                self.report_refusal(&object).await;
            }
            if now >= credentials_due && !self.groups.is_empty() {
                lease.while_held(self.keep_credentials(&object)).await;
                let groups = self.groups.observed(None);
                let shown = gauges::show(self.context, &object, &groups, &self.credentials.own).await;
                self.gauges.replace(shown);
                credentials_due = now + CREDENTIALS_INTERVAL;
            }
            lease.while_held(self.update_status(&object)).await;
        }
    }

    /// Brokers and operator need their credentials even if the spec is refused.
    async fn keep_credentials(&mut self, object: &DynamicObject) {
        let loaded = self.groups.loaded_certificates();
        match self.credentials.keep(&self.context.client, &identity(object), loaded.as_deref()).await {
            Ok(None) => {}
            Ok(Some(RotationEvent::Complete)) => {
                let note = "the internal port has a new certificate";
                self.publish_event(object, false, reason::CERTIFICATE_REPLACED, note).await;
            }
            Ok(Some(RotationEvent::DelayedBy(pod))) => {
                let note = format!("a new certificate waits for {pod}, which has not loaded the last files");
                self.publish_event(object, true, reason::CERTIFICATE_DELAYED, &note).await;
            }
            Err(error) if error.is_namespace_terminating() => {}
            Err(error) => warn!(cluster = object.name_any(), %error, "cannot keep the internal credentials"),
        }
    }

    /// Applies the spec if it is valid. Existing groups are reconciled either way.
    async fn reconcile(&mut self, object: &DynamicObject) -> Option<SpecRefusal> {
        let refusal = match self.apply_spec(object).await {
            Ok((applied, missing)) => {
                self.applied = Some(applied);
                missing
            }
            Err(refusal) => Some(refusal),
        };
        match self.owned_groups(object).await {
            Ok(found) => self.groups.sync(found, self.context, &self.credentials.own),
            Err(error) => {
                warn!(
                    cluster = object.name_any(),
                    error = brief(&error),
                    "cannot list the cluster's broker groups"
                )
            }
        }
        refusal
    }

    /// Returns what was applied, and what of the spec is not in force yet nevertheless.
    async fn apply_spec(
        &mut self,
        object: &DynamicObject,
    ) -> Result<(Applied, Option<SpecRefusal>), SpecRefusal> {
        let (context, identity) = (self.context, identity(object));
        let client = &context.client;
        let pods = list_pods(context, &identity).await.map_err(unlisted)?;
        self.credentials.observe(client, &identity, &pods).await.map_err(unlisted)?;
        let existing = self.owned_groups(object).await.map_err(unlisted)?;
        let actions = read_actions(object).map_err(|error| invalid(&[error]))?;
        let held = actions::apply(client, &identity, actions.clone(), &existing, &pods).await;
        held.map_err(|error| not_applied(&identity, &error))?.map_or(Ok(()), Err)?;
        let spec = read_spec(object.data.get("spec").unwrap_or(&Value::Null));
        let mut plan = spec.and_then(|spec| Plan::new(identity, spec)).map_err(|errors| invalid(&errors))?;
        plan.restart_at = actions.restart_at;
        let mut claims = volumes::claims(client, &plan.identity).await.map_err(unlisted)?;
        plan.continue_with(&existing);
        let obstacle =
            self.groups.check_versions(&existing, |report| report.addresses_revision.is_some()).err();
        plan.continue_groups(&ExistingGroups::new(&existing, &claims), obstacle.is_none())
            .map_err(|error| SpecRefusal { reason: reason::IMMUTABLE_FIELD, message: error.to_string() })?;
        let know_tls = self.groups.check_versions(&existing, |report| report.certificate_revision.is_some());
        plan.credentials = self.credentials.plan(&plan.spec.internal, know_tls);
        let know_external = self.groups.check_versions(&existing, |report| report.knows_external);
        let network = network::apply(context, &mut plan, &existing, &pods, know_external).await;
        let groups = self.apply_objects(object, &plan, &pods).await;
        let groups = groups.map_err(|error| not_applied(&plan.identity, &error))?;

        let brokers = Brokers::new(self.credentials.own.clone(), context.settings.control_port);
        let removal =
            Removal { context, plan: &plan, tasks: &self.groups, brokers, pods: &pods, claims: &claims };
        let removing = removal.advance(existing.last(), &mut self.unrouted_since).await;
        let pending = removing
            .or(network)
            .or_else(|| missing_group(&plan, obstacle))
            .or_else(|| surplus_pods(&plan))
            .or_else(|| storage_class::pending(&plan, &groups, &claims))
            .or_else(|| self.credentials.pending());
        let owners_set = volumes::set_owners(client, &plan, &claims).await;
        let owners_set = owners_set
            .inspect_err(|error| info!(error = brief(error), "cannot set the owner of a volume claim yet"));
        let owners_pending = owners_set.is_err() || volumes::are_awaited(&plan, &claims);
        claims.retain(|claim| !storage_class::is_replaced(&plan, &groups, claim));
        let administrator_secret = plan.administrator_secret().map(|secret| secret.name().to_owned());
        Ok((
            Applied { administrator_secret, groups, pending, owners_pending },
            volumes::grow(client, &plan, &claims).await,
        ))
    }

    async fn apply_objects(
        &mut self,
        object: &DynamicObject,
        plan: &Plan,
        pods: &[Pod],
    ) -> Result<AppliedGroups, ApplyError> {
        let (client, settings) = (&self.context.client, &self.context.settings);
        if let Some(created) = secrets::ensure(client, plan).await? {
            let note =
                format!("Secret {created} holds the administrator's credentials: username and password");
            self.publish_event(object, false, reason::ADMINISTRATOR_CREATED, &note).await;
        }
        self.credentials.keep(client, &plan.identity, None).await?;
        // A new StatefulSet of a running cluster must not bring another version.
        let image = pods.iter().find_map(broker_image).unwrap_or(&settings.broker_image);
        let groups = apply::apply(client, plan, &settings.domain, image, &mut self.last_applied).await?;
        if let Err(error) = config_cleanup::delete_unused(self.context, plan).await {
            warn!(cluster = plan.identity.name, error = brief(&error), "cannot delete unused ConfigMaps");
        }
        Ok(groups)
    }

    fn pending(&self) -> Option<&SpecRefusal> {
        self.applied.as_ref()?.pending.as_ref()
    }

    async fn owned_groups(&self, object: &DynamicObject) -> Result<Vec<BrokerGroup>, kube::Error> {
        let namespace = object.namespace().unwrap_or_default();
        let api: Api<BrokerGroup> = Api::namespaced(self.context.client.clone(), &namespace);
        let selector = names::cluster_selector(&object.name_any());
        let mut groups = api.list(&ListParams::default().labels(&selector)).await?.items;
        let identity = identity(object);
        groups.retain(|group| apply::belongs_to(&identity, &group.metadata));
        groups.sort_by_key(|group| group.spec.group);
        Ok(groups)
    }

    /// Writes one event per refusal of a generation.
    async fn report_refusal(&mut self, object: &DynamicObject) {
        let Some(refusal) = &self.refusal else {
            self.reported_refusal = None;
            return;
        };
        let reported = (object.metadata.generation, refusal.message.clone());
        if self.reported_refusal.as_ref() == Some(&reported) {
            return;
        }
        let is_fault = ![reason::PAUSED, reason::HIBERNATED, reason::NOT_OBSERVED].contains(&refusal.reason);
        self.publish_event(object, is_fault, refusal.reason, &refusal.message).await;
        self.reported_refusal = Some(reported);
    }

    async fn publish_event(&self, object: &DynamicObject, warning: bool, reason: &str, note: &str) {
        let resource = BrokerCluster::api_resource();
        let regarding = kube::Resource::object_ref(object, &resource);
        let identity = &self.context.settings.identity;
        events::publish(&self.context.client, identity, &regarding, warning, reason, note).await;
    }

    /// Whether members were added or removed since the last successful application, so that another number of pods is
    /// needed, or allowed to be disrupted.
    fn members_have_changed(&self) -> bool {
        let applied = self.applied.as_ref().filter(|_| self.refusal.is_none());
        applied.is_some_and(|applied| self.groups.members_differ_from(&applied.groups))
    }

    async fn update_status(&self, object: &DynamicObject) {
        let groups = self.groups.observed(self.applied.as_ref().map(|applied| &applied.groups));
        // After a start, the old status stays until every group has been observed, but not for long.
        let unobserved = groups.iter().any(|group| group.observation.is_none());
        if unobserved && self.started.elapsed() < FIRST_OBSERVATION_TIMEOUT {
            return;
        }
        let recorded: BrokerClusterStatus = object
            .data
            .get("status")
            .and_then(|status| serde_json::from_value(status.clone()).ok())
            .unwrap_or_default();
        let administrator_secret = match &self.applied {
            Some(applied) => applied.administrator_secret.clone(),
            None => recorded.administrator_secret.clone(),
        };
        let status = status::build(
            &object.name_any(),
            object.metadata.generation,
            &groups,
            // A group that is not ready says more about what is missing.
            self.refusal.as_ref().or(self.pending().filter(|_| groups.iter().all(ObservedGroup::is_ready))),
            administrator_secret,
            &recorded,
            Timestamp::now(),
        );
        if status == recorded {
            return;
        }
        let Ok(status) = serde_json::to_value(status) else { return };
        let mut wanted = object.clone();
        wanted.data["status"] = status;
        let namespace = object.namespace().unwrap_or_default();
        let resource = BrokerCluster::api_resource();
        let api: Api<DynamicObject> =
            Api::namespaced_with(self.context.client.clone(), &namespace, &resource);
        match api.replace_status(&object.name_any(), &PostParams::default(), &wanted).await {
            Ok(_) => info!(cluster = object.name_any(), "wrote the status"),
            // The watch delivers the newer version, and the status is written then.
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            Err(error) => {
                warn!(cluster = object.name_any(), error = brief(&error), "cannot write the status")
            }
        }
    }
}

fn identity(object: &DynamicObject) -> Identity {
    Identity {
        name: object.name_any(),
        namespace: object.namespace().unwrap_or_default(),
        uid: object.uid().unwrap_or_default(),
    }
}

fn read_actions(object: &DynamicObject) -> Result<Actions, FieldError> {
    Actions::read(&object.name_any(), object.annotations())
}

async fn list_pods(context: &Context, identity: &Identity) -> Result<Vec<Pod>, kube::Error> {
    let api: Api<Pod> = Api::namespaced(context.client.clone(), &identity.namespace);
    let selector = format!(
        "{},{}={}",
        names::cluster_selector(&identity.name),
        names::MANAGED_BY_LABEL,
        names::FIELD_MANAGER
    );
    Ok(api.list(&ListParams::default().labels(&selector)).await?.items)
}

fn broker_image(pod: &Pod) -> Option<&String> {
    let spec = pod.spec.as_ref().filter(|_| pod.metadata.deletion_timestamp.is_none())?;
    let broker = spec.containers.iter().find(|container| container.name == names::CONTAINER)?;
    pod.annotations().get(names::IMAGE_ANNOTATION).or(broker.image.as_ref())
}

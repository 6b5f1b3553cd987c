//! Reconciles `Topic`s, `ConsumerGroup`s and `User`s with the brokers of their cluster.
//!
//! Invariants: the operator deletes nothing in the brokers unless an object with the policy `Delete` is deleted, and no
//! topic for an object that was never in force. Of several objects for one name, only the oldest acts.
//! Nothing is written while brokers and spec agree. A call without an answer does not change the brokers' last verdict.

mod admin;
mod declaration;
mod password;
mod rivals;
mod settings;

use std::{sync::Arc, time::Duration};

use futures::{FutureExt, StreamExt, TryStreamExt, future::BoxFuture};
use k8s_openapi::jiff::Timestamp;
use kube::{
    Api, CustomResourceExt, ResourceExt,
    api::{Patch, PatchParams, PostParams},
    core::{ApiResource, DynamicObject},
    runtime::{
        Controller, WatchStreamExt,
        controller::{Action, Config, Error::ReconcilerFailed},
        reflector::store::Writer,
        watcher,
    },
};
use mainstay_crds::{
    BrokerCluster,
    condition::{self, reason},
    declared::{ConsumerGroup, DeclaredStatus, Topic, User},
};
use serde_json::json;
use tracing::{Instrument, error_span, info, warn};

use self::{
    admin::{BrokerAdmin, waiting_for_upgrade},
    declaration::{Declaration, DeclaredKind, DeclaredTarget, Stored},
    rivals::Rivals,
};
use crate::{
    api_error::brief,
    api_watch,
    cluster::{
        running::{RunningClusters, cluster_ref},
        status::SpecRefusal,
    },
    context::Context,
    group::decide::status::{ConditionUpdate, conditions},
};

/// Time between two comparisons with the brokers, and with a user's Secret.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);
/// Time until the next attempt if the brokers are not known to have what an object declares.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// Objects of one kind that are reconciled at the same time.
const CONCURRENCY: u16 = 8;
const FINALIZER: &str = "mainstay.dev/delete-in-brokers";

/// Reconciles the objects in `namespace`, or in all namespaces if it is `None`. Never ends.
pub(crate) async fn run(context: Context, namespace: Option<String>, clusters: Arc<RunningClusters>) {
    clusters.listed().await;
    let kinds = [
        (DeclaredKind::Topic, Topic::api_resource()),
        (DeclaredKind::ConsumerGroup, ConsumerGroup::api_resource()),
        (DeclaredKind::User, User::api_resource()),
    ];
    let controllers =
        kinds.map(|kind| control(context.clone(), namespace.as_deref(), Arc::clone(&clusters), kind));
    futures::future::join_all(controllers).await;
}

/// The controller for one kind. It never ends.
fn control(
    context: Context,
    namespace: Option<&str>,
    clusters: Arc<RunningClusters>,
    (kind, resource): (DeclaredKind, ApiResource),
) -> BoxFuture<'static, ()> {
    let writer = Writer::<DynamicObject>::new(resource.clone());
    let store = writer.as_reader();
    let shown = context.metrics.verdicts.show_readiness(&resource.kind, store.clone());
    let rivals = Arc::new(Rivals::new(store.clone(), resource.clone()));
    let index = Arc::clone(&rivals);
    let objects =
        api_watch::events::<DynamicObject>(&context.client, namespace, &resource, watcher::Config::default())
            .reflect(writer)
            .inspect_ok(move |event| index.update(event))
            .applied_objects();
    let controller = Controller::for_stream_with(objects, store, resource.clone())
        .with_config(Config::default().concurrency(CONCURRENCY));
    let reconciler = Arc::new(Reconciler { context, clusters, kind, resource, rivals });
    let reconcile = |object: Arc<DynamicObject>, reconciler: Arc<Reconciler>| async move {
        let work = reconciler
            .reconcile(&object)
            .instrument(error_span!(parent: None, "object", namespace = object.namespace()));
        reconciler.context.active_lease.while_held(work).await.unwrap_or(Ok(Action::requeue(RETRY_INTERVAL)))
    };
    let results = controller.run(reconcile, |_, _, _| Action::requeue(RETRY_INTERVAL), reconciler);
    results
        .for_each(|result| {
            if let Err(ReconcilerFailed(error, object)) = result {
                warn!(namespace = object.namespace, %object, error = brief(&error), "cannot reconcile the object");
            }
            std::future::ready(())
        })
        .map(move |()| drop(shown))
        .boxed()
}

struct Reconciler {
    context: Context,
    clusters: Arc<RunningClusters>,
    kind: DeclaredKind,
    resource: ApiResource,
    rivals: Arc<Rivals>,
}

impl Reconciler {
    async fn reconcile(&self, object: &DynamicObject) -> Result<Action, kube::Error> {
        let (target, has_finalizer) =
            (DeclaredTarget::of(object), object.finalizers().iter().any(|name| name == FINALIZER));
        let recorded: DeclaredStatus =
            serde_json::from_value(object.data["status"].clone()).unwrap_or_default();
        let mut status = recorded.clone();
        let outcome = if object.metadata.deletion_timestamp.is_some() {
            match self.delete(object, &target, has_finalizer).await {
                Ok(()) => return self.set_finalizer(object, false).await,
                refused => refused,
            }
        } else if has_finalizer != target.is_deleted_with_object && (has_finalizer || self.is_for_users()) {
            return self.set_finalizer(object, target.is_deleted_with_object).await;
        } else {
            match self.apply(object, &target, &recorded, &mut status).await {
                Ok(()) if target.is_deleted_with_object && !has_finalizer => {
                    return self.set_finalizer(object, true).await;
                }
                applied => applied,
            }
        };
        if let Err(refusal) = &outcome {
            if refusal.reason == reason::UNREACHABLE && status == recorded && has_verdict(object, &recorded) {
                info!(why = refusal.message, "not compared with the brokers; the last verdict stays");
                return Ok(Action::requeue(RESYNC_INTERVAL));
            }
            status.revision = None;
        }
        let ready = match &outcome {
            Ok(()) => {
                ConditionUpdate::new(condition::READY, true, reason::AS_EXPECTED, "the brokers have it")
            }
            Err(refusal) => ConditionUpdate::new(condition::READY, false, refusal.reason, &*refusal.message),
        };
        status.observed_generation = object.metadata.generation;
        status.conditions =
            conditions(vec![ready], &recorded.conditions, status.observed_generation, Timestamp::now());
        if status != recorded {
            let mut wanted = object.clone();
            wanted.data["status"] = json!(status);
            let api = self.api(object);
            ignore_outdated(api.replace_status(&object.name_any(), &PostParams::default(), &wanted).await)?;
        }
        let is_transient = outcome.is_err_and(|refusal| {
            [reason::CLUSTER_UNAVAILABLE, reason::UNREACHABLE].contains(&refusal.reason)
        });
        Ok(Action::requeue(if is_transient { RETRY_INTERVAL } else { RESYNC_INTERVAL }))
    }

    /// Makes the brokers have what the spec says, and notes that in `status`. The revision in `status` is removed as
    /// soon as a difference is known.
    async fn apply(
        &self,
        object: &DynamicObject,
        target: &DeclaredTarget,
        recorded: &DeclaredStatus,
        status: &mut DeclaredStatus,
    ) -> Result<(), SpecRefusal> {
        // An earlier cluster with this name had other brokers. A status without a uid is from an older operator.
        let cluster_uid = self.clusters.uid(&cluster_ref(&target.namespace, &target.cluster));
        if status.cluster_uid.take_if(|known| Some(&*known) != cluster_uid.as_ref()).is_some() {
            (status.revision, status.in_force) = (None, None);
        }
        if let Some(owner) = self.rivals.of(object).into_iter().find(|rival| is_older(rival, object)) {
            let message =
                format!("{} {} declares '{}' already", self.resource.kind, owner.name_any(), target.name);
            return Err(SpecRefusal { reason: reason::NAME_TAKEN, message });
        }
        let declaration =
            Declaration::read(&self.context.client, (self.kind, &self.resource), object, target, status)
                .await?;
        status.secret_name = declaration.password().map(|password| password.secret.clone());
        let secret_version = declaration.password().map_or("", |password| &password.version);
        let revision = |stored: &Stored| format!("{}/{secret_version}", stored.revision());
        status.revision.take_if(|known| !known.ends_with(&format!("/{secret_version}")));
        let admin = BrokerAdmin::of(&self.clusters, target)?;
        let found = admin.find(&declaration).await?;
        (status.cluster_uid, status.in_force) = (cluster_uid, found.as_ref().and_then(Stored::in_force));
        if let Some(found) = &found
            && status.revision == Some(revision(found))
            && recorded.observed_generation == object.metadata.generation
            && declaration.is_met_by(found)
        {
            status.paused_by_spec = declaration.pauses();
            return admin.keep_default_retries(&declaration, found).await;
        }
        status.revision = None;
        // A call that fails may have paused the group.
        status.paused_by_spec |= declaration.pauses();
        admin.put(&declaration, found.as_ref()).await?;
        let stored = admin.find(&declaration).await?;
        let stored =
            stored.ok_or_else(|| unavailable("it is created, but not all broker groups have it yet"))?;
        status.in_force = stored.in_force();
        if !declaration.is_met_by(&stored) {
            return Err(waiting_for_upgrade("they have ignored some of its settings"));
        }
        info!(
            kind = self.resource.kind,
            name = target.name,
            cluster = target.cluster,
            "applied in the brokers"
        );
        (status.revision, status.paused_by_spec) = (Some(revision(&stored)), declaration.pauses());
        Ok(())
    }

    async fn delete(
        &self,
        object: &DynamicObject,
        target: &DeclaredTarget,
        has_finalizer: bool,
    ) -> Result<(), SpecRefusal> {
        // A younger object may not be able to replace the key of a user, so the user is deleted and created again.
        let keeps_it = |rival: &Arc<DynamicObject>| !self.is_for_users() || is_older(rival, object);
        if !has_finalizer || !target.is_deleted_with_object || self.rivals.of(object).iter().any(keeps_it) {
            return Ok(());
        }
        // The cache may be outdated, and a deletion cannot be undone.
        let (api, name) = (self.api(object), object.name_any());
        let current = api.get_opt(&name).await.map_err(api_unavailable)?;
        let is_wanted = |now: &DynamicObject| now.uid() == object.uid() && DeclaredTarget::of(now) == *target;
        if !current.as_ref().is_some_and(is_wanted) {
            return Ok(());
        }
        if !self.has_cluster(target).await? {
            warn!(
                kind = self.resource.kind,
                name, "not deleted in the brokers, because their cluster is gone"
            );
            return Ok(());
        }
        BrokerAdmin::of(&self.clusters, target)?.delete(self.kind, &target.name).await?;
        info!(
            kind = self.resource.kind,
            name = target.name,
            cluster = target.cluster,
            "deleted in the brokers"
        );
        Ok(())
    }

    /// In doubt, a user loses its access, while messages are kept. So a user has its finalizer from the start, and
    /// the others only once they were in force.
    fn is_for_users(&self) -> bool {
        self.kind == DeclaredKind::User
    }

    async fn has_cluster(&self, target: &DeclaredTarget) -> Result<bool, SpecRefusal> {
        let (client, resource) = (self.context.client.clone(), BrokerCluster::api_resource());
        let api: Api<DynamicObject> = Api::namespaced_with(client, &target.namespace, &resource);
        let found = api.get_opt(&target.cluster).await.map_err(api_unavailable)?;
        Ok(found.is_some_and(|cluster| cluster.metadata.deletion_timestamp.is_none()))
    }

    /// The change starts the next reconciliation.
    async fn set_finalizer(&self, object: &DynamicObject, is_needed: bool) -> Result<Action, kube::Error> {
        let mut finalizers: Vec<&str> = object.finalizers().iter().map(String::as_str).collect();
        if finalizers.contains(&FINALIZER) != is_needed {
            finalizers.retain(|name| *name != FINALIZER);
            finalizers.extend(is_needed.then_some(FINALIZER));
            let metadata = json!({ "resourceVersion": object.resource_version(), "finalizers": finalizers });
            let (api, patch) = (self.api(object), Patch::Merge(json!({ "metadata": metadata })));
            ignore_outdated(api.patch(&object.name_any(), &PatchParams::default(), &patch).await)?;
        }
        Ok(Action::await_change())
    }

    fn api(&self, object: &DynamicObject) -> Api<DynamicObject> {
        Api::namespaced_with(
            self.context.client.clone(),
            &object.namespace().unwrap_or_default(),
            &self.resource,
        )
    }
}

/// Whether the status has the brokers' answer to this generation of the spec.
fn has_verdict(object: &DynamicObject, status: &DeclaredStatus) -> bool {
    let mut reasons = status.conditions.iter().map(|found| found.reason.as_str());
    status.observed_generation == object.metadata.generation
        && reasons.any(|found| found == reason::AS_EXPECTED || found == reason::REFUSED_BY_BROKER)
}

fn is_older(one: &DynamicObject, other: &DynamicObject) -> bool {
    (one.creation_timestamp(), &one.metadata.name) < (other.creation_timestamp(), &other.metadata.name)
}

/// The watch delivers the newer version of an object, which is reconciled then.
fn ignore_outdated(written: Result<DynamicObject, kube::Error>) -> Result<(), kube::Error> {
    match written {
        Err(kube::Error::Api(status)) if status.is_conflict() || status.is_not_found() => Ok(()),
        written => written.map(drop),
    }
}

/// The API server did not answer, so the state of the object is unknown.
fn api_unavailable(error: kube::Error) -> SpecRefusal {
    unavailable(brief(&error))
}

fn unavailable(why: impl std::fmt::Display) -> SpecRefusal {
    SpecRefusal { reason: reason::UNREACHABLE, message: why.to_string() }
}

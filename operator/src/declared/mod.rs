//! Reconciles `Topic`s, `ConsumerGroup`s and `User`s with the brokers of their cluster.
//!
//! Invariants: the operator deletes nothing in the brokers unless an object with the policy `Delete` is deleted, and no
//! topic for an object that was never in force. Of several objects for one name, only the oldest acts.
//! Nothing is written while brokers and spec agree.

mod admin;
mod declaration;
mod password;

use std::{sync::Arc, time::Duration};

use futures::StreamExt;
use k8s_openapi::jiff::Timestamp;
use kube::{
    Api, CustomResourceExt, ResourceExt,
    api::{Patch, PatchParams, PostParams},
    core::{ApiResource, DynamicObject},
    runtime::{
        Controller,
        controller::{Action, Config},
        reflector::Store,
        watcher,
    },
};
use mainstay_crds::{
    BrokerCluster,
    condition::{self, reason},
    declared::{ConsumerGroup, DeclaredStatus, Topic, User},
};
use serde_json::json;
use tracing::{info, warn};

pub use self::admin::ClusterDirectory;
use self::declaration::{Declaration, Kind, Target};
use crate::{
    cluster::status::Refusal,
    context::Context,
    group::decide::status::{ConditionUpdate, conditions},
};

/// Time between two comparisons with the brokers, and with a user's Secret.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);
/// Time until the next attempt if the brokers did not answer.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// Objects of one kind that are reconciled at the same time.
const CONCURRENCY: u16 = 8;
const FINALIZER: &str = "mainstay.dev/delete-in-brokers";

/// Reconciles the objects in `namespace`, or in all namespaces if it is `None`. Never ends.
pub async fn run(context: Context, namespace: Option<String>, clusters: ClusterDirectory) {
    let kinds = [
        (Kind::Topic, Topic::api_resource()),
        (Kind::ConsumerGroup, ConsumerGroup::api_resource()),
        (Kind::User, User::api_resource()),
    ];
    let controllers = kinds.map(|(kind, resource)| {
        let api = match &namespace {
            Some(namespace) => Api::namespaced_with(context.client.clone(), namespace, &resource),
            None => Api::all_with(context.client.clone(), &resource),
        };
        let controller = Controller::new_with(api, watcher::Config::default(), resource.clone())
            .with_config(Config::default().concurrency(CONCURRENCY));
        let objects = controller.store();
        let reconciler =
            Reconciler { context: context.clone(), clusters: clusters.clone(), kind, resource, objects };
        let reconcile = |object: Arc<DynamicObject>, reconciler: Arc<Reconciler>| async move {
            reconciler.reconcile(&object).await
        };
        let results =
            controller.run(reconcile, |_, _, _| Action::requeue(RETRY_INTERVAL), Arc::new(reconciler));
        results.for_each(move |result| {
            use kube::runtime::controller::Error::{QueueError, ReconcilerFailed};
            match result {
                Err(ReconcilerFailed(error, object)) => {
                    warn!(%object, %error, "cannot reconcile the object")
                }
                Err(QueueError(error)) => warn!(?kind, %error, "cannot watch the objects"),
                _ => {}
            }
            std::future::ready(())
        })
    });
    futures::future::join_all(controllers).await;
}

struct Reconciler {
    context: Context,
    clusters: ClusterDirectory,
    kind: Kind,
    resource: ApiResource,
    /// All objects of this kind.
    objects: Store<DynamicObject>,
}

impl Reconciler {
    async fn reconcile(&self, object: &DynamicObject) -> Result<Action, kube::Error> {
        if !self.context.active_lease.is_held() {
            return Ok(Action::requeue(RETRY_INTERVAL));
        }
        let (target, has_finalizer) =
            (Target::of(object), object.finalizers().iter().any(|name| name == FINALIZER));
        let recorded: DeclaredStatus =
            serde_json::from_value(object.data["status"].clone()).unwrap_or_default();
        let mut status = DeclaredStatus { revision: None, ..recorded.clone() };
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
        let is_transient = outcome.is_err_and(|refusal| refusal.reason == reason::CLUSTER_UNAVAILABLE);
        Ok(Action::requeue(if is_transient { RETRY_INTERVAL } else { RESYNC_INTERVAL }))
    }

    /// Makes the brokers have what the spec says, and notes that in `status`.
    async fn apply(
        &self,
        object: &DynamicObject,
        target: &Target,
        recorded: &DeclaredStatus,
        status: &mut DeclaredStatus,
    ) -> Result<(), Refusal> {
        if let Some(owner) = self.rivals(object, target).into_iter().find(|rival| is_older(rival, object)) {
            let message =
                format!("{} {} declares '{}' already", self.resource.kind, owner.name_any(), target.name);
            return Err(Refusal { reason: reason::NAME_TAKEN, message });
        }
        let declaration =
            Declaration::read(&self.context.client, (self.kind, &self.resource), object, target).await?;
        status.secret_name = declaration.password().map(|password| password.secret.clone());
        let admin = self.clusters.admin(target)?;
        let secret_version = declaration.password().map_or("", |password| &password.version);
        let revision = |in_brokers: u64| format!("{in_brokers}/{secret_version}");
        let found = admin.revision(&declaration).await?;
        status.revision = found.map(revision).filter(|found| {
            recorded.revision.as_ref() == Some(found)
                && recorded.observed_generation == object.metadata.generation
        });
        if status.revision.is_none() {
            admin.put(&declaration, found.is_some()).await?;
            info!(
                kind = self.resource.kind,
                name = target.name,
                cluster = target.cluster,
                "applied in the brokers"
            );
            status.revision = admin.revision(&declaration).await?.map(revision);
        }
        Ok(())
    }

    async fn delete(
        &self,
        object: &DynamicObject,
        target: &Target,
        has_finalizer: bool,
    ) -> Result<(), Refusal> {
        // A younger object may not be able to replace the key of a user, so the user is deleted and created again.
        let keeps_it = |rival: &Arc<DynamicObject>| !self.is_for_users() || is_older(rival, object);
        if !has_finalizer
            || !target.is_deleted_with_object
            || self.rivals(object, target).iter().any(keeps_it)
        {
            return Ok(());
        }
        // The cache may be outdated, and a deletion cannot be undone.
        let (api, name) = (self.api(object), object.name_any());
        let current = api.get_opt(&name).await.map_err(unavailable)?;
        let is_wanted = |now: &DynamicObject| now.uid() == object.uid() && Target::of(now) == *target;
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
        self.clusters.admin(target)?.delete(self.kind, &target.name).await?;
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
        self.kind == Kind::User
    }

    /// The other objects that declare the same name, unless they are being deleted.
    fn rivals(&self, object: &DynamicObject, target: &Target) -> Vec<Arc<DynamicObject>> {
        let mut rivals = self.objects.state();
        rivals.retain(|other| {
            let is_other = other.metadata.uid != object.metadata.uid;
            is_other && other.metadata.deletion_timestamp.is_none() && target.is_named_by(other)
        });
        rivals
    }

    async fn has_cluster(&self, target: &Target) -> Result<bool, Refusal> {
        let (client, resource) = (self.context.client.clone(), BrokerCluster::api_resource());
        let api: Api<DynamicObject> = Api::namespaced_with(client, &target.namespace, &resource);
        let found = api.get_opt(&target.cluster).await.map_err(unavailable)?;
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

fn unavailable(why: impl std::fmt::Display) -> Refusal {
    Refusal { reason: reason::CLUSTER_UNAVAILABLE, message: why.to_string() }
}

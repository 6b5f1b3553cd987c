//! The running reconcilers, one for each `BrokerCluster`.
//!
//! A reconciler outlives the controller's calls, because it runs the cluster's broker groups and turns their
//! observations into a status twice a second. The controller starts it, and wakes it when something has changed.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use kube::{
    CustomResourceExt, ResourceExt,
    core::DynamicObject,
    runtime::{
        reflector::{ObjectRef, Store},
        watcher::Event,
    },
};
use mainstay_crds::BrokerCluster;
use tokio::sync::Notify;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::{Instrument, error_span, info};

use super::reconciler;
use crate::{
    context::Context,
    group::{brokers::Brokers, credentials::ControlCredentials, pods::PodCache},
};

type ClusterRef = ObjectRef<DynamicObject>;

pub(crate) fn cluster_ref(namespace: &str, name: &str) -> ClusterRef {
    ObjectRef::new_with(name, BrokerCluster::api_resource()).within(namespace)
}

/// One `BrokerCluster` in the controller's store. A later cluster with the same name is another one.
pub(super) struct WatchedCluster {
    store: Store<DynamicObject>,
    reference: ClusterRef,
    uid: Option<String>,
    /// Notified when the cluster or one of its objects has changed, also by the operator itself.
    pub(super) changed: Notify,
}

impl WatchedCluster {
    /// `None` once the cluster is being deleted.
    pub(super) fn newest(&self) -> Option<Arc<DynamicObject>> {
        alive(&self.store, &self.reference).filter(|object| object.metadata.uid == self.uid)
    }
}

struct ClusterTask {
    cluster: Arc<WatchedCluster>,
    /// The connections for declared objects. They are separate, so that these calls cannot delay a failover.
    brokers: Arc<Brokers>,
    stop: CancellationToken,
}

/// The clusters of one namespace or of all namespaces.
pub(crate) struct RunningClusters {
    context: Context,
    store: Store<DynamicObject>,
    pub(crate) pods: PodCache,
    tasks: Mutex<HashMap<ClusterRef, ClusterTask>>,
    tracker: TaskTracker,
    /// Cancelled after the first list. The store's own `wait_until_ready` wakes only one task: the controller.
    listed: CancellationToken,
    stop: CancellationToken,
}

impl RunningClusters {
    pub(crate) fn new(
        context: Context,
        store: Store<DynamicObject>,
        pods: PodCache,
        stop: CancellationToken,
    ) -> Self {
        let (tracker, listed) = (TaskTracker::new(), CancellationToken::new());
        Self { context, store, pods, tasks: Mutex::default(), tracker, listed, stop }
    }

    /// Wakes the reconciler of the cluster, or starts one.
    pub(crate) fn wake(&self, cluster: &DynamicObject) {
        let reference = cluster_ref(&cluster.namespace().unwrap_or_default(), &cluster.name_any());
        let mut tasks = self.tasks();
        if let Some(task) = tasks.get(&reference) {
            task.cluster.changed.notify_one();
            return;
        }
        // The store is read under the lock, so that `follow` and `stop_all` cannot miss this task.
        let object = alive(&self.store, &reference);
        let Some(object) = object.filter(|_| !self.stop.is_cancelled()) else { return };
        info!(
            namespace = reference.namespace,
            cluster = reference.name,
            "starting a reconciler for the cluster"
        );
        let cluster = Arc::new(WatchedCluster {
            store: self.store.clone(),
            reference: reference.clone(),
            uid: object.uid(),
            changed: Notify::new(),
        });
        let (credentials, stop) = (ControlCredentials::default(), self.stop.child_token());
        let brokers = Arc::new(Brokers::new(credentials.clone(), self.context.settings.control_port));
        let (context, pods) = (self.context.clone(), self.pods.clone());
        // `kubectl mainstay report` finds the lines of a namespace by this span, so it exists at every log level.
        let span =
            error_span!(parent: None, "cluster", namespace = reference.namespace, name = reference.name);
        let run = reconciler::run(context, Arc::clone(&cluster), pods, credentials, stop.clone());
        self.tracker.spawn(run.instrument(span));
        tasks.insert(reference, ClusterTask { cluster, brokers, stop });
        self.context.metrics.clusters.inc();
    }

    /// Stops the reconcilers of deleted clusters, because a controller makes no call for an object that is gone. The
    /// store must have the event already.
    pub(crate) fn follow(&self, event: &Event<DynamicObject>) {
        match event {
            Event::Init | Event::InitApply(_) => return,
            Event::Apply(cluster) if cluster.metadata.deletion_timestamp.is_none() => return,
            Event::Apply(_) | Event::Delete(_) => {}
            Event::InitDone => self.listed.cancel(),
        }
        self.remove(|task| task.cluster.newest().is_none());
    }

    /// Stops all reconcilers, and waits until they have ended.
    pub(crate) async fn stop_all(&self) {
        self.stop.cancel();
        self.remove(|_| true);
        self.tracker.close();
        self.tracker.wait().await;
    }

    fn remove(&self, is_over: impl Fn(&ClusterTask) -> bool) {
        self.tasks().retain(|reference, task| {
            if !is_over(task) {
                return true;
            }
            info!(
                namespace = reference.namespace,
                cluster = reference.name,
                "stopping the reconciler of the cluster"
            );
            task.stop.cancel();
            self.context.metrics.clusters.dec();
            false
        });
    }

    /// Waits until clusters and pods have been listed once. Before that, all of them seem to be missing.
    pub(crate) async fn listed(&self) {
        self.pods.ready().await;
        self.listed.cancelled().await;
    }

    pub(crate) fn exists(&self, cluster: &ClusterRef) -> bool {
        alive(&self.store, cluster).is_some()
    }

    pub(crate) fn uid(&self, cluster: &ClusterRef) -> Option<String> {
        alive(&self.store, cluster)?.uid()
    }

    /// `None` unless the cluster's reconciler has started.
    pub(crate) fn brokers(&self, cluster: &ClusterRef) -> Option<Arc<Brokers>> {
        self.tasks().get(cluster).map(|task| Arc::clone(&task.brokers))
    }

    fn tasks(&self) -> MutexGuard<'_, HashMap<ClusterRef, ClusterTask>> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn alive(store: &Store<DynamicObject>, cluster: &ClusterRef) -> Option<Arc<DynamicObject>> {
    store.get(cluster).filter(|object| object.metadata.deletion_timestamp.is_none())
}

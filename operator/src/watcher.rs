//! Watches the `BrokerCluster`s of one namespace or of all namespaces, and runs a reconciler for each.

use std::collections::BTreeMap;

use futures::StreamExt;
use kube::{
    Api, CustomResourceExt, ResourceExt,
    core::DynamicObject,
    runtime::{
        WatchStreamExt,
        watcher::{self, Event, watcher},
    },
};
use mainstay_crds::BrokerCluster;
use tokio::sync::watch;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::{info, warn};

use crate::{
    cluster::{
        object_watch::{ClusterKey, ObjectWatch, cluster_key},
        reconciler,
    },
    context::Context,
    declared::{self, ClusterDirectory},
    group::{brokers::Brokers, credentials::Credentials, pods::PodCache},
};

/// The running reconciler of one cluster.
struct ClusterTask {
    uid: Option<String>,
    object: watch::Sender<DynamicObject>,
    stop: CancellationToken,
}

/// Reconciles every cluster in `namespace`, or in all namespaces if it is `None`, until `stop` is cancelled. Returns
/// when all reconcilers have stopped.
pub async fn run(context: Context, namespace: Option<String>, stop: CancellationToken) {
    let tasks = TaskTracker::new();
    let (pods, watch_pods) = PodCache::watch(match &namespace {
        Some(namespace) => Api::namespaced(context.client.clone(), namespace),
        None => Api::all(context.client.clone()),
    });
    let (objects, watch_objects) = ObjectWatch::start(context.client.clone(), namespace.clone());
    // Untyped, so that one object that does not fit the current types does not stop the watch.
    let resource = BrokerCluster::api_resource();
    let api: Api<DynamicObject> = match &namespace {
        Some(namespace) => Api::namespaced_with(context.client.clone(), namespace, &resource),
        None => Api::all_with(context.client.clone(), &resource),
    };
    let directory = ClusterDirectory::new(pods.clone());
    let reconcile_declared = declared::run(context.clone(), namespace, directory.clone());
    let mut clusters = ClusterWatcher {
        context,
        directory,
        pods,
        objects,
        stop: stop.child_token(),
        tasks,
        running: BTreeMap::new(),
        listed: Vec::new(),
    };
    let watch_clusters = async {
        let mut stream = watcher(api, watcher::Config::default()).default_backoff().boxed();
        while let Some(event) = stream.next().await {
            match event {
                Ok(event) => clusters.handle(event),
                Err(error) => warn!(%error, "cannot watch BrokerClusters"),
            }
        }
    };
    tokio::select! {
        () = watch_pods => {}
        () = watch_objects => {}
        () = watch_clusters => {}
        () = reconcile_declared => {}
        () = stop.cancelled() => {}
    }
    clusters.stop.cancel();
    clusters.tasks.close();
    clusters.tasks.wait().await;
}

struct ClusterWatcher {
    context: Context,
    directory: ClusterDirectory,
    pods: PodCache,
    objects: ObjectWatch,
    stop: CancellationToken,
    tasks: TaskTracker,
    running: BTreeMap<ClusterKey, ClusterTask>,
    /// Clusters in the list that the watch is delivering.
    listed: Vec<ClusterKey>,
}

impl ClusterWatcher {
    fn handle(&mut self, event: Event<DynamicObject>) {
        match event {
            Event::Init => self.listed.clear(),
            Event::InitApply(object) => {
                self.listed.push(cluster_key(&object));
                self.start_or_update(object);
            }
            Event::InitDone => {
                let gone: Vec<ClusterKey> =
                    self.running.keys().filter(|key| !self.listed.contains(key)).cloned().collect();
                for key in gone {
                    self.remove(&key);
                }
            }
            Event::Apply(object) => self.start_or_update(object),
            Event::Delete(object) => self.remove(&cluster_key(&object)),
        }
        self.context.metrics.clusters.set(i64::try_from(self.running.len()).unwrap_or(i64::MAX));
    }

    fn start_or_update(&mut self, object: DynamicObject) {
        let key = cluster_key(&object);
        let replaced = self.running.get(&key).is_some_and(|task| task.uid != object.uid());
        if replaced || object.metadata.deletion_timestamp.is_some() {
            self.remove(&key);
        }
        if object.metadata.deletion_timestamp.is_some() {
            return;
        }
        if let Some(task) = self.running.get(&key) {
            task.object.send_replace(object);
            return;
        }
        info!(namespace = key.0, cluster = key.1, "starting a reconciler for the cluster");
        let uid = object.uid();
        let (sender, receiver) = watch::channel(object);
        let stop = self.stop.child_token();
        let (context, pods, objects) = (self.context.clone(), self.pods.clone(), self.objects.clone());
        let credentials = Credentials::default();
        self.directory.add(key.clone(), Brokers::new(credentials.clone(), context.settings.control_port));
        self.tasks.spawn(reconciler::run(context, receiver, pods, objects, credentials, stop.clone()));
        self.running.insert(key, ClusterTask { uid, object: sender, stop });
    }

    fn remove(&mut self, key: &ClusterKey) {
        if let Some(task) = self.running.remove(key) {
            info!(namespace = key.0, cluster = key.1, "cluster deleted; stopping its reconciler");
            self.directory.remove(key);
            task.stop.cancel();
        }
    }
}

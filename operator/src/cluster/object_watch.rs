//! Notices when an object that the operator has applied is changed or deleted, so that it is soon applied again.
//!
//! Only one version of each object is remembered. The periodic application of the spec finds what the watch misses.

use std::collections::BTreeMap;

use futures::{StreamExt, future::join_all};
use kube::{
    Api, Client, ResourceExt,
    core::{DynamicObject, PartialObjectMeta},
    runtime::{
        WatchStreamExt,
        watcher::{self, Event, watcher},
    },
};
use tokio::sync::broadcast;
use tracing::warn;

use super::{apply, resources::objects::Kind};
use crate::names;

const KINDS: [Kind; 7] = [
    Kind::Service,
    Kind::Endpoints,
    Kind::ConfigMap,
    Kind::NetworkPolicy,
    Kind::PodDisruptionBudget,
    Kind::StatefulSet,
    Kind::BrokerGroup,
];

/// Namespace and name of a cluster.
pub type ClusterKey = (String, String);

pub fn cluster_key(cluster: &DynamicObject) -> ClusterKey {
    (cluster.namespace().unwrap_or_default(), cluster.name_any())
}

/// Tells the clusters' reconcilers about changed objects.
#[derive(Clone, Debug)]
pub struct ObjectWatch {
    changes: broadcast::Sender<ClusterKey>,
}

impl ObjectWatch {
    /// Watches one namespace, or all namespaces. Returns the watch and the future that runs it, which never ends.
    pub fn start(client: Client, namespace: Option<String>) -> (Self, impl Future<Output = ()> + Send) {
        let (changes, _) = broadcast::channel(256);
        let watches = KINDS.map(|kind| {
            let resource = apply::resource(kind);
            let api = match &namespace {
                Some(namespace) => Api::namespaced_with(client.clone(), namespace, &resource),
                None => Api::all_with(client.clone(), &resource),
            };
            watch(kind, api, changes.clone())
        });
        let run = async move {
            join_all(watches).await;
        };
        (Self { changes }, run)
    }

    /// Delivers the cluster of every object that is changed or deleted, also by the operator itself.
    pub fn changes(&self) -> broadcast::Receiver<ClusterKey> {
        self.changes.subscribe()
    }
}

async fn watch(kind: Kind, api: Api<PartialObjectMeta>, changes: broadcast::Sender<ClusterKey>) {
    let labels = format!("{}={}", names::MANAGED_BY_LABEL, names::FIELD_MANAGER);
    let config = watcher::Config::default().labels(&labels);
    let mut events = watcher(api, config).default_backoff().boxed();
    let mut versions = Versions::default();
    while let Some(event) = events.next().await {
        match event {
            Ok(event) => {
                if let Some(cluster) = versions.update(event) {
                    // Fails while no cluster is being reconciled, which does no harm.
                    let _ = changes.send(cluster);
                }
            }
            Err(error) => warn!(kind = kind.api().2, %error, "cannot watch the objects of clusters"),
        }
    }
}

/// The last known version of each object, by namespace and name.
#[derive(Debug, Default)]
struct Versions(BTreeMap<(String, String), String>);

impl Versions {
    /// Returns the cluster of the object if it was changed or deleted, but not if it is new.
    fn update(&mut self, event: Event<PartialObjectMeta>) -> Option<ClusterKey> {
        let (object, version) = match event {
            Event::Init => {
                self.0.clear();
                return None;
            }
            Event::InitDone => return None,
            Event::InitApply(object) | Event::Apply(object) => {
                // The generation stays the same when only the status changes. Objects without a status have none.
                let generation = object.metadata.generation.map(|generation| generation.to_string());
                let version = generation.or(object.resource_version());
                (object, version)
            }
            Event::Delete(object) => (object, None),
        };
        let cluster = object.labels().get(names::CLUSTER_LABEL)?.clone();
        let key = (object.namespace()?, object.name_any());
        let before = match &version {
            Some(version) => self.0.insert(key.clone(), version.clone()),
            None => self.0.remove(&key),
        };
        (before.is_some() && before != version).then_some((key.0, cluster))
    }
}

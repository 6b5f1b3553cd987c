//! Cache of the brokers' pods, kept up to date by a watch. Tells the group's reconciler when a pod changes.
//!
//! The cache may be stale. That does no harm: a pod never gets another uid or revision.

use std::{collections::BTreeMap, time::Duration};

use futures::{StreamExt, TryStreamExt};
use k8s_openapi::api::core::v1::{ContainerStateTerminated, Pod, PodStatus};
use kube::{
    Api, ResourceExt,
    runtime::{
        WatchStreamExt,
        reflector::{self, ObjectRef, Store},
        watcher,
    },
};
use tokio::sync::broadcast;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::{
    decide::observed::{self, PodState},
    host::StatefulSetRevision,
};
use crate::{api_error::brief, names};

/// Label with the ControllerRevision that a pod was made from.
const REVISION_LABEL: &str = "controller-revision-hash";
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

/// Namespace and name of a group.
pub type GroupKey = (String, String);

/// The pods of one namespace or of all namespaces.
#[derive(Clone)]
pub struct PodCache {
    store: Store<Pod>,
    changes: broadcast::Sender<GroupKey>,
    /// Cancelled after the first list. The store's own `wait_until_ready` wakes only one of several waiting tasks.
    listed: CancellationToken,
}

impl std::fmt::Debug for PodCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PodCache").field("cached", &self.store.len()).finish_non_exhaustive()
    }
}

impl PodCache {
    /// Returns the cache and the future that keeps it up to date, which never ends.
    pub fn watch(api: Api<Pod>) -> (Self, impl Future<Output = ()> + Send) {
        let (store, writer) = reflector::store();
        let (changes, _) = broadcast::channel(256);
        let labels = format!("{}={}", names::MANAGED_BY_LABEL, names::FIELD_MANAGER);
        let namespace = api.namespace().map(str::to_owned);
        let stream = watcher(api, watcher::Config::default().labels(&labels))
            .default_backoff()
            .modify(|pod| pod.managed_fields_mut().clear());
        let listed = CancellationToken::new();
        let (sender, first_list) = (changes.clone(), listed.clone());
        let run = reflector::reflector(writer, stream)
            .inspect_ok(move |event| {
                if matches!(event, watcher::Event::InitDone) {
                    first_list.cancel();
                }
            })
            .touched_objects()
            .inspect_err(move |error| {
                warn!(namespace = namespace.as_deref(), error = brief(error), "cannot watch pods")
            })
            .for_each(move |pod| {
                if let Some(key) = pod.ok().as_ref().and_then(key) {
                    // Fails while no group is being reconciled, which does no harm.
                    let _ = sender.send(key);
                }
                std::future::ready(())
            });
        (Self { store, changes, listed }, run)
    }

    pub fn get(&self, namespace: &str, name: &str) -> Option<std::sync::Arc<Pod>> {
        self.store.get(&ObjectRef::new(name).within(namespace))
    }

    /// Delivers the group of every pod that changes.
    pub fn changes(&self) -> broadcast::Receiver<GroupKey> {
        self.changes.subscribe()
    }

    /// Waits until all pods have been listed once.
    pub async fn ready(&self) {
        while tokio::time::timeout(Duration::from_secs(30), self.listed.cancelled()).await.is_err() {
            warn!("still waiting for the first list of pods");
        }
    }
}

fn key(pod: &Pod) -> Option<GroupKey> {
    let labels: &BTreeMap<String, String> = pod.metadata.labels.as_ref()?;
    let cluster = labels.get(names::CLUSTER_LABEL)?;
    let group = labels.get(names::GROUP_LABEL)?;
    Some((pod.namespace()?, format!("{cluster}-{group}")))
}

/// The address of a pod, if it has one.
pub fn ip(pod: &Pod) -> Option<String> {
    pod.status.as_ref()?.pod_ip.clone().filter(|ip| !ip.is_empty())
}

/// Converts a pod for the rules. It is outdated if this revision replaces the one that it was made from.
pub fn describe(pod: &Pod, revision: Option<&StatefulSetRevision>) -> observed::Pod {
    let ready = pod
        .status
        .as_ref()
        .and_then(|status| status.conditions.as_ref())
        .is_some_and(|conditions| conditions.iter().any(|c| c.type_ == "Ready" && c.status == "True"));
    let label = |key: &str| pod.labels().get(key).cloned();
    observed::Pod {
        uid: pod.uid().unwrap_or_default(),
        ready,
        deleting: pod.metadata.deletion_timestamp.is_some(),
        outdated: revision.zip(label(REVISION_LABEL)).is_some_and(|(newest, own)| newest.replaces(&own)),
        role_label: label(names::ROLE_LABEL),
        routable: label(names::ROUTABLE_LABEL).as_deref() == Some("true"),
        state: state(pod),
        node: pod.spec.as_ref().and_then(|spec| spec.node_name.clone()),
        zone: label(ZONE_LABEL),
    }
}

fn state(pod: &Pod) -> PodState {
    let Some(status) = &pod.status else { return PodState::Creating };
    let mut containers = status.container_statuses.iter().flatten();
    let Some(container) = containers.find(|container| container.name == names::CONTAINER) else {
        let mut conditions = status.conditions.iter().flatten();
        let unscheduled = conditions.find(|c| c.type_ == "PodScheduled" && c.status == "False");
        let why = unscheduled.and_then(|condition| condition.message.clone());
        return why.map_or(PodState::Creating, PodState::Unscheduled);
    };
    let current = container.state.clone().unwrap_or_default();
    let last = container.last_state.clone().unwrap_or_default();
    if let Some(stopped) = &current.terminated {
        return PodState::Failed(last_words(stopped));
    }
    let other = failing_other_container(status).map(PodState::Failed);
    let Some(waiting) = current.waiting else { return other.unwrap_or(PodState::Running) };
    match (waiting.reason.as_deref(), &last.terminated) {
        (None | Some("ContainerCreating" | "PodInitializing"), _) => other.unwrap_or(PodState::Creating),
        (Some("CrashLoopBackOff"), Some(stopped)) => PodState::Failed(last_words(stopped)),
        (Some(reason), _) => {
            PodState::Failed(format!("{reason}: {}", waiting.message.as_deref().unwrap_or_default()))
        }
    }
}

/// Names an injected container that cannot run. It keeps the pod out of its Services, or the broker from starting.
fn failing_other_container(status: &PodStatus) -> Option<String> {
    let containers = status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
    containers.filter(|container| container.name != names::CONTAINER).find_map(|container| {
        let reason = container.state.as_ref()?.waiting.as_ref()?.reason.as_deref()?;
        let is_starting = matches!(reason, "ContainerCreating" | "PodInitializing");
        (!is_starting).then(|| format!("container {}, which is not the broker: {reason}", container.name))
    })
}

/// The reason that the broker has left behind, or else the one that Kubernetes knows.
fn last_words(stopped: &ContainerStateTerminated) -> String {
    match stopped.message.as_deref().map(str::trim) {
        Some(message) if !message.is_empty() => format!("the broker has stopped: {message}"),
        _ => {
            let reason = stopped.reason.as_deref().unwrap_or("Error");
            format!("the broker has stopped: {reason}, exit code {}", stopped.exit_code)
        }
    }
}

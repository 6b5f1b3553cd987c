//! Carries out the actions of administrators. They need no spec, so they also work while that is refused or paused.
//!
//! Invariant: a hibernation stops no pod before its group has forgotten the leader, and ends only when all pods are
//! gone. A leader on record would count as lost afterwards.

use k8s_openapi::api::core::v1::Pod;
use kube::{
    Api, Client, ResourceExt,
    api::{Patch, PatchParams},
};
use mainstay_crds::{
    BrokerGroup,
    actions::{Activity, HIBERNATED, PAUSED},
    condition::reason,
};
use serde_json::{Value, json};
use tracing::{debug, info};

use super::{
    apply::{self, ApplyError, apply_or_delete},
    resources::{Identity, actions::Actions, objects::Kind},
    status::SpecRefusal,
};
use crate::names;

/// Returns why the spec must not be applied now, if there is a reason.
pub(super) async fn apply(
    client: &Client,
    identity: &Identity,
    mut actions: Actions,
    groups: &[BrokerGroup],
    pods: &[Pod],
) -> Result<Option<SpecRefusal>, ApplyError> {
    if !pods.is_empty() && groups.iter().any(|group| group.spec.actions.activity == Activity::Hibernated) {
        actions.activity = Activity::Hibernated;
    }
    for group in groups {
        let (name, wanted) =
            (group.name_any(), actions.of_group(&identity.name, group.spec.group.unsigned_abs()));
        if wanted != group.spec.actions {
            patch_spec(client, identity, Kind::BrokerGroup, &name, json!({ "actions": wanted })).await?;
            info!(group = name, actions = %json!(wanted), "new actions of an administrator");
        }
    }
    let fence = (Kind::ConfigMap, &*names::fenced(&identity.name));
    apply_or_delete(client, identity, fence, actions.fence(identity)).await?;
    mark_fenced_pods(client, identity, &actions, pods).await;
    let (reason, message) = match actions.activity {
        Activity::Running => return Ok(None),
        Activity::Paused => (reason::PAUSED, format!("the spec is not applied while {PAUSED} is true")),
        Activity::Hibernated => {
            stop_brokers(client, identity, groups).await?;
            let state = if pods.is_empty() { "have stopped" } else { "are stopping" };
            (reason::HIBERNATED, format!("the brokers {state} because of {HIBERNATED}; their volumes stay"))
        }
    };
    Ok(Some(SpecRefusal { reason, message }))
}

async fn stop_brokers(
    client: &Client,
    identity: &Identity,
    groups: &[BrokerGroup],
) -> Result<(), ApplyError> {
    let has_no_leader = |group: &&BrokerGroup| {
        let mut conditions = group.status.iter().flat_map(|status| &status.conditions);
        group.spec.actions.activity == Activity::Hibernated
            && conditions.any(|one| one.reason == reason::HIBERNATED)
    };
    for name in groups.iter().filter(has_no_leader).map(ResourceExt::name_any) {
        let found = apply::api(client, identity, Kind::StatefulSet).get_opt(&name).await;
        let found = found.map_err(|error| apply::failed(Kind::StatefulSet, &name, error))?;
        if found.is_some_and(|set| {
            set.data["spec"]["replicas"] != 0 && apply::belongs_to(identity, &set.metadata)
        }) {
            patch_spec(client, identity, Kind::StatefulSet, &name, json!({ "replicas": 0 })).await?;
        }
    }
    Ok(())
}

async fn patch_spec(
    client: &Client,
    identity: &Identity,
    kind: Kind,
    name: &str,
    spec: Value,
) -> Result<(), ApplyError> {
    let patch = Patch::Merge(json!({ "spec": spec }));
    let patched = apply::api(client, identity, kind).patch(name, &PatchParams::default(), &patch).await;
    patched.map(drop).map_err(|error| apply::failed(kind, name, error))
}

/// The kubelet updates the mounts of a changed pod at once, and those of others only after a minute.
async fn mark_fenced_pods(client: &Client, identity: &Identity, actions: &Actions, pods: &[Pod]) {
    let api: Api<Pod> = Api::namespaced(client.clone(), &identity.namespace);
    for pod in pods {
        let name = pod.name_any();
        let mark = actions.fenced.contains(&name).then_some("true");
        if pod.annotations().get(names::FENCED_ANNOTATION).map(String::as_str) == mark {
            continue;
        }
        let patch =
            Patch::Merge(json!({ "metadata": { "annotations": { (names::FENCED_ANNOTATION): mark } } }));
        if let Err(error) = api.patch(&name, &PatchParams::default(), &patch).await {
            debug!(pod = name, %error, "cannot annotate the pod, so its fence changes later");
        }
    }
}

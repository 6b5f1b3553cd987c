//! Gives a group's StatefulSet another storage class. Its claim template is immutable, so it is deleted and created
//! again. The group's reconciler then moves the brokers to new volumes.
//!
//! Invariant: pods and volume claims outlive the StatefulSet.

use std::time::Duration;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::{
    Client, ResourceExt,
    api::{DeleteParams, Preconditions},
    core::DynamicObject,
};
use mainstay_crds::condition::reason;
use tracing::info;

use super::{
    apply::{self, AppliedGroups, ApplyError},
    resources::{Plan, groups::group_of, objects::Kind},
    status::SpecRefusal,
    volumes,
};
use crate::names;

/// How often, and how many times, the operator looks whether Kubernetes has released the pods of a deleted StatefulSet.
const RELEASE_POLL: (Duration, u32) = (Duration::from_millis(200), 50);

/// Deletes the StatefulSet, but not its pods. Returns false while it may still own claims, as those of older
/// operators do.
pub(super) async fn delete_stateful_set(
    client: &Client,
    plan: &Plan,
    group: u32,
    set: &DynamicObject,
) -> Result<bool, ApplyError> {
    let (api, name) = (apply::api(client, &plan.identity, Kind::StatefulSet), set.name_any());
    let failed = |error| apply::failed(Kind::StatefulSet, &name, error);
    if set.metadata.deletion_timestamp.is_none() {
        let retains = set.data["spec"]["persistentVolumeClaimRetentionPolicy"]["whenDeleted"] == "Retain";
        let claims = volumes::claims(client, &plan.identity).await.map_err(failed)?;
        let mut owners = in_use(plan, group, &claims).flat_map(ResourceExt::owner_references);
        if !retains || owners.any(|owner| Some(&owner.uid) == set.metadata.uid.as_ref()) {
            return Ok(false);
        }
        info!(name, "replacing the StatefulSet because of its storage class; its pods stay");
        let unchanged = Preconditions { uid: set.uid(), resource_version: set.resource_version() };
        api.delete(&name, &DeleteParams::orphan().preconditions(unchanged)).await.map_err(failed)?;
    }
    for _ in 0..RELEASE_POLL.1 {
        if api.get_opt(&name).await.map_err(failed)?.is_none() {
            return Ok(true);
        }
        tokio::time::sleep(RELEASE_POLL.0).await;
    }
    Err(ApplyError::NotReplaced(name))
}

/// Names a StatefulSet or a volume that still has another class.
pub(super) fn pending(
    plan: &Plan,
    applied: &AppliedGroups,
    claims: &[PersistentVolumeClaim],
) -> Option<SpecRefusal> {
    let object = applied.iter().find_map(|(id, group)| {
        if group.stateful_set.has_other_class(plan) {
            return Some(names::group(&plan.identity.name, *id));
        }
        in_use(plan, *id, claims)
            .find(|claim| is_outdated(claim, group.stateful_set.target_class()))
            .map(ResourceExt::name_any)
    })?;
    Some(SpecRefusal {
        reason: reason::MOVING_VOLUMES,
        message: format!("{object} still has another storage class"),
    })
}

/// Whether this claim is replaced, now or when its broker returns.
pub(super) fn is_replaced(plan: &Plan, applied: &AppliedGroups, claim: &PersistentVolumeClaim) -> bool {
    let group = group_of(claim).and_then(|group| applied.get(&group));
    group.is_some_and(|group| {
        group.stateful_set.has_other_class(plan) || is_outdated(claim, group.stateful_set.target_class())
    })
}

/// Whether the claim has another class than the `target`. Without a target, only a claim is outdated that still waits
/// for a class of an earlier spec.
pub(crate) fn is_outdated(claim: &PersistentVolumeClaim, target: Option<&str>) -> bool {
    match target {
        Some(target) => {
            claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref()).unwrap_or_default()
                != target
        }
        None => volumes::is_empty(claim) && claim.annotations().contains_key(names::STORAGE_CLASS_ANNOTATION),
    }
}

/// The claims of the group's pods. Those of brokers that have left stay as they are.
fn in_use<'a>(
    plan: &'a Plan,
    group: u32,
    claims: &'a [PersistentVolumeClaim],
) -> impl Iterator<Item = &'a PersistentVolumeClaim> {
    (0..plan.members_of(group).pods).filter_map(move |ordinal| {
        let name = names::claim(&names::pod(&plan.identity.name, group, ordinal));
        claims.iter().find(|claim| claim.name_any() == name)
    })
}

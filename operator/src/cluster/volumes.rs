//! The brokers' volume claims: who owns them, and their size. They grow while the brokers run, and never shrink. The
//! StatefulSet cannot do that, because its claim templates are immutable.

use k8s_openapi::{api::core::v1::PersistentVolumeClaim, apimachinery::pkg::apis::meta::v1::OwnerReference};
use kube::{
    Api, Client, ResourceExt,
    api::{ListParams, Patch, PatchParams},
};
use mainstay_crds::{cluster::WhenDeleted, condition::reason};
use serde_json::json;
use tracing::info;

use super::{
    ownership::Owner,
    resources::{Identity, Plan, groups::group_of, objects, quantity::bytes},
    status::SpecRefusal,
};
use crate::{api_error, names};

/// The volume claims of the cluster, and those that an earlier cluster with the same name has left.
pub(super) async fn claims(
    client: &Client,
    identity: &Identity,
) -> Result<Vec<PersistentVolumeClaim>, kube::Error> {
    let api: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &identity.namespace);
    let selector = names::cluster_selector(&identity.name);
    let mut claims = api.list(&ListParams::default().labels(&selector)).await?.items;
    claims.retain(|claim| {
        group_of(claim).is_some_and(|group| names::is_pod_or_claim(&identity.name, group, &claim.name_any()))
    });
    Ok(claims)
}

/// Makes the cluster an owner of its claims if they should go with it, and otherwise not. StatefulSets own none, or
/// deleting one by mistake would delete all copies of its messages.
pub(super) async fn set_owners(
    client: &Client,
    plan: &Plan,
    claims: &[PersistentVolumeClaim],
) -> Result<(), kube::Error> {
    let api: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &plan.identity.namespace);
    let should_own = plan.spec.storage.when_deleted == WhenDeleted::Delete;
    let owner = Owner::cluster(&plan.identity);
    for claim in claims.iter().filter(|claim| group_of(claim).is_some_and(|group| group < plan.groups)) {
        // A reference to an earlier cluster goes, too. Kubernetes would delete the claim because of it.
        let (own, others): (Vec<&OwnerReference>, Vec<&OwnerReference>) =
            claim.owner_references().iter().partition(|found| owner.is_namesake(found));
        let is_right = if should_own { owner.owns(&claim.metadata) } else { own.is_empty() };
        if is_right || !owner.exists(client).await? {
            continue;
        }
        let mut cluster = objects::owner(&plan.identity);
        cluster["controller"] = json!(false);
        let owners: Vec<_> =
            others.iter().map(|other| json!(other)).chain(should_own.then_some(cluster)).collect();
        let patch =
            json!({ "metadata": { "resourceVersion": claim.resource_version(), "ownerReferences": owners } });
        api.patch(&claim.name_any(), &PatchParams::default(), &Patch::Merge(&patch)).await?;
    }
    Ok(())
}

/// Whether a claim that the cluster should own does not exist yet.
pub(super) fn are_awaited(plan: &Plan, claims: &[PersistentVolumeClaim]) -> bool {
    plan.spec.storage.when_deleted == WhenDeleted::Delete
        && (0..plan.groups).any(|group| {
            claims.iter().filter(|claim| group_of(claim) == Some(group)).count()
                < plan.members_of(group).pods as usize
        })
}

/// Asks for larger volumes where that is needed. Returns why a volume is not as large as the spec asks for.
pub(super) async fn grow(
    client: &Client,
    plan: &Plan,
    claims: &[PersistentVolumeClaim],
) -> Option<SpecRefusal> {
    let api: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &plan.identity.namespace);
    let wanted = &plan.spec.storage.size;
    let mut missing = None;
    for claim in claims {
        // A claim without a volume cannot be resized yet. The next application tries again.
        if phase(claim) != Some("Bound") {
            continue;
        }
        let name = claim.name_any();
        if is_below(requested(claim), wanted) {
            info!(name, size = wanted, "growing the volume");
            let patch = json!({ "spec": { "resources": { "requests": { "storage": wanted } } } });
            if let Err(error) = api.patch(&name, &PatchParams::default(), &Patch::Merge(&patch)).await {
                missing.get_or_insert_with(|| refused(&name, wanted, &error));
                continue;
            }
        }
        if is_below(capacity(claim), wanted) {
            missing.get_or_insert_with(|| growing(claim, wanted));
        }
    }
    missing
}

fn refused(name: &str, wanted: &str, error: &kube::Error) -> SpecRefusal {
    let why = api_error::brief(error);
    if api_error::is_unanswered(error) {
        return SpecRefusal {
            reason: reason::NOT_OBSERVED,
            message: format!("{name} is to grow to {wanted}: {why}"),
        };
    }
    let message = format!("{name} cannot grow to {wanted}, so storage.size may be taken back: {why}");
    SpecRefusal { reason: reason::VOLUMES_TOO_SMALL, message }
}

fn growing(claim: &PersistentVolumeClaim, wanted: &str) -> SpecRefusal {
    let conditions = claim.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let reported =
        conditions.filter_map(|condition| condition.message.as_deref()).find(|text| !text.is_empty());
    let has = capacity(claim).unwrap_or("an unknown size");
    let mut message = format!("{} grows from {has} to {wanted}", claim.name_any());
    if let Some(reported) = reported {
        message += &format!(": {reported}");
    }
    SpecRefusal { reason: reason::VOLUMES_TOO_SMALL, message }
}

/// Whether the claim has no volume yet, and was not made for one with data.
pub(crate) fn is_empty(claim: &PersistentVolumeClaim) -> bool {
    phase(claim) == Some("Pending")
        && claim
            .spec
            .as_ref()
            .is_some_and(|spec| spec.volume_name.is_none() && spec.data_source_ref.is_none())
}

fn phase(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.status.as_ref()?.phase.as_deref()
}

fn requested(claim: &PersistentVolumeClaim) -> Option<&str> {
    let resources = claim.spec.as_ref()?.resources.as_ref()?;
    resources.requests.as_ref()?.get("storage").map(|size| size.0.as_str())
}

fn capacity(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.status.as_ref()?.capacity.as_ref()?.get("storage").map(|size| size.0.as_str())
}

/// Whether a size is known and smaller than the wanted one.
fn is_below(size: Option<&str>, wanted: &str) -> bool {
    size.and_then(bytes).zip(bytes(wanted)).is_some_and(|(size, wanted)| size < wanted)
}

//! Applies a cluster's objects, by server-side apply with one field manager. An existing object that does not belong to
//! the cluster is never changed.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::{
    Api, Client, ResourceExt,
    api::{DeleteParams, Patch, PatchParams, Preconditions},
    core::{ApiResource, DynamicObject, GroupVersionKind},
};
use mainstay_crds::BrokerGroup;
use serde_json::json;
use tracing::info;

use super::{
    client_services,
    last_applied::LastApplied,
    ownership::{self, Owner},
    resources::{
        FieldError, Identity, Plan,
        config_map::Configuration,
        members::GroupPods,
        objects::{self, Kind, Object},
        revisions::Unobserved,
        workload::{self, Existing},
    },
    storage_class,
};
use crate::{
    api_error::{self, brief, is_conflict},
    names,
};

/// Why a spec could not be applied.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    #[error("{kind} {name} exists already and belongs to {owner}")]
    Taken { kind: &'static str, name: String, owner: String },
    #[error("{kind} {name} is not adopted, because the cluster is being deleted")]
    Deleted { kind: &'static str, name: String },
    #[error("StatefulSet {0} is replaced because of its storage class, but the old one still exists")]
    NotReplaced(String),
    #[error("{kind} {name}: {}", brief(.error))]
    Kube { kind: &'static str, name: String, error: Box<kube::Error> },
    #[error("{0}")]
    Secret(#[from] FieldError),
    #[error("cannot render the configuration file: {0}")]
    Config(#[from] toml::ser::Error),
    #[error(transparent)]
    Unobserved(#[from] Unobserved),
}

impl ApplyError {
    pub(super) fn is_namespace_terminating(&self) -> bool {
        matches!(self, Self::Kube { error, .. } if api_error::is_namespace_terminating(error))
    }
}

/// How often a StatefulSet is applied again because it was changed meanwhile.
const MAX_CONFLICTS: u32 = 5;

/// The result of an application for one broker group.
#[derive(Clone, Debug)]
pub struct AppliedGroup {
    /// Generation of its StatefulSet.
    pub generation: Option<i64>,
    pub members: GroupPods,
    pub stateful_set: Existing,
}

/// The results, by the number of the group.
pub type AppliedGroups = BTreeMap<u32, AppliedGroup>;

/// Applies all objects of a cluster except its Secrets.
///
/// # Errors
/// Fails at the first object that cannot be applied.
pub async fn apply(
    client: &Client,
    plan: &Plan,
    domain: &str,
    default_image: &str,
    last: &mut LastApplied,
) -> Result<AppliedGroups, ApplyError> {
    last.forget_if_old();
    if last.is_empty()
        && let Err(error) = ownership::adopt_leftovers(client, plan).await
    {
        info!(cluster = plan.identity.name, error = brief(&error), "cannot adopt all objects yet");
    }
    for object in objects::supporting(plan, domain) {
        apply_object(client, &plan.identity, &object, last).await?;
    }
    let mut applied = AppliedGroups::new();
    for group in 0..plan.groups {
        client_services::apply(client, plan, group, last).await?;
        let mut conflicts = 0;
        let set = loop {
            match apply_stateful_set(client, plan, group, domain, default_image, last).await {
                Err(ApplyError::Kube { error, .. }) if is_conflict(&error) && conflicts < MAX_CONFLICTS => {
                    conflicts += 1;
                }
                result => break result?,
            }
        };
        applied.insert(
            group,
            AppliedGroup {
                generation: set.metadata.generation,
                stateful_set: Existing::of(&set),
                members: plan.members_of(group),
            },
        );
    }
    Ok(applied)
}

/// Applies the configuration and the StatefulSet of a group. Returns the StatefulSet.
async fn apply_stateful_set(
    client: &Client,
    plan: &Plan,
    group: u32,
    domain: &str,
    default_image: &str,
    last: &mut LastApplied,
) -> Result<DynamicObject, ApplyError> {
    let name = names::group(&plan.identity.name, group);
    let found = api(client, &plan.identity, Kind::StatefulSet).get_opt(&name).await;
    let mut found = found.map_err(|error| failed(Kind::StatefulSet, &name, error))?;
    let mut existing = found.as_ref().map(Existing::of).unwrap_or_default();
    if let Some(set) = found.as_ref().filter(|_| existing.has_other_class(plan)) {
        check_owner(&plan.identity, "StatefulSet", &name, &set.metadata)?;
        if storage_class::delete_stateful_set(client, plan, group, set).await? {
            (found, existing.volume_claim_templates) = (None, None);
        }
    }
    let mut pods = plan.members_of(group).pods;
    if let Some(before) = existing.replicas.filter(|before| *before > pods) {
        pods = pods.max(possible_members(client, plan, &name).await?.unwrap_or(before));
    }
    let configuration = Configuration::new(plan, group, pods, domain, &existing)?;
    apply_object(client, &plan.identity, &configuration.object(plan, group), last).await?;
    let mut object = workload::stateful_set(plan, group, pods, &configuration, default_image, &existing)?;
    if let Some(set) = found {
        // A conflict if the StatefulSet has changed since it was read, for example because another operator grows it.
        object.body["metadata"]["resourceVersion"] = json!(set.resource_version());
    }
    apply_object(client, &plan.identity, &object, last).await
}

/// How many pods may have a member, read again from the `BrokerGroup`. `None` if it does not say so yet.
async fn possible_members(client: &Client, plan: &Plan, name: &str) -> Result<Option<u32>, ApplyError> {
    let api: Api<BrokerGroup> = Api::namespaced(client.clone(), &plan.identity.namespace);
    let group = api.get(name).await.map_err(|error| failed(Kind::BrokerGroup, name, error))?;
    Ok(group.status.and_then(|status| status.possible_members()))
}

pub(crate) fn resource(kind: Kind) -> ApiResource {
    let (group, version, name, plural) = kind.api();
    ApiResource::from_gvk_with_plural(&GroupVersionKind::gvk(group, version, name), plural)
}

pub(super) fn api(client: &Client, identity: &Identity, kind: Kind) -> Api<DynamicObject> {
    Api::namespaced_with(client.clone(), &identity.namespace, &resource(kind))
}

pub(super) fn failed(kind: Kind, name: &str, error: kube::Error) -> ApplyError {
    ApplyError::Kube { kind: kind.api().2, name: name.to_owned(), error: Box::new(error) }
}

/// Returns the object as the API server has stored it.
pub(super) async fn apply_object(
    client: &Client,
    identity: &Identity,
    object: &Object,
    last: &mut LastApplied,
) -> Result<DynamicObject, ApplyError> {
    let api = api(client, identity, object.kind);
    let failed = |error| failed(object.kind, &object.name, error);
    let mut found = api.get_opt(&object.name).await.map_err(failed)?;
    let (owner, kind) = (Owner::cluster(identity), object.kind.api().2);
    if let Some(orphan) = found.take_if(|found| !owner.owns(&found.metadata)) {
        // Endpoints belong to the Service of the same name, which has been checked.
        if object.kind != Kind::Endpoints {
            check_owner(identity, kind, &object.name, &orphan.metadata)?;
        }
        if !owner.exists(client).await.map_err(failed)? {
            return Err(ApplyError::Deleted { kind, name: object.name.clone() });
        }
        found = Some(owner.adopt(&api, object.kind, &orphan.metadata).await.map_err(failed)?);
    }
    let before = found.as_ref().and_then(ResourceExt::resource_version);
    let stored = if let Some(unchanged) = found.filter(|found| last.is_unchanged(object, found)) {
        unchanged
    } else {
        let params = PatchParams::apply(names::FIELD_MANAGER).force();
        api.patch(&object.name, &params, &Patch::Apply(&object.body)).await.map_err(failed)?
    };
    if before != stored.resource_version() {
        info!(kind = object.kind.api().2, name = object.name, created = before.is_none(), "applied");
    }
    last.insert(object, &stored);
    Ok(stored)
}

/// Applies the object with this name if it is `wanted`. Otherwise deletes it, unless it belongs to somebody else.
pub(super) async fn apply_or_delete(
    client: &Client,
    identity: &Identity,
    (kind, name): (Kind, &str),
    wanted: Option<Object>,
) -> Result<Option<DynamicObject>, ApplyError> {
    if let Some(object) = wanted {
        return apply_object(client, identity, &object, &mut LastApplied::default()).await.map(Some);
    }
    let api = api(client, identity, kind);
    let found = match api.get_opt(name).await {
        // An operator without rights for this kind has created none.
        Err(kube::Error::Api(status)) if status.code == 403 => None,
        found => found.map_err(|error| failed(kind, name, error))?,
    };
    if let Some(found) = found.filter(|found| belongs_to(identity, &found.metadata)) {
        let same =
            DeleteParams::default().preconditions(Preconditions { uid: found.uid(), resource_version: None });
        api.delete(name, &same).await.map_err(|error| failed(kind, name, error))?;
        info!(kind = kind.api().2, name, "deleted");
    }
    Ok(None)
}

/// Whether the cluster owns the object or may adopt it.
pub(super) fn belongs_to(identity: &Identity, metadata: &ObjectMeta) -> bool {
    Owner::cluster(identity).may_have(metadata)
}

/// # Errors
/// When the object does not belong to the cluster.
pub(super) fn check_owner(
    identity: &Identity,
    kind: &'static str,
    name: &str,
    metadata: &ObjectMeta,
) -> Result<(), ApplyError> {
    if belongs_to(identity, metadata) {
        return Ok(());
    }
    let owners = metadata.owner_references.as_deref().unwrap_or_default();
    let owner = owners.iter().find(|owner| owner.controller == Some(true));
    let owner =
        owner.map_or("nobody".to_owned(), |owner| format!("{} {} ({})", owner.kind, owner.name, owner.uid));
    Err(ApplyError::Taken { kind, name: name.to_owned(), owner })
}

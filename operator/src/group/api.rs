//! Makes the reconciler's calls to the API server.

use k8s_openapi::api::{
    core::v1::{ObjectReference, PersistentVolumeClaim, Pod},
    events::v1::Event,
    policy::v1::PodDisruptionBudget,
};
use k8s_openapi::{apimachinery::pkg::apis::meta::v1::Time, jiff::Timestamp};
use kube::{
    Api, Resource, ResourceExt,
    api::{DeleteParams, ListParams, Patch, PatchParams, PostParams, Preconditions},
    core::DynamicObject,
};
use mainstay_crds::BrokerGroup;
use serde_json::{Value, json};
use tracing::info;

use super::{
    decide::{
        pod_failure::{EventQuery, EventSubject, FailureEvent},
        volumes::{ClaimState, OutdatedClaim},
    },
    host::{ApiRequest, HostError, HostResponse, StatefulSetRevision},
    nodes,
};
use crate::{
    api_error::brief,
    cluster::{
        apply,
        resources::{
            objects::Kind,
            revisions::{self, EqualRevisions},
            workload::Existing,
        },
        storage_class, volumes,
    },
    context::Context,
    events, names,
};

/// Reasons of the events that say why a pod does not run.
const FAILURES: [&str; 6] = [
    "FailedAttachVolume",
    "FailedBinding",
    "FailedCreate",
    "FailedCreatePodSandBox",
    "FailedMount",
    "ProvisioningFailed",
];

/// Access to the objects of one group.
pub struct GroupApi {
    context: Context,
    /// The `BrokerGroup` as it was when its reconciler started.
    group: BrokerGroup,
    groups: Api<BrokerGroup>,
    pods: Api<Pod>,
    claims: Api<PersistentVolumeClaim>,
    stateful_sets: Api<DynamicObject>,
    events: Api<Event>,
    budgets: Api<PodDisruptionBudget>,
}

impl std::fmt::Debug for GroupApi {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GroupApi").field("group", &self.group.name_any()).finish_non_exhaustive()
    }
}

impl GroupApi {
    pub fn new(context: Context, group: BrokerGroup) -> Self {
        let client = &context.client;
        let namespace = group.namespace().unwrap_or_default();
        let sets = apply::resource(Kind::StatefulSet);
        Self {
            groups: Api::namespaced(client.clone(), &namespace),
            pods: Api::namespaced(client.clone(), &namespace),
            claims: Api::namespaced(client.clone(), &namespace),
            stateful_sets: Api::namespaced_with(client.clone(), &namespace, &sets),
            events: Api::namespaced(client.clone(), &namespace),
            budgets: Api::namespaced(client.clone(), &namespace),
            context,
            group,
        }
    }

    /// # Errors
    /// When the API server refuses the request or cannot be reached.
    pub async fn call(&self, request: ApiRequest) -> Result<HostResponse, HostError> {
        let group = self.group.name_any();
        match request {
            ApiRequest::ReadGroup => Ok(HostResponse::Group(Box::new(self.groups.get(&group).await?))),
            ApiRequest::WriteStatus(wanted) => {
                let written = self.groups.replace_status(&group, &PostParams::default(), &wanted).await?;
                Ok(HostResponse::Group(Box::new(written)))
            }
            ApiRequest::ReadRevision => Ok(HostResponse::Revision(self.revision().await?)),
            ApiRequest::ReadFailure(query) => Ok(HostResponse::Failure(self.newest_failure(query).await?)),
            ApiRequest::ReadNodes(queries) => {
                let namespace = self.group.namespace().unwrap_or_default();
                let found = nodes::stranded(&self.context.client, &namespace, queries).await;
                // `NotFound` would tell the reconciler that its group is deleted.
                found.map(HostResponse::Stranded).map_err(|error| failed(&error))
            }
            ApiRequest::EvictPod { name, uid } => self.evict_pod(&name, uid).await,
            ApiRequest::DeletePod { name, uid } => {
                let same = Preconditions { uid: Some(uid), resource_version: None };
                self.pods.delete(&name, &DeleteParams::default().preconditions(same)).await?;
                Ok(HostResponse::Done)
            }
            ApiRequest::DeleteClaim { member, version } => self.delete_claim(&member, version).await,
            ApiRequest::LabelPod { name, uid, role, routable } => {
                let mut labels = json!({ (names::ROUTABLE_LABEL): routable.to_string() });
                if let Some(role) = role {
                    labels[names::ROLE_LABEL] = json!(role);
                }
                // With the uid, the API server answers with a conflict if another pod has the name by now.
                let patch = json!({ "metadata": { "uid": uid, "labels": labels } });
                self.pods.patch(&name, &PatchParams::default(), &Patch::Merge(&patch)).await?;
                Ok(HostResponse::Done)
            }
            ApiRequest::MarkNotReady { name, uid } => {
                let ready = json!({
                    "type": "Ready",
                    "status": "False",
                    "reason": "BrokerSilent",
                    "message": "neither the operator nor the leader of its group hears the broker",
                    "lastTransitionTime": Time(Timestamp::now()),
                });
                let patch = json!({ "metadata": { "uid": uid }, "status": { "conditions": [ready] } });
                self.pods.patch_status(&name, &PatchParams::default(), &Patch::Strategic(&patch)).await?;
                Ok(HostResponse::Done)
            }
            ApiRequest::WriteEvent { warning, reason, note } => {
                if reason == "FailedOver" {
                    self.context.metrics.failovers.inc();
                }
                self.write_event(warning, reason, note).await;
                Ok(HostResponse::Done)
            }
        }
    }

    /// An event is never repeated, so its writing goes on when the reconciler has given up the call. The client's
    /// request timeout ends it.
    async fn write_event(&self, warning: bool, reason: &'static str, note: String) {
        let (context, objects) = (self.context.clone(), self.concerned(warning, reason));
        let writing = async move {
            let Context { client, settings, .. } = &context;
            for object in objects {
                events::publish(client, &settings.identity, &object, warning, reason, &note).await;
            }
        };
        let _ = tokio::spawn(writing).await;
    }

    /// Reads the revision that pods should have. `None` until the StatefulSet controller has observed the newest
    /// template.
    ///
    /// # Errors
    /// When it cannot be read.
    pub async fn revision(&self) -> Result<Option<StatefulSetRevision>, HostError> {
        let Some(set) = self.stateful_sets.get_opt(&self.group.name_any()).await? else { return Ok(None) };
        let (generation, equal) = (set.metadata.generation, EqualRevisions::read(set.annotations()));
        let equal = equal.names().to_vec();
        let outdated_claims = self.outdated_claims(Existing::of(&set).target_class()).await?;
        Ok(revisions::newest(&set).map(|name| StatefulSetRevision {
            generation,
            name,
            equal,
            outdated_claims,
        }))
    }

    async fn outdated_claims(&self, class: Option<&str>) -> Result<Vec<OutdatedClaim>, HostError> {
        let selector = names::group_selector(&self.group.spec.cluster, self.group.spec.group.unsigned_abs());
        let claims = self.claims.list(&ListParams::default().labels(&selector)).await?;
        let describe = |claim: &PersistentVolumeClaim| {
            let state = match claim.metadata.deletion_timestamp {
                Some(_) => ClaimState::Deleting,
                None if volumes::is_empty(claim) => ClaimState::Pending,
                None => ClaimState::Bound,
            };
            let member = claim.name_any().strip_prefix(&names::claim(""))?.to_owned();
            Some(OutdatedClaim { member, version: claim.resource_version()?, state })
        };
        // A claim that somebody has deleted would be removed at the next restart of its pod, even if the group needs
        // the volume then.
        let must_go = |claim: &&PersistentVolumeClaim| {
            claim.metadata.deletion_timestamp.is_some() || storage_class::is_outdated(claim, class)
        };
        Ok(claims.iter().filter(must_go).filter_map(describe).collect())
    }

    async fn delete_claim(&self, member: &str, version: String) -> Result<HostResponse, HostError> {
        let name = names::claim(member);
        let unchanged = Preconditions { uid: None, resource_version: Some(version) };
        match self
            .claims
            .delete(&name, &DeleteParams::default().preconditions(unchanged))
            .await
            .map_err(HostError::from)
        {
            Ok(_) => info!(name, "deleted the volume claim"),
            // Every decision repeats the request until the claims are read again.
            Err(HostError::Conflict | HostError::NotFound) => {}
            Err(error) => return Err(error),
        }
        Ok(HostResponse::Done)
    }

    async fn newest_failure(&self, query: EventQuery) -> Result<Option<FailureEvent>, HostError> {
        let about = |kind: &str, name: &str| format!("regarding.kind={kind},regarding.name={name}");
        let subject = match &query.subject {
            EventSubject::StatefulSet => about("StatefulSet", &self.group.name_any()),
            EventSubject::Claim => about("PersistentVolumeClaim", &names::claim(&query.member)),
            EventSubject::Pod { uid } => format!("regarding.uid={uid}"),
        };
        let found = self.events.list(&ListParams::default().fields(&subject)).await;
        let found = found.map_err(|error| failed(&error))?;
        let explains = |event: &Event| event.reason.as_deref().is_some_and(|why| FAILURES.contains(&why));
        let newest = found
            .items
            .into_iter()
            .filter(explains)
            .max_by_key(|event| event.deprecated_last_timestamp.clone());
        Ok(newest.and_then(|event| event.note).map(|note| FailureEvent { query, note }))
    }

    /// The client repeats a request that a PodDisruptionBudget forbids, until the reconciler gives it up.
    async fn evict_pod(&self, name: &str, uid: String) -> Result<HostResponse, HostError> {
        let budget = self.budgets.get_opt(&self.group.name_any()).await?.and_then(|budget| budget.status);
        let disrupted =
            budget.filter(|budget| budget.disruptions_allowed == 0).and_then(|spent| spent.disrupted_pods);
        if let Some(pod) = disrupted.unwrap_or_default().into_keys().min_by_key(|pod| pod != name) {
            return Err(HostError::BudgetTaken { pod });
        }
        // Not `Api::evict`, which sends the preconditions under a name that the API server ignores.
        let eviction = json!({
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": { "name": name },
            "deleteOptions": { "preconditions": { "uid": uid } },
        });
        let params = PostParams::default();
        self.pods.create_subresource::<Value, Value>("eviction", name, &params, &eviction).await?;
        Ok(HostResponse::Done)
    }

    /// The objects that an event is written about: the group, and the cluster for warnings and the first election.
    fn concerned(&self, warning: bool, reason: &str) -> Vec<ObjectReference> {
        let group = self.group.object_ref(&());
        let owner = self.group.owner_references().iter().find(|owner| owner.kind == "BrokerCluster");
        let cluster = owner.filter(|_| warning || reason == "LeaderElected").map(|owner| ObjectReference {
            kind: Some(owner.kind.clone()),
            name: Some(owner.name.clone()),
            uid: Some(owner.uid.clone()),
            ..group.clone()
        });
        [group].into_iter().chain(cluster).collect()
    }
}

fn failed(error: &kube::Error) -> HostError {
    HostError::Failed(format!("API server: {}", brief(error)))
}

impl From<kube::Error> for HostError {
    fn from(error: kube::Error) -> Self {
        match &error {
            kube::Error::Api(status) if status.code == 404 => Self::NotFound,
            kube::Error::Api(status) if status.code == 409 => Self::Conflict,
            // This error has no code of its own, only this message.
            kube::Error::Api(status) if status.message.contains("more than one PodDisruptionBudget") => {
                Self::SeveralBudgets
            }
            _ => failed(&error),
        }
    }
}

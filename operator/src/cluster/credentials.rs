//! Keeps the credentials of a cluster's internal port, for its brokers and for the operator.
//!
//! Invariant: the operator has credentials for every pod that exists, even while the spec is refused. It drops the
//! token when no pod needs it, and never connects in plaintext from then on.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::{
    Api, Client, ResourceExt,
    api::{ListParams, Patch, PatchParams},
    core::DynamicObject,
};
use mainstay_crds::{cluster::Internal, condition::reason};
use serde_json::json;
use tracing::debug;

use super::{
    apply::{self, ApplyError},
    certificate::{CertificateSecrets, Rotation, RotationEvent},
    resources::{Identity, credentials::MountedCredentials, objects::Kind},
    secrets,
    status::SpecRefusal,
};
use crate::{group::credentials::ControlCredentials, names};

/// The credentials of one cluster, and what is needed to keep them.
#[derive(Default)]
pub(super) struct ClusterCredentials {
    pub(super) own: ControlCredentials,
    /// Those of existing and planned pods.
    in_use: Vec<MountedCredentials>,
    /// From the last valid spec.
    spec: Option<Internal>,
    /// Why the change to mutual TLS does not begin.
    obstacle: Option<String>,
    rotation: Rotation,
}

impl ClusterCredentials {
    /// Reads which credentials the cluster's pods and pod templates have.
    pub(super) async fn observe(
        &mut self,
        client: &Client,
        identity: &Identity,
        pods: &[Pod],
    ) -> Result<(), kube::Error> {
        let sets: Api<DynamicObject> =
            Api::namespaced_with(client.clone(), &identity.namespace, &apply::resource(Kind::StatefulSet));
        let sets = sets.list(&ListParams::default().labels(&names::cluster_selector(&identity.name))).await?;
        let labels = |set: &DynamicObject| -> BTreeMap<String, String> {
            serde_json::from_value(set.data["spec"]["template"]["metadata"]["labels"].clone())
                .unwrap_or_default()
        };
        let templates = sets.iter().map(|set| MountedCredentials::of(&labels(set)));
        let mut in_use: Vec<_> =
            pods.iter().map(|pod| MountedCredentials::of(pod.labels())).chain(templates).collect();
        if in_use.is_empty() && has_only_a_token(client, identity).await? {
            in_use.push(MountedCredentials::Token);
        }
        self.in_use = in_use;
        Ok(())
    }

    /// Chooses the credentials for new pods. `know_tls` fails if a broker may be too old for a certificate.
    pub(super) fn plan(&mut self, spec: &Internal, know_tls: Result<(), String>) -> MountedCredentials {
        let next = MountedCredentials::next(spec, &self.in_use);
        let begins =
            next == MountedCredentials::Both && !self.in_use.iter().any(|used| used.has_certificate());
        self.obstacle = know_tls.err().filter(|_| begins);
        let next = if self.obstacle.is_some() { MountedCredentials::Token } else { next };
        self.in_use.push(next);
        self.spec = Some(spec.clone());
        next
    }

    /// Reports a change from one kind of credentials to the other while it is under way.
    pub(super) fn pending(&self) -> Option<SpecRefusal> {
        let message = match &self.obstacle {
            Some(why) => format!("mutual TLS is not in use yet: {why}"),
            None if self.in_use.contains(&MountedCredentials::Both) => {
                "brokers have both a token and a certificate until they restart once more".to_owned()
            }
            None => return None,
        };
        Some(SpecRefusal { reason: reason::ROLLING_OUT, message })
    }

    /// Creates or restores the Secrets, and goes on with a rotation. `loaded` has each broker with the revision of its
    /// certificate files if it answers, once all groups were observed.
    pub(super) async fn keep(
        &mut self,
        client: &Client,
        identity: &Identity,
        loaded: Option<&[(String, Option<String>)]>,
    ) -> Result<Option<RotationEvent>, ApplyError> {
        let token = self.keep_token(client, identity).await;
        if !self.in_use.iter().any(|used| used.has_certificate()) {
            self.own.certificate.set(None);
            return token.map(|()| None);
        }
        let secrets = CertificateSecrets::new(client, identity, &self.own.certificate);
        let wanted = match &self.spec {
            Some(spec) => secrets.wanted(spec.secret_name.as_deref()).await.map(Some),
            None => Ok(None),
        };
        let mounted = secrets.mounted(wanted.as_ref().ok().and_then(Option::as_ref)).await?;
        token?;
        let (Some(mounted), Some(wanted), Some(loaded)) = (mounted, wanted?, loaded) else { return Ok(None) };
        self.refresh_mounts(client, identity, loaded).await;
        self.rotation.advance(&secrets, mounted, &wanted, loaded).await
    }

    async fn keep_token(&self, client: &Client, identity: &Identity) -> Result<(), ApplyError> {
        if !self.in_use.iter().any(|used| used.has_token()) {
            self.own.tokens.clear();
            return Ok(());
        }
        if let Some(found) = secrets::keep_token(client, identity, &self.own.tokens).await? {
            secrets::adopt(client, identity, found).await?;
        }
        Ok(())
    }

    /// Annotates the pods that may have old files. The kubelet then updates their mounts at once, not after a minute.
    async fn refresh_mounts(
        &self,
        client: &Client,
        identity: &Identity,
        loaded: &[(String, Option<String>)],
    ) {
        let Some(revision) = self.own.certificate.get().map(|own| own.files().revision()) else { return };
        let pods: Api<Pod> = Api::namespaced(client.clone(), &identity.namespace);
        let patch = json!({ "metadata": { "annotations": { (names::CERTIFICATE_ANNOTATION): revision } } });
        for (pod, _) in loaded.iter().filter(|(_, loaded)| loaded.as_ref() != Some(&revision)) {
            if let Err(error) = pods.patch(pod, &PatchParams::default(), &Patch::Merge(&patch)).await {
                debug!(pod, %error, "cannot annotate the pod, so it gets the certificate later");
            }
        }
    }
}

/// Whether a cluster without any pods or StatefulSets has used a token, and never a certificate.
async fn has_only_a_token(client: &Client, identity: &Identity) -> Result<bool, kube::Error> {
    let secrets: Api<Secret> = Api::namespaced(client.clone(), &identity.namespace);
    Ok(secrets.get_opt(&names::secret(&identity.name)).await?.is_some()
        && secrets.get_opt(&names::mounted_certificate(&identity.name)).await?.is_none())
}

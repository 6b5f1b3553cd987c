//! The secret key of a `User`, from a Secret that its spec names or that the operator generates.
//!
//! Invariant: the operator never overwrites a key, and no key gets into a log line or a status.

use k8s_openapi::{api::core::v1::Secret, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use kube::{
    Api, Client, ResourceExt,
    api::PostParams,
    core::{ApiResource, DynamicObject},
};
use mainstay_crds::condition::reason;
use mainstay_proto::control::UserSecret;

use super::{api_unavailable, declaration::DeclaredTarget};
use crate::cluster::{
    ownership::Owner, resources::secrets, secrets::random_credentials, status::SpecRefusal,
};

pub(super) struct Password {
    pub(super) key: UserSecret,
    /// The name of the Secret, and its version.
    pub(super) secret: String,
    pub(super) version: String,
}

impl Password {
    pub(super) async fn read(
        client: &Client,
        target: &DeclaredTarget,
        name: String,
    ) -> Result<Self, SpecRefusal> {
        let api: Api<Secret> = Api::namespaced(client.clone(), &target.namespace);
        let found = api.get_opt(&name).await.map_err(api_unavailable)?;
        Self::of(&found.ok_or_else(|| unusable(secrets::missing("spec.secretName", &name).to_string()))?)
    }

    /// Reads the user's own Secret and adopts it, or creates it. Kubernetes deletes it with the `User`.
    pub(super) async fn generate(
        client: &Client,
        target: &DeclaredTarget,
        resource: &ApiResource,
        user: &DynamicObject,
    ) -> Result<Self, SpecRefusal> {
        let api: Api<Secret> = Api::namespaced(client.clone(), &target.namespace);
        let name = format!("{}-credentials", user.name_any());
        let owner = Owner::user(resource, user);
        if let Some(found) = api.get_opt(&name).await.map_err(api_unavailable)? {
            if !owner.may_have(&found.metadata) {
                let message =
                    format!("Secret {name} belongs to something else; to use it, name it in spec.secretName");
                return Err(SpecRefusal { reason: reason::NAME_TAKEN, message });
            }
            return Self::of(&owner.adopt_secret(client, found).await);
        }
        let mut metadata = ObjectMeta { name: Some(name), ..ObjectMeta::default() };
        owner.mark(&mut metadata);
        let secret = Secret {
            metadata,
            data: Some(random_credentials(&target.name)),
            type_: Some(secrets::BASIC_AUTH.to_owned()),
            ..Secret::default()
        };
        Self::of(&api.create(&PostParams::default(), &secret).await.map_err(api_unavailable)?)
    }

    fn of(secret: &Secret) -> Result<Self, SpecRefusal> {
        let (name, data) = (secret.name_any(), secret.data.clone().unwrap_or_default());
        let text =
            secrets::password(&data).map_err(|problem| unusable(format!("Secret {name}: {problem}")))?;
        let key = UserSecret { text: text.to_owned() };
        Ok(Self { key, secret: name, version: secret.resource_version().unwrap_or_default() })
    }
}

fn unusable(message: String) -> SpecRefusal {
    SpecRefusal { reason: reason::SECRET_UNUSABLE, message }
}

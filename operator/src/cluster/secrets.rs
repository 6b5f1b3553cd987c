//! The Secrets of a cluster. Those that the spec names are checked; the operator's own are created if they do not
//! exist. No value in one is ever overwritten or logged.
//!
//! If the Secret with the token of the internal port is deleted, it returns with the same token. So a mistake has no
//! effect on the brokers.

use k8s_openapi::{ByteString, api::core::v1::Secret, apimachinery::pkg::apis::meta::v1::ObjectMeta};
use kube::{Api, Client, ResourceExt, api::PostParams};
use mainstay_proto::token::{MAX_TOKEN_BYTES, Token};
use rand::RngCore;
use tracing::info;

use super::{
    apply::{ApplyError, check_owner},
    ownership::Owner,
    resources::{
        FieldError, Identity, Plan,
        secrets::{self, AdministratorSecret, Data, SecretPurpose},
    },
};
use crate::{group::credentials::ControlTokens, names};

/// Checks every Secret that the spec names, and creates the operator's own if they do not exist. Returns the name of
/// the administrator's Secret if this call created it.
///
/// # Errors
/// Fails at the first Secret that is missing, is not usable, or has another owner.
pub async fn ensure(client: &Client, plan: &Plan) -> Result<Option<String>, ApplyError> {
    let api: Api<Secret> = Api::namespaced(client.clone(), &plan.identity.namespace);
    if let Some(tls) = &plan.spec.tls {
        check_named(&api, SecretPurpose::Certificate, "spec.tls.secretName", &tls.secret_name).await?;
    }
    let administrator = plan.administrator_secret();
    if let Some(AdministratorSecret::FromSpec(name)) = &administrator {
        check_named(&api, SecretPurpose::Administrator, "spec.auth.administrator.secretName", name).await?;
    }
    let Some(AdministratorSecret::Generated(name)) = administrator else { return Ok(None) };
    let Some(found) = api.get_opt(&name).await.map_err(|error| failed(&name, error))? else {
        create(
            &api,
            &plan.identity,
            &name,
            secrets::BASIC_AUTH,
            random_credentials(secrets::GENERATED_USERNAME),
        )
        .await?;
        return Ok(Some(name));
    };
    let data = adopt(client, &plan.identity, found).await?.data.unwrap_or_default();
    secrets::check(SecretPurpose::Administrator, "spec.auth.administrator", &name, &data)?;
    Ok(None)
}

/// Takes the token from the cluster's Secret, even if a user has changed it, because the brokers read it, too. Returns
/// this Secret. If there is none, creates it with the token that the brokers have, or with a new one if that is not
/// known.
///
/// # Errors
/// When the Secret cannot be read or created, or holds no valid token.
pub async fn keep_token(
    client: &Client,
    identity: &Identity,
    tokens: &ControlTokens,
) -> Result<Option<Secret>, ApplyError> {
    let api: Api<Secret> = Api::namespaced(client.clone(), &identity.namespace);
    let name = names::secret(&identity.name);
    let found = api.get_opt(&name).await.map_err(|error| failed(&name, error))?;
    let data = match &found {
        Some(secret) => secret.data.clone().unwrap_or_default(),
        None => {
            let text = tokens.current().map_or_else(random_token, |token| token.expose().to_owned());
            let data = Data::from([(names::TOKEN_KEY.to_owned(), ByteString(text.into_bytes()))]);
            create(&api, identity, &name, "Opaque", data.clone()).await?;
            data
        }
    };
    let value = data.get(names::TOKEN_KEY).and_then(|value| std::str::from_utf8(&value.0).ok());
    let token = value.and_then(|text| Token::new(text.trim())).ok_or_else(|| {
        let problem = format!(
            "must hold one line of 1 to {MAX_TOKEN_BYTES} printable characters without spaces; if you delete the \
             Secret, the last token returns"
        );
        FieldError::new(format!("Secret {name}, key {}", names::TOKEN_KEY), problem)
    })?;
    tokens.set_current(token);
    Ok(found)
}

/// Makes the cluster the owner of a Secret that was made for an earlier cluster with its name. Kubernetes would
/// otherwise delete it under the running brokers, or never. If that fails, the next call tries again.
///
/// # Errors
/// When the Secret belongs to somebody else.
pub(super) async fn adopt(client: &Client, identity: &Identity, found: Secret) -> Result<Secret, ApplyError> {
    check_owner(identity, "Secret", &found.name_any(), &found.metadata)?;
    Ok(Owner::cluster(identity).adopt_secret(client, found).await)
}

/// Checks a Secret that the spec names.
async fn check_named(
    api: &Api<Secret>,
    purpose: SecretPurpose,
    field: &str,
    name: &str,
) -> Result<(), ApplyError> {
    let found = api.get_opt(name).await.map_err(|error| failed(name, error))?;
    let found = found.ok_or_else(|| secrets::missing(field, name))?;
    Ok(secrets::check(purpose, field, name, &found.data.unwrap_or_default())?)
}

/// A Secret that belongs to the cluster.
pub(super) fn owned(identity: &Identity, name: &str, type_: &str, data: Data) -> Secret {
    let mut metadata = ObjectMeta {
        name: Some(name.to_owned()),
        labels: Some(names::cluster_labels(&identity.name)),
        ..ObjectMeta::default()
    };
    Owner::cluster(identity).mark(&mut metadata);
    Secret { metadata, data: Some(data), type_: Some(type_.to_owned()), ..Secret::default() }
}

async fn create(
    api: &Api<Secret>,
    identity: &Identity,
    name: &str,
    type_: &str,
    data: Data,
) -> Result<(), ApplyError> {
    let secret = owned(identity, name, type_, data);
    api.create(&PostParams::default(), &secret).await.map_err(|error| failed(name, error))?;
    info!(name, "created the Secret");
    Ok(())
}

/// The data of a Secret of type kubernetes.io/basic-auth, with a new password.
pub(crate) fn random_credentials(username: &str) -> Data {
    let entry = |key: &str, value: String| (key.to_owned(), ByteString(value.into_bytes()));
    let username = entry(secrets::USERNAME, username.to_owned());
    Data::from([username, entry(secrets::PASSWORD, random_token())])
}

/// 256 random bits, hexadecimal.
fn random_token() -> String {
    let mut bytes = [0_u8; 32];
    rand::rng().fill_bytes(&mut bytes);
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(super) fn failed(name: &str, error: kube::Error) -> ApplyError {
    ApplyError::Kube { kind: "Secret", name: name.to_owned(), error: Box::new(error) }
}

//! `spec.tls` and `spec.auth` for the client port, `spec.internal` for the internal port. They refer to Secrets: a
//! `BrokerCluster` contains no secret value.

// KubeSchema repeats the types inside functions, where `pub` has no effect.
#![allow(unreachable_pub)]

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::schema::absent_or;

/// CEL expression: the field is a valid name of a Secret.
macro_rules! secret_name {
    ($field:literal) => {
        concat!($field, ".matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?([.][a-z0-9]([-a-z0-9]*[a-z0-9])?)*$')")
    };
}

/// Certificate for clients.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new(secret_name!("self.secretName"))
        .message("tls.secretName must be the name of a Secret in the same namespace")
)]
pub struct Tls {
    /// A Secret of type kubernetes.io/tls in the same namespace: `tls.crt`, the chain, and `tls.key`. When it changes,
    /// new connections get the new certificate, without a restart.
    #[schemars(length(min = 1, max = 253))]
    pub secret_name: String,
}

/// Whether clients need credentials.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Auth {
    /// Clients must sign every call as a user, and the user needs the permission for the call. Changing this restarts
    /// the brokers one by one.
    #[serde(default)]
    pub enabled: bool,
    /// The user with all permissions. It exists from the first start on.
    #[serde(default)]
    pub administrator: AdministratorSpec,
}

/// Where the administrator's credentials are.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new(concat!("!has(self.secretName) || ", secret_name!("self.secretName")))
        .message("auth.administrator.secretName must be the name of a Secret in the same namespace")
)]
pub struct AdministratorSpec {
    /// A Secret of type kubernetes.io/basic-auth in the same namespace: `username`, the access key, and `password`, the
    /// secret key of 8 to 256 printable characters. When it changes, the brokers use the new credentials without a
    /// restart. Absent: the operator generates a Secret with the cluster's name and `-admin`, and never changes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<String>", length(min = 1, max = 253))]
    pub secret_name: Option<String>,
}

/// How brokers, operator and command line prove who they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Authentication {
    /// By certificates, on encrypted connections.
    MutualTls,
    /// By a shared token, in plaintext.
    Token,
}

/// Access to the internal port.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new(concat!("!has(self.secretName) || ", secret_name!("self.secretName")))
        .message("internal.secretName must be the name of a Secret in the same namespace"),
    validation = Rule::new("!has(self.secretName) || !has(self.authentication) || self.authentication == 'MutualTls'")
        .message("internal.secretName is for internal.authentication MutualTls only")
)]
pub struct Internal {
    /// MutualTls or Token. Absent: MutualTls for a new cluster or with `secretName`; otherwise it stays as it is. A change
    /// restarts each broker twice.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<Authentication>")]
    pub authentication: Option<Authentication>,
    /// A Secret with `tls.crt`, `tls.key` and `ca.crt`, as cert-manager writes it. The certificate must be for servers
    /// and clients, with CLUSTER-peers.NAMESPACE.svc as its first DNS name. Absent: the operator issues and renews one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<String>", length(min = 1, max = 253))]
    pub secret_name: Option<String>,
}

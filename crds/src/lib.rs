//! The custom resources of Mainstay, group `mainstay.dev/v1alpha1`, and the YAML generated from them.
//!
//! Users write a [`BrokerCluster`]. The operator writes a [`BrokerGroup`] for each broker group, which shows its state.
//! Topics, consumer groups and users can be [`declared`] as well.
//! The files in `crds/yaml` and in the chart always equal [`yaml_files`]; a test checks that.

mod access;
pub mod actions;
pub mod cluster;
pub mod condition;
pub mod declared;
pub mod group;
mod limits;
mod network;
mod pod;
mod schema;
mod storage;

pub use cluster::{BrokerCluster, BrokerClusterSpec, BrokerClusterStatus};
pub use group::{BrokerGroup, BrokerGroupSpec, BrokerGroupStatus};

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::CustomResourceExt;

/// API group of the resources.
pub const GROUP: &str = "mainstay.dev";
/// API version of the resources.
pub const VERSION: &str = "v1alpha1";

/// All definitions, in the order in which to apply them.
pub fn definitions() -> Vec<CustomResourceDefinition> {
    let mut all = vec![
        BrokerCluster::crd(),
        BrokerGroup::crd(),
        declared::Topic::crd(),
        declared::ConsumerGroup::crd(),
        declared::User::crd(),
    ];
    for version in all.iter_mut().flat_map(|crd| &mut crd.spec.versions) {
        if let Some(root) = version.schema.as_mut().and_then(|schema| schema.open_api_v3_schema.as_mut()) {
            schema::default_to_unobserved(root);
        }
    }
    all
}

/// File name and YAML text of every definition.
///
/// # Errors
/// When a definition cannot be serialized as YAML, which a test rules out.
pub fn yaml_files() -> Result<Vec<(String, String)>, serde_saphyr::ser::Error> {
    definitions()
        .into_iter()
        .map(|crd| {
            let text = serde_saphyr::to_string(&crd)?;
            let text =
                format!("# Generated from the crate mainstay-crds; do not edit.\n{}\n", text.trim_end());
            Ok((format!("{}.yaml", crd.spec.names.plural), text))
        })
        .collect()
}

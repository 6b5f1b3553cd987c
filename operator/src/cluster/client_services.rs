//! Applies the addresses of brokers for clients. Once they exist, clients need neither the operator nor the API server.

use std::collections::BTreeSet;

use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::{
    Api, Client, ResourceExt,
    api::{DeleteParams, ListParams},
    core::DynamicObject,
};
use tracing::info;

use super::{
    apply::{ApplyError, apply_object},
    last_applied::LastApplied,
    resources::{Plan, client_services},
};
use crate::names;

/// Label of an EndpointSlice with the name of its Service.
const SERVICE_LABEL: &str = "kubernetes.io/service-name";
/// Label of an EndpointSlice with the name of the controller that writes it.
const CONTROLLER_LABEL: &str = "endpointslice.kubernetes.io/managed-by";
/// The controller that writes the addresses of the pods that a Service selects.
const POD_CONTROLLER: &str = "endpointslice-controller.k8s.io";

/// Gives each broker of the group a cluster IP, and makes the name in routes lead to all of them.
pub(super) async fn apply(
    client: &Client,
    plan: &Plan,
    group: u32,
    last: &mut LastApplied,
) -> Result<(), ApplyError> {
    let mut found = BTreeSet::new();
    for service in client_services::broker_services(plan, group) {
        let service = apply_object(client, &plan.identity, &service, last).await?;
        found.extend(cluster_ips(&service));
    }
    for object in client_services::route_name(plan, group, &found) {
        apply_object(client, &plan.identity, &object, last).await?;
    }
    delete_pod_addresses(client, plan, group).await
}

/// One address, or one of each family if the Service has both.
fn cluster_ips(service: &DynamicObject) -> impl Iterator<Item = String> {
    let ips = service.data["spec"]["clusterIPs"].as_array();
    ips.into_iter().flatten().filter_map(|ip| ip.as_str().map(str::to_owned))
}

/// Deletes the EndpointSlices that a Service with a selector leaves behind when it loses the selector. Kubernetes
/// neither updates nor deletes them any more.
async fn delete_pod_addresses(client: &Client, plan: &Plan, group: u32) -> Result<(), ApplyError> {
    let service = names::brokers(&plan.identity.name, group);
    let api: Api<EndpointSlice> = Api::namespaced(client.clone(), &plan.identity.namespace);
    let failed = |error| ApplyError::Kube {
        kind: "EndpointSlice",
        name: format!("{service}-*"),
        error: Box::new(error),
    };
    let selector = format!("{SERVICE_LABEL}={service}");
    let slices = api.list(&ListParams::default().labels(&selector)).await.map_err(failed)?;
    let (old, current): (Vec<_>, Vec<_>) = slices.into_iter().partition(|slice| {
        slice.labels().get(CONTROLLER_LABEL).is_some_and(|controller| controller == POD_CONTROLLER)
    });
    // Kubernetes may not have copied the new endpoints yet. Then the name would have no address.
    if current.is_empty() {
        return Ok(());
    }
    for slice in old {
        let name = slice.name_any();
        match api.delete(&name, &DeleteParams::default()).await {
            Ok(_) => info!(name, "deleted an EndpointSlice with addresses of pods"),
            Err(kube::Error::Api(status)) if status.is_not_found() => {}
            Err(error) => return Err(failed(error)),
        }
    }
    Ok(())
}

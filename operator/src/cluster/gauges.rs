//! The metrics of one cluster that its status does not have: outdated brokers, and the expiry of its certificates.

use std::ops::Range;

use k8s_openapi::api::core::v1::Secret;
use kube::{Api, ResourceExt, core::DynamicObject};
use mainstay_crds::actions::Activity;
use mainstay_proto::tls::{CHAIN_FILE, validity};
use rustls_pki_types::UnixTime;

use super::status::ObservedGroup;
use crate::{
    context::Context,
    group::{credentials::ControlCredentials, decide::status::signed},
    verdicts::Shown,
};

/// Publishes the gauges of the cluster. They are also shown while its spec is refused, because certificates expire
/// anyway.
pub(super) async fn show(
    context: &Context,
    cluster: &DynamicObject,
    groups: &[ObservedGroup],
    credentials: &ControlCredentials,
) -> Shown {
    let outdated: Vec<_> =
        groups.iter().filter_map(|group| Some((group.id, outdated_brokers(group)?))).collect();
    let internal = credentials.certificate.get().and_then(|own| validity(own.files().chain.as_bytes()));
    let validities = [("internal", internal), ("client", client_validity(context, cluster).await)];
    let (namespace, name) = (cluster.namespace().unwrap_or_default(), cluster.name_any());
    context.metrics.verdicts.show(move |scrape| {
        let labels = |last: (&'static str, String)| {
            vec![("namespace", namespace.clone()), ("broker_cluster", name.clone()), last]
        };
        for (group, brokers) in &outdated {
            scrape.outdated_brokers.get_or_create(&labels(("broker_group", group.to_string()))).set(*brokers);
        }
        for (port, valid) in &validities {
            let Some(valid) = valid else { continue };
            let [start, end] = [valid.start, valid.end].map(|time| signed(time.as_secs()));
            let labels = labels(("port", (*port).to_owned()));
            scrape.certificate_expiry.get_or_create(&labels).set(end);
            scrape.certificate_lifetime.get_or_create(&labels).set(end - start);
        }
    })
}

/// `None` while no rollout is expected to go on, or nothing is known.
fn outdated_brokers(group: &ObservedGroup) -> Option<i64> {
    let observed = &group.observation.as_ref()?.observed;
    let pods = observed.wanted_members().filter_map(|member| member.pod.as_ref());
    let outdated = i64::try_from(pods.filter(|pod| pod.outdated).count()).ok();
    outdated.filter(|_| observed.actions.activity == Activity::Running)
}

async fn client_validity(context: &Context, cluster: &DynamicObject) -> Option<Range<UnixTime>> {
    let name = cluster.data["spec"]["tls"]["secretName"].as_str()?;
    let secrets: Api<Secret> = Api::namespaced(context.client.clone(), &cluster.namespace()?);
    let data = secrets.get(name).await.ok()?.data?;
    validity(&data.get(CHAIN_FILE)?.0)
}

//! Applies the NetworkPolicy and the Services for external clients, or deletes them.

use std::collections::BTreeMap;

use mainstay_crds::condition::reason;

use super::{
    apply::{ApplyError, apply_or_delete},
    resources::{Plan, external, network_policy, objects::Kind},
    status::Refusal,
};
use crate::{context::Context, names};

/// Returns the external addresses, by the numbers of the groups that have one.
pub(super) async fn apply(context: &Context, plan: &Plan) -> Result<BTreeMap<u32, String>, ApplyError> {
    let (client, identity) = (&context.client, &plan.identity);
    let policy = network_policy::object(plan, &context.settings.namespace);
    apply_or_delete(client, identity, (Kind::NetworkPolicy, &names::network_policy(&identity.name)), policy)
        .await?;
    let mut addresses = BTreeMap::new();
    for group in 0..plan.groups {
        let (name, spec) = (names::external(&identity.name, group), plan.spec.external.as_ref());
        let wanted = spec.map(|spec| external::service(plan, spec, group));
        let service = apply_or_delete(client, identity, (Kind::Service, &name), wanted).await?;
        let address =
            spec.zip(service).and_then(|(spec, service)| external::address(spec, group, &service.data));
        addresses.extend(address.map(|address| (group, address)));
    }
    Ok(addresses)
}

/// Names the first Service that waits for its address.
pub(super) fn pending(plan: &Plan) -> Option<Refusal> {
    plan.spec.external.as_ref()?;
    let group = (0..plan.groups).find(|group| !plan.external_addresses.contains_key(group))?;
    let service = names::external(&plan.identity.name, group);
    let message = format!("Service {service} has no load balancer yet, so external clients get no routes");
    Some(Refusal { reason: reason::NO_EXTERNAL_ADDRESS, message })
}

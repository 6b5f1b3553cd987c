//! Applies the NetworkPolicy and the Services for external clients, or deletes them.
//!
//! Invariant: their problems hold up nothing else of the spec, and take no address away from external clients.

use k8s_openapi::api::core::v1::Pod;
use mainstay_crds::{BrokerGroup, condition::reason};

use super::{
    apply::{ApplyError, apply_or_delete},
    refusals,
    resources::{Plan, external, network_policy, objects::Kind},
    status::SpecRefusal,
};
use crate::{context::Context, names};

/// Completes the plan with the external addresses, and returns what is not in force yet. `are_new` fails if a broker
/// may be too old for an external port.
pub(super) async fn apply(
    context: &Context,
    plan: &mut Plan,
    existing: &[BrokerGroup],
    pods: &[Pod],
    are_new: Result<(), String>,
) -> Option<SpecRefusal> {
    let begins = plan.spec.external.is_some() && !pods.is_empty() && !pods.iter().any(external::has_port);
    let obstacle = are_new.err().filter(|_| begins).map(|why| SpecRefusal {
        reason: reason::NO_EXTERNAL_ADDRESS,
        message: format!("spec.external is not in force yet: {why}"),
    });
    if obstacle.is_some() {
        plan.spec.external = None;
    }
    let published = existing.first().and_then(|group| group.spec.addresses.as_ref());
    plan.continue_external(published);
    let policy = network_policy::object(plan, &context.settings.namespace);
    let name = names::network_policy(&plan.identity.name);
    let mut failure =
        apply_or_delete(&context.client, &plan.identity, (Kind::NetworkPolicy, &name), policy).await.err();
    for group in 0..plan.groups {
        failure = failure.or(apply_service(context, plan, group).await.err());
    }
    plan.await_external_addresses(published);
    failure.as_ref().map(refusals::failed).or(obstacle).or_else(|| missing_address(plan))
}

async fn apply_service(context: &Context, plan: &mut Plan, group: u32) -> Result<(), ApplyError> {
    let (name, spec) = (names::external(&plan.identity.name, group), plan.spec.external.as_ref());
    let wanted = spec.map(|spec| external::service(plan, spec, group));
    let service = apply_or_delete(&context.client, &plan.identity, (Kind::Service, &name), wanted).await?;
    match spec.zip(service).and_then(|(spec, service)| external::address(spec, group, &service.data)) {
        Some(address) => plan.external_addresses.insert(group, address),
        None => plan.external_addresses.remove(&group),
    };
    Ok(())
}

fn missing_address(plan: &Plan) -> Option<SpecRefusal> {
    plan.spec.external.as_ref()?;
    let group = (0..plan.groups).find(|group| !plan.external_addresses.contains_key(group))?;
    let message = format!("Service {} has no load balancer yet", names::external(&plan.identity.name, group));
    Some(SpecRefusal { reason: reason::NO_EXTERNAL_ADDRESS, message })
}

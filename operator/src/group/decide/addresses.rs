//! Tells brokers the addresses of all brokers of the cluster, so that they reach those that are added later.

use mainstay_crds::group::Addresses;

use super::{
    action::GroupAction,
    observed::{Observed, ObservedMember, Report},
};

/// One action for each broker that answers and has other addresses, unless it is too old for that.
pub fn next_actions(observed: &Observed) -> Vec<GroupAction> {
    let Some(addresses) = &observed.addresses else { return Vec::new() };
    let revision = || addresses.revision.clone();
    outdated(observed, addresses)
        .filter(|(_, report)| report.addresses_revision.is_some())
        .map(|(member, _)| GroupAction::SetAddresses { member: member.name.clone(), revision: revision() })
        .collect()
}

/// Fails while a broker has other addresses. Until then, it may not reach a new member.
pub(super) fn check(observed: &Observed) -> Result<(), String> {
    let outdated = observed.addresses.as_ref().and_then(|addresses| outdated(observed, addresses).next());
    outdated.map_or(Ok(()), |(member, _)| Err(format!("{} does not know all addresses yet", member.name)))
}

/// The brokers that answer and have other addresses. One that is not named any more keeps those that it has.
fn outdated<'a>(
    observed: &'a Observed,
    addresses: &'a Addresses,
) -> impl Iterator<Item = (&'a ObservedMember, &'a Report)> {
    let is_named = move |member: &ObservedMember| {
        let mut all = addresses.groups.iter().flat_map(|group| &group.members);
        all.any(|broker| broker.member == member.name)
    };
    observed.reports().filter(move |(member, report)| {
        is_named(member) && report.addresses_revision.as_ref() != Some(&addresses.revision)
    })
}

//! The addresses of all brokers. New brokers find them in their configuration file. The operator tells them to running
//! ones, because they change when the cluster is scaled.

use mainstay_crds::group::{Addresses, BrokerAddress, GroupAddresses};

use super::Plan;
use crate::{group::brokers, names};

/// The addresses that the brokers of `group` should know: those of all brokers that exist or are wanted, without those
/// of new groups. `domain` is the DNS domain of the Kubernetes cluster.
pub fn known_to(plan: &Plan, group: u32, domain: &str) -> Addresses {
    let of_group = |id| self::group(plan, id, plan.members_of(id).pods, domain);
    let groups: Vec<GroupAddresses> = (0..plan.known_to(group)).map(of_group).collect();
    Addresses { revision: brokers::addresses(groups.clone()).revision(), groups }
}

/// The addresses of a broker group with so many brokers.
pub(super) fn group(plan: &Plan, id: u32, brokers: u32, domain: &str) -> GroupAddresses {
    let (cluster, namespace) = (&plan.identity.name, &plan.identity.namespace);
    let peers = names::peers(cluster);
    let broker = |ordinal| {
        let member = names::pod(cluster, id, ordinal);
        let address = format!("{member}.{peers}.{namespace}.svc.{domain}:{}", names::INTERNAL_PORT);
        BrokerAddress { member, address }
    };
    // A single broker needs no list of addresses: the cluster IP of the group's Service leads to it.
    let service = if brokers > 1 { names::brokers(cluster, id) } else { names::group(cluster, id) };
    GroupAddresses {
        address: format!("{service}.{namespace}.svc.{domain}:{}", names::CLIENT_PORT),
        external_address: plan.external_addresses.get(&id).cloned(),
        members: (0..brokers).map(broker).collect(),
        departure: plan.departure.filter(|(leaving, _)| *leaving == id).map(|(_, departure)| departure),
    }
}

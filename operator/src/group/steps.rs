//! The calls that each action takes. The `BrokerGroup` is written by compare-and-swap, which fails if it has changed
//! since it was read. Pods are replaced only if they are still outdated.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use mainstay_crds::{
    BrokerGroupStatus,
    group::{ForcedMembership, RecordedOrder},
};
use tracing::info;

use super::{
    decide::{action::GroupAction, status::signed},
    host::{ApiRequest, BrokerRequest, HostError, HostRequest, ReconcilerHost},
    reconciler::GroupKnowledge,
};

/// The answer that an action waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// None yet.
    Start,
    /// The status is being written.
    Write {
        may_retry: bool,
    },
    /// The `BrokerGroup` is being read after a conflict.
    Read,
    /// The revision that pods should have is being read.
    ReadRevision,
    Evict,
    /// The last call, whatever it is.
    Last,
}

/// The next call of an action, or `None` after the last one. The error says why the action has failed.
type NextCall = Result<Option<(Step, HostRequest)>, String>;

/// Continues an action after the answer that it has waited for. The objects that were read are in `group` already.
pub(super) fn next(
    action: &GroupAction,
    step: Step,
    answer: Result<(), HostError>,
    group: &GroupKnowledge,
    host: &dyn ReconcilerHost,
) -> NextCall {
    match (step, answer) {
        (Step::Start, _) => start(action, group, host),
        (Step::Write { may_retry: true }, Err(HostError::Conflict)) => api(Step::Read, ApiRequest::ReadGroup),
        (Step::Read, Ok(())) => write_status(action, false, group, host),
        (Step::Write { .. }, Ok(())) => recorded(action, group),
        (Step::ReadRevision, Ok(())) => replace_pod(action, group, host),
        (Step::Evict, Err(error)) => not_evicted(action, &error, group),
        (Step::Evict | Step::Last, Ok(())) => Ok(None),
        (_, Err(error)) => Err(error.to_string()),
    }
}

fn api(step: Step, request: ApiRequest) -> NextCall {
    Ok(Some((step, HostRequest::Api(request))))
}

fn broker(member: &str, request: BrokerRequest) -> NextCall {
    Ok(Some((Step::Last, HostRequest::Broker { member: member.to_owned(), request })))
}

fn start(action: &GroupAction, group: &GroupKnowledge, host: &dyn ReconcilerHost) -> NextCall {
    match action {
        GroupAction::Order { .. } | GroupAction::RecordForcedMembership { .. } | GroupAction::Publish(_) => {
            write_status(action, true, group, host)
        }
        GroupAction::EvictPod { .. } | GroupAction::DeletePod { .. } => {
            api(Step::ReadRevision, ApiRequest::ReadRevision)
        }
        GroupAction::DeleteClaim { member, version } => {
            api(Step::Last, ApiRequest::DeleteClaim { member: member.clone(), version: version.clone() })
        }
        GroupAction::Label { member, uid, role, routable } => {
            let (name, uid) = (member.clone(), uid.clone());
            api(Step::Last, ApiRequest::LabelPod { name, uid, role: *role, routable: *routable })
        }
        GroupAction::MarkNotReady { member, uid } => {
            info!(pod = member, "the broker is silent; taking its pod out of the Services");
            api(Step::Last, ApiRequest::MarkNotReady { name: member.clone(), uid: uid.clone() })
        }
        GroupAction::Event { warning, reason, note } => {
            api(Step::Last, ApiRequest::WriteEvent { warning: *warning, reason, note: note.clone() })
        }
        GroupAction::GrantLease { member, epoch, as_of_clock_ms, duration, .. } => {
            let (epoch, as_of_clock_ms, duration) = (*epoch, *as_of_clock_ms, *duration);
            broker(member, BrokerRequest::GrantLease { epoch, as_of_clock_ms, duration })
        }
        GroupAction::StepDown { member, to, timeout } => {
            info!(member, successor = pods(group, &[*to]), "requesting a leadership transfer");
            broker(member, BrokerRequest::StepDown { to: *to, timeout: *timeout })
        }
        GroupAction::ChangeMembership { member, change, reason } => {
            info!(member, voters = pods(group, &change.voters), reason, "requesting a membership change");
            broker(member, BrokerRequest::ChangeMembership(change.clone()))
        }
        GroupAction::AbandonChange { member } => {
            info!(member, "giving up the membership change");
            broker(member, BrokerRequest::AbandonChange)
        }
        GroupAction::SetAddresses { member, revision } => {
            let addresses = group.object.spec.addresses.clone();
            let addresses = addresses.filter(|addresses| addresses.revision == *revision);
            let addresses = addresses.ok_or("there are newer addresses")?;
            info!(member, revision, "telling the broker the addresses of all brokers");
            broker(member, BrokerRequest::SetAddresses(addresses))
        }
        GroupAction::SendForcedMembership { member, version, voters, min_in_sync } => {
            info!(
                member,
                version,
                voters = pods(group, voters),
                min_in_sync,
                "sending the forced membership"
            );
            let (version, voters, min_in_sync) = (*version, voters.clone(), *min_in_sync);
            broker(member, BrokerRequest::ForceMembership { version, voters, min_in_sync })
        }
    }
}

/// The pods of these nodes, for log lines. A node whose volume is lost has only its id.
fn pods(group: &GroupKnowledge, nodes: &[mainstay_record::NodeId]) -> String {
    let pod = |id: String| {
        let mut members = group.object.status.iter().flat_map(|status| &status.members);
        let found = members.find(|member| member.node_id.as_ref() == Some(&id));
        found.map_or_else(|| format!("node {id}"), |member| member.pod.clone())
    };
    nodes.iter().map(ToString::to_string).map(pod).collect::<Vec<_>>().join(", ")
}

/// Writes the status with the change of this action. Fails if a newer order or forced membership is recorded there.
fn write_status(
    action: &GroupAction,
    may_retry: bool,
    group: &GroupKnowledge,
    host: &dyn ReconcilerHost,
) -> NextCall {
    let mut wanted = group.object.clone();
    let status = wanted.status.get_or_insert_default();
    let at = Time(host.wall_clock());
    match action {
        GroupAction::Order { epoch, supersedes, member, kind, reason, .. } => {
            let recorded = status.order.as_ref().map_or(0, |order| order.epoch);
            let epoch = signed(*epoch);
            if recorded != signed(*supersedes) || recorded >= epoch {
                return Err(format!("the newest recorded order has epoch {recorded}, not {supersedes}"));
            }
            let (member, reason) = (member.clone(), reason.clone());
            status.order = Some(RecordedOrder { epoch, member, kind: *kind, reason, issued_at: at });
        }
        GroupAction::RecordForcedMembership { version, voters, min_in_sync, reason } => {
            let recorded = status.membership.as_ref().map_or(0, |membership| membership.version);
            let version = signed(*version);
            if recorded >= version {
                return Err(format!(
                    "forced membership {version} is too old: version {recorded} is recorded already"
                ));
            }
            let node_ids = voters.iter().map(ToString::to_string).collect();
            let min_in_sync = i32::try_from(*min_in_sync).unwrap_or(i32::MAX);
            status.membership =
                Some(ForcedMembership { version, node_ids, min_in_sync, reason: reason.clone(), at });
        }
        GroupAction::Publish(new) => {
            let (order, membership) = (status.order.take(), status.membership.take());
            // After a conflict, the spec may ask for more replicas than it did when this status was decided.
            let member_pods = new.member_pods.max(status.member_pods.min(Some(group.object.spec.replicas)));
            *status = BrokerGroupStatus { order, membership, member_pods, ..(**new).clone() };
        }
        _ => {}
    }
    api(Step::Write { may_retry }, ApiRequest::WriteStatus(Box::new(wanted)))
}

/// Goes on after the status was written. An order is sent only now. A later reconciliation sends a forced membership.
fn recorded(action: &GroupAction, group: &GroupKnowledge) -> NextCall {
    let (pending, group) = (group.memory.pending_order.as_ref(), group.name());
    match action {
        GroupAction::Order { epoch, member, kind, as_of_clock_ms, valid, reason, .. } => {
            // Decisions have renewed the order while it was being recorded.
            let renewed = pending.filter(|pending| pending.epoch == *epoch);
            let as_of_clock_ms = renewed.map_or(*as_of_clock_ms, |pending| pending.as_of_clock_ms);
            info!(group, member, epoch, %kind, reason, "ordering an election");
            broker(member, BrokerRequest::Elect { kind: *kind, epoch: *epoch, as_of_clock_ms, valid: *valid })
        }
        GroupAction::RecordForcedMembership { version, voters, reason, .. } => {
            info!(group, version, voters = voters.len(), reason, "recorded a forced membership");
            Ok(None)
        }
        _ => Ok(None),
    }
}

/// Evicts or deletes the pod, if it is still the same one and outdated by the revision that was just read.
fn replace_pod(action: &GroupAction, group: &GroupKnowledge, host: &dyn ReconcilerHost) -> NextCall {
    let (GroupAction::EvictPod { member, uid } | GroupAction::DeletePod { member, uid }) = action else {
        return Ok(None);
    };
    let pod = host.pod(member, group.revision.as_ref());
    let moves = matches!(action, GroupAction::EvictPod { .. })
        && group
            .revision
            .iter()
            .flat_map(|revision| &revision.outdated_claims)
            .any(|claim| claim.member == *member);
    if !pod.is_some_and(|pod| pod.uid == *uid && (pod.outdated || moves)) {
        return Err(format!("pod {member} is not to be deleted any more"));
    }
    if matches!(action, GroupAction::DeletePod { .. }) {
        return delete_pod(member, uid);
    }
    info!(pod = member, "evicting the outdated pod");
    api(Step::Evict, ApiRequest::EvictPod { name: member.clone(), uid: uid.clone() })
}

fn delete_pod(member: &str, uid: &str) -> NextCall {
    info!(pod = member, "deleting the outdated pod");
    api(Step::Last, ApiRequest::DeletePod { name: member.to_owned(), uid: uid.to_owned() })
}

fn not_evicted(action: &GroupAction, error: &HostError, group: &GroupKnowledge) -> NextCall {
    match action {
        // The budget has allowed this pod to go, and counts it as gone.
        GroupAction::EvictPod { member, uid } if matches!(error, HostError::BudgetTaken { pod } if pod == member) => {
            delete_pod(member, uid)
        }
        // Kubernetes never evicts such a pod. The group is healthy, so the other replicas stay available.
        GroupAction::EvictPod { member, uid }
            if *error == HostError::SeveralBudgets && group.memory.voters.replication.replicas > 1 =>
        {
            delete_pod(member, uid)
        }
        GroupAction::EvictPod { member, .. } => Err(format!(
            "pod {member} cannot be evicted now, perhaps because of a PodDisruptionBudget: {error}"
        )),
        _ => Err(error.to_string()),
    }
}

//! The simulated API server: the `BrokerGroup`, the operators' lease, and the pods.

use std::time::Duration;

use mainstay_crds::cluster::SpecMode;
use mainstay_crds::{BrokerGroup, BrokerGroupSpec};
use mainstay_operator::group::decide::observed::{Pod, PodState};
use mainstay_operator::group::host::{self, HostError, HostResponse, StatefulSetRevision};
use mainstay_operator::leader_election::ObservedLease;

use crate::plan::{Kind, Plan};
use crate::time::Time;

/// A request of an operator.
#[derive(Debug, Clone)]
pub(crate) enum ApiRequest {
    ReadLease,
    /// Acquires or renews the lease, if it still has this version. `None` if there was no lease.
    WriteLease {
        version: Option<String>,
        holder: String,
        duration: Duration,
    },
    /// A request of the group reconciler.
    Group(host::ApiRequest),
}

/// The reply of the API server or of a broker to an operator.
#[derive(Debug, Clone)]
pub(crate) enum OperatorReply {
    Lease(Option<ObservedLease>),
    /// `None` after a conflict.
    LeaseWritten(Option<ObservedLease>),
    /// The answer to a call of the group reconciler.
    Group(Result<HostResponse, HostError>),
}

#[derive(Debug)]
pub(crate) struct Api {
    pub(crate) group: BrokerGroup,
    /// The resource version of the group.
    version: u64,
    lease: Option<(String, u64)>,
    lease_duration: Duration,
    pub(crate) pods: Vec<Pod>,
    uids: u64,
    /// The API server is down and does not reply.
    pub(crate) down: bool,
    /// Every call takes 3 to 8 s until this time.
    pub(crate) slow_until: Time,
}

impl Api {
    pub(crate) fn new(plan: &Plan) -> Self {
        let spec = BrokerGroupSpec {
            actions: Default::default(),
            cluster: "orders".to_owned(),
            group: 0,
            replicas: plan.members() as i32,
            mode: spec_mode(plan.kind),
            min_in_sync: (plan.kind == Kind::Sync).then(|| plan.membership.write_quorum() as i32),
            addresses: None,
            failover_delay: format!("{}ms", plan.failover_delay.as_millis()),
        };
        let group = BrokerGroup::new("orders-0", spec);
        let mut api = Self {
            group,
            version: 0,
            lease: None,
            lease_duration: Duration::ZERO,
            pods: Vec::new(),
            uids: 0,
            down: false,
            slow_until: 0,
        };
        for _ in 0..plan.members() {
            let pod = api.new_pod();
            api.pods.push(pod);
        }
        api
    }

    fn new_pod(&mut self) -> Pod {
        self.uids += 1;
        Pod {
            uid: format!("uid-{}", self.uids),
            ready: true,
            deleting: false,
            outdated: false,
            role_label: None,
            routable: true,
            state: PodState::Running,
            node: None,
            zone: None,
        }
    }

    fn next_version(&mut self) {
        self.version += 1;
        self.group.metadata.resource_version = Some(self.version.to_string());
    }

    pub(crate) fn change_spec(&mut self, change: impl FnOnce(&mut BrokerGroupSpec)) {
        change(&mut self.group.spec);
        self.next_version();
    }

    /// Replaces a pod with a new one that is up to date.
    pub(crate) fn replace_pod(&mut self, member: usize) {
        let pod = self.new_pod();
        self.pods[member] = pod;
    }

    pub(crate) fn handle(&mut self, request: ApiRequest) -> OperatorReply {
        let version = self.lease.as_ref().map(|(_, version)| version.to_string());
        match request {
            ApiRequest::ReadLease => OperatorReply::Lease(self.observed_lease()),
            ApiRequest::WriteLease { version: expected, .. } if expected != version => {
                OperatorReply::LeaseWritten(None)
            }
            ApiRequest::WriteLease { holder, duration, .. } => {
                self.lease_duration = duration;
                let next = self.lease.as_ref().map_or(1, |(_, version)| version + 1);
                self.lease = Some((holder, next));
                OperatorReply::LeaseWritten(self.observed_lease())
            }
            ApiRequest::Group(request) => OperatorReply::Group(self.answer(request)),
        }
    }

    fn observed_lease(&self) -> Option<ObservedLease> {
        self.lease.as_ref().map(|(holder, version)| ObservedLease {
            holder: Some(holder.clone()),
            version: version.to_string(),
            duration: self.lease_duration,
        })
    }

    fn answer(&mut self, request: host::ApiRequest) -> Result<HostResponse, HostError> {
        match request {
            host::ApiRequest::ReadGroup => Ok(HostResponse::Group(Box::new(self.group.clone()))),
            host::ApiRequest::WriteStatus(wanted) => {
                if wanted.metadata.resource_version != self.group.metadata.resource_version {
                    return Err(HostError::Conflict);
                }
                self.next_version();
                self.group.status = wanted.status;
                Ok(HostResponse::Group(Box::new(self.group.clone())))
            }
            // The pods themselves know whether they are outdated.
            host::ApiRequest::ReadRevision => {
                let (generation, name) = (Some(1), "newest".to_owned());
                Ok(HostResponse::Revision(Some(StatefulSetRevision {
                    generation,
                    name,
                    equal: Vec::new(),
                    outdated_claims: Vec::new(),
                })))
            }
            host::ApiRequest::ReadFailure(_) => Ok(HostResponse::Failure(None)),
            host::ApiRequest::ReadNodes(_) => Ok(HostResponse::Stranded(Vec::new())),
            // There are no PodDisruptionBudgets.
            host::ApiRequest::EvictPod { name, uid } | host::ApiRequest::DeletePod { name, uid } => {
                self.pod(&name, &uid)?.deleting = true;
                Ok(HostResponse::Done)
            }
            host::ApiRequest::LabelPod { name, uid, role, routable } => {
                let pod = self.pod(&name, &uid)?;
                pod.routable = routable;
                pod.role_label = role.map(str::to_owned).or(pod.role_label.take());
                Ok(HostResponse::Done)
            }
            // All volumes have the same storage class.
            host::ApiRequest::DeleteClaim { .. } => Err(HostError::NotFound),
            // Simulated clients use no Services.
            host::ApiRequest::MarkNotReady { .. } | host::ApiRequest::WriteEvent { .. } => {
                Ok(HostResponse::Done)
            }
        }
    }

    /// The pod, if it still has this uid.
    fn pod(&mut self, name: &str, uid: &str) -> Result<&mut Pod, HostError> {
        let pod = member_of(name).and_then(|member| self.pods.get_mut(member));
        pod.filter(|pod| pod.uid == uid).ok_or(HostError::Conflict)
    }
}

/// The number of the member with this pod.
pub(crate) fn member_of(pod: &str) -> Option<usize> {
    pod.rsplit('-').next()?.parse().ok()
}

pub(crate) fn spec_mode(kind: Kind) -> SpecMode {
    match kind {
        Kind::Single => SpecMode::None,
        Kind::Async => SpecMode::Async,
        Kind::Sync => SpecMode::Sync,
        Kind::Raft => SpecMode::Raft,
    }
}

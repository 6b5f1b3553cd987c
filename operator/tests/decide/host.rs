//! A group reconciler with a simulated API server and simulated brokers, which answer at once or not at all.

use std::{collections::BTreeMap, time::Duration};

use k8s_openapi::jiff::Timestamp;
use mainstay_crds::{BrokerGroup, BrokerGroupSpec, BrokerGroupStatus};
use mainstay_operator::group::{
    decide::{
        observed::{Mode, Moment, Observed, Pod, Report},
        pod_failure::FailureEvent,
    },
    host::{
        ApiRequest, BrokerRequest, CallId, HostError, HostRequest, HostResponse, ReconcilerHost,
        StatefulSetRevision,
    },
    reconciler::{GroupReconciler, ReconcilerInput},
};

use crate::groups::at;

/// The outcome of a call.
pub(crate) enum Reaction {
    Answer,
    Fail(HostError),
    /// It is not answered before its timeout.
    Hang,
}

pub(crate) struct World {
    pub(crate) now: Moment,
    pub(crate) is_active: bool,
    /// Pods and brokers. `recorded` is not used.
    pub(crate) observed: Observed,
    /// The `BrokerGroup` in the API server.
    pub(crate) object: BrokerGroup,
    /// The newest event about every object, if it explains a failure.
    pub(crate) failure: Option<String>,
    /// Every call except those that only read, and when it was made.
    pub(crate) calls: Vec<(Moment, HostRequest)>,
    /// The calls that were given up.
    pub(crate) cancelled: Vec<HostRequest>,
    /// The unanswered calls with their timeouts.
    open: BTreeMap<CallId, (HostRequest, Moment)>,
    last_call: u64,
}

/// A reconciler and its world.
pub(crate) struct Group {
    reconciler: GroupReconciler,
    pub(crate) world: World,
}

impl Group {
    pub(crate) fn new(observed: Observed) -> Self {
        let min_in_sync = match observed.wanted.mode {
            Mode::Sync { min_in_sync } => Some(min_in_sync as i32),
            Mode::Async | Mode::Raft => None,
        };
        let spec = BrokerGroupSpec {
            actions: Default::default(),
            cluster: "orders".to_owned(),
            group: 0,
            replicas: observed.wanted.replicas as i32,
            mode: observed.wanted.kind(),
            min_in_sync,
            addresses: observed.addresses.clone(),
            failover_delay: "0s".to_owned(),
        };
        let mut object = BrokerGroup::new("orders-0", spec);
        object.status = Some(observed.recorded.clone());
        object.metadata.generation = observed.generation;
        object.metadata.resource_version = Some("1".to_owned());
        let world = World {
            now: at(0),
            is_active: true,
            observed,
            object,
            failure: None,
            calls: Vec::new(),
            cancelled: Vec::new(),
            open: BTreeMap::new(),
            last_call: 0,
        };
        Self { reconciler: GroupReconciler::new(world.object.clone(), None, at(0)), world }
    }

    /// Lets this time pass. `react` decides about every call that has not been answered yet.
    pub(crate) fn run(&mut self, millis: u64, react: impl Fn(&HostRequest) -> Reaction) {
        let end = self.world.now.plus(Duration::from_millis(millis));
        loop {
            let ready = self.world.open.iter().find_map(|(call, (request, timeout))| match react(request) {
                Reaction::Hang if self.world.now < *timeout => None,
                Reaction::Hang => Some((*call, Err(HostError::Failed("no answer in time".to_owned())))),
                Reaction::Fail(error) => Some((*call, Err(error))),
                Reaction::Answer => Some((*call, Ok(()))),
            });
            if let Some((call, reaction)) = ready {
                let (request, _) = self.world.open.remove(&call).expect("is open");
                let answer = reaction.and_then(|()| self.world.answer(request));
                self.reconciler.step(ReconcilerInput::Answer { call, answer }, &mut self.world);
                continue;
            }
            let timeouts = self.world.open.values().map(|(_, timeout)| *timeout);
            let next = timeouts.fold(self.reconciler.next_wake(), Moment::min);
            if next > end {
                self.world.now = end;
                return;
            }
            self.world.now = self.world.now.max(next);
            self.reconciler.step(ReconcilerInput::Wake, &mut self.world);
        }
    }
}

impl Group {
    /// The spec of the `BrokerGroup` changes, and the reconciler is told so.
    pub(crate) fn change_spec(&mut self, change: impl FnOnce(&mut BrokerGroupSpec)) {
        change(&mut self.world.object.spec);
        self.world.write_status(|_| {});
        self.reconciler.step(ReconcilerInput::SpecChanged, &mut self.world);
    }
}

impl World {
    /// Another client changes the status of the `BrokerGroup`.
    pub(crate) fn write_status(&mut self, change: impl FnOnce(&mut BrokerGroupStatus)) {
        change(self.object.status.get_or_insert_default());
        self.last_call += 1;
        self.object.metadata.resource_version = Some(format!("version-{}", self.last_call));
    }

    pub(crate) fn status(&self) -> &BrokerGroupStatus {
        self.object.status.as_ref().expect("was written")
    }

    pub(crate) fn pod(&mut self, ordinal: usize) -> &mut Pod {
        self.observed.members[ordinal].pod.as_mut().expect("has a pod")
    }

    /// Member and epoch of every election that brokers were ordered to hold.
    pub(crate) fn elections(&self) -> Vec<(String, u64)> {
        let election = |(_, request): &(Moment, HostRequest)| match request {
            HostRequest::Broker { member, request: BrokerRequest::Elect { epoch, .. } } => {
                Some((member.clone(), *epoch))
            }
            _ => None,
        };
        self.calls.iter().filter_map(election).collect()
    }

    /// When leases were granted.
    pub(crate) fn leases(&self) -> Vec<Moment> {
        let grants = |request: &HostRequest| {
            matches!(request, HostRequest::Broker { request: BrokerRequest::GrantLease { .. }, .. })
        };
        self.calls.iter().filter(|(_, request)| grants(request)).map(|(at, _)| *at).collect()
    }

    /// The calls to the API server that fit.
    pub(crate) fn written(&self, fits: fn(&ApiRequest) -> bool) -> usize {
        let fits = |request: &HostRequest| matches!(request, HostRequest::Api(request) if fits(request));
        self.calls.iter().filter(|(_, request)| fits(request)).count()
    }

    fn answer(&mut self, request: HostRequest) -> Result<HostResponse, HostError> {
        match request {
            HostRequest::Api(ApiRequest::ReadGroup) => Ok(HostResponse::Group(Box::new(self.object.clone()))),
            HostRequest::Api(ApiRequest::WriteStatus(wanted)) => {
                if wanted.metadata.resource_version != self.object.metadata.resource_version {
                    return Err(HostError::Conflict);
                }
                self.write_status(|status| *status = wanted.status.unwrap_or_default());
                Ok(HostResponse::Group(Box::new(self.object.clone())))
            }
            HostRequest::Api(ApiRequest::ReadRevision) => {
                let (generation, name) = (Some(1), "newest".to_owned());
                Ok(HostResponse::Revision(Some(StatefulSetRevision {
                    generation,
                    name,
                    equal: Vec::new(),
                    outdated_claims: Vec::new(),
                })))
            }
            HostRequest::Api(ApiRequest::ReadFailure(query)) => {
                let note = self.failure.clone();
                Ok(HostResponse::Failure(note.map(|note| FailureEvent { query, note })))
            }
            HostRequest::Api(ApiRequest::LabelPod { name, role, routable, .. }) => {
                let member = self.observed.members.iter_mut().find(|member| member.name == name);
                let pod = member.and_then(|member| member.pod.as_mut()).ok_or(HostError::NotFound)?;
                pod.role_label = role.map(str::to_owned).or(pod.role_label.take());
                pod.routable = routable;
                Ok(HostResponse::Done)
            }
            HostRequest::Api(ApiRequest::ReadNodes(_)) => {
                Ok(HostResponse::Stranded(self.observed.stranded.clone()))
            }
            HostRequest::Api(_) => Ok(HostResponse::Done),
            HostRequest::Broker { member, request: BrokerRequest::Status } => {
                let report = self.observed.member(&member).and_then(|member| member.report.clone());
                let report = report.ok_or(HostError::Failed("is down".to_owned()))?;
                let clock_ms = self.now.0.as_millis() as u64;
                Ok(HostResponse::Report(Box::new(Report { clock_ms, ..report })))
            }
            HostRequest::Broker { .. } => Ok(HostResponse::Done),
        }
    }
}

impl ReconcilerHost for World {
    fn now(&self) -> Moment {
        self.now
    }

    fn wall_clock(&self) -> Timestamp {
        Timestamp::UNIX_EPOCH
    }

    fn is_active(&self) -> bool {
        self.is_active
    }

    fn pod(&self, name: &str, revision: Option<&StatefulSetRevision>) -> Option<Pod> {
        let pod = self.observed.member(name)?.pod.clone()?;
        Some(Pod { outdated: pod.outdated && revision.is_some(), ..pod })
    }

    fn call(&mut self, request: HostRequest, timeout: Duration) -> CallId {
        let reads = matches!(
            request,
            HostRequest::Api(ApiRequest::ReadGroup | ApiRequest::ReadRevision | ApiRequest::ReadFailure(_))
                | HostRequest::Api(ApiRequest::ReadNodes(_))
                | HostRequest::Broker { request: BrokerRequest::Status, .. }
        );
        if !reads {
            self.calls.push((self.now, request.clone()));
        }
        self.last_call += 1;
        let call = CallId(self.last_call);
        self.open.insert(call, (request, self.now.plus(timeout)));
        call
    }

    fn cancel(&mut self, call: CallId) {
        self.cancelled.extend(self.open.remove(&call).map(|(request, _)| request));
    }
}

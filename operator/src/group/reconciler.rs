//! Reconciles one broker group: observes it, decides, and acts, periodically and whenever one of its pods changes.
//!
//! A state machine without tasks, clocks and sockets. It takes inputs, and its [`ReconcilerHost`] makes the calls that
//! it needs. So the simulation runs the same code as the operator. Observations go on while actions wait for answers.
//!
//! It reads only the `BrokerGroup`, never the `BrokerCluster`. So elections go on while the cluster's spec is refused.

use std::{collections::BTreeMap, time::Duration};

use mainstay_crds::{
    BrokerGroup, BrokerGroupStatus,
    cluster::{MAX_REPLICAS, SpecMode},
};
use mainstay_record::{majority, parse_duration};
use tracing::{debug, warn};

use super::{
    decide::{
        NO_LEADER_INTERVAL, decide, lease,
        lost_nodes::{self, NodeQuery, Stranded},
        memory::Memory,
        observed::{GroupReplication, Moment, Observed, ObservedMember, Report},
        pod_failure::{self, EventQuery, FailureEvent},
    },
    executor::Executor,
    host::{
        ApiRequest, BrokerRequest, CallId, HostError, HostRequest, HostResponse, ReconcilerHost,
        StatefulSetRevision,
    },
};
use crate::names;

/// How often the `BrokerGroup` and the newest revision of the StatefulSet are read.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// Time until a missing revision is read again. Kubernetes soon creates one for a new template.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Shortest time between two reconciliations, so that a burst of pod changes causes only one.
const MIN_INTERVAL: Duration = Duration::from_millis(30);
/// A call that fails within this time counts as a refused connection. An observation that takes longer extends the
/// lease of an Async leader.
const LATE_AFTER: Duration = Duration::from_millis(200);

/// How long a member that has refused the operator's credentials counts as running. It may only answer late.
const REFUSAL_AGE: Duration = Duration::from_secs(5);

/// Everything that wakes a reconciler.
#[derive(Clone, Debug)]
pub enum ReconcilerInput {
    /// It is time for [`GroupReconciler::next_wake`].
    Wake,
    /// A pod of the group has changed.
    PodChanged,
    /// The spec of the `BrokerGroup` has changed.
    SpecChanged,
    /// A call was answered, or was not answered in time.
    Answer { call: CallId, answer: Result<HostResponse, HostError> },
}

/// One observation, for the cluster's status.
#[derive(Clone, Debug)]
pub struct Observation {
    pub observed: Observed,
    /// The status that follows from it. The recorded one may be about older pods or an older spec.
    pub status: BrokerGroupStatus,
    /// Generation of the StatefulSet that the pods were compared with.
    pub generation: Option<i64>,
}

/// The reconciler's knowledge of the group between two observations.
#[derive(Debug)]
pub(super) struct GroupKnowledge {
    /// The `BrokerGroup` as it was last read or written.
    pub(super) object: BrokerGroup,
    pub(super) revision: Option<StatefulSetRevision>,
    pub(super) memory: Memory,
}

impl GroupKnowledge {
    pub(super) fn name(&self) -> &str {
        self.object.metadata.name.as_deref().unwrap_or_default()
    }
}

/// The reconciler of one group. The host calls [`step`](Self::step) for every input.
#[derive(Debug)]
pub struct GroupReconciler {
    group: GroupKnowledge,
    executor: Executor,
    /// The brokers that have not answered in this observation, by call.
    unanswered: BTreeMap<CallId, String>,
    /// The time at which the lease is extended if answers are still missing. `None` without a lease, and afterwards.
    late_at: Option<Moment>,
    /// The reports of this observation, by member.
    reports: BTreeMap<String, Report>,
    /// When members have refused the operator's credentials, unless they have answered since.
    refusals: BTreeMap<String, Moment>,
    /// The read in progress, and the resource version of the `BrokerGroup` when it began.
    reading: Option<(CallId, Option<String>)>,
    /// When the next read is due.
    read_at: Moment,
    /// The event that would say why a pod does not run. It is read after the revision.
    unexplained: Option<EventQuery>,
    failure: Option<FailureEvent>,
    /// The pods whose node may be lost. The nodes are read last.
    suspects: Vec<NodeQuery>,
    stranded: Vec<Stranded>,
    /// When the last reconciliation began.
    began: Moment,
    /// When the next one is due.
    due: Moment,
    /// When it may begin if something has changed.
    earliest: Moment,
    has_changed: bool,
    is_deleted: bool,
}

impl GroupReconciler {
    /// `object` and `revision` are what was read last. The first step reads them again.
    pub fn new(object: BrokerGroup, revision: Option<StatefulSetRevision>, now: Moment) -> Self {
        Self {
            group: GroupKnowledge { object, revision, memory: Memory::new(now) },
            executor: Executor::default(),
            unanswered: BTreeMap::new(),
            late_at: None,
            reports: BTreeMap::new(),
            refusals: BTreeMap::new(),
            reading: None,
            read_at: now,
            unexplained: None,
            failure: None,
            suspects: Vec::new(),
            stranded: Vec::new(),
            began: now,
            due: now,
            earliest: now,
            has_changed: false,
            is_deleted: false,
        }
    }

    /// Whether the `BrokerGroup` was deleted. Then the reconciler is not needed any more.
    pub fn is_deleted(&self) -> bool {
        self.is_deleted
    }

    /// When [`ReconcilerInput::Wake`] is due, unless another input comes first.
    pub fn next_wake(&self) -> Moment {
        if !self.unanswered.is_empty() {
            return self.late_at.unwrap_or(Moment(Duration::MAX));
        }
        if self.has_changed { self.earliest } else { self.due }
    }

    /// Handles an input. Never waits.
    pub fn step(&mut self, input: ReconcilerInput, host: &mut dyn ReconcilerHost) {
        match input {
            ReconcilerInput::Wake => {}
            ReconcilerInput::PodChanged => self.has_changed = true,
            ReconcilerInput::SpecChanged => {
                // The answer to a read in progress may be the old spec.
                self.reading = None;
                self.read_at = host.now();
                self.has_changed = true;
            }
            ReconcilerInput::Answer { call, answer } => self.answered(call, answer, host),
        }
        if host.now() < self.next_wake() {
            return;
        }
        if self.unanswered.is_empty() { self.observe(host) } else { self.extend_lease(host) }
    }

    fn answered(
        &mut self,
        call: CallId,
        answer: Result<HostResponse, HostError>,
        host: &mut dyn ReconcilerHost,
    ) {
        if let Some(member) = self.unanswered.remove(&call) {
            match answer {
                Ok(HostResponse::Report(report)) => {
                    self.refusals.remove(&member);
                    self.reports.insert(member, Report { received: host.now(), ..*report });
                }
                Ok(_) => {}
                Err(HostError::Unauthenticated) => {
                    self.refusals.insert(member, host.now());
                }
                Err(error) => {
                    debug!(pod = member, %error, "the broker does not answer");
                    if host.now().since(self.began) < LATE_AFTER {
                        self.group.memory.connection_refused(&member);
                    }
                }
            }
            if self.unanswered.is_empty() {
                self.reconcile(host);
            }
        } else if let Some((_, version)) = self.reading.take_if(|(reading, _)| *reading == call) {
            self.read(version, answer, host);
        } else {
            self.executor.answered(call, answer, &mut self.group, host);
        }
    }

    /// Asks every broker for its status. Reads the `BrokerGroup` if that is due, without waiting for it.
    fn observe(&mut self, host: &mut dyn ReconcilerHost) {
        self.began = host.now();
        self.has_changed = false;
        self.reports.clear();
        self.late_at = self.group.memory.granted_lease.as_ref().map(|_| self.began.plus(LATE_AFTER));
        if self.reading.is_none() && self.began >= self.read_at {
            let version = self.group.object.metadata.resource_version.clone();
            self.reading = Some((HostRequest::Api(ApiRequest::ReadGroup).start(host), version));
        }
        for (_, member) in self.members(host) {
            let request = HostRequest::Broker { member: member.clone(), request: BrokerRequest::Status };
            self.unanswered.insert(request.start(host), member);
        }
        if self.unanswered.is_empty() {
            self.reconcile(host);
        }
    }

    fn extend_lease(&mut self, host: &mut dyn ReconcilerHost) {
        self.late_at = None;
        let observed = self.observed(host);
        if let Some(grant) = lease::extend(&observed, &mut self.group.memory, host.now()) {
            self.executor.start(grant, &mut self.group, host);
        }
    }

    /// Takes what was read: first the `BrokerGroup`, then the revision, then events and nodes if needed. After a
    /// failure, the next reconciliation reads again. Elections and leases go on while the API server is down.
    fn read(
        &mut self,
        version: Option<String>,
        answer: Result<HostResponse, HostError>,
        host: &mut dyn ReconcilerHost,
    ) {
        match answer {
            Ok(HostResponse::Group(object)) => {
                // If the object was written after the read began, the written version may be newer.
                if self.group.object.metadata.resource_version == version {
                    self.has_changed |= self.group.object.spec != object.spec;
                    self.group.object = *object;
                }
                self.reading = Some((HostRequest::Api(ApiRequest::ReadRevision).start(host), None));
            }
            Ok(HostResponse::Revision(revision)) => {
                let interval = if revision.is_some() { REFRESH_INTERVAL } else { RETRY_INTERVAL };
                self.read_at = host.now().plus(interval);
                self.group.revision = revision;
                let query =
                    self.unexplained.clone().map(ApiRequest::ReadFailure).or_else(|| self.node_query());
                self.reading = query.map(|query| (HostRequest::Api(query).start(host), None));
            }
            Ok(HostResponse::Failure(failure)) => {
                self.failure = failure;
                self.reading = self.node_query().map(|query| (HostRequest::Api(query).start(host), None));
            }
            Ok(HostResponse::Stranded(stranded)) => self.stranded = stranded,
            Ok(_) => {}
            Err(HostError::NotFound) => self.is_deleted = true,
            Err(error) => warn!(group = self.group.name(), %error, "cannot read the group's objects"),
        }
    }

    fn node_query(&self) -> Option<ApiRequest> {
        (!self.suspects.is_empty()).then(|| ApiRequest::ReadNodes(self.suspects.clone()))
    }

    /// Decides and acts, once every broker has answered or its timeout has passed.
    fn reconcile(&mut self, host: &mut dyn ReconcilerHost) {
        let now = host.now();
        if !host.is_active() {
            // Orders that this operator may not send would count as failed elections.
            (self.earliest, self.due) = (now.plus(NO_LEADER_INTERVAL), now.plus(NO_LEADER_INTERVAL));
            return;
        }
        let observed = self.observed(host);
        self.unexplained = pod_failure::event_query(&observed);
        self.suspects = lost_nodes::queries(&observed);
        self.stranded.retain(|stranded| self.suspects.contains(&stranded.query));
        let decision = decide(&observed, &self.group.memory, now);
        self.group.memory = decision.memory;
        self.earliest = now.plus(MIN_INTERVAL);
        self.due = self.began.plus(decision.requeue_after).max(self.earliest);
        let generation = self.group.revision.as_ref().and_then(|revision| revision.generation);
        let observation = Observation { observed, status: decision.status, generation };
        host.reconciled(observation, now.since(self.began));
        self.executor.submit(decision.actions, &mut self.group, host);
    }

    /// Ordinal and name of every pod that exists, is wanted, or may have a member.
    fn members(&self, host: &dyn ReconcilerHost) -> Vec<(usize, String)> {
        let BrokerGroup { spec, status, .. } = &self.group.object;
        let group = u32::try_from(spec.group).unwrap_or(0);
        let possible = status.as_ref().and_then(BrokerGroupStatus::possible_members);
        let needed = spec.replicas.unsigned_abs().max(possible.unwrap_or(0));
        (0..MAX_REPLICAS.unsigned_abs())
            .map(|ordinal| (ordinal, names::pod(&spec.cluster, group, ordinal)))
            .filter(|(ordinal, name)| *ordinal < needed || host.pod(name, None).is_some())
            .map(|(ordinal, name)| (ordinal as usize, name))
            .collect()
    }

    /// The observation with the reports that have arrived.
    fn observed(&self, host: &dyn ReconcilerHost) -> Observed {
        let members = self.members(host);
        let object = &self.group.object;
        let revision = self.group.revision.as_ref();
        let refuses = |at: &Moment| host.now().since(*at) < REFUSAL_AGE;
        let member = |(ordinal, name): (usize, String)| ObservedMember {
            pod: host.pod(&name, revision),
            report: self.reports.get(&name).cloned(),
            refuses_credentials: self.refusals.get(&name).is_some_and(refuses),
            ordinal,
            name,
        };
        let spec = &object.spec;
        Observed {
            wanted: replication(spec.replicas, spec.mode, spec.min_in_sync),
            addresses: spec.addresses.clone(),
            failover_delay: parse_duration(&spec.failover_delay).unwrap_or(Duration::ZERO),
            actions: spec.actions.clone(),
            members: members.into_iter().map(member).collect(),
            outdated_claims: revision.map(|revision| revision.outdated_claims.clone()).unwrap_or_default(),
            failure: self.failure.clone(),
            stranded: self.stranded.clone(),
            recorded: object.status.clone().unwrap_or_default(),
            generation: object.metadata.generation,
            wall_clock: host.wall_clock(),
        }
    }
}

fn replication(replicas: i32, mode: SpecMode, min_in_sync: Option<i32>) -> GroupReplication {
    let replicas = usize::try_from(replicas).unwrap_or(0);
    let min_in_sync = min_in_sync.map_or(majority(replicas) as u32, i32::unsigned_abs);
    GroupReplication::new(mode, replicas, min_in_sync)
}

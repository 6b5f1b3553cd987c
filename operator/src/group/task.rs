//! Runs the reconciler of one broker group in a task, and each of its calls in a task of its own.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use mainstay_crds::BrokerGroup;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tracing::{Instrument, info, warn};

use super::{
    api::GroupApi,
    brokers::Brokers,
    credentials::ControlCredentials,
    decide::observed::{Moment, Pod},
    host::{CallId, HostError, HostRequest, HostResponse, ReconcilerHost, StatefulSetRevision},
    pods::{GroupKey, PodCache, describe, ip},
    reconciler::{GroupReconciler, Observation, ReconcilerInput},
};
use crate::context::Context;

/// Time until the next attempt to read the revision that the reconciler needs to start.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Reconciles the group until it is deleted or `stop` is cancelled. Begins when the operator has credentials. Every
/// reconciliation sends its observation. `spec_changed` tells that the spec of the `BrokerGroup` has changed, which is
/// noticed later without it, too.
pub async fn run(
    context: Context,
    group: BrokerGroup,
    pods: PodCache,
    credentials: ControlCredentials,
    spec_changed: Arc<Notify>,
    observations: watch::Sender<Option<Observation>>,
    stop: CancellationToken,
) {
    tokio::select! {
        () = reconcile(context, group, pods, credentials, &spec_changed, observations) => {}
        () = stop.cancelled() => {}
    }
}

async fn reconcile(
    context: Context,
    group: BrokerGroup,
    pods: PodCache,
    credentials: ControlCredentials,
    spec_changed: &Notify,
    observations: watch::Sender<Option<Observation>>,
) {
    let key: GroupKey = (group.namespace().unwrap_or_default(), group.name_any());
    let mut pod_changes = pods.changes();
    pods.ready().await;
    let api = GroupApi::new(context.clone(), group.clone());
    credentials.ready().await;
    let revision = loop {
        match api.revision().await {
            Ok(revision) => break revision,
            Err(error) => warn!(group = key.1, %error, "cannot reconcile the group yet"),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    };
    info!(namespace = key.0, group = key.1, "reconciling the group");
    let (answers, mut answered) = mpsc::unbounded_channel();
    let brokers = Brokers::new(credentials, context.settings.control_port);
    let clients = Arc::new(ReconcilerClients { namespace: key.0.clone(), api, pods, brokers });
    let (calls, last_call) = (BTreeMap::new(), 0);
    let mut host = TaskHost { context, clients, answers, calls, last_call, observations };
    let mut reconciler = GroupReconciler::new(group, revision, host.now());
    let mut input = ReconcilerInput::Wake;
    loop {
        reconciler.step(input, &mut host);
        if reconciler.is_deleted() {
            info!(namespace = key.0, group = key.1, "the group was deleted");
            return;
        }
        input = tokio::select! {
            Some((call, answer)) = answered.recv() => {
                host.calls.remove(&call);
                ReconcilerInput::Answer { call, answer }
            }
            changed = pod_changes.recv() => match changed {
                Ok(changed) if changed != key => ReconcilerInput::Wake,
                // If some changes were missed, one of them may have been in this group.
                _ => ReconcilerInput::PodChanged,
            },
            () = spec_changed.notified() => ReconcilerInput::SpecChanged,
            () = tokio::time::sleep(reconciler.next_wake().since(host.now())) => ReconcilerInput::Wake,
        };
    }
}

/// The clients for the reconciler's calls.
struct ReconcilerClients {
    namespace: String,
    api: GroupApi,
    pods: PodCache,
    brokers: Brokers,
}

impl ReconcilerClients {
    async fn call(&self, request: HostRequest) -> Result<HostResponse, HostError> {
        let (member, request) = match request {
            HostRequest::Api(request) => return self.api.call(request).await,
            HostRequest::Broker { member, request } => (member, request),
        };
        let ip = self.pods.get(&self.namespace, &member).and_then(|pod| ip(&pod));
        let ip = ip.ok_or_else(|| HostError::Failed(format!("pod {member} has no address")))?;
        let answer = self.brokers.call(&member, &ip, request).await;
        answer.map_err(|error| match error {
            HostError::Unauthenticated => error,
            _ => HostError::Failed(format!("{member}: {error}")),
        })
    }
}

struct TaskHost {
    context: Context,
    clients: Arc<ReconcilerClients>,
    answers: mpsc::UnboundedSender<(CallId, Result<HostResponse, HostError>)>,
    /// The unanswered calls.
    calls: BTreeMap<CallId, AbortOnDropHandle<()>>,
    last_call: u64,
    observations: watch::Sender<Option<Observation>>,
}

impl ReconcilerHost for TaskHost {
    fn now(&self) -> Moment {
        self.context.clock.now()
    }

    /// In whole seconds, as the API server stores times. A status that is read back then equals the written one.
    fn wall_clock(&self) -> Timestamp {
        let now = Timestamp::now();
        Timestamp::from_second(now.as_second()).unwrap_or(now)
    }

    fn is_active(&self) -> bool {
        self.context.active_lease.is_held()
    }

    fn pod(&self, name: &str, revision: Option<&StatefulSetRevision>) -> Option<Pod> {
        self.clients.pods.get(&self.clients.namespace, name).map(|pod| describe(&pod, revision))
    }

    fn call(&mut self, request: HostRequest, timeout: Duration) -> CallId {
        self.last_call += 1;
        let call = CallId(self.last_call);
        let (clients, answers) = (self.clients.clone(), self.answers.clone());
        let task = async move {
            let callee = match &request {
                HostRequest::Api(_) => "the API server".to_owned(),
                HostRequest::Broker { member, .. } => member.clone(),
            };
            let answer = match tokio::time::timeout(timeout, clients.call(request)).await {
                Ok(answer) => answer,
                Err(_) => Err(HostError::Failed(format!(
                    "{callee} did not answer within {}",
                    mainstay_record::format_duration(timeout)
                ))),
            };
            // Fails if the reconciler has ended, which does no harm.
            let _ = answers.send((call, answer));
        };
        self.calls.insert(call, AbortOnDropHandle::new(tokio::spawn(task.in_current_span())));
        call
    }

    fn cancel(&mut self, call: CallId) {
        self.calls.remove(&call);
    }

    fn count(&mut self, action: &'static str, outcome: &'static str) {
        self.context.metrics.count(action, outcome);
    }

    fn reconciled(&mut self, observation: Observation, took: Duration) {
        self.context.metrics.rounds.inc();
        self.context.metrics.round_seconds.observe(took.as_secs_f64());
        self.observations.send_replace(Some(observation));
    }
}

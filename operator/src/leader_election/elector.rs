//! Acquires and renews the `coordination.k8s.io` Lease that makes one of several operators the active one. An operator
//! that loses the lease stops acting at once, and tries to acquire it again. Its process goes on, because Kubernetes
//! would let more and more time pass until each restart.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use k8s_openapi::{
    api::coordination::v1::{Lease, LeaseSpec},
    apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta},
    jiff::Timestamp,
};
use kube::{Api, api::PostParams};
use tokio::{task::JoinSet, time::timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::{LeaseCandidate, LeaseStep, LeaseTiming, ObservedLease};
use crate::{
    api_error::{brief, is_conflict},
    context::OperatorClock,
    group::decide::observed::Moment,
};

/// Whether this operator holds the lease. Cheap to check before every action.
#[derive(Clone, Debug)]
pub struct ActiveLease {
    until_millis: Arc<AtomicU64>,
    checked_millis: Arc<AtomicU64>,
    clock: OperatorClock,
}

impl ActiveLease {
    pub fn new(clock: OperatorClock) -> Self {
        Self { until_millis: Arc::default(), checked_millis: Arc::default(), clock }
    }

    /// Whether this operator may act now.
    pub fn is_held(&self) -> bool {
        self.now() < self.until_millis.load(Ordering::Acquire)
    }

    /// Runs `work` until it ends, or until this operator may not act any more.
    pub async fn while_held<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = std::pin::pin!(work);
        loop {
            let left = self.until_millis.load(Ordering::Acquire).checked_sub(self.now().saturating_add(1))?;
            if let Ok(done) = timeout(Duration::from_millis(left + 1), &mut work).await {
                return Some(done);
            }
        }
    }

    /// Time since the last attempt to read the lease, successful or not. A process that makes no attempts is stuck.
    pub fn since_last_check(&self) -> Duration {
        Duration::from_millis(self.now().saturating_sub(self.checked_millis.load(Ordering::Acquire)))
    }

    /// Counts as held from now on, without a Lease: for tests.
    pub fn hold_forever(&self) {
        self.until_millis.store(u64::MAX, Ordering::Release);
    }

    fn now(&self) -> u64 {
        millis(self.clock.now())
    }

    fn set(&self, until: Moment) {
        self.until_millis.store(millis(until), Ordering::Release);
    }
}

fn millis(moment: Moment) -> u64 {
    u64::try_from(moment.0.as_millis()).unwrap_or(u64::MAX)
}

/// Acquires, renews and releases the lease.
pub struct LeaderElector {
    api: Api<Lease>,
    name: String,
    identity: String,
    timing: LeaseTiming,
    candidate: LeaseCandidate,
    active_lease: ActiveLease,
    /// The lease, if the last attempt has written it. A renewal then takes only one call.
    written: Option<Lease>,
}

impl std::fmt::Debug for LeaderElector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LeaderElector")
            .field("name", &self.name)
            .field("identity", &self.identity)
            .finish_non_exhaustive()
    }
}

impl LeaderElector {
    pub fn new(
        api: Api<Lease>,
        name: String,
        identity: String,
        timing: LeaseTiming,
        active_lease: ActiveLease,
    ) -> Self {
        let candidate = LeaseCandidate::new(identity.clone(), timing);
        Self { api, name, identity, timing, candidate, active_lease, written: None }
    }

    /// Runs the tasks that `start` spawns whenever this operator holds the lease, until `stop` is cancelled. The tasks
    /// must end when the token that they get is cancelled.
    ///
    /// # Errors
    /// When a task ends by itself.
    pub async fn run_while_active(
        mut self,
        stop: &CancellationToken,
        start: impl Fn(&CancellationToken) -> JoinSet<()>,
    ) -> anyhow::Result<()> {
        while !stop.is_cancelled() {
            tokio::select! {
                () = self.acquire() => {}
                () = stop.cancelled() => break,
            }
            let inactive = stop.child_token();
            let mut tasks = start(&inactive);
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = self.renew() => warn!("lease lost; another operator may be active now"),
                _ = tasks.join_next() => anyhow::bail!("a watcher has stopped"),
            }
            inactive.cancel();
            while tasks.join_next().await.is_some() {}
        }
        self.release().await;
        Ok(())
    }

    /// Returns once this operator holds the lease.
    pub async fn acquire(&mut self) {
        while !self.try_acquire_or_renew().await {
            self.wait_for_next_attempt().await;
        }
        info!(lease = self.name, identity = self.identity, "lease acquired; this operator is active");
    }

    /// Renews the lease until it is lost.
    pub async fn renew(&mut self) {
        loop {
            self.wait_for_next_attempt().await;
            if self.try_acquire_or_renew().await {
                continue;
            }
            if self.candidate.is_lost(self.active_lease.clock.now()) {
                return;
            }
            warn!("the lease was not renewed in time; this operator pauses");
        }
    }

    async fn wait_for_next_attempt(&self) {
        tokio::time::sleep(self.timing.retry_period.saturating_sub(self.active_lease.since_last_check()))
            .await;
    }

    /// Clears the holder, so that another operator can acquire the lease at once.
    pub async fn release(&mut self) {
        self.candidate.resign();
        self.active_lease.set(self.candidate.held_until());
        let Ok(Some(mut lease)) = self.api.get_opt(&self.name).await else { return };
        let spec = lease.spec.get_or_insert_with(LeaseSpec::default);
        if spec.holder_identity.as_deref() != Some(&self.identity) {
            return;
        }
        spec.holder_identity = Some(String::new());
        if let Err(error) = self.api.replace(&self.name, &PostParams::default(), &lease).await {
            warn!(error = brief(&error), "cannot release the lease");
        }
    }

    /// Makes one attempt. True if this operator holds the lease afterwards.
    async fn try_acquire_or_renew(&mut self) -> bool {
        let now = self.active_lease.clock.now();
        self.active_lease.checked_millis.store(millis(now), Ordering::Release);
        if let Err(error) = self.update_lease().await {
            warn!(error = brief(&*error), "cannot acquire or renew the lease");
        }
        self.active_lease.set(self.candidate.held_until());
        self.active_lease.is_held()
    }

    async fn update_lease(&mut self) -> anyhow::Result<()> {
        let limit = self.timing.call_timeout();
        let lease = match self.written.take() {
            Some(lease) => Some(lease),
            None => timeout(limit, self.api.get_opt(&self.name)).await??,
        };
        let observed = lease.as_ref().map(|lease| ObservedLease {
            holder: lease.spec.as_ref().and_then(|spec| spec.holder_identity.clone()),
            version: lease.metadata.resource_version.clone().unwrap_or_default(),
            duration: lease
                .spec
                .as_ref()
                .and_then(|spec| spec.lease_duration_seconds)
                .and_then(|seconds| u64::try_from(seconds).ok())
                .map_or(self.timing.lease_duration, Duration::from_secs),
        });
        let step = self.candidate.next_step(observed.as_ref(), self.active_lease.clock.now());
        if step == LeaseStep::Wait {
            return Ok(());
        }
        self.active_lease.set(self.candidate.held_until());
        let wanted = self.lease_to_write(lease, step);
        let written = if wanted.metadata.resource_version.is_some() {
            timeout(limit, self.api.replace(&self.name, &PostParams::default(), &wanted)).await?
        } else {
            timeout(limit, self.api.create(&PostParams::default(), &wanted)).await?
        };
        match written {
            Ok(lease) => {
                self.candidate.written();
                self.written = Some(lease);
            }
            // The next attempt reads who holds the lease. The other write may be a late one of this operator.
            Err(error) if is_conflict(&error) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    fn lease_to_write(&self, lease: Option<Lease>, step: LeaseStep) -> Lease {
        let mut lease = lease.unwrap_or_else(|| Lease {
            metadata: ObjectMeta { name: Some(self.name.clone()), ..ObjectMeta::default() },
            spec: None,
        });
        let now = MicroTime(Timestamp::now());
        let spec = lease.spec.get_or_insert_with(LeaseSpec::default);
        if step == LeaseStep::Acquire {
            spec.acquire_time = Some(now.clone());
            spec.lease_transitions = Some(spec.lease_transitions.unwrap_or(0).saturating_add(1));
        }
        spec.holder_identity = Some(self.identity.clone());
        spec.lease_duration_seconds =
            Some(i32::try_from(self.candidate.lease_duration().as_secs()).unwrap_or(i32::MAX));
        spec.renew_time = Some(now);
        lease
    }
}

//! The running reconcilers of a cluster's broker groups, one for each `BrokerGroup`, and their last observations.

use std::{collections::BTreeMap, sync::Arc};

use kube::ResourceExt;
use mainstay_crds::{BrokerGroup, group::Departure};
use tokio::sync::{Notify, watch};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::Instrument;

use super::{
    apply::AppliedGroups,
    resources::{groups::departure, members::GroupPods},
    status::ObservedGroup,
};
use crate::{
    context::Context,
    group::{
        credentials::ControlCredentials,
        decide::observed::{ObservedMember, Report},
        pods::PodCache,
        reconciler::Observation,
        task,
    },
};

struct GroupTask {
    group: BrokerGroup,
    spec_changed: Arc<Notify>,
    observation: watch::Receiver<Option<Observation>>,
    stop: CancellationToken,
}

pub(super) struct GroupTasks {
    pods: PodCache,
    stop: CancellationToken,
    tracker: TaskTracker,
    /// By the number of the group.
    tasks: BTreeMap<u32, GroupTask>,
}

impl GroupTasks {
    pub(super) fn new(pods: PodCache, stop: CancellationToken) -> Self {
        Self { pods, stop, tracker: TaskTracker::new(), tasks: BTreeMap::new() }
    }

    /// Starts a reconciler for every new group, and stops those of groups that are deleted.
    pub(super) fn sync(
        &mut self,
        mut found: Vec<BrokerGroup>,
        context: &Context,
        credentials: &ControlCredentials,
    ) {
        found.retain(|group| departure(group) != Some(Departure::Deleting));
        self.tasks.retain(|_, task| {
            let exists = found.iter().any(|group| group.uid() == task.group.uid());
            if !exists {
                task.stop.cancel();
            }
            exists
        });
        for group in found {
            let id = group.spec.group.unsigned_abs();
            if let Some(task) = self.tasks.get_mut(&id) {
                if task.group.spec != group.spec {
                    task.spec_changed.notify_one();
                }
                task.group = group;
                continue;
            }
            let (sender, observation) = watch::channel(None);
            let (context, pods, credentials) = (context.clone(), self.pods.clone(), credentials.clone());
            let (spec_changed, stop) = (Arc::new(Notify::new()), self.stop.child_token());
            let changed = Arc::clone(&spec_changed);
            let run = task::run(context, group.clone(), pods, credentials, changed, sender, stop.clone());
            self.tracker.spawn(run.in_current_span());
            self.tasks.insert(id, GroupTask { group, spec_changed, observation, stop });
        }
    }

    /// Waits until all reconcilers have ended.
    pub(super) async fn join(&self) {
        self.tracker.close();
        self.tracker.wait().await;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Every pod of the group that may have a member, with its report. The error says whose is missing.
    pub(super) fn reports(&self, group: u32) -> Result<Vec<(String, Report)>, String> {
        let observation = self.tasks.get(&group).and_then(|task| task.observation.borrow().clone());
        let observation = observation.ok_or_else(|| format!("group {group} has not been observed yet"))?;
        let report = |member: &ObservedMember| match &member.report {
            Some(report) => Ok((member.name.clone(), report.clone())),
            None => Err(format!("{} does not answer", member.name)),
        };
        observation.observed.possible_members().map(report).collect()
    }

    /// Fails unless every broker of these groups answers, with a report that shows a version that is new enough.
    pub(super) fn check_versions(
        &self,
        existing: &[BrokerGroup],
        is_new: fn(&Report) -> bool,
    ) -> Result<(), String> {
        for group in existing {
            let reports = self.reports(group.spec.group.unsigned_abs())?;
            if let Some((pod, _)) = reports.iter().find(|(_, report)| !is_new(report)) {
                return Err(format!("{pod} runs an older version and must be upgraded first"));
            }
        }
        Ok(())
    }

    /// Each pod, with the revision of its certificate files if it answers. `None` until every group was observed.
    pub(super) fn loaded_certificates(&self) -> Option<Vec<(String, Option<String>)>> {
        let mut loaded = Vec::new();
        for task in self.tasks.values() {
            for member in &task.observation.borrow().as_ref()?.observed.members {
                let revision = member
                    .report
                    .as_ref()
                    .map(|report| report.certificate_revision.clone().unwrap_or_default());
                loaded.push((member.name.clone(), revision));
            }
        }
        Some(loaded)
    }

    /// Whether members were added or removed since this application.
    pub(super) fn members_differ_from(&self, applied: &AppliedGroups) -> bool {
        self.tasks.iter().any(|(id, task)| {
            applied.get(id).zip(task.observation.borrow().as_ref()).is_some_and(|(applied, observation)| {
                applied.members
                    != GroupPods::new(task.group.spec.replicas, Some(&observation.observed.recorded))
            })
        })
    }

    /// The groups for the cluster's status. `applied` is the last successful application.
    pub(super) fn observed(&self, applied: Option<&AppliedGroups>) -> Vec<ObservedGroup> {
        let observed = |(id, task): (&u32, &GroupTask)| {
            let observation = task.observation.borrow().clone();
            let written = applied.and_then(|applied| applied.get(id)?.generation);
            let compared = observation.as_ref().and_then(|observation| observation.generation);
            let seen = observation.as_ref().and_then(|observation| observation.status.observed_generation);
            let spec_unseen = seen.is_some() && seen < task.group.metadata.generation;
            let addresses = task.group.spec.addresses.as_ref().and_then(|all| all.groups.get(*id as usize));
            ObservedGroup {
                id: task.group.spec.group,
                name: task.group.name_any(),
                mode: task.group.spec.mode,
                replicas: task.group.spec.replicas,
                external_address: addresses.and_then(|own| own.external_address.clone()),
                is_outdated: written > compared || spec_unseen,
                observation,
            }
        };
        self.tasks.iter().map(observed).collect()
    }
}

//! Runs one seed.

use std::panic::{AssertUnwindSafe, catch_unwind};

use mainstay_planted::{Fault as Bug, current, plant_here};

use crate::cluster::Cluster;
use crate::disturbance::{Disturbance, Pause};
use crate::oracle::{Statistics, Violation};
use crate::plan::{Kind, Plan};
use crate::rng::Rng;
use crate::time::Time;
use crate::trial::{MessageCounts, Trial};

#[derive(Debug, Clone, Copy, Default)]
pub struct RunOptions {
    /// Only groups with this replication. `None`: the seed decides.
    pub kind: Option<Kind>,
    /// Plants this bug.
    pub bug: Option<Bug>,
    /// Print every event.
    pub verbose: bool,
}

#[derive(Debug)]
pub struct RunResult {
    pub seed: u64,
    /// A description of the plan.
    pub plan: String,
    /// A fingerprint of all events in order.
    pub trace: u64,
    pub events: u64,
    /// The simulated time in microseconds.
    pub simulated: Time,
    /// Microseconds from the last fault until every topic accepted messages again.
    pub writable_after: Time,
    /// The effects of the disturbance, in a result of [`run_disturbance`].
    pub pause: Pause,
    pub statistics: Statistics,
    /// The first failed check.
    pub violation: Option<Violation>,
}

#[derive(Debug)]
pub struct TrialResult {
    pub run: RunResult,
    pub message_counts: MessageCounts,
}

/// Runs one seed.
#[must_use]
pub fn run(seed: u64, options: RunOptions) -> RunResult {
    let mut rng = Rng::new(seed);
    let plan = Plan::draw(options.kind, options.bug.or_else(current), &mut rng);
    run_plan(seed, plan, rng, options.verbose).run
}

/// Runs one seed of a trial: one fault, and then a count of what happened to the acknowledged messages.
#[must_use]
pub fn run_trial(seed: u64, trial: Trial) -> TrialResult {
    let mut rng = Rng::new(seed);
    let plan = Plan::for_trial(trial, &mut rng);
    run_plan(seed, plan, rng, trial.verbose)
}

/// Runs one seed with a single disturbance. `verbose` prints every event.
#[must_use]
pub fn run_disturbance(seed: u64, kind: Kind, disturbance: Disturbance, verbose: bool) -> RunResult {
    let mut rng = Rng::new(seed);
    let plan = Plan::for_disturbance(kind, disturbance, &mut rng);
    run_plan(seed, plan, rng, verbose).run
}

fn run_plan(seed: u64, plan: Plan, rng: Rng, verbose: bool) -> TrialResult {
    let described = describe(&plan);
    assert!(plant_here(plan.bug), "this build cannot contain planted bugs");
    if verbose {
        eprintln!("seed {seed}: {described}");
    }
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        let mut cluster = Cluster::new(plan, rng, verbose);
        let times = cluster.run();
        (cluster, times)
    }));
    plant_here(None);
    let mut result = RunResult {
        seed,
        plan: described,
        trace: 0,
        events: 0,
        simulated: 0,
        writable_after: 0,
        pause: Pause::default(),
        statistics: Statistics::default(),
        violation: None,
    };
    match outcome {
        Ok((cluster, times)) => {
            let (trace, events) = cluster.trace();
            result = RunResult {
                trace,
                events,
                simulated: cluster.now(),
                writable_after: times.writable_after,
                pause: cluster.pause(),
                statistics: cluster.statistics(),
                violation: cluster.violation(),
                ..result
            };
            TrialResult { run: result, message_counts: cluster.message_counts() }
        }
        Err(panic) => {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            result.violation = Some(Violation { check: "no-panic", what: text.unwrap_or_default() });
            TrialResult { run: result, message_counts: MessageCounts::default() }
        }
    }
}

fn describe(plan: &Plan) -> String {
    let trial = plan.trial.map(|trial| format!("{:?}, ", trial.fault)).unwrap_or_default();
    format!(
        "{trial}{} groups, {:?} of {} (W={}), flush {:?}, segments of {} KiB, disks of {}, snapshots every {} KiB, {:?}, {:?}, topics {:?}, {} attempts, SQL filters {}, changes {}, latest features {}, fdatasync up to {} ms, {} operators, faults {:?}",
        plan.groups,
        plan.kind,
        plan.members(),
        plan.membership.write_quorum(),
        plan.flush,
        plan.segment_bytes / 1024,
        plan.disk_capacity.map_or("any size".to_owned(), |bytes| format!("{} KiB", bytes / 1024)),
        plan.snapshot_every / 1024,
        plan.retention,
        plan.network,
        plan.topics,
        plan.max_attempts,
        plan.sql_filters,
        plan.changes,
        plan.upgraded_at.map_or("never".to_owned(), |since| format!("after {} ms", since / 1000)),
        plan.sync_time / 1000,
        plan.operators,
        plan.faults,
    )
}

//! Runs without a planted bug. All of them must pass.

use std::io::Write;

use mainstay_sim::{Campaign, RunOptions, Statistics, Summary, run};

/// Consecutive seeds per test run.
const SEEDS: u64 = 190;
/// Seeds that failed once, each with the bug that it found.
const FAILED_ONCE: &str = include_str!("../failed_once.txt");

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is '{text}', not a number")))
}

fn first_seed() -> u64 {
    number("MAINSTAY_BASE").unwrap_or(1)
}

/// Writes to stderr directly, because the test harness hides the output of successful tests.
fn print_summary(what: &str, summary: &Summary) {
    let _ = writeln!(std::io::stderr(), "simulation, {what}: {summary}");
}

/// The message begins with the first seed that failed.
fn assert_passed(summary: &Summary) {
    let failed = summary.failures.iter().find_map(|run| Some((run.seed, run.violation.as_ref()?)));
    if let Some((seed, violation)) = failed {
        panic!("MAINSTAY_SEED={seed}: check {}: {}\n{summary}", violation.check, violation.what);
    }
}

#[test]
fn consecutive_seeds_pass() {
    let base = first_seed();
    let count = number("MAINSTAY_SEEDS").unwrap_or(SEEDS);
    let campaign = Campaign { base, count, options: RunOptions::default() };
    let summary = campaign.run(|_| {});
    print_summary(&format!("seeds {base} to {}", base.wrapping_add(count - 1)), &summary);
    assert_passed(&summary);
    if count >= SEEDS {
        check_coverage(&summary.statistics, count);
    }
}

/// Asserts that the runs reached all important situations. This many seeds cannot miss them by chance.
fn check_coverage(statistics: &Statistics, count: u64) {
    assert!(statistics.elections > 2 * count && statistics.acknowledged > 50 * count, "{statistics:?}");
    assert!(statistics.truncations > 0 && statistics.quarantined > 0, "{statistics:?}");
    assert!(statistics.fatal > 0 && statistics.operator_orders > 0, "{statistics:?}");
    assert!(statistics.snapshots > 10 * count && statistics.trimmed > count, "{statistics:?}");
    assert!(
        statistics.prefix_truncations > count
            && statistics.snapshot_transfers > 0
            && statistics.interrupted_transfers > 0,
        "{statistics:?}"
    );
    assert!(statistics.unreplicated_leaders > 0 && statistics.lost_logs > 0, "{statistics:?}");
    assert!(
        statistics.lost_volumes > 0 && statistics.replaced_volumes > 0 && statistics.membership_changes > 0,
        "{statistics:?}"
    );
    // About one run in 1,000 needs an administrator. Many more would hide replicas that never catch up.
    assert!(statistics.accepted_data_losses <= 3 + count / 200, "{statistics:?}");
    assert!(statistics.refused_calls > 0 && statistics.lost_flush_windows > 0, "{statistics:?}");
    assert!(statistics.mode_changes > 0 && statistics.scale_downs > 0, "{statistics:?}");
    assert!(statistics.released > 10 * count && statistics.recalled > count, "{statistics:?}");
    assert!(
        statistics.ended_transactions > 5 * count && statistics.transaction_checks > count,
        "{statistics:?}"
    );
    assert!(statistics.dead_letters > count && statistics.deduplicated > 0, "{statistics:?}");
    assert!(statistics.fifo_redeliveries > 0 && statistics.metadata_syncs > 0, "{statistics:?}");
    // One run in 40 depends on expiry, so a short campaign may have none.
    assert!(statistics.recoveries_by_expiry >= count / 1000, "{statistics:?}");
    assert!(statistics.classic_retries > 0, "{statistics:?}");
    assert!(statistics.updates > count && statistics.skipped > 0, "{statistics:?}");
    assert!(
        statistics.limited_disks > 0 && statistics.refused_for_space > 0 && statistics.space_recoveries > 0,
        "{statistics:?}"
    );
}

#[test]
fn seeds_that_once_failed_pass() {
    let lines = FAILED_ONCE.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let seeds = lines.map(|line| line.split_whitespace().next().unwrap().parse().unwrap());
    let summary = Summary::of(seeds.map(|seed| run(seed, RunOptions::default())));
    print_summary("seeds that once failed", &summary);
    assert_passed(&summary);
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let base = first_seed();
    for seed in base..base.saturating_add(20) {
        let (one, two) = (run(seed, RunOptions::default()), run(seed, RunOptions::default()));
        assert_eq!((one.trace, one.events), (two.trace, two.events), "two runs differ: MAINSTAY_BASE={seed}");
        assert_eq!(one.violation.map(|v| v.what), two.violation.map(|v| v.what), "MAINSTAY_BASE={seed}");
    }
}

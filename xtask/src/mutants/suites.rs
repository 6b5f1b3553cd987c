//! Which tests run for a planted bug, and in which order: the tests of the same component first.

use std::fmt;

use mainstay_planted::{Component, Fault};

/// The strength of a suite: the meaning of a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SuiteKind {
    /// The tests explore many runs and check general guarantees: simulations, power cuts at every point, model checks,
    /// real processes.
    Property,
    /// Each test checks one specific case.
    Unit,
}

/// Some tests of one program.
#[derive(Debug, Clone)]
pub(super) struct Suite {
    pub(super) package: &'static str,
    /// A test program, a module of the package's only test program, or the program that runs scenarios.
    part: &'static str,
    pub(super) kind: SuiteKind,
    pub(super) tests: Tests,
    /// For a simulation, the environment variable with its number of seeds.
    pub(super) env: &'static [(&'static str, &'static str)],
    /// Simulations run this seed and no other.
    pub(super) only_seed: Option<u64>,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Tests {
    All,
    /// These tests. All of them must exist.
    Only(&'static [&'static str]),
    One(&'static str),
    /// All tests except those with one of these texts in their names.
    Without(&'static [&'static str]),
    /// A fault scenario on real brokers, and its random seed.
    Scenario(&'static str, u64),
}

const fn property(package: &'static str, part: &'static str, tests: Tests) -> Suite {
    Suite { package, part, kind: SuiteKind::Property, tests, env: &[], only_seed: None }
}

const fn unit(package: &'static str, part: &'static str, tests: Tests) -> Suite {
    Suite { package, part, kind: SuiteKind::Unit, tests, env: &[], only_seed: None }
}

const fn with_env(suite: Suite, env: &'static [(&'static str, &'static str)]) -> Suite {
    Suite { env, ..suite }
}

const STORAGE: &str = "mainstay-storage";
const CONSENSUS: &str = "mainstay-consensus";
const MESSAGING: &str = "mainstay-messaging";
const BROKER: &str = "mainstay-broker";
const OPERATOR: &str = "mainstay-operator";
/// Simulates replicas, operator and clients together. These tests run for every bug that the tests of its component
/// miss.
const WHOLE_GROUPS: &str = "mainstay-sim";
/// Runs real broker processes.
pub(super) const PROCESSES: &str = "mainstay-faults";

/// The number of seeds for the simulation, which begins with seed 1.
const SEEDS: &[(&str, &str)] = &[("MAINSTAY_SEEDS", "100")];

const FLIPPED: &str = "no_flipped_bit_goes_unnoticed";
const FOLDER: &str = "a_folder_survives_a_power_cut_once_it_is_open";
const MODEL: &str = "history::the_state_agrees_with_the_model";
const ORDERS: &str = "properties::orders_are_safe";
const MANY_SEEDS: &str = "seeds::consecutive_seeds_pass";
const POWER: &str = "a_power_cut_keeps_what_was_acknowledged";
const SNAPSHOTS: &[&str] = &[
    "power_cuts_lose_nothing_when_snapshots_serve_retention_only",
    "power_cuts_neither_lose_nor_move_retained_messages",
];

/// All suites.
pub(super) static ALL: &[Suite] = &[
    property(STORAGE, "recovery", Tests::Only(&[FLIPPED])),
    property(
        STORAGE,
        "data_folder",
        Tests::Only(&[FOLDER, "state_is_the_old_or_the_new_value_and_new_once_stored"]),
    ),
    property(STORAGE, "crash_points", Tests::All),
    property(CONSENSUS, "model", Tests::Without(&["planted::"])),
    property(MESSAGING, "messaging", Tests::Only(&[MODEL])),
    property(OPERATOR, "decide", Tests::Only(&[ORDERS])),
    with_env(property(WHOLE_GROUPS, "simulation", Tests::Only(&[MANY_SEEDS])), SEEDS),
    property(BROKER, "disk", Tests::Only(&[POWER])),
    property(BROKER, "snapshots", Tests::Only(SNAPSHOTS)),
    property(PROCESSES, PROCESSES, Tests::Scenario("leader_cut_off", 1)),
    unit(STORAGE, "fail_stop", Tests::All),
    unit(STORAGE, "truncation", Tests::All),
    unit(STORAGE, "recovery", Tests::Without(&[FLIPPED])),
    unit(STORAGE, "retention", Tests::All),
    unit(CONSENSUS, "scenarios", Tests::All),
    unit(MESSAGING, "messaging", Tests::Without(&["history::"])),
    unit(OPERATOR, "decide", Tests::Without(&[ORDERS])),
    unit(BROKER, "operator_orders", Tests::All),
    unit(BROKER, "raft", Tests::All),
    unit(BROKER, "state_memory", Tests::All),
    unit(BROKER, "disk", Tests::Without(&[POWER])),
];

/// The packages whose tests run for this fault.
pub(super) fn packages_for(fault: Fault) -> &'static [&'static str] {
    match fault.component() {
        Component::Storage => &[STORAGE, WHOLE_GROUPS],
        Component::Consensus | Component::Forced => &[CONSENSUS, WHOLE_GROUPS],
        Component::Messaging => &[MESSAGING, WHOLE_GROUPS],
        Component::Replica => &[BROKER, WHOLE_GROUPS, PROCESSES],
        Component::Operator => &[OPERATOR, WHOLE_GROUPS],
    }
}

/// The suites that may notice the fault, in the order in which they run. The first one is a single test that is known
/// to notice it, and begins with the seed that showed the fault last time.
pub(super) fn suites_for(fault: Fault, seed: Option<u64>) -> impl Iterator<Item = Suite> {
    let packages = packages_for(fault);
    let others = ALL.iter().filter(move |suite| packages.contains(&suite.package)).cloned();
    let known = known_detector(fault);
    let with_seed = known.clone().map(|suite| suite.narrowed_to(seed));
    with_seed.filter(|suite| suite.only_seed.is_some()).into_iter().chain(known).chain(others)
}

/// A suite with only the test that is known to notice the fault.
fn known_detector(fault: Fault) -> Option<Suite> {
    let (package, part, test) = hint(fault);
    let mut suites = ALL.iter().filter(|suite| (suite.package, suite.part) == (package, part));
    let suite = suites.find(|suite| suite.contains(test))?;
    let tests = if package == PROCESSES { suite.tests } else { Tests::One(test) };
    Some(Suite { tests, ..suite.clone() })
}

/// The test that noticed the fault last time. If it no longer does, all other tests run.
fn hint(fault: Fault) -> (&'static str, &'static str, &'static str) {
    match fault {
        Fault::SkipFsync | Fault::EarlyCheckpoint | Fault::SkipTruncationCheckpoint => {
            (STORAGE, "crash_points", "a_power_cut_at_any_change_loses_nothing_durable")
        }
        Fault::LeaveLogStartUnstored => {
            (STORAGE, "crash_points", "a_power_cut_at_any_change_of_a_long_log_loses_nothing_durable")
        }
        Fault::RetryFsync | Fault::TrustPageCache => {
            (STORAGE, "crash_points", "an_operation_that_fails_once_never_leads_to_a_false_report")
        }
        Fault::ReportBeforeFsync => {
            (STORAGE, "crash_points", "batches_that_the_writer_thread_reports_durable_survive_a_power_cut")
        }
        Fault::ForgetFolderSync | Fault::RenameUnsynced => (STORAGE, "data_folder", FOLDER),
        Fault::CutDamage | Fault::SkipChecksum => (STORAGE, "recovery", FLIPPED),
        Fault::CountLost => (CONSENSUS, "model", "scopes::raft_3_only_copy_lost"),
        Fault::CatchUpEarly | Fault::VoteAfterLoss | Fault::VoteForStaleLog => {
            (CONSENSUS, "model", "scopes::raft_3_copy_of_a_commit_lost")
        }
        Fault::UnreachableEndsLease | Fault::LongLeaseUnasked => {
            (CONSENSUS, "model", "scopes::raft_3_unreachable_leader")
        }
        Fault::LeaveAsyncEarly => (CONSENSUS, "model", "scopes::three_members_change_from_async"),
        Fault::PromoteDuringChange => (CONSENSUS, "model", "scopes::three_members_change_to_async"),
        Fault::SmallElectionQuorum => (CONSENSUS, "model", "scopes::raft_3_cut"),
        Fault::AcceptStaleEpoch | Fault::ServeAfterRelease | Fault::CommitOldEpoch => {
            (CONSENSUS, "model", "scopes::raft_3_leadership_transfer")
        }
        Fault::IgnoreLeaseAfterRestart | Fault::ServeAfterLease => {
            (CONSENSUS, "model", "scopes::sync_3_clocks")
        }
        Fault::LeaseFromAnswer => (CONSENSUS, "model", "scopes::raft_3_late_responses"),
        Fault::TruncateCommitted => (CONSENSUS, "model", "scopes::raft_3_network"),
        Fault::NewQuorumOnly => (CONSENSUS, "model", "scopes::raft_3_to_1_in_any_order"),
        Fault::LearnerCountsEarly => (CONSENSUS, "model", "scopes::raft_2_to_3"),
        Fault::PromoteWithinLease => (CONSENSUS, "model", "scopes::async_2_long_lease"),
        Fault::DeliverUncommitted => (CONSENSUS, "model", "scopes::larger_groups"),
        Fault::AnswerEarly => (PROCESSES, PROCESSES, "leader_cut_off"),
        Fault::FifoOvertakes
        | Fault::StoreTwice
        | Fault::DropSameId
        | Fault::DeliverEarly
        | Fault::IgnoreRecall
        | Fault::CommitRolledBack
        | Fault::DeadLetterTwice
        | Fault::OneAttemptLess
        | Fault::ResetUncounted
        | Fault::ClearMarkerEarly
        | Fault::DropResetTail
        | Fault::TrimUnconsumed
        | Fault::KeepOverriddenState
        | Fault::MissLostLog
        | Fault::NeverReleaseDue
        | Fault::KeepDeletedTopics
        | Fault::RefuseForEver => (WHOLE_GROUPS, "simulation", MANY_SEEDS),
        Fault::ReleaseByTimestamp => {
            (MESSAGING, "messaging", "scheduled::timestamps_that_are_ahead_release_no_message_early")
        }
        Fault::TrustStaleOffset | Fault::ReuseOffsets => {
            (MESSAGING, "messaging", "stale_offsets::no_offset_from_before_skips_what_came_after")
        }
        Fault::ReplaceUpdated => {
            (MESSAGING, "messaging", "updates::another_broker_group_keeps_messages_and_progress")
        }
        Fault::ForgetMovedGroups => {
            (MESSAGING, "messaging", "updates_model::message_groups_stay_in_order_and_nothing_is_lost")
        }
        Fault::UndoReset => {
            (MESSAGING, "messaging", "offsets::a_reset_holds_until_a_consumer_has_followed_it")
        }
        Fault::SkipFirstMessages => (
            MESSAGING,
            "messaging",
            "offsets::a_new_group_begins_at_its_start_position_also_in_an_empty_queue",
        ),
        Fault::BelieveOneClock => {
            (MESSAGING, "messaging", "clock::one_wrong_clock_never_makes_the_groups_time_wrong")
        }
        Fault::ResendToEveryGroup | Fault::ResendTwice => {
            (MESSAGING, "messaging", "resending::a_dead_letter_is_resent_once_and_only_to_its_group")
        }
        // Real processes show it only if a send is in flight at the right moment.
        Fault::TellUnknownAsRefused => {
            (BROKER, "raft", "requests_in_flight_when_leadership_is_lost_have_an_unknown_outcome")
        }
        Fault::IgnoreSmallerLimit => {
            (BROKER, "state_memory", "the_smallest_limit_of_the_members_counts_even_while_its_member_is_away")
        }
        Fault::TruncateUncovered => (BROKER, "snapshots", SNAPSHOTS[0]),
        Fault::IgnoreLease => {
            (BROKER, "operator_orders", "in_async_mode_a_leader_without_followers_needs_the_operators_lease")
        }
        Fault::LeaveTailUnsaved => (
            BROKER,
            "operator_orders",
            "a_forced_promotion_quarantines_what_the_old_leader_had_not_replicated",
        ),
        Fault::GiveUpLeadersVolume => (OPERATOR, "decide", "lost_nodes::the_volume_of_an_async_leader_stays"),
        Fault::LeaveVoteUnstored => {
            (BROKER, "disk", "a_vote_survives_a_power_cut_although_its_epoch_is_not_in_the_log")
        }
        other => match other.component() {
            Component::Storage => {
                (STORAGE, "crash_points", "a_power_cut_at_any_change_loses_nothing_durable")
            }
            Component::Consensus => (CONSENSUS, "model", "scopes::raft_3_led"),
            Component::Forced => (CONSENSUS, "model", "scopes::async_2_unreplicated"),
            Component::Messaging => (MESSAGING, "messaging", MODEL),
            Component::Replica => (PROCESSES, PROCESSES, "leader_cut_off"),
            Component::Operator => (OPERATOR, "decide", ORDERS),
        },
    }
}

impl Suite {
    /// The name of the test program in cargo.
    pub(super) fn target(&self) -> &'static str {
        match self.package {
            STORAGE => "storage",
            BROKER => "broker",
            _ => self.part,
        }
    }

    /// The module path before the names of its tests.
    pub(super) fn prefix(&self) -> String {
        if self.part == self.target() { String::new() } else { format!("{}::", self.part) }
    }

    /// The seed or the number of seeds, to be printed.
    pub(super) fn seeds(&self) -> Option<String> {
        let env = self.env.iter().map(|(name, value)| format!(" {name}={value}"));
        match self.tests {
            Tests::Scenario(name, seed) => Some(format!("{self}: {name} with seed {seed}")),
            _ if self.env.is_empty() => None,
            _ => Some(format!("{self}:{}", env.collect::<String>())),
        }
    }

    /// The suite with only this seed, if it is one of its usual seeds.
    pub(super) fn narrowed_to(self, seed: Option<u64>) -> Self {
        Self { only_seed: seed.filter(|seed| self.runs_seed(*seed)), ..self }
    }

    /// Whether the suite is a simulation, and `seed` is one of its usual seeds.
    fn runs_seed(&self, seed: u64) -> bool {
        self.env.iter().any(|(_, count)| count.parse().is_ok_and(|count| (1..=count).contains(&seed)))
    }

    /// Whether the suite has a test of this name.
    fn contains(&self, test: &str) -> bool {
        match self.tests {
            Tests::All => true,
            Tests::Only(tests) => tests.contains(&test),
            Tests::One(one) | Tests::Scenario(one, _) => one == test,
            Tests::Without(parts) => !parts.iter().any(|part| test.contains(part)),
        }
    }
}

impl fmt::Display for SuiteKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Property => "property",
            Self::Unit => "unit",
        })
    }
}

impl fmt::Display for Suite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.tests {
            Tests::Scenario(..) => f.write_str("real processes"),
            _ => write!(f, "{}/{}", self.package.trim_start_matches("mainstay-"), self.part),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_test_that_is_known_to_notice_a_bug_runs_first() {
        for fault in Fault::ALL {
            let first = suites_for(*fault, None).next().expect("a suite");
            assert!(matches!(first.tests, Tests::One(_) | Tests::Scenario(..)), "{fault:?}");
            assert!(suites_for(*fault, None).count() > 2, "{fault:?} has no other suites");
        }
    }

    #[test]
    fn a_hint_keeps_the_kind_and_the_variables_of_its_suite() {
        let first = |fault| suites_for(fault, None).next().expect("a suite");
        assert_eq!(first(Fault::CutDamage).kind, SuiteKind::Property);
        assert_eq!(first(Fault::IgnoreLease).kind, SuiteKind::Unit);
        assert_eq!(first(Fault::StoreTwice).env, SEEDS);
    }

    #[test]
    fn a_simulation_begins_with_the_seed_that_showed_the_bug() {
        let seeds =
            |fault| suites_for(fault, Some(7)).map(|suite| suite.only_seed).take(2).collect::<Vec<_>>();
        assert_eq!(seeds(Fault::StoreTwice), [Some(7), None]);
        assert_eq!(seeds(Fault::CutDamage), [None, None], "no simulation");
        let first = suites_for(Fault::StoreTwice, Some(101)).next().expect("a suite");
        assert_eq!(first.only_seed, None, "a machine that remembers nothing would not try this seed");
    }
}

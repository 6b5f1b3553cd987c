//! The searches. Each scope covers some of the faults that its mode must survive.

use mainstay_consensus::Mode;

use crate::explore::{Start, explore};
use crate::scope::{FREE, Kind, Scope};
use crate::starts::{
    acknowledged_by_one, change_known_to_one, committed_by_two, fresh, half_changed, late_responses, led,
    looks_dead, looks_dead_with_long_lease, unreplicated,
};

const SYNC: Mode = Mode::Sync { min_in_sync: 2 };
/// The number of states that one search explores in a test run.
const STATES: usize = 40_000;
/// Clock rates at the limits that the lease allows for, in parts per thousand.
const SKEWED: [u64; 3] = [950, 1050, 1050];

fn holds(scope: Scope, start: Start) {
    let found = explore(scope, start);
    if let Some((violation, story)) = &found.violation {
        panic!("{}: {}\n{story}", violation.check, violation.what);
    }
}

/// Messages and disk operations happen in any order, but time passes only a few times.
fn fine(name: &'static str, mode: Mode, members: u64, limits: &[(Kind, u8)]) -> Scope {
    Scope::new(name, mode, members)
        .allow(&[(Kind::Advance, 3), (Kind::Tick, 3)])
        .allow(limits)
        .epochs(2)
        .until(u32::MAX, STATES)
}

/// Messages and disks are prompt except for faults, and time passes without a limit.
fn coarse(name: &'static str, mode: Mode, members: u64, limits: &[(Kind, u8)]) -> Scope {
    Scope::new(name, mode, members)
        .prompt()
        .allow(&[(Kind::Advance, FREE), (Kind::Tick, FREE)])
        .allow(limits)
        .epochs(4)
        .until(u32::MAX, STATES)
}

#[test]
fn raft_2_fresh() {
    holds(fine("raft_2_fresh", Mode::Raft, 2, &[(Kind::Crash, 1), (Kind::Propose, 1)]), fresh);
}

#[test]
fn raft_3_led() {
    holds(fine("raft_3_led", Mode::Raft, 3, &[(Kind::Crash, 1), (Kind::Propose, 1)]), led);
}

#[test]
fn raft_3_network() {
    let limits = [(Kind::Lose, 2), (Kind::Duplicate, 1), (Kind::Reorder, 1), (Kind::Propose, 1)];
    holds(fine("raft_3_network", Mode::Raft, 3, &limits), led);
}

#[test]
fn raft_3_cut() {
    let limits = [(Kind::Crash, 1), (Kind::Propose, 1), (Kind::Cut, 2)];
    holds(coarse("raft_3_cut", Mode::Raft, 3, &limits), fresh);
}

/// The slowest clock is that of a leader which runs, and which the others take for dead.
fn replaces_unreachable_leader(name: &'static str, mode: Mode, limits: &[(Kind, u8)], start: Start) {
    let found = explore(coarse(name, mode, 3, limits).short_leases().clocks(&SKEWED), start);
    if let Some((violation, story)) = &found.violation {
        panic!("{}: {}\n{story}", violation.check, violation.what);
    }
    assert!(found.elections > 0, "the search has ended before an election");
}

#[test]
fn raft_3_unreachable_leader() {
    let limits = [(Kind::Refuse, 1), (Kind::Hold, 1)];
    replaces_unreachable_leader("raft_3_unreachable_leader", Mode::Raft, &limits, looks_dead);
    replaces_unreachable_leader("raft_3_long_lease", Mode::Raft, &[], looks_dead_with_long_lease);
}

#[test]
fn sync_3_unreachable_leader() {
    let limits = [(Kind::Order, 1), (Kind::Crash, 1)];
    replaces_unreachable_leader("sync_3_unreachable_leader", SYNC, &limits, looks_dead);
}

#[test]
fn refused_connections_do_not_replace_a_leader_that_is_heard() {
    let scope = coarse("raft_3_only_refused", Mode::Raft, 3, &[(Kind::Refuse, FREE)]).short_leases();
    let found = explore(scope.clocks(&SKEWED), led);
    assert!(found.violation.is_none() && found.elections == 0, "{found:?}");
}

#[test]
fn raft_3_late_responses() {
    holds(coarse("raft_3_late_responses", Mode::Raft, 3, &[]), late_responses);
}

#[test]
fn raft_3_leadership_transfer() {
    let limits = [(Kind::Transfer, 1), (Kind::Propose, 2), (Kind::Hold, 1), (Kind::Crash, 1)];
    holds(coarse("raft_3_leadership_transfer", Mode::Raft, 3, &limits), led);
}

#[test]
fn raft_3_power_loss() {
    let limits = [(Kind::PowerLoss, 1), (Kind::Cut, 1), (Kind::Propose, 1)];
    holds(coarse("raft_3_power_loss", Mode::Raft, 3, &limits), led);
}

#[test]
fn raft_3_only_copy_lost() {
    let limits = [(Kind::PowerLoss, 1), (Kind::Cut, 1)];
    holds(coarse("raft_3_only_copy_lost", Mode::Raft, 3, &limits), acknowledged_by_one);
}

#[test]
fn raft_3_copy_of_a_commit_lost() {
    let limits = [(Kind::PowerLoss, 1), (Kind::Crash, 1)];
    holds(coarse("raft_3_copy_of_a_commit_lost", Mode::Raft, 3, &limits), committed_by_two);
}

#[test]
fn sync_3_orders() {
    let limits = [(Kind::Order, 2), (Kind::Repeat, 1), (Kind::Cut, 1), (Kind::Propose, 1)];
    holds(coarse("sync_3_orders", SYNC, 3, &limits), led);
}

#[test]
fn sync_3_clocks() {
    let limits = [(Kind::Order, 1), (Kind::Cut, 1), (Kind::Crash, 1)];
    holds(coarse("sync_3_clocks", SYNC, 3, &limits).clocks(&SKEWED), led);
}

#[test]
fn async_2() {
    let limits = [(Kind::Order, 2), (Kind::GrantLease, 2), (Kind::Cut, 1), (Kind::Propose, 1)];
    holds(coarse("async_2", Mode::Async, 2, &limits), led);
}

/// The lease of the old leader lasts longer than a promoted member waits for responses.
#[test]
fn async_2_long_lease() {
    let limits = [(Kind::Order, 1), (Kind::GrantLease, 1), (Kind::Cut, 1)];
    holds(coarse("async_2_long_lease", Mode::Async, 2, &limits).short_leases(), led);
}

#[test]
fn async_3_orders() {
    let limits = [(Kind::Order, 2), (Kind::Repeat, 1), (Kind::GrantLease, 2), (Kind::Cut, 1)];
    holds(coarse("async_3_orders", Mode::Async, 3, &limits), led);
}

#[test]
fn async_3_clocks() {
    let limits = [(Kind::Order, 1), (Kind::GrantLease, 2), (Kind::Cut, 1)];
    holds(coarse("async_3_clocks", Mode::Async, 3, &limits).clocks(&SKEWED), led);
}

/// A coarse scope with one membership change.
fn changing(name: &'static str, mode: Mode, members: u64, limits: &[(Kind, u8)]) -> Scope {
    coarse(name, mode, members, limits).allow(&[(Kind::Change, 1)])
}

#[test]
fn raft_2_to_3() {
    let limits = [(Kind::Crash, 1), (Kind::Cut, 1), (Kind::Propose, 1)];
    let scope = changing("raft_2_to_3", Mode::Raft, 2, &limits).joined_by(1).change(Mode::Raft, &[1, 2, 3]);
    holds(scope, led);
}

#[test]
fn raft_3_replace_one() {
    let limits = [(Kind::Crash, 1), (Kind::Cut, 1), (Kind::Propose, 1)];
    let scope = changing("raft_3_replace_one", Mode::Raft, 3, &limits).joined_by(1);
    holds(scope.change(Mode::Raft, &[1, 2, 4]).change(Mode::Raft, &[2, 3, 4]), led);
}

#[test]
fn raft_3_to_1_in_any_order() {
    let limits = [(Kind::Crash, 1), (Kind::Lose, 1), (Kind::Propose, 1), (Kind::Change, 1)];
    let scope = fine("raft_3_to_1", Mode::Raft, 3, &limits).change(Mode::Raft, &[1]).change(Mode::Raft, &[2]);
    holds(scope, led);
}

#[test]
fn raft_1_moves_to_2() {
    let limits = [(Kind::Crash, 1), (Kind::Hold, 1), (Kind::Cut, 1)];
    let scope = changing("raft_1_moves_to_2", Mode::Raft, 1, &limits).joined_by(2);
    holds(scope.change(Mode::Raft, &[2, 3]).change(Mode::Raft, &[1, 2, 3]), led);
}

/// At the time of the change, the leader may hold the operator's lease, which does not protect it from elections.
#[test]
fn async_1_to_raft_3() {
    let limits = [(Kind::GrantLease, 1), (Kind::Cut, 1), (Kind::Crash, 1)];
    let scope = changing("async_1_to_raft_3", Mode::Async, 1, &limits).joined_by(2);
    holds(scope.change(Mode::Raft, &[1, 2, 3]), led);
}

#[test]
fn sync_3_write_quorum() {
    let limits = [(Kind::Order, 1), (Kind::Cut, 1), (Kind::Propose, 1), (Kind::Crash, 1)];
    let scope = changing("sync_3_write_quorum", SYNC, 3, &limits);
    let all = Mode::Sync { min_in_sync: 3 };
    holds(scope.change(all, &[1, 2, 3]).change(Mode::Sync { min_in_sync: 1 }, &[1, 2, 3]), led);
}

#[test]
fn sync_2_replace_one() {
    let limits = [(Kind::Order, 1), (Kind::Cut, 1), (Kind::Crash, 1)];
    let scope = changing("sync_2_replace_one", SYNC, 2, &limits).joined_by(1);
    holds(scope.change(SYNC, &[1, 3]).change(SYNC, &[2, 3]), led);
}

#[test]
fn sync_2_of_2() {
    let limits = [(Kind::Order, 2), (Kind::Cut, 1), (Kind::Crash, 1), (Kind::Propose, 1)];
    holds(coarse("sync_2_of_2", SYNC, 2, &limits), led);
}

#[test]
fn raft_2_abandons_a_change() {
    let limits = [(Kind::Abandon, 1), (Kind::Hold, 1), (Kind::Cut, 1)];
    let scope = changing("raft_2_abandons_a_change", Mode::Raft, 2, &limits).joined_by(1);
    holds(scope.change(Mode::Raft, &[1, 3]), led);
}

/// The survivors get the forced membership one by one, while the member that was declared lost still runs.
#[test]
fn sync_3_forced_membership() {
    let limits = [(Kind::Order, 2), (Kind::Cut, 1), (Kind::Crash, 1)];
    for (name, min_in_sync, survivors) in
        [("sync_3_leader_lost", 1, [2, 3]), ("sync_3_follower_lost", 2, [1, 2])]
    {
        let scope = coarse(name, Mode::Sync { min_in_sync: 3 }, 3, &limits);
        holds(scope.force(Mode::Sync { min_in_sync }, &survivors), led);
    }
}

/// Half of the members are no majority, and the quorums of Sync differ in size.
#[test]
fn larger_groups() {
    holds(coarse("raft_4", Mode::Raft, 4, &[(Kind::Cut, 1)]), unreplicated);
    holds(coarse("sync_2_of_5", SYNC, 5, &[(Kind::Order, 1), (Kind::Cut, 1)]), unreplicated);
}

#[test]
fn async_2_unreplicated() {
    let limits = [(Kind::Order, 1), (Kind::GrantLease, 2), (Kind::Crash, 1), (Kind::Propose, 1)];
    holds(coarse("async_2_unreplicated", Mode::Async, 2, &limits), unreplicated);
}

#[test]
fn async_3_unreplicated() {
    let limits = [(Kind::Order, 1), (Kind::GrantLease, 2), (Kind::Crash, 1)];
    holds(coarse("async_3_unreplicated", Mode::Async, 3, &limits), unreplicated);
}

/// A group with several members changes its mode, while the operator gives orders that are not needed.
fn changing_mode(from: Mode, to: Mode, members: u64, start: Start, limits: &[(Kind, u8)]) {
    let name = format!("{from:?} to {to:?} with {members}").leak();
    let limits = [&[(Kind::Order, 2), (Kind::GrantLease, 1)], limits].concat();
    let all: Vec<u64> = (1..=members).collect();
    holds(changing(name, from, members, &limits).change(to, &all), start);
}

#[test]
fn two_members_change_between_async_and_sync() {
    let limits = [(Kind::Cut, 1), (Kind::Crash, 1), (Kind::Propose, 1)];
    changing_mode(SYNC, Mode::Async, 2, led, &limits);
    changing_mode(Mode::Async, SYNC, 2, led, &limits);
}

#[test]
fn three_members_change_between_sync_and_raft() {
    let limits = [(Kind::Cut, 1), (Kind::Crash, 1)];
    changing_mode(SYNC, Mode::Raft, 3, led, &limits);
    changing_mode(Mode::Raft, SYNC, 3, led, &limits);
}

#[test]
fn three_members_change_to_async() {
    changing_mode(Mode::Raft, Mode::Async, 3, led, &[(Kind::Cut, 1), (Kind::Crash, 1)]);
    changing_mode(Mode::Raft, Mode::Async, 3, half_changed, &[(Kind::Crash, 1)]);
    changing_mode(SYNC, Mode::Async, 3, change_known_to_one, &[(Kind::Cut, 1)]);
}

#[test]
fn three_members_change_from_async() {
    changing_mode(Mode::Async, Mode::Raft, 3, led, &[(Kind::Cut, 1), (Kind::Crash, 1)]);
    changing_mode(Mode::Async, Mode::Raft, 3, half_changed, &[(Kind::Crash, 1)]);
    changing_mode(Mode::Async, SYNC, 3, half_changed, &[(Kind::Cut, 1)]);
}

//! Tests the simulation itself: it must catch each planted bug within a limited number of seeds.

use mainstay_sim::{Bug, Kind, RunOptions, run};

/// Runs seeds until one fails, and returns the name of the failed check.
fn failed_check(kind: Kind, bug: Bug, count: u64) -> &'static str {
    for seed in 1..=count {
        let result = run(seed, RunOptions { kind: Some(kind), bug: Some(bug), verbose: false });
        if let Some(violation) = result.violation {
            eprintln!("{bug:?} in {kind:?}: seed {seed}: {}: {}", violation.check, violation.what);
            return violation.check;
        }
    }
    panic!("{bug:?} was not noticed in {count} runs of {kind:?}");
}

#[test]
fn an_acknowledgement_before_the_fdatasync_is_caught() {
    assert_eq!(failed_check(Kind::Raft, Bug::ReportBeforeFsync, 20), "write-quorum");
}

#[test]
fn a_vote_that_is_not_stored_is_caught() {
    assert_eq!(failed_check(Kind::Raft, Bug::LeaveVoteUnstored, 20), "stored-before-sent");
}

#[test]
fn a_directory_that_is_not_synced_is_caught() {
    failed_check(Kind::Raft, Bug::ForgetFolderSync, 50);
}

#[test]
fn serving_after_the_lease_has_expired_is_caught() {
    failed_check(Kind::Async, Bug::IgnoreLease, 200);
}

#[test]
fn two_operator_leases_at_once_are_caught() {
    assert_eq!(failed_check(Kind::Async, Bug::OverlappingLeases, 200), "one-lease-holder");
}

#[test]
fn an_uncommitted_delivery_is_caught() {
    assert_eq!(failed_check(Kind::Raft, Bug::DeliverUncommitted, 20), "committed-for-ever");
}

#[test]
fn an_answer_before_the_commit_is_caught() {
    assert_eq!(failed_check(Kind::Raft, Bug::AnswerEarly, 20), "applies-committed-only");
}

#[test]
fn a_discarded_tail_is_caught() {
    failed_check(Kind::Async, Bug::LeaveTailUnsaved, 100);
}

#[test]
fn an_ignored_failure_of_an_fdatasync_is_caught() {
    failed_check(Kind::Raft, Bug::RetryFsync, 100);
}

#[test]
fn truncating_a_prefix_without_a_snapshot_is_caught() {
    failed_check(Kind::Raft, Bug::TruncateUncovered, 200);
}

#[test]
fn a_log_reset_that_does_not_count_as_a_loss_is_caught() {
    assert_eq!(failed_check(Kind::Raft, Bug::ResetUncounted, 200), "votes-only-without-loss");
}

#[test]
fn a_transfer_marker_deleted_too_early_is_caught() {
    failed_check(Kind::Raft, Bug::ClearMarkerEarly, 200);
}

#[test]
fn a_tail_discarded_by_a_snapshot_transfer_is_caught() {
    failed_check(Kind::Async, Bug::DropResetTail, 200);
}

#[test]
fn deleting_unconsumed_messages_is_caught() {
    assert_eq!(failed_check(Kind::Raft, Bug::TrimUnconsumed, 20), "trims-only-expired");
}

#[test]
fn a_state_with_truncated_entries_is_caught() {
    failed_check(Kind::Async, Bug::KeepOverriddenState, 200);
}

#[test]
fn delayed_messages_that_are_never_released_are_caught() {
    assert_eq!(failed_check(Kind::Raft, Bug::NeverReleaseDue, 5), "delayed-messages-released");
}

#[test]
fn messages_refused_although_there_is_space_again_are_caught() {
    assert_eq!(failed_check(Kind::Raft, Bug::RefuseForEver, 20), "space-comes-back");
}

#[test]
fn a_deleted_topic_that_another_group_keeps_is_caught() {
    assert_eq!(failed_check(Kind::Raft, Bug::KeepDeletedTopics, 20), "metadata-agrees");
}

#[test]
fn a_membership_change_without_the_old_quorum_is_caught() {
    failed_check(Kind::Raft, Bug::NewQuorumOnly, 50);
}

#[test]
fn a_new_member_without_the_log_is_caught() {
    assert_eq!(failed_check(Kind::Raft, Bug::LearnerCountsEarly, 20), "learners-caught-up");
}

#[test]
fn a_lost_log_that_is_not_noticed_is_caught() {
    failed_check(Kind::Raft, Bug::MissLostLog, 200);
}

//! Tests the simulation itself: it must catch each planted bug within a limited number of seeds.

use std::path::Path;

use mainstay_sim::{Bug, Kind, RunOptions, run};

fn assert_caught(kind: Kind, bug: Bug, seeds: u64) {
    find_seed(kind, bug, seeds, |_| true);
}

fn assert_caught_by(check: &str, kind: Kind, bug: Bug, seeds: u64) {
    find_seed(kind, bug, seeds, |failed| failed == check);
}

/// Runs the seeds from 1 to `seeds` until one fails a wanted check. It begins with the seed that did so last time,
/// which saves minutes and never changes the result.
fn find_seed(kind: Kind, bug: Bug, seeds: u64, is_wanted: impl Fn(&str) -> bool) {
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("seed-of-{bug:?}"));
    let last = std::fs::read_to_string(&file).ok().and_then(|text| text.parse().ok());
    for seed in last.filter(|seed| (1..=seeds).contains(seed)).into_iter().chain(1..=seeds) {
        let result = run(seed, RunOptions { kind: Some(kind), bug: Some(bug), verbose: false });
        let Some(violation) = result.violation else { continue };
        eprintln!("{bug:?} in {kind:?}: seed {seed}: {}: {}", violation.check, violation.what);
        if is_wanted(violation.check) {
            // Without the file, the next run only takes longer.
            let _ = std::fs::write(&file, seed.to_string());
            return;
        }
    }
    panic!("the expected check has not noticed {bug:?} in {seeds} runs of {kind:?}");
}

#[test]
fn an_acknowledgement_before_the_fdatasync_is_caught() {
    assert_caught_by("write-quorum", Kind::Raft, Bug::ReportBeforeFsync, 20);
}

#[test]
fn a_vote_that_is_not_stored_is_caught() {
    assert_caught_by("stored-before-sent", Kind::Raft, Bug::LeaveVoteUnstored, 20);
}

#[test]
fn a_directory_that_is_not_synced_is_caught() {
    assert_caught(Kind::Raft, Bug::ForgetFolderSync, 50);
}

#[test]
fn serving_after_the_lease_has_expired_is_caught() {
    assert_caught(Kind::Async, Bug::IgnoreLease, 200);
}

#[test]
fn two_operator_leases_at_once_are_caught() {
    assert_caught_by("one-lease-holder", Kind::Async, Bug::OverlappingLeases, 200);
}

#[test]
fn an_uncommitted_delivery_is_caught() {
    assert_caught_by("committed-for-ever", Kind::Raft, Bug::DeliverUncommitted, 100);
}

#[test]
fn an_answer_before_the_commit_is_caught() {
    assert_caught_by("applies-committed-only", Kind::Raft, Bug::AnswerEarly, 20);
}

#[test]
fn a_discarded_tail_is_caught() {
    assert_caught(Kind::Async, Bug::LeaveTailUnsaved, 100);
}

#[test]
fn an_ignored_failure_of_an_fdatasync_is_caught() {
    assert_caught(Kind::Raft, Bug::RetryFsync, 100);
}

#[test]
fn truncating_a_prefix_without_a_snapshot_is_caught() {
    assert_caught(Kind::Raft, Bug::TruncateUncovered, 200);
}

#[test]
fn a_log_reset_that_does_not_count_as_a_loss_is_caught() {
    assert_caught_by("votes-only-without-loss", Kind::Raft, Bug::ResetUncounted, 200);
}

#[test]
fn a_transfer_marker_deleted_too_early_is_caught() {
    assert_caught(Kind::Raft, Bug::ClearMarkerEarly, 200);
}

#[test]
fn a_tail_discarded_by_a_snapshot_transfer_is_caught() {
    assert_caught(Kind::Async, Bug::DropResetTail, 200);
}

#[test]
fn deleting_unconsumed_messages_is_caught() {
    assert_caught_by("trims-only-expired", Kind::Raft, Bug::TrimUnconsumed, 20);
}

#[test]
fn a_state_with_truncated_entries_is_caught() {
    assert_caught(Kind::Async, Bug::KeepOverriddenState, 200);
}

#[test]
fn delayed_messages_that_are_never_released_are_caught() {
    assert_caught_by("delayed-messages-released", Kind::Raft, Bug::NeverReleaseDue, 5);
}

#[test]
fn a_message_dropped_for_the_id_of_another_is_caught() {
    assert_caught(Kind::Raft, Bug::DropSameId, 20);
}

#[test]
fn early_messages_after_a_corrected_clock_are_caught() {
    assert_caught_by("history", Kind::Single, Bug::ReleaseByTimestamp, 30);
}

#[test]
fn messages_refused_although_there_is_space_again_are_caught() {
    assert_caught_by("space-comes-back", Kind::Raft, Bug::RefuseForEver, 20);
}

#[test]
fn a_deleted_topic_that_another_group_keeps_is_caught() {
    assert_caught_by("metadata-agrees", Kind::Raft, Bug::KeepDeletedTopics, 20);
}

#[test]
fn a_membership_change_without_the_old_quorum_is_caught() {
    assert_caught(Kind::Raft, Bug::NewQuorumOnly, 50);
}

#[test]
fn a_new_member_without_the_log_is_caught() {
    assert_caught_by("learners-caught-up", Kind::Raft, Bug::LearnerCountsEarly, 20);
}

#[test]
fn a_lost_log_that_is_not_noticed_is_caught() {
    assert_caught(Kind::Raft, Bug::MissLostLog, 200);
}

#[test]
fn an_update_that_deletes_messages_in_another_group_is_caught() {
    assert_caught_by("history", Kind::Raft, Bug::ReplaceUpdated, 20);
}

#[test]
fn a_message_that_overtakes_in_a_new_queue_is_caught() {
    assert_caught_by("history", Kind::Raft, Bug::ForgetMovedGroups, 30);
}

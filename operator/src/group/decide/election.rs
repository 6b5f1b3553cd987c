//! Elections in Sync and Async mode: when to order one, and which replica becomes the candidate.
//!
//! The brokers' protocol is responsible for safety. The rules here guarantee that
//! - an order has a higher epoch than every epoch that any broker reports;
//! - it supersedes the newest recorded order and never repeats it;
//! - a healthy leader is not replaced, and a planned leadership transfer is not disturbed;
//! - a leader that refuses the operator's credentials is not replaced while its followers hear it;
//! - in Async mode, no replica is promoted while a granted lease may still be valid, while all other members hear a
//!   leader that only the operator cannot reach, or while a member refuses the operator's credentials.

use std::time::Duration;

use mainstay_crds::group::OrderKind;
use mainstay_planted::{Fault, planted};

use super::{
    action::GroupAction,
    leader::{FOLLOWER_REPORT_TIMEOUT, Leadership, election_delay, is_heard_by_all_others},
    lease,
    memory::{Memory, PendingOrder},
    observed::{Mode, Moment, Observed, ObservedMember, Report, Role, refusal},
    voters::VotingMembers,
};

/// How long an order is valid, counted from the reading of the broker's clock that it carries.
pub const ORDER_VALID: Duration = Duration::from_secs(2);
/// How long a promotion waits for silent members other than the lost leader. One of them may have the longest log.
pub const SILENT_MEMBER_WAIT: Duration = Duration::from_secs(5);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);

/// Whether the newest recorded order may still be valid. The broker counts from a reading of its clock that was taken
/// before `order_seen`, and before any later operator became active, so the order expires on the broker first.
pub fn order_may_be_valid(observed: &Observed, memory: &Memory, now: Moment) -> bool {
    let newest = observed.ordered_epoch();
    newest != 0
        && memory.order_seen.is_none_or(|(epoch, seen)| {
            epoch != newest || now < seen.plus(ORDER_VALID).plus(lease::MAX_CLOCK_DRIFT)
        })
}

/// Why no election is ordered although there is no healthy leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoElection {
    /// The operator is still waiting, for example for the leader to return or for the result of an order.
    NotYet,
    /// Too few replicas answer. Contains the explanation for users.
    Blocked(String),
}

/// Returns the order for an election if one is due. Call it only while there is no healthy leader.
pub fn elect(
    observed: &Observed,
    leadership: Leadership<'_>,
    memory: &mut Memory,
    now: Moment,
) -> Result<GroupAction, NoElection> {
    // The leader that followers hear may be the member that refuses the credentials. Then it is not lost.
    if leadership == Leadership::ReportedByFollowers && refusal(observed.possible_members()).is_some() {
        memory.leaderless_since = Some(now);
        return Err(NoElection::NotYet);
    }
    let since = *memory.leaderless_since.get_or_insert(now);
    let mode = memory.voters.replication.mode;
    if memory.transferring || mode == Mode::Raft {
        return Err(NoElection::NotYet);
    }
    if mode != Mode::Async && memory.granted_lease.is_some() && !lease::all_expired(observed, memory, now) {
        // The leader got this lease before the mode changed, or the others do not know the new mode yet.
        return Err(NoElection::NotYet);
    }
    if mode == Mode::Async && is_heard_by_all_others(observed, &memory.voters) {
        // This leader serves, because all others have given it a lease. A promotion would depose it, and then fail if
        // it has the longest log. The time without a leader begins when one of the others does not hear it any more.
        // But followers also report a leader that was lost a moment ago, and then that time has begun already.
        let last_seen = memory.leader.as_ref().map(|leader| leader.at);
        if last_seen.is_none_or(|at| now.since(at) >= FOLLOWER_REPORT_TIMEOUT) {
            memory.leaderless_since = Some(now);
        }
        return Err(NoElection::NotYet);
    }
    if mode == Mode::Async && matches!(leadership, Leadership::WithoutQuorum(_)) {
        // This leader becomes healthy when the order for a higher epoch expires. Another order would only delay that.
        return Err(NoElection::NotYet);
    }
    if let Some(why) = no_better_candidate(observed, leadership, &memory.voters) {
        let waiting = now.since(since) < election_delay(observed, memory, leadership);
        return Err(if waiting { NoElection::NotYet } else { NoElection::Blocked(why) });
    }
    renew_unsent_order(observed, leadership, memory, now);
    if let Some(pending) = &memory.pending_order {
        if !pending.refused && now.since(pending.sent) < ORDER_VALID {
            return Err(NoElection::NotYet);
        }
        memory.failures = memory.failures.saturating_add(1);
        memory.failed_candidate = Some(pending.member.clone());
        memory.retry_at = now.plus(retry_delay(memory.failures));
        memory.pending_order = None;
    }
    let (kind, candidate) = choose(observed, leadership, memory, now)?;
    if now.since(since) < election_delay(observed, memory, leadership) || now < memory.retry_at {
        return Err(NoElection::NotYet);
    }
    let next = u64::from(!planted(Fault::ReuseOrderEpoch));
    let epoch = highest_epoch(observed).saturating_add(next);
    let as_of_clock_ms = candidate.report.as_ref().map_or(0, |report| report.clock_ms);
    memory.pending_order = Some(PendingOrder {
        epoch,
        member: candidate.name.clone(),
        kind,
        as_of_clock_ms,
        sent: now,
        recording: false,
        refused: false,
    });
    Ok(GroupAction::Order {
        epoch,
        supersedes: observed.ordered_epoch(),
        member: candidate.name.clone(),
        kind,
        as_of_clock_ms,
        valid: ORDER_VALID,
        reason: reason(observed, leadership),
    })
}

/// Lets an order that is still being recorded count from now, if it would be given again. Otherwise, every order would
/// expire before a slow API server has recorded it.
fn renew_unsent_order(observed: &Observed, leadership: Leadership<'_>, memory: &mut Memory, now: Moment) {
    let Ok((kind, candidate)) = choose(observed, leadership, memory, now) else { return };
    if let (Some(pending), Some(report)) = (&mut memory.pending_order, &candidate.report)
        && pending.recording
        && pending.kind == kind
        && pending.member == candidate.name
    {
        (pending.sent, pending.as_of_clock_ms) = (now, report.clock_ms);
        // A read may have found the order in the status already.
        memory.order_seen = memory.order_seen.filter(|(epoch, _)| *epoch != pending.epoch);
    }
}

/// Explains why an election would not help a Sync group whose leader is the only voter that answers: it would win
/// again, and it commits as soon as a follower returns. `None` if a broker knows a higher epoch, because it would not
/// follow this leader.
fn no_better_candidate(
    observed: &Observed,
    leadership: Leadership<'_>,
    voters: &VotingMembers,
) -> Option<String> {
    let (Leadership::WithoutQuorum(leader), Mode::Sync { .. }) = (leadership, voters.replication.mode) else {
        return None;
    };
    let others = observed.reports().any(|(_, report)| voters.includes(report) && report.node != leader.node);
    (!others && highest_epoch(observed) <= leader.epoch.number)
        .then(|| format!("{} leads, but no other voter answers", leader.member))
}

fn retry_delay(failures: u32) -> Duration {
    Duration::from_millis(250).saturating_mul(1 << failures.min(10)).min(MAX_RETRY_DELAY)
}

fn reason(observed: &Observed, leadership: Leadership<'_>) -> String {
    match (&observed.recorded.leader, leadership) {
        (None, _) => "the group has had no leader yet".to_owned(),
        (Some(leader), Leadership::WithoutQuorum(_)) => format!("leader {leader} has lost its quorum"),
        (Some(leader), _) => format!("leader {leader} is unavailable"),
    }
}

/// The highest epoch that any broker reports or that was ever ordered.
fn highest_epoch(observed: &Observed) -> u64 {
    let reported = observed.reports().map(|(_, report)| {
        report.highest.max(report.voted_epoch).max(report.epoch).max(report.last_epoch).number
    });
    let recorded = observed.recorded.epoch.and_then(|epoch| u64::try_from(epoch).ok()).unwrap_or(0);
    reported.chain([recorded, observed.ordered_epoch()]).max().unwrap_or(0)
}

/// Chooses the candidate and the kind of election.
fn choose<'a>(
    observed: &'a Observed,
    leadership: Leadership<'_>,
    memory: &Memory,
    now: Moment,
) -> Result<(OrderKind, &'a ObservedMember), NoElection> {
    let (mode, needed) = (memory.voters.replication.mode, memory.voters.election_quorum());
    let voters: Vec<(&ObservedMember, &Report)> =
        observed.reports().filter(|(_, report)| memory.voters.includes(report)).collect();
    let answering =
        voters.len() + observed.reports().filter(|(_, report)| memory.voters.is_uninformed(report)).count();
    let kind = match mode {
        // Two campaigns have failed, so the replicas may reach the operator but not each other.
        Mode::Async if memory.failures >= 2 && highest_epoch(observed) != 0 => OrderKind::Promote,
        Mode::Async if answering < needed => OrderKind::Promote,
        _ => OrderKind::Campaign,
    };
    match kind {
        OrderKind::Campaign if answering < needed => {
            return Err(NoElection::Blocked(format!(
                "{answering} of {} voters answer; an election needs {needed}",
                memory.voters.replication.replicas
            )));
        }
        OrderKind::Promote => may_promote(observed, memory, &voters, now)?,
        OrderKind::Campaign => {}
    }
    // In Sync mode, a leader without a quorum would fail again.
    let failed_leader = match (leadership, mode) {
        (Leadership::WithoutQuorum(leader), Mode::Sync { .. }) if voters.len() > needed => Some(leader.node),
        _ => None,
    };
    let all_answer = voters.len() >= memory.voters.replication.replicas;
    voters
        .into_iter()
        .filter(|(_, report)| Some(report.node) != failed_leader)
        .max_by_key(|(member, report)| {
            let failed = memory.failed_candidate.as_deref() == Some(&member.name);
            // Any replica that wins a campaign has every committed entry, so after two failures try another one.
            let give_up = match kind {
                OrderKind::Campaign => failed && memory.failures >= 2,
                // A replica that is catching up needs the votes of all members. Only the brokers can tell whether a
                // silent one is lost, so the others take turns with it.
                OrderKind::Promote => report.catching_up && !all_answer && memory.failures.is_multiple_of(2),
            };
            let leaving = !observed.is_wanted(member) || member.pod.as_ref().is_none_or(|pod| pod.deleting);
            (
                !give_up,
                report.last_epoch,
                report.last_index,
                !leaving,
                !failed,
                std::cmp::Reverse(&member.name),
            )
        })
        .map(|(member, _)| (kind, member))
        .ok_or_else(|| NoElection::Blocked("no voter answers".to_owned()))
}

/// Checks whether a replica may be promoted now. Acknowledged messages that it lacks end up in a quarantine file, so
/// the operator first waits for members that may have a longer log, and for the old leader's lease to expire.
fn may_promote(
    observed: &Observed,
    memory: &Memory,
    voters: &[(&ObservedMember, &Report)],
    now: Moment,
) -> Result<(), NoElection> {
    // A member that refuses the credentials may lead, or have messages that no other member has.
    if let Some(refusal) = refusal(observed.possible_members()) {
        return Err(NoElection::Blocked(refusal));
    }
    // The first leader needs the votes of all replicas, so that no replica can have a longer log.
    if highest_epoch(observed) == 0 {
        return Err(NoElection::Blocked(
            "the group has had no leader yet and waits for all its replicas".to_owned(),
        ));
    }
    // Without a known leader, any member may have the longest log, for example after the cluster was created again with
    // its old volumes. The status lacks a leader that was lost while the API server was down.
    let had_leader = observed.recorded.leader.is_some() || memory.leader.is_some();
    let not_started = |member: &&ObservedMember| {
        member.report.as_ref().is_none_or(|report| report.role == Role::Bootstrapping)
    };
    if let Some(missing) = observed.possible_members().find(not_started).filter(|_| !had_leader) {
        return Err(NoElection::Blocked(format!(
            "no leader is on record, so any member may have the longest log; {} does not answer yet",
            missing.name
        )));
    }
    if voters.is_empty() {
        return Err(NoElection::Blocked("no voter answers".to_owned()));
    }
    if !lease::all_expired(observed, memory, now) && !planted(Fault::PromoteEarly) {
        return Err(NoElection::NotYet);
    }
    let lost_leader = observed.recorded.leader.as_deref();
    let waiting = observed.possible_members().any(|member| {
        Some(member.name.as_str()) != lost_leader
            && member.report.is_none()
            && memory.silent_for(&member.name, now) < SILENT_MEMBER_WAIT
    });
    if waiting { Err(NoElection::NotYet) } else { Ok(()) }
}

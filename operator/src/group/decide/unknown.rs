//! The status of a group whose brokers do not answer the operator. They may serve clients all the same, so the status
//! keeps its last state for some seconds, and then says `Unknown`.

use mainstay_crds::{
    BrokerGroupStatus,
    condition::{WRITABLE, reason},
};

use super::{
    leader::Leadership,
    memory::{Memory, SILENCE_TOLERANCE},
    observed::{Moment, Observed, ObservedMember, refusal},
    status::ConditionUpdate,
    voters::VotingMembers,
};

/// Changes the conditions that miss a leader to unknown, if one may be among the brokers that have not answered.
pub(super) fn doubt_missing_leader(
    observed: &Observed,
    leadership: Leadership<'_>,
    voters: &VotingMembers,
    updates: &mut [ConditionUpdate],
) {
    let silence = hidden_leader(observed, leadership, voters);
    let is_hidden = silence.is_some();
    let refused = refusal(observed.possible_members()).map(|why| (reason::UNAUTHENTICATED, why));
    let Some((cause, why)) = refused.or(silence.map(|why| (reason::UNREACHABLE, why))) else { return };
    for update in updates {
        if update.reason == reason::NO_LEADER || (is_hidden && update.reason == reason::ELECTION_BLOCKED) {
            *update = ConditionUpdate::new(update.type_, false, cause, why.as_str());
        }
    }
}

/// Says why there may be a leader that the operator does not see.
fn hidden_leader(observed: &Observed, leadership: Leadership<'_>, voters: &VotingMembers) -> Option<String> {
    match leadership {
        Leadership::Healthy(_) => None,
        Leadership::ReportedByFollowers => {
            Some("the followers hear a leader, but it does not answer the operator".to_owned())
        }
        Leadership::WithoutQuorum(_) | Leadership::Absent => {
            let silent = observed.possible_members().filter(|member| member.report.is_none() && runs(member));
            let silent: Vec<&str> = silent.map(|member| member.name.as_str()).collect();
            let answering = observed.possible_members().filter(|member| member.report.is_some()).count();
            (silent.len() > answering && silent.len() + answering >= voters.write_quorum()).then(|| {
                format!("the operator gets no answer from {}, although the pods are ready", silent.join(", "))
            })
        }
    }
}

/// Keeps the recorded conditions while a broker's first answer may only be late, as after a start of the operator, and
/// nothing else speaks against them. `completed` has the last reports of the brokers that have answered before.
pub(super) fn await_first_answers(
    completed: &Observed,
    memory: &Memory,
    now: Moment,
    status: &mut BrokerGroupStatus,
) {
    let recorded = &completed.recorded;
    let is_late = |member: &ObservedMember| {
        member.report.is_none() && memory.silent_for(&member.name, now) < SILENCE_TOLERANCE
    };
    let is_unchanged =
        |member: &ObservedMember| runs(member) && member.pod.as_ref().is_some_and(|pod| !pod.outdated);
    if completed.members.iter().any(is_late)
        && completed.members.iter().all(is_unchanged)
        && recorded.observed_generation == completed.generation
        && !status.conditions.iter().any(|one| one.type_ == WRITABLE && one.status == "False")
    {
        status.conditions.clone_from(&recorded.conditions);
        status.writable = recorded.writable;
    }
}

fn runs(member: &ObservedMember) -> bool {
    member.pod.as_ref().is_some_and(|pod| pod.ready && !pod.deleting)
}

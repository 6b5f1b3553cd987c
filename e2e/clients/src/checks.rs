//! Checks the histories of one client and workload after the leader was killed. There must be no violation, and the
//! events that the workload is about must have happened.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use mainstay_checker::{History, Moment, Options, Outcome, Report, Violation, check_with, longest_pause};

use crate::launcher::Figures;
use crate::workloads::{Evidence, Workload};

/// How many redelivered messages, recalled messages or dead letters there must be at least.
const MIN_EVENTS: u64 = 5;

/// The history files of one client and workload.
#[derive(Debug)]
pub(crate) struct Files {
    pub(crate) producer: PathBuf,
    pub(crate) consumer: PathBuf,
    pub(crate) second_member: Option<PathBuf>,
    /// A consumer of another group that reads the dead-letter queue.
    pub(crate) reader: Option<PathBuf>,
    /// A producer whose right to send was revoked before the kill.
    pub(crate) revoked_producer: Option<PathBuf>,
}

impl Files {
    /// The producer comes first, then the consumer, then the reader if there is one.
    fn read(&self) -> Result<Vec<History>> {
        let optional = [&self.reader, &self.second_member, &self.revoked_producer].into_iter().flatten();
        [&self.producer, &self.consumer]
            .into_iter()
            .chain(optional)
            .map(|path| Ok(History::read(path)?))
            .collect()
    }

    /// Whether the members of the consumer group have ended.
    pub(crate) fn has_group_ended(&self) -> bool {
        let mut members = std::iter::once(&self.consumer).chain(&self.second_member);
        members.all(|member| History::read(member).is_ok_and(|history| history.drained.is_some()))
    }

    /// Whether the checker would miss nothing if the consumers ended now.
    pub(crate) fn has_all_arrived(&self) -> bool {
        let Ok(mut histories) = self.read() else { return false };
        let now = Moment::now();
        for history in &mut histories {
            let is_reader = history.client.topic.starts_with("%DLQ%");
            history.drained = Some(Moment(now.0 + u64::from(is_reader)));
        }
        !check_with(&histories, &Options::default()).violations.iter().any(|violation| {
            matches!(
                violation,
                Violation::Lost { .. }
                    | Violation::Gap { .. }
                    | Violation::ReceiptMismatch { .. }
                    | Violation::RetryMissing { .. }
                    | Violation::DeadLetterMissing { .. }
            )
        })
    }
}

/// When the leader was killed, and what else happened to the brokers.
#[derive(Debug)]
pub(crate) struct Timeline {
    /// From this moment until the kill, all clients work and nothing disturbs them.
    pub(crate) settled_at: Moment,
    pub(crate) killed_at: Moment,
    /// All moments at which a leader may have been lost, the kill among them.
    pub(crate) leader_lost: Vec<Moment>,
}

/// The observations, as figures and as text.
#[derive(Debug)]
pub(crate) struct Summary {
    pub(crate) figures: Figures,
    pub(crate) text: String,
    /// The longest times without an acknowledged send: before the kill, and with it.
    pub(crate) undisturbed: Option<Duration>,
    pub(crate) pause: Option<Duration>,
}

/// Checks the histories. `enough` is the number of acknowledged sends before and after the kill.
///
/// # Errors
/// With the first violations, or with the event that is missing.
pub(crate) fn check(workload: &Workload, files: &Files, timeline: &Timeline, enough: u64) -> Result<Summary> {
    let killed_at = timeline.killed_at;
    let mut histories = files.read()?;
    doubt_repeated_sends(&mut histories[0], None);
    if let (Some(_), Some(revoked)) = (&files.revoked_producer, histories.last_mut()) {
        doubt_repeated_sends(revoked, Some(killed_at));
    }
    if let Some(second_member) = &files.second_member {
        for member in [&histories[1], &History::read(second_member)?] {
            let worked = member.deliveries.iter().any(|delivery| delivery.at > killed_at);
            ensure!(worked, "{} received nothing after the kill", member.client.name);
        }
    }
    if files.reader.is_some() {
        let [group, reader] = [1, 2].map(|number: usize| histories[number].drained);
        ensure!(group < reader, "the reader of the dead-letter queue must end after the consumer group");
    }
    ensure!(histories[1].drained.is_some(), "the consumer ended before all messages had arrived");
    let options = Options { leader_lost: timeline.leader_lost.clone(), ..Options::default() };
    let report = check_with(&histories, &options);
    let wrong: Vec<String> = report.violations.iter().map(ToString::to_string).collect();
    ensure!(
        wrong.is_empty(),
        "{} violations, the first: {}",
        wrong.len(),
        wrong[..wrong.len().min(3)].join("; ")
    );
    ensure!(report.acknowledged >= 2 * enough, "only {} sends were acknowledged", report.acknowledged);
    let mut text = check_evidence(workload, &histories, &report, enough)?;
    if let Some(revoked_producer) = &files.revoked_producer {
        text.push_str(&check_refusals(revoked_producer, killed_at)?);
    }
    let undisturbed = pause_between(&histories[0], timeline.settled_at, killed_at);
    let pause = pause_between(&histories[0], timeline.settled_at, Moment(u64::MAX));
    if let Some(pause) = pause {
        text.push_str(&format!(", longest pause {:.1} s", pause.as_secs_f64()));
    }
    if let Some(late) = report.groups.values().filter_map(|group| group.lateness.last()).max() {
        text.push_str(&format!(", delayed messages at most {} ms late", late.as_millis()));
    }
    let figures = pause.map(|pause| Figures::of("pause_ms", pause)).unwrap_or_default();
    Ok(Summary { figures, text, undisturbed, pause })
}

fn pause_between(producer: &History, from: Moment, until: Moment) -> Option<Duration> {
    let mut producer = producer.clone();
    producer.sends.retain(|send| send.call.completed.is_some_and(|end| (from..until).contains(&end)));
    longest_pause(&[producer]).map(|pause| pause.length())
}

/// Checks that the events of the workload have happened. Otherwise the run would prove nothing.
fn check_evidence(
    workload: &Workload,
    histories: &[History],
    report: &Report,
    enough: u64,
) -> Result<String> {
    let own = report.groups.iter().find(|(name, _)| !name.starts_with("%DLQ%"));
    let group = own.map(|(_, group)| group.clone()).unwrap_or_default();
    let mut text = format!(
        "{} sent, {} acknowledged, {} received, {} redelivered",
        report.sent, report.acknowledged, group.received, group.redeliveries
    );
    match workload.evidence {
        Evidence::Nothing | Evidence::TransactionChecks | Evidence::Refusals => {}
        Evidence::Redeliveries => {
            ensure!(group.redeliveries > MIN_EVENTS, "only {} messages were redelivered", group.redeliveries);
        }
        Evidence::Filtering => {
            let filtered_out = report.acknowledged.saturating_sub(group.received - group.received_unknown);
            ensure!(group.received > enough / 2, "only {} messages matched the filter", group.received);
            ensure!(filtered_out > enough / 2, "only {filtered_out} messages were filtered out");
        }
        Evidence::Recalls => {
            let recalls = histories.iter().flat_map(|history| &history.recalls);
            let recalled = recalls.filter(|recall| recall.outcome.ok().is_some()).count();
            ensure!(recalled as u64 > MIN_EVENTS, "only {recalled} messages were recalled");
            text.push_str(&format!(", {recalled} recalled"));
        }
        Evidence::DeadLetters => {
            let dead = report.groups.iter().find(|(name, _)| name.starts_with("%DLQ%"));
            let dead = dead.map(|(_, dead)| dead.received).unwrap_or_default();
            ensure!(dead > MIN_EVENTS, "only {dead} dead letters were received");
            text.push_str(&format!(", {dead} dead letters"));
        }
    }
    Ok(text)
}

/// A library reports only the rejection of its last attempt, and an earlier attempt may have been stored and timed out.
/// Any producer can be rejected, because a broker that lags or has just started may not know its user yet. So the
/// rejection of a repeated send is only certain from `revoked_at` on, when no broker may accept any attempt.
fn doubt_repeated_sends(producer: &mut History, revoked_at: Option<Moment>) {
    for send in &mut producer.sends {
        let had_no_right = revoked_at.is_some_and(|revoked_at| send.call.invoked >= revoked_at);
        let is_certain = had_no_right || send.tries.is_some_and(|tries| tries <= 1);
        if let (Outcome::Failed(error), false) = (&send.outcome, is_certain) {
            send.outcome = Outcome::Unknown(error.clone());
        }
    }
}

/// Checks that no send was acknowledged after the right was revoked. The history checker checks that no such message
/// was received.
fn check_refusals(revoked_producer: &Path, killed_at: Moment) -> Result<String> {
    let history = History::read(revoked_producer)?;
    let later: Vec<_> = history.sends.iter().filter(|send| send.call.invoked >= killed_at).collect();
    let accepted = later.iter().filter(|send| send.outcome.ok().is_some()).count();
    ensure!(accepted == 0, "{accepted} sends were acknowledged although the right to send had been revoked");
    let rejected = later.iter().filter(|send| matches!(send.outcome, Outcome::Failed(_))).count();
    ensure!(rejected > 0, "no send was rejected after the kill");
    Ok(format!(", {rejected} rejected after the kill"))
}

#[cfg(test)]
mod tests {
    use mainstay_checker::{Client, Interval, Kind, Role, Send};

    use super::*;

    /// Whether the rejection of a send that began at `Moment(10)` stays certain.
    fn is_certain(tries: Option<u32>, revoked_at: Option<Moment>) -> bool {
        let mut producer = History::new(Client {
            name: "producer".to_owned(),
            clock: "boot".to_owned(),
            topic: "orders".to_owned(),
            role: Role::Producer,
        });
        producer.sends.push(Send {
            id: "producer-0".to_owned(),
            checksum: String::new(),
            tag: None,
            kind: Kind::Normal,
            call: Interval { invoked: Moment(10), completed: Some(Moment(20)) },
            outcome: Outcome::Failed("UNAUTHORIZED".to_owned()),
            tries,
        });
        doubt_repeated_sends(&mut producer, revoked_at);
        matches!(producer.sends[0].outcome, Outcome::Failed(_))
    }

    #[test]
    fn a_rejection_is_certain_without_an_earlier_attempt() {
        assert!(is_certain(Some(0), None));
        assert!(is_certain(Some(1), None));
    }

    #[test]
    fn a_repeated_send_is_only_certainly_rejected_if_it_began_without_the_right() {
        for tries in [Some(2), None] {
            assert!(!is_certain(tries, None));
            assert!(!is_certain(tries, Some(Moment(11))));
            assert!(is_certain(tries, Some(Moment(10))));
        }
    }
}

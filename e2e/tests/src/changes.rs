//! Makes planned changes to a deployment while clients run, and finds out how each change has affected each client.
//!
//! A change passes if no request fails, and if no client pauses much longer than in an undisturbed period of the same
//! run. The history checker checks the whole run.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mainstay_checker::{History, Interval, Moment, Options, Outcome};

use crate::deployment::Deployment;
use crate::log::log;
use crate::scenarios::{ROLLOUT, ensure_clean, manifest, namespace};
use crate::traffic::{Traffic, TrafficOptions};
use crate::world::{Precision, World};

/// Time limit for one change.
pub(crate) const CHANGE_TIMEOUT: Duration = Duration::from_secs(300);
/// The languages besides Python.
pub(crate) const LANGUAGES: [&str; 5] = ["java", "node", "go", "rust", "classic-java4"];
/// Sends per second of each producer. In an exact run, the first one has the usual load of scenarios.
const RATE: u32 = 20;

/// Which of the running brokers a change must restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Restarts {
    /// Pods may be added or removed, but the others keep running.
    None,
    Some,
    All,
}

/// A deployment with running clients.
pub(crate) struct Changes<'w> {
    pub(crate) deployment: Deployment<'w>,
    traffic: Traffic,
    /// The first one is undisturbed.
    periods: Vec<Period>,
}

struct Period {
    name: String,
    /// Until every producer had another acknowledgement after the change.
    time: Range<Moment>,
    took: Duration,
    /// Clients whose names begin like this are known to be disrupted. Their figures are listed, but not checked.
    excused: Option<&'static str>,
}

impl<'w> Changes<'w> {
    /// Starts brokers and clients, and lets them run undisturbed for some seconds.
    pub(crate) fn start(world: &'w World, scenario: &str, spec: &str) -> Result<Self> {
        Self::start_with(world, scenario, spec, &LANGUAGES)
    }

    /// The same with producers of only these languages besides Python.
    pub(crate) fn start_with(
        world: &'w World,
        scenario: &str,
        spec: &str,
        languages: &[&'static str],
    ) -> Result<Self> {
        let (deployment, _) = Deployment::apply(world, &namespace(scenario), &manifest(spec), ROLLOUT)?;
        let options = TrafficOptions { rate: Some(RATE), in_flight: 1, ..TrafficOptions::default() };
        deployment.create_topic(&options.topic, 4)?;
        let main =
            if world.precision == Precision::Exact { TrafficOptions::default() } else { options.clone() };
        let mut traffic = Traffic::start(&deployment, &main)?;
        traffic.wait_acknowledged(1, ROLLOUT)?;
        if world.precision == Precision::Exact {
            for &language in languages {
                traffic.add_producer(&deployment, &TrafficOptions { language, ..options.clone() })?;
            }
            for language in ["python", "java"] {
                traffic.add_producer_with_one_address(
                    &deployment,
                    &TrafficOptions { language, ..options.clone() },
                )?;
            }
        }
        let (began, so_far) = (Moment::now(), traffic.acknowledged()?);
        traffic.wait_acknowledged(so_far + u64::from(5 * main.rate.unwrap_or(RATE)), ROLLOUT)?;
        let mut changes = Self { deployment, traffic, periods: Vec::new() };
        changes.end_period("undisturbed", began)?;
        Ok(changes)
    }

    /// Changes fields of the spec, which is JSON.
    pub(crate) fn spec(&mut self, name: &str, restarts: Restarts, spec: &str) -> Result<()> {
        self.make(name, restarts, |deployment| deployment.patch_spec(spec))
    }

    /// Makes a change, and waits until the cluster is ready again.
    pub(crate) fn make(
        &mut self,
        name: &str,
        restarts: Restarts,
        change: impl FnOnce(&mut Deployment<'w>) -> Result<()>,
    ) -> Result<()> {
        let (before, began) = (self.deployment.processes()?, Moment::now());
        change(&mut self.deployment).with_context(|| name.to_owned())?;
        self.deployment.wait_ready(CHANGE_TIMEOUT).with_context(|| name.to_owned())?;
        self.end_period(name, began)?;
        let after = self.deployment.processes()?;
        let found = match before.intersection(&after).count() {
            0 => Restarts::All,
            kept if kept == before.len().min(after.len()) => Restarts::None,
            _ => Restarts::Some,
        };
        ensure!(found == restarts, "{name}: restarted brokers: {found:?}, expected: {restarts:?}");
        Ok(())
    }

    fn end_period(&mut self, name: &str, began: Moment) -> Result<()> {
        let done = Moment::now();
        let took = done.since(began);
        log(format_args!("{name}: done in {:.1} s", took.as_secs_f64()));
        self.traffic.wait_all_acknowledged_after(done, Duration::from_secs(60))?;
        let end = Moment::now();
        // Removed pods may stop after their change, so no time is left out between two changes.
        if let [_, .., last] = &mut self.periods[..] {
            last.time.end = began;
        }
        self.periods.push(Period { name: name.to_owned(), time: began..end, took, excused: None });
        Ok(())
    }

    /// Allows the last change to disrupt the clients with this prefix.
    pub(crate) fn excuse(&mut self, client: &'static str) {
        if let Some(last) = self.periods.last_mut() {
            last.excused = Some(client);
        }
    }

    /// Checks the changes, and removes the deployment.
    pub(crate) fn finish(self) -> Result<()> {
        self.check()?.remove()
    }

    /// Stops the clients, prints a line for each change, and checks that no client was disrupted.
    pub(crate) fn check(self) -> Result<Deployment<'w>> {
        let (report, histories) = self.traffic.finish(&Options::default())?;
        ensure_clean(&report, u64::from(5 * RATE))?;
        let precision = self.deployment.world().precision;
        let mut disruptions = Vec::new();
        for period in &self.periods {
            log(period.describe(&histories));
            disruptions.extend(
                histories
                    .iter()
                    .filter_map(|history| period.disruption(history, &self.periods[0], precision)),
            );
        }
        ensure!(
            disruptions.is_empty(),
            "the changes have disrupted clients:\n    {}",
            disruptions.join("\n    ")
        );
        Ok(self.deployment)
    }
}

impl Period {
    /// The time until the change was done, and the longest pause and the failed requests of each client.
    fn describe(&self, histories: &[History]) -> String {
        let mut line = format!("{:<36} {:>5.1} s", self.name, self.took.as_secs_f64());
        for history in histories {
            let (client, failed) = (client_name(history), failures(history, &self.time).len());
            if let Some(pause) = longest_pause(history, &self.time) {
                line += &format!("  {client} {:>4} ms", pause.as_millis());
            }
            if failed > 0 {
                line += &format!("  ({client}: {failed} failed)");
            }
        }
        line
    }

    /// How the change has disrupted this client, if it has.
    fn disruption(&self, history: &History, undisturbed: &Self, precision: Precision) -> Option<String> {
        let client = Some(client_name(history))
            .filter(|client| self.excused.is_none_or(|excused| !client.starts_with(excused)))?;
        let failure =
            failures(history, &self.time).into_iter().find(|error| !is_library_limit(client, error));
        let tolerance = match (precision, failure) {
            (Precision::Exact, Some(error)) => {
                return Some(format!("{}: a request of {client} failed: {error}", self.name));
            }
            (Precision::Exact, None) => Duration::from_millis(500),
            (Precision::Rough, _) => Duration::from_secs(5),
        };
        let (pause, usual) =
            (longest_pause(history, &self.time)?, longest_pause(history, &undisturbed.time)?);
        (pause > usual + tolerance).then(|| format!("{}: {client} paused for {pause:?}", self.name))
    }
}

/// Such failures are listed, but not counted. gRPC repeats a call that begins just when a stopping broker closes the
/// connection, but the Python library switches that off, and the Rust library never repeats anything.
fn is_library_limit(client: &str, error: &str) -> bool {
    (client == "rust"
        && ["transport error", "h2 protocol error", "operation was canceled"]
            .iter()
            .any(|text| error.contains(text)))
        || (client == "consumer" && error.contains("GOAWAY received"))
}

fn client_name(history: &History) -> &str {
    match history.client.name.rsplit_once("-orders-").map_or("", |(_, role)| role) {
        "producer" => "python",
        role => role.trim_end_matches("-producer"),
    }
}

/// The longest time between two successful sends, or acknowledgements of a consumer, that overlaps this time.
fn longest_pause(history: &History, time: &Range<Moment>) -> Option<Duration> {
    let acknowledged = history.sends.iter().filter(|send| send.outcome.ok().is_some());
    let mut moments: Vec<Moment> = acknowledged.filter_map(|send| send.call.completed).collect();
    moments.extend(
        history.acks.iter().filter(|ack| ack.outcome.ok().is_some()).filter_map(|ack| ack.call.completed),
    );
    moments.sort_unstable();
    let pauses = moments.windows(2).filter(|pair| pair[1] > time.start && pair[0] < time.end);
    pauses.map(|pair| pair[1].since(pair[0])).max()
}

/// The errors of all sends, receives and acknowledgements that ended in this time.
fn failures<'a>(history: &'a History, time: &Range<Moment>) -> Vec<&'a str> {
    fn failure<'a, T>(call: &Interval, outcome: &'a Outcome<T>) -> Option<(Moment, &'a str)> {
        let (Outcome::Failed(error) | Outcome::Unknown(error)) = outcome else { return None };
        Some((call.completed?, error))
    }
    let sends = history.sends.iter().filter_map(|send| failure(&send.call, &send.outcome));
    let receives = history.receives.iter().filter_map(|receive| failure(&receive.call, &receive.outcome));
    let acks = history.acks.iter().filter_map(|ack| failure(&ack.call, &ack.outcome));
    sends.chain(receives).chain(acks).filter(|(at, _)| time.contains(at)).map(|(_, error)| error).collect()
}

//! Makes planned changes to a deployment while clients run, and finds out how each change has affected each client.
//!
//! A change passes if the cluster becomes ready, the right brokers restart, and every producer goes on. The history
//! checker checks the whole run. The benchmark also demands that no request fails, and that no client pauses much
//! longer than in an undisturbed period of the same run.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mainstay_checker::{History, Moment, timing};

use crate::deployment::Deployment;
use crate::log::log;
use crate::pauses::{self, UNDISTURBED, client_name};
use crate::traffic::{LANGUAGES, Traffic, TrafficOptions};
use crate::wait::LIMIT;
use crate::world::World;

/// How much longer than in the undisturbed period a client may pause during a change.
const TOLERANCE: Duration = Duration::from_millis(500);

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
    /// Clients whose names begin like this are known to be disrupted. Their figures are recorded without a bound.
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
        let deployment = Deployment::start(world, scenario, spec)?;
        // A measurement adds seven producers. With more messages, the clients alone would keep two CPUs busy.
        let main = TrafficOptions::light();
        deployment.create_topic(&main.topic, 4)?;
        let mut traffic = Traffic::start(&deployment, &main)?;
        traffic.add_measured_producers(&deployment, languages)?;
        if timing::is_measured() {
            for language in ["python", "java"] {
                let options = TrafficOptions { language, ..TrafficOptions::light() };
                traffic.add_producer_with_one_address(&deployment, &options)?;
            }
        }
        let undisturbed =
            Period { name: UNDISTURBED.to_owned(), time: traffic.run_undisturbed()?, excused: None };
        Ok(Self { deployment, traffic, periods: vec![undisturbed] })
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
        self.deployment.wait_ready(LIMIT).with_context(|| name.to_owned())?;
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
        log(format_args!("{name}: done in {:.1} s", done.since(began).as_secs_f64()));
        self.traffic.wait_all_acknowledged_after(done)?;
        let end = Moment::now();
        // Removed pods may stop after their change, so no time is left out between two changes.
        if let [_, .., last] = &mut self.periods[..] {
            last.time.end = began;
        }
        self.periods.push(Period { name: name.to_owned(), time: began..end, excused: None });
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

    /// Stops the clients, checks their histories, and records how each change has affected each client.
    pub(crate) fn check(self) -> Result<Deployment<'w>> {
        let histories = self.traffic.finish_clean(100, &[])?;
        for period in &self.periods {
            period.record(&histories, &self.periods[0]);
        }
        Ok(self.deployment)
    }
}

impl Period {
    /// Records the longest pause and the failed requests of each client.
    fn record(&self, histories: &[History], undisturbed: &Self) {
        let is_bound =
            |history: &History| self.excused.is_none_or(|prefix| !client_name(history).starts_with(prefix));
        pauses::record(&self.name, histories, &self.time, |history| {
            let usual = pauses::longest_pause(history, &undisturbed.time)?;
            (self.name != UNDISTURBED && is_bound(history)).then_some(usual + TOLERANCE)
        });
        for history in histories {
            let (client, errors) = (client_name(history), pauses::failures(history, &self.time));
            if let Some(first) = errors.first() {
                log(format_args!("    {} requests of {client} failed, the first: {first}", errors.len()));
            }
            let count = errors.iter().filter(|error| !is_library_limit(client, error)).count() as u64;
            let subject = format!("{client}, failed requests");
            timing::record_count(&self.name, &subject, count, is_bound(history).then_some(0));
        }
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

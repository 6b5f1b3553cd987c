//! Runs the scenarios with all clients against single brokers. Each scenario has its own topic.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

use anyhow::Result;
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};

use crate::admin::Admin;
use crate::broker::{Broker, address};
use crate::classic::is_classic;
use crate::launcher::{Access, Launcher, Outcome, Verdict};
use crate::report::Report;
use crate::selection::Selection;
use crate::table::Results;

/// How many classic programs run at a time with `--timed`. Each of them runs all its scenarios at once.
const TIMED_CLASSIC_PROGRAMS: usize = 2;

/// The clients of one protocol run in parallel.
pub(crate) async fn all(
    program: &Path,
    folder: &Path,
    launcher: &Launcher,
    selection: &Selection,
    report: &Report,
) -> Result<Results> {
    let without_auth = TestBroker::new(Broker::single(program, folder, "open", false).await?)?;
    let with_auth = TestBroker::new(Broker::single(program, folder, "with-auth", true).await?)?;
    let run = OneBrokerRun { without_auth, with_auth, launcher, selection, report };
    let mut results = Results::default();
    for languages in selection.by_protocol().iter().filter(|languages| !languages.is_empty()) {
        let began = Instant::now();
        let is_limited = selection.timed && is_classic(languages[0]);
        let at_a_time = if is_limited { TIMED_CLASSIC_PROGRAMS } else { languages.len() };
        let clients = stream::iter(languages).map(|language| run.client(language));
        let mut clients = clients.buffer_unordered(at_a_time);
        while let Some((language, verdicts)) = clients.try_next().await? {
            results.add(language, verdicts);
        }
        println!("{} took {:.0} s", languages.join(", "), began.elapsed().as_secs_f64());
    }
    Ok(results)
}

struct OneBrokerRun<'a> {
    without_auth: TestBroker,
    with_auth: TestBroker,
    launcher: &'a Launcher,
    selection: &'a Selection,
    report: &'a Report,
}

impl OneBrokerRun<'_> {
    /// Runs all scenarios with one client.
    async fn client(&self, language: &'static str) -> Result<(&'static str, BTreeMap<String, Verdict>)> {
        let scenarios = self.selection.scenarios(language);
        for scenario in &scenarios {
            let broker = if scenario.needs_credentials { &self.with_auth } else { &self.without_auth };
            broker.admin.prepare(language, scenario).await?;
        }
        let access = Access {
            endpoint: self.with_auth.endpoint(language),
            user: language.to_owned(),
            secret: format!("secret-of-{language}"),
        };
        self.with_auth.admin.user(&access.user, &access.secret, &format!("{language}-access")).await?;
        let note = |scenario: &str, verdict: &Verdict| {
            let figures =
                if let Outcome::Ok(figures) = &verdict.outcome { figures.text() } else { String::new() };
            let details = format!("({:.1} s) {figures}", verdict.seconds);
            self.report.add(&format!("{language}/{scenario}"), &verdict.outcome, details.trim_end());
        };
        // gRPC scenarios run one after the other and mostly wait, so two adapters share them.
        let programs = if is_classic(language) { 1 } else { 2 };
        let endpoint = self.without_auth.endpoint(language);
        let shares = scenarios.chunks(scenarios.len().div_ceil(programs).max(1));
        let running =
            shares.map(|share| self.launcher.run_scenarios(language, &endpoint, &access, share, note));
        Ok((language, try_join_all(running).await?.into_iter().flatten().collect()))
    }
}

/// A broker with a connection for administration.
struct TestBroker {
    broker: Broker,
    admin: Admin,
}

impl TestBroker {
    fn new(broker: Broker) -> Result<Self> {
        let admin = Admin::new(&address(broker.ports.internal))?;
        Ok(Self { broker, admin })
    }

    fn endpoint(&self, language: &str) -> String {
        let ports = self.broker.ports;
        address(if is_classic(language) { ports.classic } else { ports.client })
    }
}

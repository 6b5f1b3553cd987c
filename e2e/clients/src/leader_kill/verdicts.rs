//! Turns the end of a run into a result for each client and workload, and reports them.

use std::collections::BTreeMap;
use std::time::Instant;

use mainstay_checker::timing;

use super::{MIN_SENDS, Run, test_name};
use crate::checks::{Summary, Timeline, check};
use crate::launcher::{Outcome, Verdict};
use crate::report::Report;

impl Run {
    pub(super) fn verdicts(
        self,
        timeline: &Timeline,
        began: Instant,
        report: &Report,
    ) -> BTreeMap<&'static str, BTreeMap<String, Verdict>> {
        let seconds = began.elapsed().as_secs_f64();
        let mut verdicts: BTreeMap<&str, BTreeMap<String, Verdict>> = BTreeMap::new();
        let mut add = |language, workload: &str, outcome: Outcome, details: &str| {
            report.add(&test_name(&format!("{language}/{workload}")), &outcome, details);
            verdicts.entry(language).or_default().insert(workload.to_owned(), Verdict { outcome, seconds });
        };
        for cell in self.cells {
            let client = &self.clients[cell.client];
            let (files, workload) = (cell.files(client), cell.workload);
            match cell.problem.map_or_else(|| check(&workload, &files, timeline, MIN_SENDS), Err) {
                Ok(summary) => {
                    if workload.shows_pauses() {
                        record_pauses(client.language, &summary);
                    }
                    add(client.language, workload.scenario.name, Outcome::Ok(summary.figures), &summary.text);
                }
                Err(error) => add(client.language, workload.scenario.name, Outcome::failed(&error), ""),
            }
        }
        for (language, workload, reason) in self.unsupported {
            add(language, workload.scenario.name, Outcome::Unsupported { reason: reason.to_owned() }, "");
        }
        for client in self.clients {
            if let Err(error) = client.end {
                report.fail(&test_name(client.language), &error);
            }
        }
        verdicts
    }
}

/// The pauses have no bound of their own. `Step::RECOVERY` limits them.
fn record_pauses(language: &str, summary: &Summary) {
    for (event, pause) in [("undisturbed", summary.undisturbed), ("leader killed", summary.pause)] {
        if let Some(pause) = pause {
            timing::record(event, &format!("{language} producer"), pause, None);
        }
    }
}

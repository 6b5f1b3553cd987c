//! Turns the end of a run into a result for each client and workload, and prints them.

use std::collections::BTreeMap;
use std::time::Instant;

use mainstay_checker::Moment;

use super::{MIN_SENDS, Run};
use crate::checks::check;
use crate::launcher::{Outcome, Verdict};
use crate::workloads::Workload;

impl Run {
    pub(super) fn verdicts(
        self,
        killed_at: Moment,
        began: Instant,
    ) -> BTreeMap<&'static str, BTreeMap<String, Verdict>> {
        let seconds = began.elapsed().as_secs_f64();
        let mut verdicts: BTreeMap<&str, BTreeMap<String, Verdict>> = BTreeMap::new();
        for cell in self.cells {
            let client = &self.clients[cell.client];
            let name = format!("test scenario {}/{}", client.language, cell.workload.scenario.name);
            let files = cell.files(client);
            let checked =
                cell.problem.map_or_else(|| check(&cell.workload, &files, killed_at, MIN_SENDS), Err);
            let outcome = match checked {
                Ok(summary) => {
                    println!("{name} with the leader killed ... ok ({seconds:.0} s) {}", summary.text);
                    Outcome::Ok(summary.figures)
                }
                Err(error) => {
                    println!("{name} with the leader killed ... FAILED ({seconds:.0} s)\n    {error:#}");
                    Outcome::Failed { reason: format!("{error:#}") }
                }
            };
            let workload = cell.workload.scenario.name.to_owned();
            verdicts.entry(client.language).or_default().insert(workload, Verdict { outcome, seconds });
        }
        for client in self.clients {
            let own = verdicts.entry(client.language).or_default();
            if let Err(error) = client.end
                && own.values().all(|verdict| matches!(verdict.outcome, Outcome::Ok(_)))
            {
                println!(
                    "test scenario {} with the leader killed ... FAILED\n    {error:#}",
                    client.language
                );
                let outcome = Outcome::Failed { reason: format!("{error:#}") };
                own.values_mut().for_each(|verdict| verdict.outcome = outcome.clone());
            }
        }
        for (language, workload, reason) in self.unsupported {
            let name = workload.scenario.name.to_owned();
            verdicts.entry(language).or_default().insert(name, skipped(language, &workload, reason));
        }
        verdicts
    }
}

/// The result for a workload that the library does not support. Also prints it.
fn skipped(language: &str, workload: &Workload, reason: &str) -> Verdict {
    println!(
        "test scenario {language}/{} with the leader killed ... skipped: {reason}",
        workload.scenario.name
    );
    Verdict { outcome: Outcome::Unsupported { reason: reason.to_owned() }, seconds: 0.0 }
}

//! Prints results in the format of `cargo test`.
//!
//! Many tests share one run of brokers and clients, so they cannot be the separate trials that a test runner wants.

use std::cell::RefCell;
use std::time::Duration;

use crate::launcher::Outcome;

/// The results so far.
#[derive(Debug, Default)]
pub(crate) struct Report(RefCell<Vec<(String, Outcome)>>);

impl Report {
    /// Notes a result and prints its line. `details` follow an `ok`.
    pub(crate) fn add(&self, name: &str, outcome: &Outcome, details: &str) {
        match outcome {
            Outcome::Ok(_) => println!("test {name} ... ok {details}"),
            Outcome::Unsupported { reason } => println!("test {name} ... ignored, {reason}"),
            Outcome::Failed { .. } => println!("test {name} ... FAILED"),
        }
        self.0.borrow_mut().push((name.to_owned(), outcome.clone()));
    }

    pub(crate) fn fail(&self, name: &str, error: &anyhow::Error) {
        self.add(name, &Outcome::failed(error), "");
    }

    pub(crate) fn has_passed(&self) -> bool {
        !self.0.borrow().iter().any(|(_, outcome)| matches!(outcome, Outcome::Failed { .. }))
    }

    /// The failures with their reasons, and the line with the counts.
    pub(crate) fn summary(&self, took: Duration) -> String {
        let (mut passed, mut failed, mut ignored) = (0, 0, 0);
        let (mut reasons, mut names) = (String::new(), String::new());
        for (name, outcome) in self.0.borrow().iter() {
            match outcome {
                Outcome::Ok(_) => passed += 1,
                Outcome::Unsupported { .. } => ignored += 1,
                Outcome::Failed { reason } => {
                    failed += 1;
                    reasons.push_str(&format!("---- {name} ----\n{reason}\n\n"));
                    names.push_str(&format!("    {name}\n"));
                }
            }
        }
        let (failures, result) = match failed {
            0 => (String::new(), "ok"),
            _ => (format!("failures:\n\n{reasons}failures:\n{names}\n"), "FAILED"),
        };
        format!(
            "{failures}test result: {result}. {passed} passed; {failed} failed; {ignored} ignored; 0 measured; \
             0 filtered out; finished in {:.2}s",
            took.as_secs_f64()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::launcher::Figures;

    #[test]
    fn the_summary_has_a_section_for_each_failure_and_the_counts() {
        let report = Report::default();
        report.add("go/normal", &Outcome::Ok(Figures::default()), "");
        report.add("go/one-way", &Outcome::Unsupported { reason: "cannot".to_owned() }, "");
        assert!(report.has_passed());
        assert!(
            report.summary(Duration::ZERO).starts_with("test result: ok. 1 passed; 0 failed; 1 ignored;")
        );
        report.fail("go/fifo", &anyhow::anyhow!("broken"));
        assert!(!report.has_passed());
        let summary = report.summary(Duration::ZERO);
        assert!(summary.starts_with("failures:\n\n---- go/fifo ----\nbroken\n"), "{summary}");
        assert!(summary.contains("\ntest result: FAILED. 1 passed; 1 failed; 1 ignored;"), "{summary}");
    }
}

//! `cargo xtask bench pauses`: judges the bounds on real time that the tests only record.
//!
//! It runs the tests that record timings, one part at a time, and needs a machine that does nothing else.

use std::fmt;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mainstay_checker::timing::{self, Observed, Timing};

use crate::e2e;
use crate::process::THIS_PROGRAM;
use crate::test::Part;

const PARTS: [Part; 4] = [Part::Kubernetes, Part::Faults, Part::Clients, Part::Crates];
/// The event that the others are compared with.
const UNDISTURBED: &str = "undisturbed";

/// Measures the parts with these names, or all if there are none.
pub(super) fn run(names: &[String]) -> Result<()> {
    let known = PARTS.map(Part::name);
    for name in names {
        ensure!(known.contains(name), "there is no part {name}; there are {}", known.join(", "));
    }
    std::fs::create_dir_all(e2e::results())?;
    let (mut tables, mut problems) = (String::new(), Vec::new());
    for part in known.iter().filter(|part| names.is_empty() || names.contains(part)) {
        let path = e2e::results().join(format!("timings-{part}.jsonl"));
        std::fs::write(&path, "").with_context(|| format!("create {}", path.display()))?;
        let mut tests = Command::new(THIS_PROGRAM);
        if !tests.args(["test", part]).env(timing::VARIABLE, &path).status()?.success() {
            problems.push(format!("{part}: a test has failed"));
        }
        let table = Table::of(timing::read(&path)?);
        problems.extend(table.problems().into_iter().map(|problem| format!("{part}: {problem}")));
        tables += &format!("\n{part}\n{table}");
    }
    println!("{tables}");
    ensure!(problems.is_empty(), "\n    {}", problems.join("\n    "));
    println!("all figures are within their bounds");
    Ok(())
}

/// A row for each event and subject, in the order in which they were first recorded.
#[derive(Debug, Default)]
struct Table(Vec<Row>);

#[derive(Debug)]
struct Row {
    event: String,
    subject: String,
    /// Sorted, and never empty.
    samples: Vec<Observed>,
}

impl Table {
    fn of(timings: Vec<Timing>) -> Self {
        let mut rows: Vec<Row> = Vec::new();
        for Timing { event, subject, observed } in timings {
            match rows.iter_mut().find(|row| row.event == event && row.subject == subject) {
                Some(row) => row.samples.push(observed),
                None => rows.push(Row { event, subject, samples: vec![observed] }),
            }
        }
        rows.iter_mut().for_each(|row| row.samples.sort_by_key(|sample| figure(*sample)));
        Self(rows)
    }

    fn problems(&self) -> Vec<String> {
        if self.0.is_empty() {
            return vec!["no timing was recorded".to_owned()];
        }
        let problem = |row: &Row| {
            let sample = row.above_bound()?;
            Some(format!("{}, {}: {} is above {}", row.event, row.subject, value(sample), bound(sample)))
        };
        self.0.iter().filter_map(problem).collect()
    }

    fn undisturbed(&self, subject: &str) -> Option<&Row> {
        self.0.iter().find(|row| row.event == UNDISTURBED && row.subject == subject)
    }
}

impl Row {
    fn median(&self) -> Observed {
        self.samples[self.samples.len() / 2]
    }

    fn maximum(&self) -> Observed {
        self.samples[self.samples.len() - 1]
    }

    /// The largest sample above its bound. The samples of a row can have different bounds.
    fn above_bound(&self) -> Option<Observed> {
        self.samples.iter().copied().rfind(|sample| sample.is_above_bound())
    }
}

impl fmt::Display for Table {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let width = |text: fn(&Row) -> &str| self.0.iter().map(|row| text(row).len()).fold(7, usize::max);
        let (events, subjects) = (width(|row| &row.event), width(|row| &row.subject));
        let mut line = |[event, subject, samples, median, maximum, usual, bound, verdict]: [&str; 8]| {
            let figures = format!("{samples:>7} {median:>9} {maximum:>9} {usual:>11} {bound:>9}{verdict}");
            writeln!(formatter, "{event:<events$}  {subject:<subjects$} {figures}")
        };
        line(["event", "subject", "samples", "median", "maximum", UNDISTURBED, "bound", ""])?;
        for row in &self.0 {
            line([
                &row.event,
                &row.subject,
                &row.samples.len().to_string(),
                &value(row.median()),
                &value(row.maximum()),
                &self
                    .undisturbed(&row.subject)
                    .map_or_else(|| "-".to_owned(), |usual| value(usual.maximum())),
                &bound(row.above_bound().unwrap_or(row.maximum())),
                if row.above_bound().is_some() { "  ABOVE" } else { "" },
            ])?;
        }
        Ok(())
    }
}

fn figure(sample: Observed) -> u128 {
    match sample {
        Observed::Time { took, .. } => took.as_nanos(),
        Observed::Count { count, .. } => count.into(),
    }
}

fn value(sample: Observed) -> String {
    match sample {
        Observed::Time { took, .. } => milliseconds(took),
        Observed::Count { count, .. } => count.to_string(),
    }
}

fn bound(sample: Observed) -> String {
    let bound = match sample {
        Observed::Time { bound, .. } => bound.map(milliseconds),
        Observed::Count { bound, .. } => bound.map(|bound| bound.to_string()),
    };
    bound.unwrap_or_else(|| "-".to_owned())
}

fn milliseconds(time: Duration) -> String {
    format!("{} ms", time.as_millis())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pause(event: &str, took: u64, bound: Option<u64>) -> Timing {
        let (took, bound) = (Duration::from_millis(took), bound.map(Duration::from_millis));
        Timing {
            event: event.to_owned(),
            subject: "java".to_owned(),
            observed: Observed::Time { took, bound },
        }
    }

    #[test]
    fn a_row_shows_median_and_maximum_beside_the_undisturbed_stretch() {
        let kills = [300, 100, 200].map(|took| pause("kill", took, Some(300)));
        let table = Table::of([pause(UNDISTURBED, 50, None)].into_iter().chain(kills).collect());
        let text = table.to_string();
        let last: Vec<_> = text.lines().last().unwrap().split_whitespace().collect();
        assert_eq!(last.join(" "), "kill java 3 200 ms 300 ms 50 ms 300 ms");
        assert_eq!(table.problems(), [""; 0]);
    }

    #[test]
    fn one_sample_above_its_own_bound_is_a_problem_and_so_is_an_empty_table() {
        let table = Table::of(vec![pause("kill", 900, Some(1000)), pause("kill", 600, Some(500))]);
        assert_eq!(table.problems(), ["kill, java: 600 ms is above 500 ms"]);
        assert_eq!(Table::default().problems().len(), 1);
    }
}

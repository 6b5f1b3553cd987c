//! The results as a table of scenarios and clients, with the reasons below.

use std::collections::BTreeMap;

use comfy_table::{ContentArrangement, Table, TableStyle};

use crate::launcher::{Outcome, Verdict};

/// Results by language and scenario.
#[derive(Debug, Default)]
pub(crate) struct Results(BTreeMap<(String, String), Verdict>);

impl Results {
    pub(crate) fn add(&mut self, language: &str, verdicts: BTreeMap<String, Verdict>) {
        for (scenario, verdict) in verdicts {
            self.0.insert((language.to_owned(), scenario), verdict);
        }
    }

    /// The table as text. A dash stands for a scenario that is not meant for the client.
    pub(crate) fn render(&self, languages: &[&str], scenarios: &[&str]) -> String {
        let mut table = Table::new();
        table.load_style(TableStyle::new()).set_content_arrangement(ContentArrangement::Disabled);
        table.set_header(std::iter::once("scenario").chain(languages.iter().copied()));
        let mut reasons = Vec::new();
        for scenario in scenarios {
            let cells = languages.iter().map(|language| {
                let verdict = self.0.get(&((*language).to_owned(), (*scenario).to_owned()));
                verdict.map_or_else(|| "-".to_owned(), |verdict| cell(&verdict.outcome, &mut reasons))
            });
            let row: Vec<String> = std::iter::once((*scenario).to_owned()).chain(cells).collect();
            table.add_row(row);
        }
        let mut text = table.trim_fmt();
        for (number, reason) in reasons.iter().enumerate() {
            text.push_str(&format!("\n[{}] {reason}", number + 1));
        }
        text
    }
}

fn cell(outcome: &Outcome, reasons: &mut Vec<String>) -> String {
    let mut note = |reason: &String| {
        let known = reasons.iter().position(|known| known == reason);
        known.unwrap_or_else(|| {
            reasons.push(reason.clone());
            reasons.len() - 1
        }) + 1
    };
    match outcome {
        Outcome::Ok(figures) => format!("ok {}", figures.text()).trim_end().to_owned(),
        Outcome::Failed { reason } => format!("FAILED [{}]", note(reason)),
        Outcome::Unsupported { reason } => format!("not supported [{}]", note(reason)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(outcome: Outcome) -> Verdict {
        Verdict { outcome, seconds: 1.0 }
    }

    #[test]
    fn a_cell_is_ok_failed_or_not_supported_and_each_reason_is_printed_once() {
        let mut results = Results::default();
        let figures = serde_json::from_str(r#"{"late_ms":7,"asked":3}"#).expect("figures");
        let refused = || verdict(Outcome::Unsupported { reason: "cannot".to_owned() });
        results.add(
            "go",
            BTreeMap::from([
                ("normal".to_owned(), verdict(Outcome::Ok(figures))),
                ("async".to_owned(), verdict(Outcome::Failed { reason: "broken".to_owned() })),
                ("one-way".to_owned(), refused()),
            ]),
        );
        results.add("node", BTreeMap::from([("one-way".to_owned(), refused())]));
        let text = results.render(&["go", "node"], &["normal", "async", "one-way"]);
        assert!(text.contains("ok late 7 ms"), "{text}");
        assert!(text.contains("FAILED [1]"), "{text}");
        assert_eq!(text.matches("not supported [2]").count(), 2, "{text}");
        assert_eq!(text.matches(" -").count(), 2, "{text}");
        assert!(text.ends_with("[1] broken\n[2] cannot"), "{text}");
    }
}

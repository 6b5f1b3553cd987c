//! Which clients, scenarios and workloads the command line asks for.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use crate::classic::{self, is_classic};
use crate::launcher::LANGUAGES;
use crate::scenarios::{ALL, Scenario};
use crate::workloads::{WORKLOADS, Workload};
use crate::{example, mqadmin};

#[derive(Debug)]
pub(crate) struct Selection {
    pub(crate) languages: Vec<&'static str>,
    /// Without names, everything is selected.
    names: Vec<String>,
    /// Whether only what records timings is selected.
    pub(crate) timed: bool,
}

impl Selection {
    pub(crate) fn everything() -> Self {
        Self { languages: LANGUAGES.to_vec(), names: Vec::new(), timed: false }
    }

    pub(crate) fn new(languages: &[String], names: &[String], timed: bool) -> Result<Self> {
        for name in languages {
            ensure!(LANGUAGES.contains(&name.as_str()), "there is no client {name}; there are {LANGUAGES:?}");
        }
        let known = Self::everything().names();
        for name in names {
            ensure!(known.contains(&name.as_str()), "there is no scenario {name}; see --list");
        }
        let languages = LANGUAGES.into_iter().filter(|language| is_wanted(languages, language)).collect();
        Ok(Self { languages, names: names.to_vec(), timed })
    }

    /// The clients that have something to do: first those for gRPC, then the classic ones.
    pub(crate) fn by_protocol(&self) -> [Vec<&'static str>; 2] {
        let has_work = |language: &&str| self.scenarios(language).len() + self.workloads(language).len() > 0;
        let working = self.languages.iter().copied().filter(has_work);
        working.partition(|language| !is_classic(language)).into()
    }

    pub(crate) fn scenarios(&self, language: &str) -> Vec<Scenario> {
        let all = if is_classic(language) { classic::scenarios(language) } else { ALL.to_vec() };
        all.into_iter().filter(|scenario| is_wanted(&self.names, scenario.name)).collect()
    }

    pub(crate) fn workloads(&self, language: &str) -> Vec<Workload> {
        let all: &[Workload] = if is_classic(language) { &classic::WORKLOADS } else { &WORKLOADS };
        all.iter().copied().filter(|workload| is_wanted(&self.names, workload.scenario.name)).collect()
    }

    /// The example goes with the client that it uses.
    pub(crate) fn has_example(&self) -> bool {
        !self.timed && self.languages.contains(&"classic-java5") && is_wanted(&self.names, example::NAME)
    }

    /// As [`Self::has_example`].
    pub(crate) fn has_mqadmin(&self) -> bool {
        !self.timed && self.languages.contains(&"classic-java5") && is_wanted(&self.names, mqadmin::NAME)
    }

    pub(crate) fn scenario_names(&self) -> Vec<&'static str> {
        let all = self.languages.iter().flat_map(|language| self.scenarios(language));
        distinct(all.map(|scenario| scenario.name))
    }

    pub(crate) fn workload_names(&self) -> Vec<&'static str> {
        let all = self.languages.iter().flat_map(|language| self.workloads(language));
        distinct(all.map(|workload| workload.scenario.name))
    }

    pub(crate) fn names(&self) -> Vec<&'static str> {
        let others =
            [self.has_example().then_some(example::NAME), self.has_mqadmin().then_some(mqadmin::NAME)];
        distinct(
            self.scenario_names()
                .into_iter()
                .chain(self.workload_names())
                .chain(others.into_iter().flatten()),
        )
    }
}

fn is_wanted(names: &[String], name: &str) -> bool {
    names.is_empty() || names.iter().any(|wanted| wanted == name)
}

fn distinct(names: impl Iterator<Item = &'static str>) -> Vec<&'static str> {
    let mut seen = BTreeSet::new();
    names.filter(|name| seen.insert(*name)).collect()
}

//! Remembers what the operator has applied, so that it does not send the same objects again and again.
//!
//! A server-side apply costs the API server more than a read, also when it changes nothing. During a rollout, the spec
//! is applied every few seconds. Nothing is remembered for longer than [`MAX_AGE`].

use std::{collections::HashSet, time::Duration};

use kube::{ResourceExt, core::DynamicObject};
use serde_json::Value;
use tokio::time::Instant;

use super::resources::objects::Object;

/// The same apply can have another result later, for example after an admission webhook was removed.
pub const MAX_AGE: Duration = Duration::from_secs(50);

/// The objects of one cluster that are known to be as the operator wants them.
#[derive(Debug)]
pub struct LastApplied {
    outcomes: HashSet<AppliedManifest>,
    since: Instant,
}

/// An applied manifest, and the resource version that its object had afterwards.
type AppliedManifest = (Value, Option<String>);

impl Default for LastApplied {
    fn default() -> Self {
        Self { outcomes: HashSet::new(), since: Instant::now() }
    }
}

impl LastApplied {
    pub(super) fn forget_if_old(&mut self) {
        if self.since.elapsed() >= MAX_AGE {
            *self = Self::default();
        }
    }

    /// Whether nothing is remembered, as happens once in [`MAX_AGE`].
    pub(super) fn is_empty(&self) -> bool {
        self.outcomes.is_empty()
    }

    /// Whether `stored` is the result of applying `wanted`, and nobody has changed it since.
    pub(super) fn is_unchanged(&self, wanted: &Object, stored: &DynamicObject) -> bool {
        self.outcomes.contains(&outcome(wanted, stored))
    }

    pub(super) fn insert(&mut self, wanted: &Object, stored: &DynamicObject) {
        self.outcomes.insert(outcome(wanted, stored));
    }
}

fn outcome(wanted: &Object, stored: &DynamicObject) -> AppliedManifest {
    (wanted.body.clone(), stored.resource_version())
}

//! Remembers what the operator has applied, so that it does not send the same objects again and again.
//!
//! A server-side apply costs the API server much more than a read, also when it changes nothing. During a rollout, the
//! spec is applied every few seconds. Only the objects of the last two applications are kept.

use std::collections::HashSet;

use kube::{ResourceExt, core::DynamicObject};
use serde_json::Value;

use super::resources::objects::Object;

/// The objects of one cluster that are known to be as the operator wants them.
#[derive(Debug, Default)]
pub struct LastApplied {
    previous: HashSet<Outcome>,
    current: HashSet<Outcome>,
}

/// What was applied, and the resource version that the object had afterwards.
type Outcome = (Value, Option<String>);

impl LastApplied {
    /// Begins the next application of the spec.
    pub(super) fn begin(&mut self) {
        self.previous = std::mem::take(&mut self.current);
    }

    /// Whether the last application left `stored` as the result of `wanted`, and nobody has changed it since.
    pub(super) fn is_unchanged(&self, wanted: &Object, stored: &DynamicObject) -> bool {
        self.previous.contains(&outcome(wanted, stored))
    }

    pub(super) fn insert(&mut self, wanted: &Object, stored: &DynamicObject) {
        self.current.insert(outcome(wanted, stored));
    }
}

fn outcome(wanted: &Object, stored: &DynamicObject) -> Outcome {
    (wanted.body.clone(), stored.resource_version())
}

//! The consensus core, the view that it last reported, and its actions that are not executed yet.
//!
//! Invariant: actions come out in the order of the core's steps, unless fencing or a reset of the log drops them.
//! Fencing is final.

use std::collections::VecDeque;
use std::sync::Arc;

use mainstay_consensus::{Action, Core, ElectionRole, Event, LogIntegrity, Moment, StepError, View};
use mainstay_planted::{Fault, planted};

use super::error::ProposeError;

pub(super) struct Consensus {
    core: Core,
    view: View,
    actions: VecDeque<Action>,
    /// Receives the actions of one core step; empty otherwise.
    scratch: Vec<Action>,
    fenced: Option<Arc<str>>,
}

impl Consensus {
    pub(super) fn new(core: Core, now: Moment) -> Self {
        Self { view: core.view(now), core, actions: VecDeque::new(), scratch: Vec::new(), fenced: None }
    }

    pub(super) const fn core(&self) -> &Core {
        &self.core
    }

    /// The core's view as of the last change it reported.
    pub(super) const fn view(&self) -> &View {
        &self.view
    }

    /// Copies the core's current view, and returns the previous one.
    pub(super) fn refresh_view(&mut self, now: Moment) -> View {
        std::mem::replace(&mut self.view, self.core.view(now))
    }

    /// Passes an event to the core and queues the resulting actions.
    pub(super) fn step(&mut self, event: Event, now: Moment) -> Result<(), StepError> {
        let answer = self.core.step(event, now, &mut self.scratch);
        self.actions.extend(self.scratch.drain(..));
        answer
    }

    pub(super) fn next_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    pub(super) fn forget_log(&mut self, integrity: LogIntegrity, now: Moment) {
        self.core = self.core.without_log(integrity, now);
        self.actions.clear();
    }

    pub(super) fn fence(&mut self, reason: Arc<str>) {
        self.fenced.get_or_insert(reason);
        self.actions.clear();
    }

    /// Why this replica is fenced, if it is.
    pub(super) const fn fenced(&self) -> Option<&Arc<str>> {
        self.fenced.as_ref()
    }

    pub(super) fn leads(&self) -> bool {
        self.view.role == ElectionRole::Leader
    }

    /// Whether this replica holds the leader's lease, so that no other leader can serve.
    pub(super) fn holds_lease(&self) -> bool {
        holds_lease(&self.view)
    }

    /// Whether a leader may write according to `view`. With a write quorum of one it needs its lease for that, since
    /// nothing else stops a deposed leader from committing.
    pub(super) fn may_write(&self, view: &View) -> bool {
        let membership = &self.view.membership;
        let needs_lease = membership.write_quorum() == 1 && membership.members().len() > 1;
        !needs_lease || holds_lease(view)
    }

    /// Why the core gets no proposals now, if it does not.
    pub(super) fn refusal(&self) -> Option<ProposeError> {
        match &self.fenced {
            Some(reason) => Some(ProposeError::Fenced(Arc::clone(reason))),
            None if !self.leads() => Some(ProposeError::NotLeader { leader: self.view.leader }),
            None => (!self.may_write(&self.view)).then_some(ProposeError::NotServing),
        }
    }
}

fn holds_lease(view: &View) -> bool {
    view.serving || planted(Fault::IgnoreLease) && view.role == ElectionRole::Leader
}

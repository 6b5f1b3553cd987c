//! Calls between the broker groups of a cluster. Each group asks the metadata group for newer metadata.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use mainstay_messaging::{Metadata, Revision};
use mainstay_record::GroupId;

use crate::time::Time;

/// The broker process that waits for an answer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Caller {
    pub(crate) group: GroupId,
    pub(crate) node: usize,
    pub(crate) incarnation: u64,
}

/// A long poll for metadata newer than `after`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MetadataWatch {
    pub(crate) caller: Caller,
    /// The node of the metadata group, modulo its size.
    pub(crate) node: usize,
    pub(crate) after: Revision,
    pub(crate) until: Time,
}

/// `None` if there is no newer metadata.
pub(crate) type WatchAnswer = Result<Option<Metadata>, String>;

#[derive(Debug)]
pub(crate) enum MetadataCall {
    Watch(MetadataWatch),
    Answer { to: Caller, answer: WatchAnswer },
}

/// The state that the worlds of all groups share.
#[derive(Debug, Clone)]
pub(crate) struct Post {
    /// Calls on their way, with their receivers and arrival times.
    calls: Rc<RefCell<Vec<(GroupId, Time, MetadataCall)>>>,
    /// The number of groups whose run has not ended.
    running: Rc<Cell<u32>>,
}

impl Post {
    pub(crate) fn new(groups: u32) -> Self {
        Self { calls: Rc::default(), running: Rc::new(Cell::new(groups)) }
    }

    pub(crate) fn group_ended(&self) {
        self.running.update(|running| running - 1);
    }

    pub(crate) fn any_group_runs(&self) -> bool {
        self.running.get() > 0
    }

    pub(crate) fn send(&self, to: GroupId, at: Time, call: MetadataCall) {
        self.calls.borrow_mut().push((to, at, call));
    }

    /// The calls for this group, in the order in which they were sent.
    pub(crate) fn take(&self, group: GroupId) -> Vec<(Time, MetadataCall)> {
        let mut calls = self.calls.borrow_mut();
        calls.extract_if(.., |(to, ..)| *to == group).map(|(_, at, call)| (at, call)).collect()
    }
}

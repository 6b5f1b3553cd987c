//! Proposals from arrival to answer: waiting for a batch, then pending in the log until their batch is applied.
//!
//! Invariant: pending batches are in log order and of the current epoch. A proposal that is refused while it
//! waits was never stored; one that is refused while it is pending may have been.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use mainstay_consensus::View;
use mainstay_messaging::{Command, FeatureLevel, Fingerprint, Receive};
use mainstay_record::{BatchBuilder, EntryId};
use tokio::sync::oneshot;

use super::MAX_BATCH_RECORD_BYTES;
use super::error::ProposeError;
use super::input::Proposal;
use super::polls::WaitingPoll;
use super::progress::LogProgress;

/// No further proposal joins a batch that has reached this size. A batch of this size is still in the CPU's cache
/// when the log writes it.
const FULL_BATCH_BYTES: usize = 128 << 10;

/// A batch may have this size even if the disk is nearly full.
const MIN_BATCH_ROOM: usize = 64 << 10;

/// Waits for the outcomes of records.
pub(crate) enum Waiter {
    Proposal(Proposal),
    Poll {
        waiting: Box<WaitingPoll>,
        command: Box<Command>,
        since: Instant,
    },
    /// The replica itself, which ignores the outcomes.
    Internal {
        commands: Vec<Command>,
        since: Instant,
    },
}

/// A waiter and the slot of its first record in the batch.
pub(crate) struct PlacedWaiter {
    pub(crate) slot: u32,
    pub(crate) waiter: Waiter,
}

/// A batch in the log with unanswered waiters.
struct Pending {
    id: EntryId,
    waiters: Vec<PlacedWaiter>,
    /// No waiter times out earlier.
    check_at: Instant,
}

/// How long a proposal may wait for an acknowledgement.
#[derive(Debug, Clone, Copy)]
pub struct AckTimeouts {
    /// Of the leader's disk.
    pub flush: Duration,
    /// Of the other replicas.
    pub replicas: Duration,
}

pub(crate) struct Proposals {
    timeouts: AckTimeouts,
    waiting: VecDeque<Waiter>,
    pending: VecDeque<Pending>,
    /// New requests are refused; `drained` fires when all pending ones are answered.
    draining: bool,
    drained: Option<oneshot::Sender<()>>,
}

impl Waiter {
    pub(crate) fn since(&self) -> Instant {
        match self {
            Self::Proposal(proposal) => proposal.since,
            Self::Poll { since, .. } | Self::Internal { since, .. } => *since,
        }
    }

    /// When this waiter times out if it waits for `limit` at most.
    fn expiry(&self, limit: Duration) -> Instant {
        match self {
            Self::Proposal(proposal) => proposal.deadline.min(proposal.since + limit),
            // A receive in the log may have taken messages, so its outcome matters beyond the poll's deadline.
            Self::Poll { since, .. } | Self::Internal { since, .. } => *since + limit,
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Proposal(proposal) => proposal.bytes,
            Self::Poll { command, .. } => command.encoded_len_hint(),
            Self::Internal { commands, .. } => commands.iter().map(Command::encoded_len_hint).sum(),
        }
    }

    pub(crate) fn commands(&self) -> &[Command] {
        match self {
            Self::Proposal(proposal) => &proposal.commands,
            Self::Poll { command, .. } => std::slice::from_ref(&**command),
            Self::Internal { commands, .. } => commands,
        }
    }

    fn refuse(self, error: ProposeError) {
        // The client may have disconnected.
        match self {
            Self::Proposal(proposal) => drop(proposal.reply.send(Err(error))),
            Self::Poll { waiting, .. } => drop(waiting.poll.reply.send(Err(error.into()))),
            Self::Internal { .. } => {}
        }
    }
}

impl AckTimeouts {
    fn shortest(&self) -> Duration {
        self.flush.min(self.replicas)
    }
}

impl Proposals {
    pub(crate) const fn new(timeouts: AckTimeouts) -> Self {
        Self { timeouts, waiting: VecDeque::new(), pending: VecDeque::new(), draining: false, drained: None }
    }

    pub(crate) fn drain(&mut self, drained: oneshot::Sender<()>) {
        (self.draining, self.drained) = (true, Some(drained));
    }

    pub(crate) fn refusal(&self) -> Option<ProposeError> {
        self.draining.then_some(ProposeError::ShuttingDown)
    }

    pub(crate) fn notify_if_drained(&mut self) {
        if self.is_empty()
            && let Some(drained) = self.drained.take()
        {
            let _ = drained.send(());
        }
    }

    pub(crate) fn add(&mut self, proposal: Proposal) {
        self.waiting.push_back(Waiter::Proposal(proposal));
    }

    /// Adds the receive of a long poll.
    pub(crate) fn add_poll(&mut self, waiting: WaitingPoll, receive: Receive, since: Instant) {
        let command = Box::new(Command::Receive(receive));
        self.waiting.push_back(Waiter::Poll { waiting: Box::new(waiting), command, since });
    }

    pub(crate) fn add_internal(&mut self, commands: Vec<Command>, since: Instant) {
        self.waiting.push_back(Waiter::Internal { commands, since });
    }

    /// Adds a command before all waiting ones.
    pub(crate) fn add_internal_first(&mut self, command: Command, since: Instant) {
        self.waiting.push_front(Waiter::Internal { commands: vec![command], since });
    }

    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The highest feature level that a waiting or pending command raises the state to.
    pub(crate) fn raised_features(&self) -> Option<FeatureLevel> {
        let pending = self.pending.iter().flat_map(|batch| &batch.waiters).map(|placed| &placed.waiter);
        let commands = self.waiting.iter().chain(pending).flat_map(Waiter::commands);
        let level = |command: &Command| match command {
            Command::RaiseFeatures(raise) => Some(raise.to),
            _ => None,
        };
        commands.filter_map(level).max()
    }

    /// The fingerprints of the waiting messages that have one.
    pub(crate) fn fingerprints(&mut self) -> impl Iterator<Item = &mut Option<Fingerprint>> {
        let proposals = self.waiting.iter_mut().filter_map(|waiter| match waiter {
            Waiter::Proposal(proposal) => Some(&mut proposal.commands),
            Waiter::Poll { .. } | Waiter::Internal { .. } => None,
        });
        proposals.flatten().filter_map(|command| match command {
            Command::Publish(publish) if publish.fingerprint.is_some() => Some(&mut publish.fingerprint),
            _ => None,
        })
    }

    /// Whether the next batch would gain nothing by waiting for more proposals.
    pub(crate) fn has_full_batch(&self) -> bool {
        let mut bytes = 0;
        self.waiting.iter().any(|waiter| {
            bytes += waiter.bytes();
            bytes >= FULL_BATCH_BYTES
        })
    }

    /// Whether no proposal waits, neither for a batch nor for an outcome.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.nothing_pending()
    }

    /// Whether no proposal waits for the outcome of a batch in the log.
    pub(crate) fn nothing_pending(&self) -> bool {
        self.pending.iter().all(|pending| pending.waiters.is_empty())
    }

    /// Refuses waiting proposals that would store messages of more than `room` bytes.
    pub(crate) fn refuse_messages(&mut self, room: u64, error: &ProposeError) {
        if room >= MAX_BATCH_RECORD_BYTES as u64 {
            return;
        }
        let is_message = |command: &Command| matches!(command, Command::Publish(_) | Command::Resend(_));
        let is_too_large = |waiter: &Waiter| match waiter {
            Waiter::Proposal(send) => send.bytes as u64 > room && send.commands.iter().any(is_message),
            Waiter::Poll { .. } | Waiter::Internal { .. } => false,
        };
        for waiter in std::mem::take(&mut self.waiting) {
            if is_too_large(&waiter) {
                waiter.refuse(error.clone());
            } else {
                self.waiting.push_back(waiter);
            }
        }
    }

    /// Puts waiting proposals into one batch, which is not much larger than `room` bytes.
    pub(crate) fn next_batch(&mut self, room: u64) -> Option<(BatchBuilder, Vec<PlacedWaiter>)> {
        let limit = usize::try_from(room).unwrap_or(usize::MAX).clamp(MIN_BATCH_ROOM, MAX_BATCH_RECORD_BYTES);
        let mut bytes = 0;
        let count = self.waiting.iter().take_while(|waiter| {
            let full = bytes >= FULL_BATCH_BYTES || (bytes > 0 && bytes + waiter.bytes() > limit);
            bytes += waiter.bytes();
            !full
        });
        let count = count.count();
        if count == 0 {
            return None;
        }
        let mut builder = BatchBuilder::with_capacity(bytes);
        let place = |waiter: Waiter| {
            let slot = builder.records();
            for command in waiter.commands() {
                builder.push_with(|bytes| command.encode(bytes));
            }
            PlacedWaiter { slot, waiter }
        };
        let waiters = self.waiting.drain(..count).map(place).collect();
        Some((builder, waiters))
    }

    /// Records that the batch of these waiters is in the log.
    pub(crate) fn proposed(&mut self, id: EntryId, waiters: Vec<PlacedWaiter>) {
        let early = waiters.iter().map(|placed| placed.waiter.expiry(self.timeouts.shortest()));
        if let Some(check_at) = early.min() {
            self.pending.push_back(Pending { id, waiters, check_at });
        }
    }

    /// Removes and returns the waiters of the batch that is applied now, by slot. Batches are applied in order.
    pub(crate) fn take(&mut self, id: EntryId) -> Option<Vec<PlacedWaiter>> {
        while self.pending.front().is_some_and(|pending| pending.id.index < id.index) {
            self.pending.pop_front();
        }
        let next = self.pending.front()?;
        if next.id == id { self.pending.pop_front().map(|pending| pending.waiters) } else { None }
    }

    /// Refuses proposals that have timed out. Returns the receives among them that never came into a batch.
    pub(crate) fn expire(&mut self, now: Instant, progress: &LogProgress, view: &View) -> Vec<Receive> {
        let timeouts = self.timeouts;
        for pending in self.pending.iter_mut().filter(|pending| pending.check_at <= now) {
            // Timeout and error depend on what the batch is waiting for.
            let (limit, error) = match pending.id.index {
                index if index <= progress.at().committed => (timeouts.replicas, ProposeError::Deadline),
                index if index > progress.at().persisted => (timeouts.flush, ProposeError::FlushTimeout),
                _ if view.quorum_reachable => (timeouts.replicas, ProposeError::ReplicaTimeout),
                _ => (timeouts.replicas, ProposeError::TooFewReplicas),
            };
            pending.check_at = now + timeouts.shortest();
            for placed in std::mem::take(&mut pending.waiters) {
                let expiry = placed.waiter.expiry(limit);
                if expiry <= now {
                    placed.waiter.refuse(error.clone());
                } else {
                    pending.check_at = pending.check_at.min(expiry);
                    pending.waiters.push(placed);
                }
            }
        }
        self.expire_waiting(now, view)
    }

    /// Refuses waiting proposals that have timed out. They were not stored because the disk is behind, too few replicas
    /// are reachable, or leadership is being transferred.
    fn expire_waiting(&mut self, now: Instant, view: &View) -> Vec<Receive> {
        let (limit, error) = match view.transfer_target {
            leader @ Some(_) => (self.timeouts.replicas, ProposeError::NotLeader { leader }),
            None if !view.quorum_reachable => (self.timeouts.replicas, ProposeError::NoQuorum),
            None => (self.timeouts.flush, ProposeError::NotTaken),
        };
        let mut receives = Vec::new();
        for waiter in std::mem::take(&mut self.waiting) {
            if waiter.expiry(limit) > now {
                self.waiting.push_back(waiter);
                continue;
            }
            if let Waiter::Poll { waiting, .. } = &waiter {
                receives.push(waiting.poll.receive.clone());
            }
            waiter.refuse(error.clone());
        }
        receives
    }

    /// Refuses all waiting proposals with the error `waiting`, and all pending ones with `pending`.
    pub(crate) fn refuse_all(&mut self, waiting: &ProposeError, pending: &ProposeError) {
        for waiter in self.waiting.drain(..) {
            waiter.refuse(waiting.clone());
        }
        for placed in self.pending.drain(..).flat_map(|batch| batch.waiters) {
            placed.waiter.refuse(pending.clone());
        }
    }
}

//! A graceful shutdown like that of a real broker: leadership transfer, drain, close.

use mainstay_consensus::{Event, Moment};
use mainstay_replica::{DRAIN_TIMEOUT, Input as ReplicaInput, OrderError, STEP_DOWN_TIMEOUT};
use tokio::sync::oneshot::{self, Receiver, error::TryRecvError};

use super::{Broker, Context, Effect};

#[derive(Debug, Default)]
pub(super) enum Shutdown {
    #[default]
    No,
    /// Waits until the replica has accepted or rejected the leadership transfer.
    SteppingDown(Receiver<Result<(), OrderError>>),
    /// Waits until another node leads, but not longer than `until`.
    TransferringLeadership { until: Moment },
    /// Waits until all requests are answered, but not longer than `until`.
    Draining { until: Moment, drained: Receiver<()> },
    /// The next step of the replica is its last.
    Closing,
}

impl Shutdown {
    pub(super) const fn next(&self) -> Option<Moment> {
        match self {
            Self::TransferringLeadership { until } | Self::Draining { until, .. } => Some(*until),
            Self::No | Self::SteppingDown(_) | Self::Closing => None,
        }
    }
}

impl Broker {
    pub(super) fn begin_stop(&mut self, context: &Context<'_>) {
        if !matches!(self.shutdown, Shutdown::No) {
            return;
        }
        if self
            .view(context.now)
            .is_some_and(|core| self.reader.view.borrow().must_hand_over(&core.membership))
        {
            self.shutdown = Shutdown::SteppingDown(self.order(Event::StepDown { to: None }));
        } else {
            self.drain(context);
        }
    }

    fn drain(&mut self, context: &Context<'_>) {
        let (reply, drained) = oneshot::channel();
        self.send(ReplicaInput::Drain(reply));
        self.shutdown = Shutdown::Draining { until: context.now.plus(DRAIN_TIMEOUT), drained };
    }

    /// `stop` is the result of the replica's last step.
    pub(super) fn advance_stop(&mut self, stop: Option<oneshot::Sender<()>>, context: &mut Context<'_>) {
        match &mut self.shutdown {
            Shutdown::SteppingDown(answer) => match answer.try_recv() {
                Err(TryRecvError::Empty) => {}
                Ok(Ok(())) => {
                    let until = context.now.plus(STEP_DOWN_TIMEOUT);
                    self.shutdown = Shutdown::TransferringLeadership { until };
                }
                Ok(Err(_)) | Err(TryRecvError::Closed) => self.drain(context),
            },
            Shutdown::TransferringLeadership { until } => {
                if self.reader.view.borrow().has_handed_over() || context.now >= *until {
                    self.drain(context);
                }
            }
            Shutdown::Draining { until, drained } => {
                if drained.try_recv() != Err(TryRecvError::Empty) || context.now >= *until {
                    self.send(ReplicaInput::Stop(oneshot::channel().0));
                    self.shutdown = Shutdown::Closing;
                }
            }
            Shutdown::No | Shutdown::Closing => {}
        }
        if stop.is_some()
            && let Some(replica) = self.replica.take()
        {
            replica.close();
            self.answer(context);
            context.effects.push(Effect::Stopped);
        }
        self.collect(context);
    }
}

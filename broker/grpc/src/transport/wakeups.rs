//! Keeps a task from waking itself through the scheduler. Tokio would take that as a reason to wake another thread.
//!
//! Invariant: every wake-up is followed by a poll.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::task::AtomicWaker;

const POLLING: u8 = 1;
const WOKEN: u8 = 2;
/// Polls in a row before other tasks get their turn.
const MAX_POLLS: usize = 4;

#[derive(Default)]
struct Wakeups {
    state: AtomicU8,
    task: AtomicWaker,
}

impl Wake for Wakeups {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.fetch_or(WOKEN, Ordering::AcqRel) & POLLING == 0 {
            self.task.wake();
        }
    }
}

/// Runs `future`. If it is woken during a poll, it is polled again at once.
pub(super) async fn absorb_wakeups<F: Future>(future: F) -> F::Output {
    let wakeups = Arc::<Wakeups>::default();
    let (mut future, waker) = (pin!(future), Waker::from(Arc::clone(&wakeups)));
    poll_fn(|context| {
        wakeups.task.register(context.waker());
        for _ in 0..MAX_POLLS {
            wakeups.state.swap(POLLING, Ordering::AcqRel);
            let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
            let was_woken = wakeups.state.swap(0, Ordering::AcqRel) & WOKEN != 0;
            if polled.is_ready() || !was_woken {
                return polled;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn the_task_is_woken_only_when_the_future_is_not_polled_again_at_once() {
        for (self_wakeups, expected) in [(MAX_POLLS - 1, (MAX_POLLS, 0)), (MAX_POLLS, (MAX_POLLS, WOKEN))] {
            let (task, polls) = (Arc::<Wakeups>::default(), RefCell::new(Vec::new()));
            let mut future = pin!(absorb_wakeups(poll_fn(|context| {
                polls.borrow_mut().push(context.waker().clone());
                if polls.borrow().len() <= self_wakeups {
                    context.waker().wake_by_ref();
                }
                Poll::<()>::Pending
            })));
            assert!(future.as_mut().poll(&mut Context::from_waker(&Arc::clone(&task).into())).is_pending());
            assert_eq!((polls.borrow().len(), task.state.swap(0, Ordering::AcqRel)), expected);
            polls.borrow()[0].wake_by_ref();
            assert_eq!(task.state.load(Ordering::Acquire), WOKEN, "a later wake-up reaches the task");
        }
    }
}

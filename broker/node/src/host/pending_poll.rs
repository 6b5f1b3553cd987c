//! A long poll that waits for its answer. If the caller gives up, deliveries that arrive afterwards are returned to the
//! replica, which delivers them again.

use mainstay_messaging::Delivery;
use mainstay_messaging::GroupName;
use mainstay_messaging::Receive;
use mainstay_messaging::TopicName;
use mainstay_replica::ProposeError;
use mainstay_replica::ReceiveError;
use mainstay_replica::Seen;
use tokio::sync::oneshot;

use super::handle::GroupHandle;

type PollResult = Result<Vec<Delivery>, ReceiveError>;

pub(super) struct PendingPoll<'a> {
    handle: &'a GroupHandle,
    group: GroupName,
    topic: TopicName,
    answer: oneshot::Receiver<PollResult>,
    answered: bool,
}

impl<'a> PendingPoll<'a> {
    pub(super) fn new(
        handle: &'a GroupHandle,
        receive: &Receive,
        answer: oneshot::Receiver<PollResult>,
    ) -> Self {
        let (group, topic) = (receive.group.clone(), receive.topic.clone());
        Self { handle, group, topic, answer, answered: false }
    }

    pub(super) async fn answer(mut self) -> PollResult {
        let answer = (&mut self.answer).await;
        self.answered = true;
        answer.unwrap_or(Err(ReceiveError::Propose(ProposeError::ShuttingDown)))
    }
}

impl Drop for PendingPoll<'_> {
    fn drop(&mut self) {
        if self.answered {
            return;
        }
        // From here on the replica cannot send an answer, and returns the deliveries itself.
        self.answer.close();
        if let Ok(Ok(deliveries)) = self.answer.try_recv()
            && !deliveries.is_empty()
        {
            let handles = deliveries.iter().map(|delivery| delivery.handle).collect();
            self.handle.give_back(self.group.clone(), self.topic.clone(), handles, Seen::Never);
        }
    }
}

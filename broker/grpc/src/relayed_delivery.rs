//! The response to a receive call that another broker delivers to a client of this one.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::Stream;
use mainstay_messaging::ReceiptHandle;
use mainstay_proto::rocketmq::ReceiveMessageResponse;
use mainstay_proto::rocketmq::receive_message_response::Content;
use mainstay_replica::Seen;
use tokio::runtime::Handle;
use tonic::{Response, Streaming};

use crate::auto_renewal;
use crate::auto_renewal::{DueAction, RenewalAction};
use crate::delivery_stream::{ClientDelivery, SendProgress};
use crate::relayed_response::RelayedResponse;

/// Time to read the handles of the remaining messages from a stream that the client has abandoned.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Relays deliveries of another broker to a client of this one.
pub(crate) struct RelayedDelivery {
    response: RelayedResponse<ReceiveMessageResponse>,
    client: ClientDelivery,
    handles: Vec<ReceiptHandle>,
    progress: SendProgress,
}

impl RelayedDelivery {
    /// Reads the complete response. `None` if there is not enough memory; its messages are then redelivered.
    pub(crate) async fn read(
        response: Response<Streaming<ReceiveMessageResponse>>,
        client: ClientDelivery,
    ) -> Option<Self> {
        let mut delivery = Self {
            response: RelayedResponse::new(response),
            client,
            handles: Vec::new(),
            progress: SendProgress::NotStarted,
        };
        let (answers, connection) =
            (&delivery.client.api.service.budget.answers, delivery.client.recipient.connection.as_ref());
        let is_read = delivery.response.read(answers, connection).await;
        discard_late_error(&mut delivery.response.items);
        let received = delivery.response.items.iter().flatten();
        delivery.handles = received.filter_map(handle_in).collect();
        delivery.client.start_renewal(delivery.handles.iter().copied());
        is_read.then_some(delivery)
    }
}

impl Stream for RelayedDelivery {
    type Item = Result<ReceiveMessageResponse, tonic::Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        match ready!(Pin::new(&mut this.response).poll_next(context)) {
            Some(item) => {
                this.progress = SendProgress::Streaming;
                Poll::Ready(Some(item))
            }
            None => {
                if matches!(this.progress, SendProgress::NotStarted | SendProgress::Streaming) {
                    this.progress = SendProgress::TimestampQueued;
                }
                this.progress.finish(context)
            }
        }
    }
}

impl Drop for RelayedDelivery {
    fn drop(&mut self) {
        let RelayedResponse { bytes, source, items, .. } = &mut self.response;
        if self.progress.is_received(*bytes) || (source.is_none() && self.handles.is_empty()) {
            return;
        }
        // Automatic renewal starts once the complete response has arrived.
        let handles = match std::mem::take(&mut self.handles) {
            none if none.is_empty() => {
                items.drain(..).flatten().filter_map(|response| handle_in(&response)).collect()
            }
            renewed => self.client.stop_renewal(renewed),
        };
        // Without a runtime, this broker is shutting down.
        if let Ok(runtime) = Handle::try_current() {
            let seen = self.progress.seen();
            runtime.spawn(release(self.client.clone(), handles, source.take(), seen));
        }
    }
}

/// Removes an error after the delivery timestamp. The other broker may die as soon as it has responded. The client still
/// gets the whole response, and its messages must not be redelivered early.
fn discard_late_error(items: &mut VecDeque<Result<ReceiveMessageResponse, tonic::Status>>) {
    let is_complete = items.iter().rev().nth(1).is_some_and(|item| {
        matches!(item, Ok(ReceiveMessageResponse { content: Some(Content::DeliveryTimestamp(_)) }))
    });
    if is_complete && items.back().is_some_and(Result::is_err) {
        items.pop_back();
    }
}

/// Has `handles` and the remaining messages of the stream redelivered. For messages that cannot be read any more, the
/// delivering broker does so itself, or their visibility timeout expires.
async fn release(
    client: ClientDelivery,
    mut handles: Vec<ReceiptHandle>,
    remaining: Option<Streaming<ReceiveMessageResponse>>,
    seen: Seen,
) {
    let reading = async {
        let Some(mut remaining) = remaining else { return };
        while let Ok(Some(response)) = remaining.message().await {
            handles.extend(handle_in(&response));
        }
    };
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, reading).await;
    let action = if seen == Seen::Never { RenewalAction::ReturnUndelivered } else { RenewalAction::Release };
    let due = |handle| DueAction {
        recipient: Arc::clone(&client.recipient),
        original: handle,
        current: handle,
        action,
    };
    auto_renewal::run_due(&client.api, handles.into_iter().map(due).collect()).await;
}

fn handle_in(response: &ReceiveMessageResponse) -> Option<ReceiptHandle> {
    let Some(Content::Message(message)) = &response.content else { return None };
    message.system_properties.as_ref()?.receipt_handle.as_ref()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use mainstay_proto::rocketmq::Message;

    use super::*;

    #[test]
    fn an_answer_is_complete_although_its_broker_died_after_the_timestamp() {
        let item = |content| Ok(ReceiveMessageResponse { content: Some(content) });
        let message = || item(Content::Message(Message::default()));
        let timestamp = || item(Content::DeliveryTimestamp(std::time::SystemTime::UNIX_EPOCH.into()));
        let error = || Err(tonic::Status::unavailable("broken pipe"));
        let left = |items: Vec<_>| {
            let mut items = VecDeque::from(items);
            discard_late_error(&mut items);
            (items.len(), items.back().is_some_and(Result::is_err))
        };
        assert_eq!(left(vec![message(), timestamp(), error()]), (2, false));
        assert_eq!(left(vec![message(), timestamp()]), (2, false));
        assert_eq!(
            left(vec![message(), error()]),
            (2, true),
            "the timestamp and perhaps messages are missing"
        );
        assert_eq!(left(vec![error()]), (1, true));
    }
}

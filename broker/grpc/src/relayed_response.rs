//! Responses with messages that this broker relays from another broker to its client.
//!
//! Invariant: a response is completely in this broker's memory, within the budget, before the client gets the first
//! message. A slow client therefore never blocks the other broker, which could not tell it from a healthy one.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::Stream;
use mainstay_node::connection::ConnectionHandle;
use mainstay_node::memory::{AnswerReservation, AnswerShares};
use mainstay_service::size_in;
use tonic::{Response, Status, Streaming};

/// How long a response waits for memory. Meanwhile it holds memory on the other broker.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(1);

/// A response of another broker that is relayed to a client.
pub(crate) struct RelayedResponse<T> {
    pub(crate) bytes: usize,
    /// `None` once everything has arrived.
    pub(crate) source: Option<Streaming<T>>,
    pub(crate) items: VecDeque<Result<T, Status>>,
    reservation: Option<AnswerReservation>,
}

impl<T> RelayedResponse<T> {
    pub(crate) fn new(response: Response<Streaming<T>>) -> Self {
        let bytes = size_in(response.metadata());
        Self { bytes, source: Some(response.into_inner()), items: VecDeque::new(), reservation: None }
    }

    /// Reads the complete response. False if there is not enough memory for it.
    pub(crate) async fn read(
        &mut self,
        answers: &AnswerShares,
        connection: Option<&ConnectionHandle>,
    ) -> bool {
        if self.bytes > 0 {
            let reserving = answers.of(self.bytes).reserve(self.bytes);
            let Ok(mut reservation) = tokio::time::timeout(MEMORY_TIMEOUT, reserving).await else {
                return false;
            };
            reservation.held_by(connection);
            self.reservation = Some(reservation);
        }
        while let Some(source) = &mut self.source {
            match source.message().await.transpose() {
                Some(item) => {
                    let is_broken = item.is_err();
                    self.items.push_back(item);
                    if is_broken {
                        self.source = None;
                    }
                }
                None => self.source = None,
            }
        }
        true
    }
}

impl<T: Unpin> Stream for RelayedResponse<T> {
    type Item = Result<T, Status>;

    fn poll_next(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Poll::Ready(self.get_mut().items.pop_front())
    }
}

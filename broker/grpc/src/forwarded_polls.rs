//! Lets a broker end a long poll that it has forwarded, without losing the response.
//!
//! Cancelling the call would not do. The leader may just have responded with messages, which would then stay invisible
//! until their timeout, and lose an attempt. So the broker asks the leader to respond at once, and reads that response.

use std::collections::HashMap;
use std::time::Duration;

use mainstay_node::peers::{PeerChannel, clients};
use mainstay_proto::control::EndPollRequest;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tonic::metadata::{MetadataMap, MetadataValue};

const ID_HEADER: &str = "x-mainstay-poll";
/// The request to end a poll can overtake the poll, so it is repeated.
const REPEAT_INTERVAL: Duration = Duration::from_millis(100);

/// Names one forwarded poll between two brokers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct PollId(pub(crate) u64);

impl PollId {
    /// Gives the call with this metadata a new id.
    pub(crate) fn assign(metadata: &mut MetadataMap) -> Self {
        let id = rand::random();
        metadata.insert(ID_HEADER, MetadataValue::from(id));
        Self(id)
    }

    /// `None` for the call of a broker of an older version.
    pub(crate) fn of(metadata: &MetadataMap) -> Option<Self> {
        metadata.get(ID_HEADER)?.to_str().ok()?.parse().ok().map(Self)
    }

    /// Asks `leader` to respond to this poll, for as long as the future is polled.
    pub(crate) async fn ask_to_end<T>(self, leader: PeerChannel) -> T {
        loop {
            // An older leader does not know this call. Its poll ends by a timeout.
            let _ = clients::admin(leader.clone()).end_poll(EndPollRequest { id: self.0 }).await;
            tokio::time::sleep(REPEAT_INTERVAL).await;
        }
    }
}

/// The polls that other brokers have forwarded to this one.
#[derive(Debug, Default)]
pub(crate) struct ForwardedPolls(Mutex<HashMap<PollId, CancellationToken>>);

impl ForwardedPolls {
    pub(crate) fn open(&self, id: PollId) -> OpenPoll<'_> {
        let ended = CancellationToken::new();
        self.0.lock().insert(id, ended.clone());
        OpenPoll { polls: self, id, ended }
    }

    /// Has no effect if the poll is not open.
    pub(crate) fn end(&self, id: PollId) {
        if let Some(ended) = self.0.lock().get(&id) {
            ended.cancel();
        }
    }
}

/// A forwarded poll, until it is dropped.
pub(crate) struct OpenPoll<'a> {
    polls: &'a ForwardedPolls,
    id: PollId,
    ended: CancellationToken,
}

impl Drop for OpenPoll<'_> {
    fn drop(&mut self) {
        self.polls.0.lock().remove(&self.id);
    }
}

/// Completes when the broker that has forwarded the poll asks for its response. Never completes without a poll.
pub(crate) async fn until_ended(poll: Option<&OpenPoll<'_>>) {
    match poll {
        Some(poll) => poll.ended.cancelled().await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn only_the_named_poll_ends_and_closed_ones_are_forgotten() {
        let (polls, mut metadata) = (ForwardedPolls::default(), MetadataMap::new());
        let id = PollId::assign(&mut metadata);
        let open = [PollId::of(&metadata).unwrap(), PollId(!id.0)].map(|id| polls.open(id));
        polls.end(id);
        assert_eq!(open.each_ref().map(|poll| until_ended(Some(poll)).now_or_never()), [Some(()), None]);
        drop(open);
        assert!(polls.0.lock().is_empty());
    }
}

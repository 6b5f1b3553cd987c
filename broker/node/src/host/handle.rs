//! The handle to the replica. It is cheap to clone and can be used from any task.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use std::time::Instant;

use arc_swap::ArcSwap;
use mainstay_messaging::Command;
use mainstay_messaging::Delivery;
use mainstay_messaging::GroupName;
use mainstay_messaging::Metadata;
use mainstay_messaging::Outcome;
use mainstay_messaging::Publish;
use mainstay_messaging::QueueOffset;
use mainstay_messaging::ReceiptHandle;
use mainstay_messaging::Receive;
use mainstay_messaging::State;
use mainstay_messaging::TopicName;
use mainstay_messaging::classic::TopicQueue;
use mainstay_messaging::sql::SqlExpression;
use mainstay_record::LogIndex;
use mainstay_record::RecordId;
use mainstay_record::Timestamp;
use mainstay_replica::GroupView;
use mainstay_replica::HeldPull;
use mainstay_replica::Input;
use mainstay_replica::Inputs;
use mainstay_replica::LoadError;
use mainstay_replica::MAX_BATCH_RECORD_BYTES;
use mainstay_replica::Poll;
use mainstay_replica::PropertyFilter;
use mainstay_replica::Proposal;
use mainstay_replica::ProposeError;
use mainstay_replica::RECORD_OVERHEAD;
use mainstay_replica::ReceiveError;
use mainstay_replica::Seen;
use mainstay_replica::StoredMessage;
use mainstay_replica::Undelivered;
use mainstay_replica::batch_bytes;
use mainstay_replica::detach_body;
use mainstay_replica::read_message;
use mainstay_replica::read_messages;
use mainstay_storage::Log;
use tokio::sync::oneshot;
use tokio::sync::watch;
use tracing::Instrument;

use super::batches::BatchReader;
use super::batches::Batches;
use super::clock::BrokerClock;
use super::clock::TimeOfDay;
use super::pending_poll::PendingPoll;
use crate::memory::CallShares;
use crate::memory::Reservation;
use crate::memory::unusual_field_bytes;
use crate::metrics::Traffic;
use crate::spans;

#[derive(Clone)]
pub struct GroupHandle {
    pub(super) shared: Arc<Shared>,
}

pub(super) struct Shared {
    pub(super) inputs: Inputs,
    /// Memory budget for commands that are not answered yet.
    pub(super) room: CallShares,
    pub(super) view: watch::Receiver<GroupView>,
    pub(super) applied: watch::Receiver<LogIndex>,
    pub(super) metadata: Arc<ArcSwap<Metadata>>,
    pub(super) log: Log,
    pub(super) batches: BatchReader,
    pub(super) clock: BrokerClock,
    pub(super) time_of_day: Arc<TimeOfDay>,
    pub(super) traffic: Arc<Traffic>,
}

impl fmt::Debug for GroupHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupHandle").field("view", &*self.shared.view.borrow()).finish_non_exhaustive()
    }
}

impl GroupHandle {
    /// Writes one command to the log. Returns its outcome once it is committed and applied.
    pub async fn propose(&self, command: Command, deadline: Instant) -> Result<Outcome, ProposeError> {
        let mut outcomes = self.propose_many(vec![command], deadline).await?;
        outcomes.pop().ok_or(ProposeError::ShuttingDown)
    }

    /// Writes commands to the log in one batch, so that all of them are stored or none. Returns their outcomes in
    /// order.
    pub async fn propose_many(
        &self,
        commands: Vec<Command>,
        deadline: Instant,
    ) -> Result<Vec<Outcome>, ProposeError> {
        let room = self.reserve_proposal(batch_bytes(&commands)?, deadline).await?;
        self.propose_reserved(commands, room, deadline).await
    }

    /// Reserves `bytes` of proposal memory, waiting until `deadline`.
    pub async fn reserve_proposal(
        &self,
        bytes: usize,
        deadline: Instant,
    ) -> Result<Reservation, ProposeError> {
        let share = self.shared.room.of(bytes);
        match share.try_reserve(bytes) {
            Some(room) => Ok(room),
            None => Box::pin(tokio::time::timeout_at(deadline.into(), share.reserve(bytes)))
                .await
                .map_err(|_| ProposeError::Overloaded),
        }
    }

    /// Like [`Self::propose_many`], for commands whose memory was reserved before they were decoded.
    pub async fn propose_reserved(
        &self,
        commands: Vec<Command>,
        room: Reservation,
        deadline: Instant,
    ) -> Result<Vec<Outcome>, ProposeError> {
        let bytes = batch_bytes(&commands)?;
        let (reply, answer) = oneshot::channel();
        let since = Instant::now();
        let span = spans::of_proposal(commands.len());
        self.send(Input::Propose(Proposal {
            commands,
            bytes,
            since,
            deadline,
            reply,
            room: room.into_permit(),
        }))?;
        let outcomes = answer.instrument(span).await;
        // Without an answer the outcome is unknown: the replica may have stored the commands before it ended.
        outcomes.unwrap_or(Err(ProposeError::LeadershipLost))
    }

    /// Long poll: waits for messages, and returns an empty list at the deadline. If the future is dropped, messages
    /// that were already delivered to it are delivered again soon.
    pub async fn receive(&self, receive: Receive, deadline: Instant) -> Result<Vec<Delivery>, ReceiveError> {
        self.poll(receive, None, deadline).await
    }

    /// Like [`Self::receive`], but only for messages whose properties meet `condition`. `receive.filter` must accept
    /// all messages.
    pub async fn receive_where(
        &self,
        receive: Receive,
        condition: Arc<SqlExpression>,
        deadline: Instant,
    ) -> Result<Vec<Delivery>, ReceiveError> {
        let filter = PropertyFilter::new(condition, receive.max);
        self.poll(receive, Some(filter), deadline).await
    }

    async fn poll(
        &self,
        receive: Receive,
        filter: Option<PropertyFilter>,
        deadline: Instant,
    ) -> Result<Vec<Delivery>, ReceiveError> {
        if receive.encoded_len_hint() + RECORD_OVERHEAD > MAX_BATCH_RECORD_BYTES {
            return Err(ProposeError::TooLarge.into());
        }
        let (reply, answer) = oneshot::channel();
        let pending = PendingPoll::new(self, &receive, answer);
        self.send(Input::Receive(Poll { receive, property_filter: filter, deadline, reply }))?;
        pending.answer().await
    }

    /// Waits until the queue no longer ends at `end`, or this replica no longer leads.
    pub async fn hold_pull(&self, queue: TopicQueue, end: QueueOffset) {
        let (wake, woken) = oneshot::channel();
        let _ = self.send(Input::HoldPull(HeldPull { queue, end, wake }));
        let _ = woken.await;
    }

    /// Returns deliveries that did not reach a consumer. They are delivered again soon.
    pub fn give_back(&self, group: GroupName, topic: TopicName, handles: Vec<ReceiptHandle>, seen: Seen) {
        // Fails only after the replica has ended, and then there is nothing to deliver.
        let _ = self.send(Input::GiveBack(Undelivered { group, topic, handles, seen }));
    }

    /// Reads the message of a delivery: from memory, otherwise from the disk on a blocking thread.
    pub async fn load(&self, record: RecordId) -> Result<Publish, LoadError> {
        self.load_many(&[record]).await.pop().unwrap_or(Err(LoadError::Missing(record)))
    }

    /// Reads the messages of these records, in order. Each batch is read once.
    pub async fn load_many(&self, records: &[RecordId]) -> Vec<Result<Publish, LoadError>> {
        let stored = self.load_stored(records).await;
        stored.into_iter().map(|stored| stored.map(|stored| stored.publish)).collect()
    }

    /// Like [`Self::load_many`], with the time at which each message was stored.
    async fn load_stored(&self, records: &[RecordId]) -> Vec<Result<StoredMessage, LoadError>> {
        let batches = Batches::read(&self.shared.batches, records, &[]).await;
        self.report_unreadable(&batches);
        records.iter().map(|record| read_message(batches.of(*record)?, *record)).collect()
    }

    fn report_unreadable(&self, batches: &Batches) {
        if let Some(index) = batches.last_unreadable() {
            self.shared.inputs.report_unreadable(&self.shared.log, index);
        }
    }

    /// Reads messages in the order of `records` until they take `bytes` of memory, and stops before the first
    /// one that is larger than `largest` bytes. Small messages do not keep their batch in memory. `adapt` may
    /// change a message and says how many bytes it counts as.
    pub async fn load_within(
        &self,
        records: &[RecordId],
        bytes: usize,
        largest: usize,
        adapt: impl Fn(&mut Publish) -> usize,
    ) -> Vec<Result<StoredMessage, LoadError>> {
        let (mut loaded, mut size) = (Vec::with_capacity(records.len()), 0);
        while size < bytes
            && let Some(next) = records.get(loaded.len())
        {
            // Records of the same batch are read together.
            let run = records[loaded.len()..].iter().take_while(|record| record.index == next.index).count();
            let batches = Batches::read(&self.shared.batches, &[*next], &records[loaded.len()..]).await;
            self.report_unreadable(&batches);
            let run = &records[loaded.len()..][..run];
            let Ok(batch) = batches.of(*next) else {
                loaded.extend(run.iter().filter_map(|record| batches.of(*record).err().map(Err)));
                continue;
            };
            for mut stored in read_messages(batch, run) {
                let length = stored
                    .as_mut()
                    .map_or(0, |StoredMessage { publish, .. }| adapt(publish) + unusual_field_bytes(publish));
                if length > largest {
                    return loaded;
                }
                size += length;
                loaded.push(stored.map(|stored| detach_body(stored, batch)));
                if size >= bytes {
                    break;
                }
            }
        }
        loaded
    }

    /// Topics, consumer groups and users, as last applied on this broker.
    pub fn metadata(&self) -> Arc<Metadata> {
        self.shared.metadata.load_full()
    }

    /// The time of day that the members agree on. Unlike this broker's wall clock, it decides when messages are due.
    pub fn time_of_day(&self) -> Timestamp {
        self.shared.time_of_day.now()
    }

    pub fn traffic(&self) -> &Traffic {
        &self.shared.traffic
    }

    pub fn view(&self) -> GroupView {
        self.shared.view.borrow().clone()
    }

    /// Watches the view. It changes with elections, leases and connections, not with messages.
    pub fn watch(&self) -> watch::Receiver<GroupView> {
        self.shared.view.clone()
    }

    /// Watches the index of the last applied batch. Several batches may be applied between two changes.
    pub fn applied(&self) -> watch::Receiver<LogIndex> {
        self.shared.applied.clone()
    }

    /// Runs `ask` on the state as last applied on this broker. `ask` must be quick, because the replica waits for it.
    pub async fn query<R: Send + 'static>(
        &self,
        ask: impl FnOnce(&State) -> R + Send + 'static,
    ) -> Result<R, ProposeError> {
        self.query_at(|state, _| ask(state)).await
    }

    /// Like [`Self::query`], with the timestamp that a batch would get now.
    pub async fn query_at<R: Send + 'static>(
        &self,
        ask: impl FnOnce(&State, Timestamp) -> R + Send + 'static,
    ) -> Result<R, ProposeError> {
        let (reply, answer) = oneshot::channel();
        self.send(Input::Query(Box::new(move |state, now| {
            let _ = reply.send(ask(state, now));
        })))?;
        answer.await.map_err(|_| ProposeError::ShuttingDown)
    }

    /// Records that the consumer group is in use, for reads that write nothing to the log.
    pub fn record_use(&self, group: GroupName) {
        let _ = self.send(Input::GroupUsed(group));
    }

    /// How long no consumer has used the consumer group, as far as this leader knows.
    ///
    /// # Errors
    /// When the broker is shutting down.
    pub async fn unused_for(&self, group: GroupName) -> Result<Duration, ProposeError> {
        let (reply, answer) = oneshot::channel();
        self.send(Input::GroupUnusedFor(group, reply))?;
        answer.await.map_err(|_| ProposeError::ShuttingDown)
    }

    fn send(&self, input: Input) -> Result<(), ProposeError> {
        self.shared.inputs.send(input).map_err(|_| ProposeError::ShuttingDown)
    }
}

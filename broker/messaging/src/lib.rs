//! The messaging state machine: topics, queues, consumer groups, deliveries and acknowledgements.
//!
//! It is deterministic: [`State::apply`] depends only on the record's id, its batch's timestamp and the [`Command`].
//! Clocks, random numbers and the order of maps have no effect, so replicas that applied the same log have equal
//! states.
//!
//! The log keeps the message bodies. The state only refers to their records.
//!
//! The files form layers. A file imports from its own layer and from earlier ones, and only a module and its children
//! import each other. The directory of a subject can have files in several layers.
//!
//! 1. Values: `types`, `features`, `topics`, `quota`, `users`, `message`, `metadata`, `classic`, a consumer group's settings
//!    and filter results, and the helpers `tables` and `codec::fields`.
//! 2. What the log says: `command`, `changes`, `outcome`, and the rest of `codec`.
//! 3. The parts of the state, which never name [`State`]: indexes, cursors, waiting messages, the history of offsets.
//! 4. `state`, which holds the parts.
//! 5. The rules and queries: files that add methods to `State`, such as `queues::publish`. `apply` chooses the rule.
//! 6. `snapshot` and `trace`, which no rule uses.

mod apply;
mod changes;
pub mod classic;
mod clock;
mod codec;
mod command;
mod consumers;
mod features;
mod memory;
mod message;
mod metadata;
mod offsets;
mod outcome;
mod query;
mod queues;
mod quota;
mod retention;
mod scheduled;
mod snapshot;
pub mod sql;
mod state;
mod tables;
mod topics;
mod trace;
mod types;
mod users;
mod window;

pub use changes::{PurgeTopic, SetReadable, Skip, TrimTopic, UpdateGroup, UpdateTopic};
pub use clock::{ClockStep, LogClock};
pub use codec::{DecodeError, MessageRecord};
pub use command::{
    Ack, ChangeInvisible, Check, Command, CopyForward, CreateGroup, CreateTopic, DeadLetter, Decision,
    DeleteGroup, DeleteTopic, EndTransaction, Filter, MessageLocation, NoteChecks, QueueSelection,
    QueuedDeadLetter, RaiseFeatures, RaiseVersion, Recall, Receive, ReleaseDue, Resend, ResetGroup, ResetTo,
    SetOffset, SyncMetadata, Trim,
};
pub use consumers::filter_results::FilterResults;
pub use consumers::group::{
    ConsumerGroup, DeliveryOrder, GroupSettings, MAX_UNACKED, RESEND_GROUP, StartPosition,
};
pub use consumers::lag::{Lag, Subscriber};
pub use consumers::retry::{
    DEFAULT_MAX_ATTEMPTS, MAX_RETRY_DELAY_MS, MAX_RETRY_DELAYS, RetryPolicy, RetryPolicyError,
};
pub use consumers::subscription::Candidate;
pub use features::FeatureLevel;
pub use message::{Encoding, Fingerprint, MessageKind, Publish};
pub use metadata::retired::RetiredQueues;
pub use metadata::{Metadata, MetadataChanges};
pub use offsets::readers::{OffsetBounds, Readers, Verdict};
pub use outcome::{
    AckError, Delivery, Ended, Outcome, PublishTarget, RecallError, Refusal, ResendError, TransactionError,
    Wake,
};
pub use query::{Candidates, QueueProgress};
pub use queues::deduplication::DEDUPLICATION_WINDOW_MS;
pub use queues::tags::{MAX_TAG_BYTES, MAX_TAGS};
pub use quota::{RateLimits, UserQuota};
pub use retention::copy_forward::KeptMessage;
pub use retention::{RetainedSegment, RetentionPolicy, trim_point};
pub use scheduled::half_messages::{FIRST_CHECK_MS, MAX_CHECKS, MAX_HALF_AGE_MS};
pub use scheduled::transactions::HalfMessage;
pub use snapshot::{FrozenState, Restore, RestoreError, SnapshotParts};
pub use state::State;
pub use topics::{
    MAX_QUEUES, QueueCount, QueueCountError, QueueHistory, Topic, TopicKind, TopicPermission, TopicSettings,
};
pub use trace::status::{DeliveryStatus, MessageStatus, PendingReason, QueueEntry};
pub use trace::{
    DuplicateDetector, EventKind, MessageEvent, MessageTrace, PublishResult, RefusalReason, RequestKind,
};
pub use types::names::{
    GroupName, MAX_GROUP_LEN, MAX_TOPIC_LEN, NameError, NameProblem, TRACE_TOPIC, TopicName,
};
pub use types::pending_id::{PendingIdError, RecallHandle, TransactionId};
pub use types::receipt_handle::{HandleError, ReceiptHandle};
pub use types::{QueueId, QueueOffset, Revision};
pub use users::{
    ChangeUser, CreateUser, DeleteUser, Grant, GrantError, MAX_GRANTS, MAX_SECRET_LEN, MAX_USER_LEN,
    MIN_SECRET_LEN, Pattern, Resource, Rights, User, UserAction, UserActions, UserName, UserNameError,
    UserSecret, UserSecretError,
};

//! What the broker does for its clients and administrators, whichever protocol they speak.
//!
//! Invariant: nothing here knows a message, a status code or a frame of RocketMQ's protocols. A front end converts
//! requests and checks signatures. It cannot propose a command or read the state, because [`Service`] does not hand
//! out the replica. Where protocols must differ, the difference is a named parameter, such as [`MessageLimits`].
//!
//! Methods that read or change the state run on the leader, and fail with [`Reason::NotLeader`] elsewhere. A front end
//! wraps them in [`LeaderRouter::run`], together with the way to forward the request in its own protocol.

mod access;
mod catalog;
mod compression;
mod consume;
mod dead_letters;
mod error;
mod leader;
mod lookup;
mod progress;
mod publish;
mod quarantine;
mod quota;
mod statistics;
mod store;
mod topology;
mod transactions;

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use mainstay_node::config::Config;
use mainstay_node::host::GroupHandle;
use mainstay_node::memory::Budget;
use mainstay_node::peers::Cluster;
use mainstay_record::Timestamp;
use mainstay_storage::FileSystem;
use tokio_util::sync::CancellationToken;

use self::store::Store;

pub use self::access::{Access, UserRights};
pub use self::catalog::broker_groups::BrokerGroups;
pub use self::catalog::definitions::Definitions;
pub use self::catalog::sync::sync_metadata;
pub use self::catalog::updates::Updates;
pub use self::catalog::{Catalog, DeliveryPolicy, wire};
pub use self::compression::Codecs;
pub use self::consume::deliveries::{
    Deliveries, DeliveryPlace, MAX_RECEIVE_BATCH, Peeked, ReceiveRequest, batch_size,
};
pub use self::consume::filter::{Filters, MessageFilter, TagSyntax};
pub use self::consume::load::{COPIES_PER_MESSAGE, LoadOptions, Loader};
pub use self::consume::members::Members;
pub use self::consume::offsets::{Offsets, Position, PullRequest};
pub use self::consume::receivers::{Receiver, ReceiverPoll};
pub use self::consume::reset::{QueueReset, Resets};
pub use self::consume::visibility::{VisibilityChange, VisibilityLimits};
pub use self::dead_letters::{DeadLetterQueues, ResendStep, Resent};
pub use self::error::{Error, MessageField, Reason, Result};
pub use self::leader::admin::{ADMIN_TIMEOUT, admin_hops, forwarded};
pub use self::leader::relay::{MAX_RELAYED_BYTES, SizedStream, hops_of, next_hop, size_in};
pub use self::leader::{Call, Forwarding, LeaderRouter, NoResponse, RetryRule, not_leader};
pub use self::lookup::Lookup;
pub use self::progress::{ProgressReports, QueuePosition, QueueTimes};
pub use self::publish::limits::{FieldSizes, MAX_BODY_BYTES, MAX_PROPERTY_BYTES, MessageLimits};
pub use self::publish::pending::{PendingSend, QueueChoice, Receipt, Receipts};
pub use self::publish::{GroupChoice, MESSAGE_GROUP, Publisher};
pub use self::quarantine::{Quarantine, QuarantineContents, QuarantinedPublish};
pub use self::quota::{Quotas, RejectionPause};
pub use self::statistics::{Statistics, StorageFigures, Throughput, Totals, Window};
pub use self::topology::{Topology, broker_name, seen_from};
pub use self::transactions::Transactions;
pub use self::transactions::checks::Producers;
pub use mainstay_replica::{DeliveryTarget, Question, Withheld, matches_delivery};

/// The parts of the service. Each holds what it needs.
#[derive(Debug)]
pub struct Service {
    pub config: Arc<Config>,
    pub cluster: Cluster,
    pub budget: Budget,
    /// Cancelled when the broker stops serving clients.
    pub stop: CancellationToken,
    pub topology: Topology,
    pub router: LeaderRouter,
    pub access: Access,
    pub quotas: Quotas,
    pub catalog: Catalog,
    pub definitions: Definitions,
    pub updates: Updates,
    pub broker_groups: BrokerGroups,
    pub publisher: Publisher,
    pub transactions: Transactions,
    pub filters: Filters,
    pub deliveries: Deliveries,
    pub loader: Loader,
    pub offsets: Offsets,
    pub members: Members,
    pub resets: Resets,
    pub progress: ProgressReports,
    pub statistics: Statistics,
    pub dead_letters: DeadLetterQueues,
    pub lookup: Lookup,
    pub quarantine: Quarantine,
}

impl Service {
    /// Starts the background tasks, which run until `stop`. Needs a tokio runtime.
    pub fn start(
        config: Arc<Config>,
        replica: GroupHandle,
        cluster: Cluster,
        budget: Budget,
        fs: Arc<dyn FileSystem>,
        stop: CancellationToken,
    ) -> Arc<Self> {
        let store = Store::new(replica.clone());
        let topology = Topology::new(Arc::clone(&config), cluster.clone());
        let router = LeaderRouter::new(config.group, replica.clone(), cluster.clone(), stop.clone());
        let broker_groups = BrokerGroups::new(store.clone(), router.clone(), topology.clone());
        let definitions =
            Definitions::new(Arc::clone(&config), store.clone(), router.clone(), broker_groups.clone());
        let catalog = Catalog::new(Arc::clone(&config), store.clone(), router.clone(), definitions.clone());
        let members = Members::new(store.clone());
        let quotas =
            Quotas::new(replica.clone(), topology.clone(), config.initial_groups(), &budget, stop.clone());
        Arc::new(Self {
            access: Access::start(config.auth.as_ref(), replica.clone(), cluster.clone(), &stop),
            publisher: Publisher::new(Arc::clone(&config), store.clone(), catalog.clone()),
            updates: Updates::new(
                store.clone(),
                router.clone(),
                broker_groups.clone(),
                config.initial_groups(),
            ),
            transactions: Transactions::new(store.clone()),
            filters: Filters::default(),
            deliveries: Deliveries::new(store.clone(), topology.clone(), quotas.clone()),
            loader: Loader::new(replica.clone(), budget.answers.clone(), quotas.clone()),
            offsets: Offsets::new(store.clone(), members.clone(), quotas.clone()),
            resets: Resets::new(store.clone()),
            progress: ProgressReports::new(store.clone(), topology.clone()),
            statistics: Statistics::start(store.clone(), config.data.clone(), &stop),
            dead_letters: DeadLetterQueues::new(store.clone(), catalog.clone(), topology.clone()),
            lookup: Lookup::new(store),
            quarantine: Quarantine::new(config.member.clone(), replica, fs),
            config,
            cluster,
            budget,
            stop,
            topology,
            router,
            quotas,
            catalog,
            definitions,
            broker_groups,
            members,
        })
    }
}

/// This broker's wall clock. It never decides when a message is due.
pub fn wall_clock() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

//! The scenarios, and what each needs from the broker. Their steps are in `steps`, and in the classic programs.

use std::time::Duration;

use mainstay_proto::control::{DeliveryOrder, TopicType};

/// Maximum attempts in scenarios with dead letters.
pub(crate) const ATTEMPTS: u32 = 3;

/// Maximum attempts in other scenarios. This is the default of brokers.
pub(crate) const DEFAULT_ATTEMPTS: u32 = 17;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Scenario {
    pub(crate) name: &'static str,
    pub(crate) topic: TopicType,
    /// This is also the number of priorities in a topic with priorities.
    pub(crate) queues: u32,
    pub(crate) order: DeliveryOrder,
    pub(crate) attempts: u32,
    /// Whether another consumer group reads the dead-letter queue.
    pub(crate) dead_letters: bool,
    /// Whether it runs against the broker with authentication.
    pub(crate) needs_credentials: bool,
}

/// Delay between attempts. It is short, so that the scenarios do not take long.
pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A scenario without special settings.
pub(crate) const PLAIN: Scenario = Scenario {
    name: "",
    topic: TopicType::Normal,
    queues: 16,
    order: DeliveryOrder::Concurrent,
    attempts: DEFAULT_ATTEMPTS,
    dead_letters: false,
    needs_credentials: false,
};

pub(crate) const FIFO: Scenario =
    Scenario { name: "fifo", topic: TopicType::Fifo, order: DeliveryOrder::InOrder, ..PLAIN };

pub(crate) const FIFO_DEAD_LETTER: Scenario =
    Scenario { name: "fifo-dead-letter", attempts: ATTEMPTS, dead_letters: true, ..FIFO };

/// All scenarios of the gRPC clients, in the order in which they run and are printed.
pub(crate) const ALL: [Scenario; 17] = [
    Scenario { name: "normal", ..PLAIN },
    Scenario { name: "async", ..PLAIN },
    Scenario { name: "one-way", ..PLAIN },
    FIFO,
    FIFO_DEAD_LETTER,
    Scenario { name: "delay", topic: TopicType::Delay, ..PLAIN },
    Scenario { name: "recall", topic: TopicType::Delay, ..PLAIN },
    Scenario { name: "commit", topic: TopicType::Transaction, ..PLAIN },
    Scenario { name: "rollback", topic: TopicType::Transaction, ..PLAIN },
    Scenario { name: "check-back", topic: TopicType::Transaction, ..PLAIN },
    Scenario { name: "push", ..PLAIN },
    Scenario { name: "simple", ..PLAIN },
    Scenario { name: "tag", ..PLAIN },
    Scenario { name: "sql", ..PLAIN },
    Scenario { name: "dead-letter", attempts: ATTEMPTS, dead_letters: true, ..PLAIN },
    Scenario { name: "priority", topic: TopicType::Priority, ..PLAIN },
    Scenario { name: "access", needs_credentials: true, ..PLAIN },
];

//! Workloads for the test in which the leader is killed: kinds of messages, and the settings that they need.

use mainstay_proto::control::TopicType;

use crate::scenarios::{ATTEMPTS, FIFO, FIFO_DEAD_LETTER, PLAIN, Scenario};

/// This expression matches the messages with the tag `even`.
pub(crate) const EVEN_IN_SQL: &str =
    "quarter IN ('0', '2') AND quarter < 3 AND (TAGS = 'even' OR owner IS NOT NULL)";

/// The options of a client's program: its messages, and how it receives.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Workload {
    pub(crate) scenario: Scenario,
    pub(crate) produce: &'static [&'static str],
    pub(crate) consume: &'static [&'static str],
    /// Whether the consumer group has two members.
    pub(crate) second_member: bool,
    /// Events without which the run would prove nothing.
    pub(crate) evidence: Evidence,
}

/// A required event besides sending and receiving.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Evidence {
    Nothing,
    /// Messages were redelivered.
    Redeliveries,
    /// Some messages matched a filter, others did not.
    Filtering,
    /// The broker sent transaction checks after the kill.
    TransactionChecks,
    /// Delayed messages were recalled.
    Recalls,
    /// There were dead letters, and another consumer group received them.
    DeadLetters,
    /// Sends were rejected after the right to send was revoked.
    Refusals,
}

pub(crate) const PLAIN_WORKLOAD: Workload = Workload {
    scenario: PLAIN,
    produce: &[],
    consume: &[],
    second_member: false,
    evidence: Evidence::Nothing,
};

pub(crate) const WORKLOADS: [Workload; 13] = [
    Workload { scenario: Scenario { name: "normal", ..PLAIN }, ..PLAIN_WORKLOAD },
    Workload {
        scenario: FIFO,
        produce: &["--type", "fifo"],
        consume: &["--order", "fifo"],
        ..PLAIN_WORKLOAD
    },
    Workload {
        scenario: FIFO_DEAD_LETTER,
        // A message that always fails blocks its message group for three seconds.
        produce: &["--type", "fifo", "--in-flight", "16"],
        consume: &["--order", "fifo", "--give-back", "1", "--give-back-times", "3", "--max-attempts", "3"],
        evidence: Evidence::DeadLetters,
        ..PLAIN_WORKLOAD
    },
    Workload {
        scenario: Scenario { name: "delay", topic: TopicType::Delay, ..PLAIN },
        produce: &["--type", "delay", "--delay", "2"],
        ..PLAIN_WORKLOAD
    },
    Workload {
        scenario: Scenario { name: "recall", topic: TopicType::Delay, ..PLAIN },
        produce: &["--type", "recall", "--delay", "4"],
        evidence: Evidence::Recalls,
        ..PLAIN_WORKLOAD
    },
    Workload {
        scenario: Scenario { name: "transaction", topic: TopicType::Transaction, ..PLAIN },
        produce: &["--type", "transaction"],
        evidence: Evidence::TransactionChecks,
        ..PLAIN_WORKLOAD
    },
    Workload {
        scenario: Scenario { name: "push", ..PLAIN },
        // The visibility timeout of a push consumer is 60 s, so a wrong redelivery comes only then.
        consume: &["--kind", "push", "--give-back", "1", "--until-idle", "66"],
        evidence: Evidence::Redeliveries,
        ..PLAIN_WORKLOAD
    },
    Workload {
        scenario: Scenario { name: "retry", ..PLAIN },
        consume: &["--give-back", "2"],
        evidence: Evidence::Redeliveries,
        ..PLAIN_WORKLOAD
    },
    Workload {
        scenario: Scenario { name: "tag", ..PLAIN },
        consume: &["--filter", "even || other"],
        evidence: Evidence::Filtering,
        ..PLAIN_WORKLOAD
    },
    Workload {
        scenario: Scenario { name: "sql", ..PLAIN },
        consume: &["--sql", "--filter", EVEN_IN_SQL, "--wants", "even"],
        evidence: Evidence::Filtering,
        ..PLAIN_WORKLOAD
    },
    Workload {
        scenario: Scenario { name: "dead-letter", attempts: ATTEMPTS, dead_letters: true, ..PLAIN },
        consume: &["--give-back", "1", "--give-back-times", "3", "--max-attempts", "3"],
        evidence: Evidence::DeadLetters,
        ..PLAIN_WORKLOAD
    },
    Workload {
        scenario: Scenario { name: "priority", topic: TopicType::Priority, ..PLAIN },
        produce: &["--type", "priority"],
        // The consumer is slower than the producer at first. Otherwise no messages would wait.
        consume: &["--batch", "1", "--in-flight", "1", "--rest", "0.8", "--rest-times", "40"],
        ..PLAIN_WORKLOAD
    },
    Workload {
        scenario: Scenario { name: "access", needs_credentials: true, ..PLAIN },
        evidence: Evidence::Refusals,
        ..PLAIN_WORKLOAD
    },
];

impl Workload {
    /// Whether the pauses of its producer are recorded.
    pub(crate) fn shows_pauses(&self) -> bool {
        self.scenario.name == "normal"
    }

    /// The options of the producer in a language. With Rust, a message that always fails blocks its message group for
    /// half a minute, so more message groups are needed.
    pub(crate) fn produce_in(&self, language: &str) -> Vec<&'static str> {
        let more: &[&str] = match (language, self.scenario.name) {
            ("rust", "fifo-dead-letter") => &["--in-flight", "32"],
            _ => &[],
        };
        [self.produce, more].concat()
    }

    /// Whether transaction checks must arrive after the kill. They come through a stream from the broker to the
    /// library. If the killed broker was at the other end, the libraries for Go and Python open the stream again only
    /// minutes later, and the library for Rust never does.
    pub(crate) fn needs_transaction_checks(&self, language: &str) -> bool {
        self.evidence == Evidence::TransactionChecks && !matches!(language, "go" | "python" | "rust")
    }
}

//! The clients of the classic protocol, with their scenarios and workloads.

use mainstay_proto::control::TopicType;

use crate::scenarios::{self, Scenario};
use crate::workloads::{EVEN_IN_SQL, Evidence, PLAIN_WORKLOAD, Workload};

/// Whether this client speaks the classic protocol.
pub(crate) fn is_classic(language: &str) -> bool {
    language.starts_with("classic-")
}

/// Classic topics take every type of message. Order and retries are settings of the client, not of its group.
const fn plain(name: &'static str) -> Scenario {
    Scenario { name, topic: TopicType::Mixed, queues: 4, ..scenarios::PLAIN }
}

/// With one queue, a later message proves that an earlier one will not come. So no test waits for a timeout.
const fn one_queue(name: &'static str) -> Scenario {
    Scenario { queues: 1, ..plain(name) }
}

const MESSAGING: [Scenario; 20] = [
    plain("normal"),
    plain("async"),
    plain("one-way"),
    plain("fifo"),
    Scenario { dead_letters: true, ..plain("fifo-dead-letter") },
    one_queue("delay"),
    one_queue("exact-time"),
    one_queue("recall"),
    one_queue("commit"),
    one_queue("rollback"),
    one_queue("check-back"),
    plain("push"),
    one_queue("pull"),
    plain("broadcast"),
    one_queue("tag"),
    one_queue("sql"),
    Scenario { dead_letters: true, ..plain("dead-letter") },
    Scenario { needs_credentials: true, ..one_queue("access") },
    plain("request-reply"),
    plain("tls"),
];

/// These need `rocketmq-tools`, or settings of the Java client itself.
const ONLY_JAVA: [&str; 8] =
    ["compact", "trace", "pop", "admin", "statistics", "look-up", "reset", "mqadmin"];

pub(crate) fn scenarios(language: &str) -> Vec<Scenario> {
    let more = ONLY_JAVA.into_iter().filter(|_| language.starts_with("classic-java"));
    MESSAGING.into_iter().chain(more.map(plain)).collect()
}

const fn pushed(name: &'static str) -> Workload {
    Workload { scenario: plain(name), ..PLAIN_WORKLOAD }
}

pub(crate) const WORKLOADS: [Workload; 11] = [
    pushed("normal"),
    Workload {
        produce: &["--type", "fifo"],
        consume: &["--order", "fifo", "--give-back", "1"],
        evidence: Evidence::Redeliveries,
        ..pushed("fifo")
    },
    Workload { produce: &["--type", "delay"], ..pushed("delay") },
    Workload {
        produce: &["--type", "transaction"],
        evidence: Evidence::TransactionChecks,
        ..pushed("transaction")
    },
    Workload {
        consume: &["--give-back", "1"],
        evidence: Evidence::Redeliveries,
        second_member: true,
        ..pushed("push")
    },
    Workload { consume: &["--kind", "simple"], ..pushed("pull") },
    Workload { consume: &["--broadcast"], second_member: true, ..pushed("broadcast") },
    Workload { consume: &["--filter", "even || other"], evidence: Evidence::Filtering, ..pushed("tag") },
    Workload {
        consume: &["--sql", "--filter", EVEN_IN_SQL, "--wants", "even"],
        evidence: Evidence::Filtering,
        ..pushed("sql")
    },
    Workload {
        scenario: Scenario { dead_letters: true, ..plain("dead-letter") },
        consume: &["--give-back", "1", "--give-back-times", "99", "--max-attempts", "3"],
        evidence: Evidence::DeadLetters,
        ..PLAIN_WORKLOAD
    },
    Workload { evidence: Evidence::Refusals, ..pushed("access") },
];

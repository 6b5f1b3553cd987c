//! `mainstay-bench kinds`: how fast one broker with flush Sync takes and delivers each kind of message, next to a
//! bare gRPC call in the same run. Then the memory that it needs for them.
//!
//! A transaction takes two calls: send and commit. Consumers receive and acknowledge up to 32 messages with each call.

use std::path::Path;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use mainstay_proto::control::TopicType;
use mainstay_proto::rocketmq::{Message, MessageType};

use crate::ceiling::Stack;
use crate::client::BrokerClient;
use crate::config::Flush;
use crate::consume::{self, Filter};
use crate::load::{self, QUEUES, Workload};
use crate::memory;
use crate::process::{self, BrokerProcess};
use crate::stats::Stats;

const HOUR: Duration = Duration::from_secs(3600);

/// Kinds of messages to send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Normal,
    /// With the number of message groups.
    Fifo(u32),
    Delay,
    /// Sent and committed.
    Transaction,
    /// With a tag and properties for [`Filter`]. Only receiving them is measured.
    Filterable,
}

impl Kind {
    const ALL: [Self; 6] =
        [Self::Normal, Self::Fifo(1), Self::Fifo(100), Self::Fifo(10_000), Self::Delay, Self::Transaction];

    fn title(self) -> String {
        match self {
            Self::Normal => "NORMAL".to_owned(),
            Self::Fifo(1) => "FIFO, 1 message group".to_owned(),
            Self::Fifo(groups) => format!("FIFO, {groups} message groups"),
            Self::Delay => "DELAY, due in an hour".to_owned(),
            Self::Transaction => "TRANSACTION, sent and committed".to_owned(),
            Self::Filterable => "NORMAL, with a tag and properties".to_owned(),
        }
    }

    pub(crate) const fn topic(self) -> (&'static str, TopicType) {
        match self {
            Self::Normal => ("bench", TopicType::Normal),
            Self::Fifo(_) => ("bench-fifo", TopicType::Fifo),
            Self::Delay => ("bench-delay", TopicType::Delay),
            Self::Transaction => ("bench-transaction", TopicType::Transaction),
            Self::Filterable => consume::FILTER_TOPIC,
        }
    }

    pub(crate) fn message(self, body: &Bytes) -> Message {
        let mut message = load::message(self.topic().0, body);
        let system = message.system_properties.get_or_insert_default();
        match self {
            Self::Normal => {}
            Self::Filterable => return consume::make_filterable(message),
            Self::Fifo(groups) => {
                system.message_type = MessageType::Fifo.into();
                system.message_group = Some(format!("group-{}", rand::random::<u32>() % groups));
            }
            Self::Delay => {
                system.message_type = MessageType::Delay.into();
                let spread = Duration::from_millis(u64::from(rand::random::<u32>() % 3_600_000));
                system.delivery_timestamp = Some((SystemTime::now() + HOUR + spread).into());
            }
            Self::Transaction => system.message_type = MessageType::Transaction.into(),
        }
        message
    }
}

/// Measures all kinds `rounds` times, then the memory that `thousands` of messages need.
pub(crate) async fn measure(
    program: &Path,
    directory: &Path,
    workload: &Workload,
    rounds: usize,
    thousands: usize,
) -> anyhow::Result<()> {
    let ceiling = process::start_ceiling(Stack::Tonic).await?;
    let broker = BrokerProcess::start(program, directory, Flush::Sync).await?;
    let client = BrokerClient::connect(&broker).await?;
    for kind in [Kind::Normal, Kind::Fifo(1), Kind::Delay, Kind::Transaction, Kind::Filterable] {
        client.create_topic(kind.topic().0, kind.topic().1, QUEUES).await?;
    }
    let mut rows: Vec<(String, Vec<Stats>)> = Vec::new();
    for round in 1..=rounds {
        eprintln!("round {round} of {rounds}");
        add(
            &mut rows,
            "bare gRPC call, answered at once".into(),
            load::send(ceiling.address(), workload).await?,
        );
        for kind in Kind::ALL {
            add(&mut rows, kind.title(), client.measure_send(kind, workload).await?);
        }
        for filter in Filter::EACH {
            let group = format!("{filter:?}-{round}");
            let stats = consume::in_batches(&client, filter, workload, &group).await?;
            add(&mut rows, filter.title().into(), stats);
        }
    }
    print_rates(workload, &rows);
    drop(broker);
    memory::measure(program, directory, thousands).await
}

fn add(rows: &mut Vec<(String, Vec<Stats>)>, title: String, stats: Stats) {
    match rows.iter_mut().find(|(other, _)| *other == title) {
        Some((_, all)) => all.push(stats),
        None => rows.push((title, vec![stats])),
    }
}

fn print_rates(workload: &Workload, rows: &[(String, Vec<Stats>)]) {
    println!(
        "{} in flight, bodies of {} bytes, one broker, flush Sync; medians",
        workload.in_flight, workload.size
    );
    println!("{:<44} {:>12} {:>10} {:>10} {:>16}", "", "per second", "p50 us", "p99 us", "of the bare call");
    let median = |stats: &[Stats], value: fn(&Stats) -> f64| {
        let mut values: Vec<f64> = stats.iter().map(value).collect();
        values.sort_by(f64::total_cmp);
        values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
    };
    let ceiling = rows.first().map_or(f64::NAN, |(_, stats)| median(stats, |f| f.per_second));
    for (title, stats) in rows {
        let rate = median(stats, |f| f.per_second);
        let p50 = median(stats, |f| f.p50.as_secs_f64() * 1e6);
        let p99 = median(stats, |f| f.p99.as_secs_f64() * 1e6);
        println!("{title:<44} {rate:>12.0} {p50:>10.0} {p99:>10.0} {:>16.2}", rate / ceiling);
    }
}

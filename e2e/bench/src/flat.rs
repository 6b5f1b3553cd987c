//! `mainstay-bench flat`: whether a send costs more on a broker that has many topics, connections, messages or timers.

use std::path::Path;

use mainstay_proto::control::TopicType;
use mainstay_proto::rocketmq::{HeartbeatRequest, HeartbeatResponse};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::client::BrokerClient;
use crate::config::Flush;
use crate::connection::Connection;
use crate::cost::{Comparison, Goal};
use crate::kinds::Kind;
use crate::load::{QUEUES, Sending, TOPIC, Workload};
use crate::process::BrokerProcess;

const MANY: u32 = 10_000;
/// Bytes of the bodies of stored and of delayed messages.
const BODY: usize = 100;

#[derive(Debug, Clone, Copy)]
enum Burden {
    /// The load is spread over them.
    Topics,
    /// They are idle after one call.
    Connections,
    Timers,
    /// The number of stored messages, in millions.
    Stored(usize),
}

pub(crate) async fn measure(
    program: &Path,
    directory: &Path,
    workload: &Workload,
    rounds: usize,
    millions: usize,
) -> anyhow::Result<()> {
    // The brokers inherit this limit.
    let open_files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: open_files.maximum, ..open_files })?;
    let mut table = Comparison::default();
    for burden in [Burden::Topics, Burden::Connections, Burden::Timers, Burden::Stored(millions)] {
        let title = burden.title();
        eprintln!("{title}");
        let empty = BrokerProcess::start(program, directory, Flush::Async).await?;
        let burdened = BrokerProcess::start(program, directory, Flush::Async).await?;
        let _connections = burden.put_on(&burdened).await?;
        let mut sending = Sending::new(workload);
        sending.topics = matches!(burden, Burden::Topics).then_some(MANY);
        for _ in 0..rounds {
            let with = burdened.server().measure(workload, sending.clone()).await?;
            let both = [with, empty.server().measure(workload, Sending::new(workload)).await?];
            anyhow::ensure!(both.iter().all(|sample| sample.refusals == 0), "sends were refused: {both:?}");
            let mut add = |what: &str, pair| table.add(&format!("{title}: {what}"), Goal::None, pair);
            add("CPU seconds for a million sends", both.map(|sample| sample.cpu));
            add("p99 in ms", both.map(|sample| sample.p99_ms()));
            add(
                "resident MiB",
                [burdened.resident_kib()?, empty.resident_kib()?].map(|kib| kib as f64 / 1024.0),
            );
        }
    }
    println!("{}", table.render(["with them", "empty broker"]));
    Ok(())
}

impl Burden {
    fn title(self) -> String {
        match self {
            Self::Topics => format!("{MANY} topics"),
            Self::Connections => format!("{MANY} connections"),
            Self::Timers => "1 million timers".to_owned(),
            Self::Stored(millions) => format!("{millions} million messages"),
        }
    }

    /// Returns the connections that have to stay open.
    async fn put_on(self, broker: &BrokerProcess) -> anyhow::Result<Vec<Connection>> {
        let (client, mut connections) = (BrokerClient::connect(broker).await?, Vec::new());
        client.create_topic(TOPIC, TopicType::Normal, QUEUES).await?;
        match self {
            Self::Topics => client.create_topics(MANY as usize).await?,
            Self::Connections => {
                for _ in 0..MANY {
                    let connection = Connection::open(&broker.address()).await?;
                    connection.call::<HeartbeatResponse>("Heartbeat", &HeartbeatRequest::default()).await?;
                    connections.push(connection);
                }
            }
            Self::Timers => {
                client.create_topic(Kind::Delay.topic().0, TopicType::Delay, QUEUES).await?;
                client.store(Kind::Delay, 1_000_000, BODY).await?;
            }
            Self::Stored(millions) => client.store(Kind::Normal, millions * 1_000_000, BODY).await?,
        }
        Ok(connections)
    }
}

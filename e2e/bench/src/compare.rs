//! `mainstay-bench compare`: two builds of the broker take turns under the same load. It shows what a change has gained
//! or cost.

use std::path::Path;

use crate::config::Flush;
use crate::cost::{Comparison, Goal, Sample, Server};
use crate::group::BrokerGroup;
use crate::load::{Sending, Workload};
use crate::process::BrokerProcess;
use crate::simple_consumer::Consumer;

/// `programs` are the measured build and its reference.
pub(crate) async fn measure(
    programs: [&Path; 2],
    directory: &Path,
    usual: &Workload,
    rounds: usize,
) -> anyhow::Result<()> {
    let mut table = Comparison::default();
    for flush in [Flush::Async, Flush::Sync] {
        let start = async |program| BrokerProcess::start(program, directory, flush).await;
        let brokers = [start(programs[0]).await?, start(programs[1]).await?];
        let servers = brokers.each_ref().map(BrokerProcess::server);
        let consumers =
            [Consumer::join(&servers[0].address).await?, Consumer::join(&servers[1].address).await?];
        for _ in 0..rounds {
            add(&mut table, &format!("sends, flush {flush:?}"), send(&servers, usual).await?);
            let alone = Workload { in_flight: 1, duration: usual.duration / 2, ..usual.clone() };
            let both = send(&servers, &alone).await?.map(|sample| sample.p50_ms());
            table.add(&format!("one send at a time, flush {flush:?}: p50 in ms"), Goal::None, both);
            if flush == Flush::Async {
                let batches = Workload { batch: 16, ..usual.clone() };
                add(&mut table, "16 messages in each send", send(&servers, &batches).await?);
                // The consumers must not reach the end of the backlog.
                let brief = Workload { duration: usual.duration / 2, ..usual.clone() };
                let first = servers[0].measure(&brief, consumers[0].operation()).await?;
                let both = [first, servers[1].measure(&brief, consumers[1].operation()).await?];
                add(&mut table, "receive and acknowledge", both);
            }
        }
    }
    let start = async |program| BrokerGroup::start(program, directory).await;
    let groups = [start(programs[0]).await?, start(programs[1]).await?];
    for _ in 0..rounds {
        add(
            &mut table,
            "sends, three replicas",
            send(&groups.each_ref().map(BrokerGroup::server), usual).await?,
        );
    }
    println!("{}", table.render(["this build", "the other"]));
    Ok(())
}

async fn send(servers: &[Server; 2], workload: &Workload) -> anyhow::Result<[Sample; 2]> {
    let first = servers[0].measure(workload, Sending::new(workload)).await?;
    Ok([first, servers[1].measure(workload, Sending::new(workload)).await?])
}

fn add(table: &mut Comparison, title: &str, both: [Sample; 2]) {
    let mut add = |what: &str, pair| table.add(&format!("{title}: {what}"), Goal::None, pair);
    add("messages a second", both.map(|sample| sample.stats.per_second));
    add("CPU seconds for a million", both.map(|sample| sample.cpu));
    add("p99 in ms", both.map(|sample| sample.p99_ms()));
}

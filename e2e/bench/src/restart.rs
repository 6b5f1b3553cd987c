//! `mainstay-bench restart`: how long a broker with a large log takes to serve again after SIGKILL.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;

use crate::config::Flush;
use crate::group::is_serving_leader;
use crate::load::{self, Workload};
use crate::process::BrokerProcess;

const GIB: u64 = 1 << 30;
/// Approximate size of a send call in bytes.
const CALL_BYTES: usize = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Fills the log of a broker, then kills and restarts the broker `rounds` times. Prints how long each restart took.
pub(crate) async fn measure(
    program: &Path,
    directory: &Path,
    gib: u64,
    size: usize,
    rounds: usize,
) -> anyhow::Result<()> {
    let mut broker = BrokerProcess::start(program, directory, Flush::Async).await?;
    let batch = (CALL_BYTES / size.max(1)).clamp(1, 128);
    let workload = Workload { in_flight: 8, connections: 2, size, batch, duration: Duration::from_secs(4) };
    let mut stored = 0;
    while stored < gib * GIB {
        load::send(&broker.address(), &workload).await?;
        let before = std::mem::replace(&mut stored, broker.stored_bytes()?);
        ensure!(stored > before, "the log has stopped growing");
        eprintln!("{:.1} of {gib} GiB", stored as f64 / GIB as f64);
    }
    println!("{:.1} GiB in messages of {size} bytes", stored as f64 / GIB as f64);
    for round in 1..=rounds {
        let killed = Instant::now();
        broker.kill_and_restart().await?;
        while !is_serving_leader(broker.ports().internal).await {
            ensure!(
                killed.elapsed() < TIMEOUT,
                "the broker does not serve clients {TIMEOUT:?} after it was killed"
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let served_after = killed.elapsed();
        broker.wait_ready().await?;
        let mib = broker.resident_kib()? / 1024;
        println!(
            "round {round}: serves {:.0} ms after SIGKILL, {mib} MiB resident",
            served_after.as_secs_f64() * 1e3
        );
    }
    Ok(())
}

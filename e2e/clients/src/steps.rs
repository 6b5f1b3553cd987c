//! The steps of the gRPC scenarios. They are the same for every library, and reach it through its adapter.

mod consuming;
mod sending;
mod stage;

use std::time::Duration;

use anyhow::{Result, anyhow, bail};

pub(crate) use self::stage::Stage;
use crate::launcher::{Figures, Outcome};
use crate::libraries;

/// A scenario gives up after this time.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs a scenario, and closes its clients.
pub(crate) async fn run(stage: &Stage<'_>, name: &str) -> Outcome {
    if let Some(reason) = libraries::unsupported(stage.language, name) {
        return Outcome::Unsupported { reason: reason.to_owned() };
    }
    let ended = tokio::time::timeout(TIMEOUT, Box::pin(play(stage, name))).await;
    let ended =
        ended.unwrap_or_else(|_| Err(anyhow!("timed out; the last wait was for {}", stage.awaited.take())));
    stage.close().await;
    ended.map_or_else(|error| Outcome::failed(&error), Outcome::Ok)
}

async fn play(stage: &Stage<'_>, name: &str) -> Result<Figures> {
    match name {
        "normal" => sending::normal(stage).await?,
        "async" => sending::asynchronous(stage).await?,
        "delay" => return sending::delay(stage).await,
        "recall" => sending::recall(stage).await?,
        "commit" => sending::commit(stage).await?,
        "rollback" => sending::rollback(stage).await?,
        "check-back" => sending::check_back(stage).await?,
        "priority" => sending::priority(stage).await?,
        "access" => sending::access(stage).await?,
        "push" => consuming::push(stage).await?,
        "simple" => return consuming::simple(stage).await,
        "fifo" => consuming::fifo(stage).await?,
        "fifo-dead-letter" => consuming::fifo_dead_letter(stage).await?,
        "dead-letter" => consuming::dead_letter(stage).await?,
        "tag" => consuming::tag(stage).await?,
        "sql" => consuming::sql(stage).await?,
        _ => bail!("the scenario {name} has no steps"),
    }
    Ok(Figures::default())
}

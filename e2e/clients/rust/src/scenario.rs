//! Runs scenarios one after the other and prints a JSON line for each.

use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::arguments::Arguments;
use crate::history::{Fields, fields};
use crate::scenes;
use crate::stage::{ScenarioError, Stage, TIMEOUT};

/// A scenario that hangs in the library is abandoned this long after its time limit.
const HANG_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns whether none failed.
pub(crate) async fn run_all(arguments: &Arc<Arguments>) -> bool {
    let mut passed = true;
    for name in &arguments.names {
        let began = Instant::now();
        let mut details = in_time(arguments, name).await;
        details.insert("scenario".to_owned(), json!(name));
        details.insert("seconds".to_owned(), json!((began.elapsed().as_secs_f64() * 100.0).round() / 100.0));
        passed &= details.get("outcome") != Some(&json!("failed"));
        println!("{}", Value::Object(details));
    }
    passed
}

async fn in_time(arguments: &Arc<Arguments>, name: &str) -> Fields {
    let (stage, name) = (Stage::new(arguments, name), name.to_owned());
    // In its own task, so that a panic of the library only fails this scenario.
    let playing = tokio::spawn(async move { scenes::play(&Arc::new(stage), &name).await });
    let limit = TIMEOUT + HANG_TIMEOUT;
    match tokio::time::timeout(limit, playing).await {
        Err(_) => failed(&format!("hangs in the library after {limit:?}")),
        Ok(Err(panic)) => failed(&panic.to_string()),
        Ok(Ok(Err(ScenarioError::Failed(reason)))) => failed(&reason),
        Ok(Ok(Err(ScenarioError::Unsupported(reason)))) => {
            fields(json!({ "outcome": "unsupported", "reason": reason }))
        }
        Ok(Ok(Ok(mut facts))) => {
            facts.insert("outcome".to_owned(), json!("ok"));
            facts
        }
    }
}

fn failed(reason: &str) -> Fields {
    fields(json!({ "outcome": "failed", "reason": reason }))
}

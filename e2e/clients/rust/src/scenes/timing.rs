//! Delayed messages.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::json;

use crate::history::fields;
use crate::kinds::in_seconds;
use crate::stage::{ScenarioError, ScenarioResult, Stage, expect, text};

/// Delayed messages are never early. The harness judges how late they are.
pub(super) async fn delay(stage: &Stage) -> ScenarioResult {
    let consumer = stage.consumer().await?;
    let producer = stage.producer().await?;
    let mut missing = BTreeMap::new();
    for number in [3, 1, 2] {
        let (body, due) = (format!("delay-{number}"), in_seconds(number));
        stage.send(&producer, stage.message(&body).set_delivery_timestamp(due)).await?;
        missing.insert(body, due);
    }
    let mut latest = 0;
    while !missing.is_empty() {
        stage.still(format!("{missing:?}"))?;
        for message in consumer.receive(32).await? {
            let (body, now) = (text(&message), now_ms());
            let Some(due) = missing.remove(&body) else {
                return Err(ScenarioError::Failed(format!("{body} came although it should not")));
            };
            let after = now - due * 1000;
            if after < 0 {
                return Err(ScenarioError::Failed(format!("{body} came {} ms before its time", -after)));
            }
            expect(format!("delivery time of {body}"), message.delivery_timestamp(), Some(due))?;
            latest = latest.max(after);
            consumer.library.ack(&message).await?;
        }
    }
    Ok(fields(json!({ "late_ms": latest })))
}

fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

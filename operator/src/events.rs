//! Kubernetes events, in `events.k8s.io`.

use k8s_openapi::api::core::v1::ObjectReference;
use kube::{
    Client,
    runtime::events::{Event, EventType, Recorder, Reporter},
};
use tracing::{info, warn};

use crate::api_error::{brief, is_namespace_terminating};

/// Longest note that the API server accepts.
const MAX_NOTE_LENGTH: usize = 1000;

/// Writes one event about `regarding`. A failure is only logged.
///
/// Each event gets its own recorder, because a shared one would merge a second failover into the first one's event.
pub async fn publish(
    client: &Client,
    identity: &str,
    regarding: &ObjectReference,
    warning: bool,
    reason: &str,
    note: &str,
) {
    info!(object = regarding.name, reason, "{note}");
    let reporter =
        Reporter { controller: crate::names::FIELD_MANAGER.to_owned(), instance: Some(identity.to_owned()) };
    let event = Event {
        type_: if warning { EventType::Warning } else { EventType::Normal },
        reason: reason.to_owned(),
        note: Some(note.chars().take(MAX_NOTE_LENGTH).collect()),
        action: reason.to_owned(),
        secondary: None,
    };
    let recorder = Recorder::new(client.clone(), reporter);
    match recorder.publish(&event, regarding).await {
        Err(error) if !is_namespace_terminating(&error) => {
            warn!(error = brief(&error), reason, "cannot write the event");
        }
        _ => {}
    }
}

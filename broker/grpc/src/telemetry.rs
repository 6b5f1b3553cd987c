//! Telemetry: a stream on which clients send their settings and get them back merged with the server's.
//!
//! Response headers are sent at once. A client may have several streams, so the end of one does not mean that it is
//! gone.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstay_proto::rocketmq::settings::PubSub;
use mainstay_proto::rocketmq::telemetry_command::Command;
use mainstay_proto::rocketmq::{ClientType, Code, Settings, TelemetryCommand};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};
use tracing::{debug, warn};

use crate::GrpcApi;
use crate::auth::AuthSession;
use crate::caller::Caller;
use crate::clients::ClientKey;
use crate::group_changes::GroupChanges;
use crate::names::full_name;
use crate::producers::{Commands, MayPublish, StreamId};
use crate::rejection::{Rejection, ok};
use crate::settings::merge;

/// Commands that are queued for one stream at most.
const QUEUED_COMMANDS: usize = 16;
/// Interval for checking that the credentials of a stream are still valid.
const SESSION_CHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) type TelemetryStream = ReceiverStream<Result<TelemetryCommand, Status>>;

/// Registers a stream until dropped.
struct OpenStream {
    api: Arc<GrpcApi>,
    client: ClientKey<'static>,
    id: StreamId,
}

impl OpenStream {
    fn new(
        api: Arc<GrpcApi>,
        client: ClientKey<'static>,
        session: Option<AuthSession>,
        commands: Commands,
    ) -> Self {
        api.clients.stream_opened(&client, Instant::now());
        let may_publish: MayPublish = match session {
            Some(session) => Box::new(move |topic| session.may_publish(topic)),
            None => Box::new(|_| true),
        };
        let id = api.producers.opened(&client, commands, may_publish);
        Self { api, client, id }
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.api.clients.stream_closed(&self.client);
        self.api.producers.closed(&self.client, self.id);
    }
}

/// # Errors
/// `CLIENT_ID_REQUIRED`.
pub(crate) fn telemetry(
    api: &Arc<GrpcApi>,
    caller: &Caller,
    commands: Streaming<TelemetryCommand>,
) -> Result<TelemetryStream, Rejection> {
    let client = caller.require_client()?.into_owned();
    let session = caller.session.clone();
    let (replies, stream) = mpsc::channel(QUEUED_COMMANDS);
    let open = OpenStream::new(api.clone(), client, session.clone(), replies.clone());
    tokio::spawn(serve_stream(open, session, commands, replies));
    Ok(ReceiverStream::new(stream))
}

fn apply_settings(
    api: &GrpcApi,
    client: &ClientKey<'_>,
    session: Option<&AuthSession>,
    settings: Settings,
) -> Result<Settings, Rejection> {
    if let Some(session) = session {
        session.check(&settings)?;
    }
    let merged = merge(settings, &api.service.filters, |group, subscriptions| {
        let topics = subscriptions.iter().map(|subscription| full_name(subscription.topic.as_ref()));
        api.service.catalog.delivery_policy(group, topics)
    })?;
    let kind = merged.client_type.and_then(|kind| ClientType::try_from(kind).ok());
    let now = Instant::now();
    api.clients.record_call(client, kind.unwrap_or_default(), now);
    let request_timeout = merged.request_timeout.and_then(|wire| Duration::try_from(wire).ok());
    api.clients.set_request_timeout(client, request_timeout, now);
    if let Some(PubSub::Publishing(publishing)) = &merged.pub_sub {
        for topic in &publishing.topics {
            api.producers.record_topic(client, &full_name(Some(topic)));
        }
    }
    Ok(merged)
}

/// Waits until the credentials of the stream are no longer valid. Never returns without authentication.
async fn session_end(session: Option<&AuthSession>) -> Rejection {
    let Some(session) = session else { return std::future::pending().await };
    loop {
        tokio::time::sleep(SESSION_CHECK_INTERVAL).await;
        if let Err(rejection) = session.check_valid() {
            return rejection;
        }
    }
}

fn status_of(rejection: &Rejection) -> Status {
    match rejection.code {
        Code::Unauthorized => Status::permission_denied(rejection.to_string()),
        _ => Status::invalid_argument(rejection.to_string()),
    }
}

/// Answers settings until the client closes the stream, settings are rejected, the credentials become invalid, or the
/// broker stops.
async fn serve_stream(
    open: OpenStream,
    session: Option<AuthSession>,
    mut commands: Streaming<TelemetryCommand>,
    replies: Commands,
) {
    let (api, client) = (&open.api, &open.client);
    let mut session_end = pin!(session_end(session.as_ref()));
    let mut changes = GroupChanges::default();
    loop {
        let reply = tokio::select! {
            command = commands.message() => match command {
                Ok(Some(TelemetryCommand { command: Some(Command::Settings(settings)), .. })) => {
                    apply_settings(api, client, session.as_ref(), settings)
                }
                Ok(Some(_)) => continue,
                Ok(None) => return,
                Err(error) => {
                    debug!(client = client.id(), %error, "telemetry stream broke");
                    return;
                }
            },
            settings = changes.next(&api.service.catalog) => Ok(settings),
            rejection = &mut session_end => {
                debug!(client = client.id(), %rejection, "telemetry stream ended");
                // If the queue is full, the client only sees the stream end.
                let _ = replies.try_send(Err(status_of(&rejection)));
                return;
            }
            () = api.service.stop.cancelled() => return,
            () = replies.closed() => return,
        };
        let reply = reply.map(|mut settings| {
            changes.note(&mut settings);
            TelemetryCommand { status: Some(ok()), command: Some(Command::Settings(settings)) }
        });
        let refused = reply.is_err();
        let reply = reply.map_err(|rejection| {
            warn!(client = client.id(), %rejection, "settings refused");
            status_of(&rejection)
        });
        // Also watch the session here, so that a client that does not read cannot keep the stream open.
        let sent = tokio::select! {
            sent = replies.send(reply) => sent.is_ok(),
            rejection = &mut session_end => {
                debug!(client = client.id(), %rejection, "telemetry stream of an unresponsive client ended");
                false
            }
            () = api.service.stop.cancelled() => false,
        };
        if !sent || refused {
            return;
        }
    }
}

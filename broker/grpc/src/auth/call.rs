//! An incoming gRPC call and its authorization.
//!
//! Invariant: the client API needs a [`Caller`] for everything, and a [`IncomingCall`] hands it out only if the call is
//! authorized. Forwarded calls are not checked again, because the client-facing broker has authorized them.

use mainstay_node::connection::PeerInfo;
use mainstay_proto::rocketmq::{Code, Resource, Status as WireStatus};
use mainstay_service::{Reason, not_leader};
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Response, Status};
use tracing::debug;

use super::{Authorized, Authorizer, RequiredRights};
use crate::GrpcApi;
use crate::caller::{Caller, Origin, ReceivedAt};
use crate::names::full_name;
use crate::rejection::{CallError, Checked, Rejection};

/// A request whose signature and rights were checked.
pub(crate) struct IncomingCall<T> {
    pub(crate) request: T,
    caller: Caller,
    authorization: Checked<()>,
}

impl<T> IncomingCall<T> {
    /// Executes the call if it is authorized.
    pub(crate) async fn run<'a, R, F>(
        &'a self,
        execute: impl FnOnce(&'a Caller, &'a T) -> F,
    ) -> Result<R, CallError>
    where
        F: Future<Output = Result<R, CallError>>,
    {
        self.authorization.clone()?;
        execute(&self.caller, &self.request).await
    }

    /// Like [`Self::run`], for a call that never waits.
    pub(crate) fn run_now<R>(&self, execute: impl FnOnce(&Caller, &T) -> Checked<R>) -> Result<R, CallError> {
        self.authorization.clone()?;
        Ok(execute(&self.caller, &self.request)?)
    }

    /// The response to the call. `rejected` creates it for a rejected call.
    pub(crate) fn answer<R>(
        &self,
        outcome: Result<R, CallError>,
        rejected: impl FnOnce(WireStatus) -> R,
    ) -> Result<Response<R>, Status> {
        match outcome {
            Ok(answer) => Ok(Response::new(answer)),
            Err(CallError::Rejected(rejection)) => {
                Ok(Response::new(rejected(rejection.status(self.caller.dialect))))
            }
            Err(CallError::NotLeader) => Err(not_leader()),
        }
    }
}

/// Reads the caller of a request, and checks its signature and its rights.
pub(crate) async fn open_call<T: RequiredRights + Send + Sync>(
    api: &GrpcApi,
    request: Request<T>,
    origin: Origin,
) -> IncomingCall<T> {
    let (metadata, extensions, request) = request.into_parts();
    let mut caller = caller_of(metadata, &extensions, origin);
    let known = match origin {
        Origin::Client => {
            api.service.access.until_users_known(caller.deadline()).await.map_err(Rejection::from)
        }
        Origin::Broker => Ok(()),
    };
    let authorized = authorizer_for(api, origin)
        .map(|checks| known.and_then(|()| checks.authorize(caller.metadata(), &request)));
    let authorization = match authorized {
        None => Ok(()),
        Some(Err(rejection)) => Err(rejection),
        Some(Ok(Authorized { session, existing_topic })) => {
            let exists = match existing_topic {
                Some(topic) => Box::pin(require_topic(api, &caller, topic, session.user())).await,
                None => Ok(()),
            };
            caller.session = Some(session);
            exists
        }
    };
    if let Err(rejection) = &authorization {
        debug!(client = caller.client_id(), %rejection, "call refused");
    }
    IncomingCall { request, caller, authorization }
}

/// Reads the caller of a stream, and checks its signature. The session checks the rights for each message.
///
/// # Errors
/// `UNAUTHORIZED`.
pub(crate) fn open_stream<T>(api: &GrpcApi, request: Request<T>, origin: Origin) -> Checked<(Caller, T)> {
    let (metadata, extensions, stream) = request.into_parts();
    let session = authorizer_for(api, origin).map(|checks| checks.authenticate_stream(&metadata));
    let session =
        session.transpose().inspect_err(|rejection| debug!(%rejection, "telemetry stream refused"))?;
    let mut caller = caller_of(metadata, &extensions, origin);
    caller.session = session;
    Ok((caller, stream))
}

/// Checks that the topic of a call exists if the call would otherwise create it.
///
/// # Errors
/// `TOPIC_NOT_FOUND`, naming the user who may not create it.
async fn require_topic(api: &GrpcApi, caller: &Caller, topic: &Resource, user: &str) -> Checked<()> {
    let (catalog, name) = (&api.service.catalog, full_name(Some(topic)));
    if !api.service.config.topics.auto_create || catalog.topic_name(&name).is_err() {
        return Ok(());
    }
    catalog.require_topic(&name, caller.deadline()).await.map_err(|error| match error.reason {
        Reason::TopicNotFound => {
            Rejection::new(Code::TopicNotFound, format!("{error}, and user '{user}' may not manage it"))
        }
        _ => error.into(),
    })
}

fn authorizer_for(api: &GrpcApi, origin: Origin) -> Option<&Authorizer> {
    api.authorizer.as_ref().filter(|_| origin == Origin::Client)
}

fn caller_of(metadata: MetadataMap, extensions: &Extensions, origin: Origin) -> Caller {
    let mut caller = Caller::new(metadata, origin);
    if let Some(peer) = extensions.get::<PeerInfo>() {
        (caller.connection, caller.network) = (Some(peer.connection()), peer.network);
        caller.peer = Some(peer.address);
    }
    caller.account = extensions.get().cloned();
    if let Some(ReceivedAt(at)) = extensions.get() {
        caller.received = *at;
    }
    caller
}

//! Takes an admin call to the leader of a broker group, and turns the service's errors into gRPC statuses.
//!
//! Invariant: a change that may have been executed is never repeated here. Its status is `DEADLINE_EXCEEDED`.

use std::time::Instant;

use futures::TryFutureExt;
use mainstay_node::peers::PeerChannel;
use mainstay_proto::control::admin_client::AdminClient;
use mainstay_record::GroupId;
use mainstay_service::{ADMIN_TIMEOUT, Error, Reason, RetryRule, Service, admin_hops, forwarded};
use tonic::{Code, Request, Response, Status};

use crate::{AdminService, Answer};

pub(crate) type Peer = AdminClient<PeerChannel>;

/// An admin call with its request `M`.
#[derive(Debug)]
pub(crate) struct AdminCall<'a, M> {
    pub(crate) service: &'a Service,
    pub(crate) message: M,
    /// Zero unless another broker has forwarded the call.
    hops: u32,
}

impl<'a, M: Clone> AdminCall<'a, M> {
    pub(crate) fn new(admin: &'a AdminService, request: Request<M>) -> Self {
        Self::with_hops(admin, admin_hops(request.metadata()), request.into_inner())
    }

    pub(crate) fn with_hops(admin: &'a AdminService, hops: u32, message: M) -> Self {
        Self { service: &admin.service, message, hops }
    }

    pub(crate) const fn is_forwarded(&self) -> bool {
        self.hops > 0
    }

    /// The broker groups that the call concerns: all of them, or only this broker's group if the call was forwarded.
    pub(crate) fn groups(&self) -> Vec<GroupId> {
        if self.is_forwarded() {
            vec![self.service.config.group]
        } else {
            self.service.topology.groups().collect()
        }
    }

    /// The failure in broker group `group` of a call that has `done` its work in the groups before.
    pub(crate) fn partly(&self, done: &str, group: GroupId, status: Status) -> Status {
        if self.is_forwarded() || group == GroupId::METADATA {
            return status;
        }
        Status::new(
            status.code(),
            format!("{done} in the broker groups before {group}; then: {}", status.message()),
        )
    }

    /// Runs the call on the leader of `target`: with `local` if this broker leads, otherwise by passing the same
    /// request to `remote`.
    pub(crate) async fn run<R, Local, Remote>(
        &self,
        target: GroupId,
        retry: RetryRule<Result<R, Status>>,
        local: impl Fn() -> Local,
        remote: impl Fn(Peer, Request<M>) -> Remote,
    ) -> Answer<R>
    where
        Local: Future<Output = Result<R, Error>>,
        Remote: Future<Output = Answer<R>>,
    {
        let remote = |leader| remote(leader, forwarded(self.message.clone())).map_ok(Response::into_inner);
        match self.service.router.run_admin(target, self.hops, deadline(), retry, local, remote).await {
            Err(error) if error.reason == Reason::NotLeader => Err(Status::unavailable(format!(
                "{} does not lead group {target}",
                self.service.config.member
            ))),
            responded => responded.map_err(status_of)?.map(Response::new),
        }
    }
}

/// Forwards a request as the method with this name of the leader's admin API.
macro_rules! forward {
    ($method:ident) => {
        |mut leader: $crate::leaders::Peer, request| async move { leader.$method(request).await }
    };
}
pub(crate) use forward;

pub(crate) fn deadline() -> Instant {
    Instant::now() + ADMIN_TIMEOUT
}

pub(crate) fn known_group(service: &Service, group: u32) -> Result<GroupId, Status> {
    let known = Some(GroupId(group)).filter(|group| service.topology.has_group(*group));
    known.ok_or_else(|| Status::not_found(format!("there is no broker group {group}")))
}

pub(crate) fn status_of(error: Error) -> Status {
    let code = match error.reason {
        _ if error.outcome_unknown() => Code::DeadlineExceeded,
        Reason::ReadTimeout => Code::DeadlineExceeded,
        Reason::NotLeader
        | Reason::Timeout
        | Reason::DiskTimeout
        | Reason::ReplicaTimeout
        | Reason::NoQuorum => Code::Unavailable,
        Reason::Overloaded
        | Reason::NoMemoryForMessages
        | Reason::OverQuota
        | Reason::OverReadQuota
        | Reason::TooManyTags => Code::ResourceExhausted,
        Reason::Internal => Code::Internal,
        Reason::Damaged => Code::DataLoss,
        Reason::Unauthorized => Code::PermissionDenied,
        Reason::AlreadyExists => Code::AlreadyExists,
        Reason::TopicNotFound
        | Reason::GroupNotFound
        | Reason::QueueNotFound
        | Reason::OffsetNotFound
        | Reason::NotFound => Code::NotFound,
        Reason::Forbidden
        | Reason::FailedPrecondition
        | Reason::WrongType
        | Reason::QueuesBlocked
        | Reason::NotRecallable
        | Reason::TransactionEnded => Code::FailedPrecondition,
        Reason::CommandTooLarge
        | Reason::InvalidArgument
        | Reason::InvalidTopic
        | Reason::InvalidGroup
        | Reason::InvalidFilter
        | Reason::InvalidVisibility
        | Reason::InvalidOffset
        | Reason::InvalidMessage(_)
        | Reason::InvalidReceiptHandle
        | Reason::InvalidRecallHandle
        | Reason::InvalidTransaction => Code::InvalidArgument,
    };
    Status::new(code, error.message)
}

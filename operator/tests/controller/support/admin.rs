//! The admin API of the fake brokers. It has at most one topic, one consumer group and one user.

use std::{
    convert::Infallible,
    future::ready,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll},
};

use futures::future::BoxFuture;
use http::{Request, Response};
use mainstay_proto::control::{retry_policy::Policy, *};
use prost::Message;
use tonic::{
    Status,
    body::Body,
    server::{Grpc, NamedService},
};
use tonic_prost::ProstCodec;
use tower::{Service, service_fn};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// Nothing answers the admin API.
    #[default]
    Absent,
    /// Knows no updates, and ignores the newer fields.
    Previous,
    /// A new leader with older replicas.
    Mixed,
    Current,
}

#[derive(Debug, Default)]
pub struct Metadata {
    pub version: Version,
    pub topic: Option<Topic>,
    pub group: Option<ConsumerGroup>,
    pub user: Option<User>,
}

#[derive(Debug, Clone, Default)]
pub struct FakeAdmin(Arc<Mutex<Metadata>>);

pub fn delays(delays_ms: &[u64]) -> Option<RetryPolicy> {
    Some(RetryPolicy { policy: Some(Policy::Customized(CustomizedRetry { delays_ms: delays_ms.to_vec() })) })
}

pub fn default_delays() -> Option<RetryPolicy> {
    delays(&[1000, 7_200_000])
}

impl FakeAdmin {
    pub fn metadata(&self) -> MutexGuard<'_, Metadata> {
        self.0.lock().expect("lock")
    }

    async fn answer<Q: Message + Default + 'static, A: Message + 'static>(
        &self,
        request: Request<Body>,
        method: fn(&mut Metadata, Q) -> Result<A, Status>,
    ) -> Response<Body> {
        let call = |request: tonic::Request<Q>| {
            ready(method(&mut self.metadata(), request.into_inner()).map(tonic::Response::new))
        };
        Grpc::new(ProstCodec::<A, Q>::default()).unary(service_fn(call), request).await
    }
}

impl NamedService for FakeAdmin {
    const NAME: &'static str = "mainstay.control.v1.Admin";
}

impl Service<Request<Body>> for FakeAdmin {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let (admin, version) = (self.clone(), self.metadata().version);
        Box::pin(async move {
            let name = request.uri().path().rsplit('/').next().filter(|_| version > Version::Absent);
            Ok(match name.unwrap_or_default() {
                "DescribeTopic" => admin.answer(request, Metadata::describe_topic).await,
                "CreateTopic" => admin.answer(request, Metadata::create_topic).await,
                "UpdateTopic" => admin.answer(request, Metadata::update_topic).await,
                "DescribeConsumerGroup" => admin.answer(request, Metadata::describe_group).await,
                "CreateConsumerGroup" => admin.answer(request, Metadata::create_group).await,
                "UpdateConsumerGroup" => admin.answer(request, Metadata::update_group).await,
                "DescribeUser" => admin.answer(request, Metadata::describe_user).await,
                "ChangeUser" => admin.answer(request, Metadata::change_user).await,
                _ => Status::unimplemented("").into_http(),
            })
        })
    }
}

fn found<T>(entry: Option<T>) -> Result<T, Status> {
    entry.ok_or_else(|| Status::not_found("it does not exist"))
}

impl Metadata {
    fn require_upgraded(&self) -> Result<(), Status> {
        match self.version {
            Version::Absent | Version::Previous => Err(Status::unimplemented("")),
            Version::Mixed => Err(Status::unavailable("this is possible once all brokers are upgraded")),
            Version::Current => Ok(()),
        }
    }

    fn describe_topic(&mut self, _: ()) -> Result<DescribeTopicResponse, Status> {
        Ok(DescribeTopicResponse { topic: Some(found(self.topic.clone())?), ..Default::default() })
    }

    fn create_topic(&mut self, request: CreateTopicRequest) -> Result<(), Status> {
        let topic = request.topic.expect("is given");
        let (name, r#type, queues) = (topic.name.clone(), topic.r#type, topic.queues);
        let is_current = self.version == Version::Current;
        self.topic =
            Some(if is_current { topic } else { Topic { name, r#type, queues, ..Topic::default() } });
        Ok(())
    }

    fn update_topic(&mut self, update: UpdateTopicRequest) -> Result<(), Status> {
        self.require_upgraded()?;
        let topic = found(self.topic.as_mut())?;
        if ![TopicType::Mixed, topic.r#type()].contains(&update.r#type()) {
            return Err(Status::failed_precondition("a type can only become wider"));
        }
        topic.history = Some(QueueHistory { initial: topic.queues, readable: topic.queues });
        (topic.r#type, topic.permission) = (update.r#type, update.permission);
        topic.queues = update.queues.unwrap_or(topic.queues);
        topic.retention_ms = update.retention_ms.unwrap_or(topic.retention_ms);
        topic.retention_bytes = update.retention_bytes.unwrap_or(topic.retention_bytes);
        topic.quota = update.quota.or(topic.quota).filter(|quota| *quota != RateLimits::default());
        Ok(())
    }

    fn describe_group(&mut self, _: ()) -> Result<DescribeConsumerGroupResponse, Status> {
        Ok(DescribeConsumerGroupResponse { group: Some(found(self.group.clone())?), ..Default::default() })
    }

    fn create_group(&mut self, request: CreateConsumerGroupRequest) -> Result<(), Status> {
        let mut group = request.group.expect("is given");
        group.retry = group.retry.or_else(default_delays);
        let stored = self.group.get_or_insert_with(|| group.clone());
        group.was_updated = stored.was_updated;
        if *stored == group { Ok(()) } else { Err(Status::already_exists("it has other settings")) }
    }

    fn update_group(&mut self, update: UpdateConsumerGroupRequest) -> Result<(), Status> {
        self.require_upgraded()?;
        let group = found(self.group.as_mut())?;
        (group.start, group.order, group.was_updated) = (update.start, update.order, true);
        group.max_attempts = update.max_attempts.unwrap_or(group.max_attempts);
        group.paused = update.paused.unwrap_or(group.paused);
        group.rejects_broadcasting = update.rejects_broadcasting.unwrap_or(group.rejects_broadcasting);
        if let Some(retry) = update.retry {
            group.retry = if retry.policy.is_some() { Some(retry) } else { default_delays() };
        }
        Ok(())
    }

    fn describe_user(&mut self, _: ()) -> Result<DescribeUserResponse, Status> {
        Ok(DescribeUserResponse { user: Some(found(self.user.clone())?) })
    }

    fn change_user(&mut self, change: ChangeUserRequest) -> Result<(), Status> {
        let quota = change.quota.filter(|_| self.version > Version::Previous);
        if quota.is_some() {
            self.require_upgraded()?;
        }
        let user = found(self.user.as_mut())?;
        user.rights = change.rights.or_else(|| user.rights.take());
        user.quota = quota.or(user.quota).filter(|quota| *quota != UserQuota::default());
        Ok(())
    }
}

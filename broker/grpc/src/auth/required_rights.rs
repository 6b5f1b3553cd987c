//! The rights that each request needs: which actions on which topics and consumer groups.
//!
//! A missing or blank name needs no right. The call itself rejects it where a name is required.

use mainstay_messaging::{Resource, UserAction};
use mainstay_proto::rocketmq as wire;
use mainstay_proto::rocketmq::settings::PubSub;
use mainstay_proto::rocketmq::{MessageQueue, Settings};
use mainstay_service::UserRights;

use crate::names::full_name;
use crate::rejection::Checked;

type OptionalResource<'a> = Option<&'a wire::Resource>;

/// A request and the rights that it needs. Implemented for every request of the protocol.
pub(crate) trait RequiredRights {
    /// Checks that `user` has all rights for the request.
    ///
    /// # Errors
    /// `UNAUTHORIZED`, naming the missing right.
    fn check(&self, user: &UserRights<'_>) -> Checked<()>;

    /// The topic that the call creates if it does not exist.
    fn topic_to_create(&self) -> OptionalResource<'_> {
        None
    }
}

fn publish(user: &UserRights<'_>, topic: OptionalResource<'_>) -> Checked<()> {
    on_topic(user, topic, &[UserAction::Publish])
}

fn subscribe(user: &UserRights<'_>, group: OptionalResource<'_>, topic: OptionalResource<'_>) -> Checked<()> {
    on_group(user, group)?;
    on_topic(user, topic, &[UserAction::Subscribe])
}

fn on_group(user: &UserRights<'_>, group: OptionalResource<'_>) -> Checked<()> {
    any_of(user, &[UserAction::Subscribe], Resource::Group(&full_name(group)))
}

/// Requires one of `actions`.
fn on_topic(user: &UserRights<'_>, topic: OptionalResource<'_>, actions: &[UserAction]) -> Checked<()> {
    any_of(user, actions, Resource::Topic(&full_name(topic)))
}

fn any_of(user: &UserRights<'_>, actions: &[UserAction], resource: Resource<'_>) -> Checked<()> {
    let (Resource::Topic(name) | Resource::Group(name)) = resource;
    if name.trim().is_empty() { Ok(()) } else { Ok(user.require_any(actions, resource)?) }
}

fn topic_of(queue: Option<&MessageQueue>) -> OptionalResource<'_> {
    queue.and_then(|queue| queue.topic.as_ref())
}

impl RequiredRights for wire::QueryRouteRequest {
    fn check(&self, user: &UserRights<'_>) -> Checked<()> {
        on_topic(user, self.topic.as_ref(), &UserAction::ALL)
    }

    fn topic_to_create(&self) -> OptionalResource<'_> {
        self.topic.as_ref()
    }
}

impl RequiredRights for wire::HeartbeatRequest {
    fn check(&self, user: &UserRights<'_>) -> Checked<()> {
        on_group(user, self.group.as_ref())
    }
}

impl RequiredRights for wire::SendMessageRequest {
    fn check(&self, user: &UserRights<'_>) -> Checked<()> {
        self.messages.iter().try_for_each(|message| publish(user, message.topic.as_ref()))
    }

    fn topic_to_create(&self) -> OptionalResource<'_> {
        self.messages.first().and_then(|message| message.topic.as_ref())
    }
}

impl RequiredRights for wire::QueryAssignmentRequest {
    fn check(&self, user: &UserRights<'_>) -> Checked<()> {
        subscribe(user, self.group.as_ref(), self.topic.as_ref())
    }

    fn topic_to_create(&self) -> OptionalResource<'_> {
        self.topic.as_ref()
    }
}

/// For requests in which a consumer group reads the queue `message_queue`.
macro_rules! reads_queue {
    ($($request:ident),*) => {$(
        impl RequiredRights for wire::$request {
            fn check(&self, user: &UserRights<'_>) -> Checked<()> {
                subscribe(user, self.group.as_ref(), topic_of(self.message_queue.as_ref()))
            }

            fn topic_to_create(&self) -> OptionalResource<'_> {
                topic_of(self.message_queue.as_ref())
            }
        }
    )*};
}

reads_queue!(ReceiveMessageRequest, PullMessageRequest, UpdateOffsetRequest, GetOffsetRequest);

impl RequiredRights for wire::AckMessageRequest {
    fn check(&self, user: &UserRights<'_>) -> Checked<()> {
        subscribe(user, self.group.as_ref(), self.topic.as_ref())
    }
}

impl RequiredRights for wire::ChangeInvisibleDurationRequest {
    fn check(&self, user: &UserRights<'_>) -> Checked<()> {
        on_group(user, self.group.as_ref())
    }
}

impl RequiredRights for wire::ForwardMessageToDeadLetterQueueRequest {
    fn check(&self, user: &UserRights<'_>) -> Checked<()> {
        subscribe(user, self.group.as_ref(), self.topic.as_ref())
    }
}

impl RequiredRights for wire::EndTransactionRequest {
    fn check(&self, user: &UserRights<'_>) -> Checked<()> {
        publish(user, self.topic.as_ref())
    }
}

impl RequiredRights for wire::RecallMessageRequest {
    fn check(&self, user: &UserRights<'_>) -> Checked<()> {
        publish(user, self.topic.as_ref())
    }
}

impl RequiredRights for wire::NotifyClientTerminationRequest {
    fn check(&self, user: &UserRights<'_>) -> Checked<()> {
        on_group(user, self.group.as_ref())
    }
}

impl RequiredRights for wire::SyncLiteSubscriptionRequest {
    fn check(&self, user: &UserRights<'_>) -> Checked<()> {
        subscribe(user, self.group.as_ref(), self.topic.as_ref())
    }
}

impl RequiredRights for wire::QueryOffsetRequest {
    fn check(&self, user: &UserRights<'_>) -> Checked<()> {
        on_topic(user, topic_of(self.message_queue.as_ref()), &[UserAction::Subscribe])
    }

    fn topic_to_create(&self) -> OptionalResource<'_> {
        topic_of(self.message_queue.as_ref())
    }
}

/// The topics and the consumer group that a Telemetry stream announces.
impl RequiredRights for Settings {
    fn check(&self, user: &UserRights<'_>) -> Checked<()> {
        match &self.pub_sub {
            Some(PubSub::Publishing(publishing)) => {
                publishing.topics.iter().try_for_each(|topic| publish(user, Some(topic)))
            }
            Some(PubSub::Subscription(subscription)) => {
                on_group(user, subscription.group.as_ref())?;
                let mut topics = subscription.subscriptions.iter().map(|entry| entry.topic.as_ref());
                topics.try_for_each(|topic| on_topic(user, topic, &[UserAction::Subscribe]))
            }
            None => Ok(()),
        }
    }
}

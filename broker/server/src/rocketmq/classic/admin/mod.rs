//! The requests of `mqadmin`, `DefaultMQAdminExt` and the dashboard. They ask each broker group on its own.

mod clients;
mod lookup;
mod metadata;
mod progress;
mod runtime;

use std::ops::Range;

use futures::FutureExt;
use futures::future::BoxFuture;
use mainstay_messaging::classic::TopicQueue;
use mainstay_messaging::{QueueId, QueueOffset, State, TopicName};
use mainstay_remoting::request::*;

pub(super) use self::runtime::Rates;
use crate::rocketmq::classic::ClassicApi;
use crate::rocketmq::classic::exchange::{Handled, Request, ok};

impl ClassicApi {
    /// The handler of a request that only administrators may send. It does nothing before it is awaited.
    pub(super) fn admin_handler<'a>(&'a self, request: &'a Request) -> Option<BoxFuture<'a, Handled>> {
        Some(match request.code {
            GET_ALL_TOPIC_LIST_FROM_NAMESERVER | GET_TOPICS_BY_CLUSTER => {
                async { Ok(self.topic_list(|_| true)) }.boxed()
            }
            GET_SYSTEM_TOPIC_LIST_FROM_NS | GET_SYSTEM_TOPIC_LIST_FROM_BROKER => {
                async { Ok(self.topic_list(TopicName::is_trace)) }.boxed()
            }
            GET_ALL_TOPIC_CONFIG => async { Ok(self.all_topic_configs()) }.boxed(),
            GET_TOPIC_CONFIG => self.one_topic_config(request).boxed(),
            DELETE_TOPIC_IN_BROKER | DELETE_TOPIC_IN_NAMESRV => self.delete_topic(request).boxed(),
            GET_ALL_SUBSCRIPTIONGROUP_CONFIG => async { Ok(self.all_group_configs()) }.boxed(),
            GET_SUBSCRIPTIONGROUP_CONFIG => self.one_group_config(request).boxed(),
            UPDATE_AND_CREATE_SUBSCRIPTIONGROUP => self.create_group(request).boxed(),
            DELETE_SUBSCRIPTIONGROUP => self.delete_group(request).boxed(),
            SET_MESSAGE_REQUEST_MODE => self.set_request_mode(request).boxed(),
            GET_TOPIC_STATS_INFO => self.topic_stats(request).boxed(),
            GET_CONSUME_STATS => self.consume_stats(request).boxed(),
            QUERY_TOPIC_CONSUME_BY_WHO => self.groups_of_topic(request).boxed(),
            QUERY_TOPICS_BY_CONSUMER => self.topics_of_group(request).boxed(),
            INVOKE_BROKER_TO_RESET_OFFSET => self.reset_offsets(request).boxed(),
            GET_CONSUMER_CONNECTION_LIST => self.consumer_connections(request).boxed(),
            GET_PRODUCER_CONNECTION_LIST => self.producer_connections(request).boxed(),
            GET_CONSUMER_RUNNING_INFO | CONSUME_MESSAGE_DIRECTLY => self.ask_consumer(request).boxed(),
            // Tools send this with every deletion of a topic. No key can be stored, so there is none to delete.
            DELETE_KV_CONFIG => async { Ok(ok().into()) }.boxed(),
            GET_BROKER_RUNTIME_INFO => self.runtime_info().boxed(),
            GET_BROKER_CONFIG => async { Ok(self.broker_config(request)) }.boxed(),
            _ => return None,
        })
    }
}

/// The queues that a topic has in this broker group, with their offsets.
fn queues_of(state: &State, topic: &TopicName) -> impl Iterator<Item = (TopicQueue, Range<QueueOffset>)> {
    (0..).map(QueueId).map_while(|id| {
        Some((TopicQueue { topic: topic.clone(), id }, state.queue_range(topic.as_str(), id)?))
    })
}

//! The requests of `mqadmin`, `DefaultMQAdminExt` and the dashboard. They ask each broker group on its own.

mod changes;
mod clients;
mod connections;
mod groups;
mod lookup;
mod progress;
mod runtime;
mod statistics;
mod topic_changes;
mod topics;

use futures::FutureExt;
use futures::future::BoxFuture;
use mainstay_messaging::TopicName;
use mainstay_remoting::request::*;

use crate::exchange::{Handled, Request, ok};
use crate::{ClassicApi, assignment};

pub(crate) use self::connections::consumers_in_cluster;
pub(crate) use self::lookup::{look_up, query_messages, view_message};
pub(crate) use self::progress::announce_offsets;
pub(crate) use self::topic_changes::{change_topic, change_topics};
pub(crate) use self::topics::order_config;

/// The handler of a request that only administrators may send. It does nothing before it is awaited.
pub(super) fn admin_handler<'a>(api: &'a ClassicApi, request: &'a Request) -> Option<BoxFuture<'a, Handled>> {
    Some(match request.code {
        GET_ALL_TOPIC_LIST_FROM_NAMESERVER | GET_TOPICS_BY_CLUSTER => {
            async { Ok(topics::topic_list(api, |_| true)) }.boxed()
        }
        GET_SYSTEM_TOPIC_LIST_FROM_NS | GET_SYSTEM_TOPIC_LIST_FROM_BROKER => {
            async { Ok(topics::topic_list(api, TopicName::is_trace)) }.boxed()
        }
        GET_ALL_TOPIC_CONFIG => async { Ok(topics::all_configs(api)) }.boxed(),
        GET_TOPIC_CONFIG => topics::one_config(api, request).boxed(),
        DELETE_TOPIC_IN_BROKER | DELETE_TOPIC_IN_NAMESRV => topics::delete(api, request).boxed(),
        GET_ALL_SUBSCRIPTIONGROUP_CONFIG => async { Ok(groups::all_configs(api)) }.boxed(),
        GET_SUBSCRIPTIONGROUP_CONFIG => groups::one_config(api, request).boxed(),
        UPDATE_AND_CREATE_SUBSCRIPTIONGROUP => groups::change_one(api, request).boxed(),
        UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST => groups::change_list(api, request).boxed(),
        DELETE_SUBSCRIPTIONGROUP => groups::delete(api, request).boxed(),
        SET_MESSAGE_REQUEST_MODE => assignment::set_request_mode(api, request).boxed(),
        GET_TOPIC_STATS_INFO => progress::topic_stats(api, request).boxed(),
        GET_CONSUME_STATS => progress::consume_stats(api, request).boxed(),
        QUERY_TOPIC_CONSUME_BY_WHO => progress::groups_of_topic(api, request).boxed(),
        QUERY_TOPICS_BY_CONSUMER => progress::topics_of_group(api, request).boxed(),
        INVOKE_BROKER_TO_RESET_OFFSET => progress::reset_offsets(api, request).boxed(),
        CLONE_GROUP_OFFSET => progress::clone_offsets(api, request).boxed(),
        GET_BROKER_CONSUME_STATS => progress::all_consume_stats(api, request).boxed(),
        QUERY_CONSUME_TIME_SPAN => progress::time_spans(api, request).boxed(),
        VIEW_BROKER_STATS_DATA => async { statistics::stats_data(api, request) }.boxed(),
        GET_CONSUMER_CONNECTION_LIST => connections::consumers(api, request).boxed(),
        GET_PRODUCER_CONNECTION_LIST => connections::producers(api, request).boxed(),
        GET_ALL_PRODUCER_INFO => connections::all_producers(api, request).boxed(),
        INVOKE_BROKER_TO_GET_CONSUMER_STATUS => clients::consumer_offsets(api, request).boxed(),
        GET_CONSUMER_RUNNING_INFO | CONSUME_MESSAGE_DIRECTLY => clients::ask_consumer(api, request).boxed(),
        // Tools send this with every deletion of a topic. No key can be stored, so there is none to delete.
        DELETE_KV_CONFIG => async { Ok(ok().into()) }.boxed(),
        GET_BROKER_RUNTIME_INFO => runtime::runtime_info(api).boxed(),
        GET_BROKER_CONFIG => async { Ok(runtime::broker_config(api, request)) }.boxed(),
        _ => return None,
    })
}

//! Which broker answers a request, and with which handler.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use mainstay_record::GroupId;
use mainstay_remoting::request::*;
use mainstay_remoting::{Frame, FrameKind, Language, response};

use crate::exchange::{Failure, Handled, Request};
use crate::namespace::Namespace;
use crate::session::Session;
use crate::{
    ClassicApi, access, admin, assignment, members, offsets, peek, pop, pull, refused, relay, reply, route,
    send, send_back, transactions,
};

/// Stores messages from quarantine again. Only brokers can send it.
pub(crate) const REPUBLISH: i32 = -1;
/// RocketMQ 5.0.0 in the field `version` of a request.
pub(crate) const VERSION_5: i32 = 413;

pub(crate) const fn is_send(code: i32) -> bool {
    matches!(code, SEND_MESSAGE | SEND_MESSAGE_V2 | SEND_BATCH_MESSAGE)
}

pub(crate) const fn may_be_held(code: i32) -> bool {
    matches!(code, PULL_MESSAGE | LITE_PULL_MESSAGE | POP_MESSAGE | NOTIFICATION)
}

/// Whether a second execution would store a second message, or fail.
pub(crate) const fn runs_once(code: i32) -> bool {
    is_send(code) || matches!(code, CONSUMER_SEND_MSG_BACK | RECALL_MESSAGE | REPUBLISH)
}

/// Whether the request ends a delivery or a transaction, which a second execution may not find any more.
pub(crate) const fn ends_something(code: i32) -> bool {
    matches!(code, ACK_MESSAGE | BATCH_ACK_MESSAGE | CHANGE_MESSAGE_INVISIBLETIME | END_TRANSACTION)
}

/// Some clients misread a rejection, and would skip messages. Without a response they try again.
pub(crate) fn is_answered(request: &Frame, response: &Frame) -> bool {
    let would_skip = match (request.code, response.code) {
        (_, response::SUCCESS) | (QUERY_CONSUMER_OFFSET, response::QUERY_NOT_FOUND) => false,
        // The Go client takes any response for success.
        (CONSUMER_SEND_MSG_BACK, _) => request.language == Language::GO,
        // The others take any rejection for "no offset" before version 5, and then begin at the end of the queue.
        (QUERY_CONSUMER_OFFSET, _) => request.language != Language::GO && request.version < VERSION_5,
        _ => false,
    };
    request.kind == FrameKind::Request && !would_skip
}

/// On the broker that holds the connection.
pub(crate) async fn handle(api: &ClassicApi, request: &mut Request, session: &Arc<Session>) -> Handled {
    let known = api.service.access.until_users_known(request.deadline()).await.map_err(Failure::from);
    request.user = match known.and_then(|()| access::authenticate_on(api, request, &session.peer)) {
        // RocketMQ's name server has no access control, so some clients do not sign this request.
        Err(_) if request.code == GET_ROUTEINFO_BY_TOPIC => None,
        user => user?,
    };
    let namespace = Namespace::of(request)?;
    if let Some(namespace) = &namespace {
        namespace.qualify(&mut request.frame, &api.service.config.cluster)?;
    }
    let request = &*request;
    let own_leader = || relay::relay(api, api.service.config.group, request);
    let handling = match request.code {
        code if is_send(code) => {
            send::note_producer(api, request, session)?;
            own_leader()
        }
        GET_ROUTEINFO_BY_TOPIC => route::route(api, request, session).boxed(),
        GET_BROKER_CLUSTER_INFO => return route::cluster_info(api, session),
        CHECK_CLIENT_CONFIG => return pull::check_subscription(api, request),
        HEART_BEAT => members::register(api, request, session).boxed(),
        UNREGISTER_CLIENT => session.commits.on_release(members::unregister(api, request, session)).boxed(),
        UNLOCK_BATCH_MQ => session.commits.on_release(own_leader()).boxed(),
        UPDATE_CONSUMER_OFFSET | QUERY_CONSUMER_OFFSET => {
            session.commits.on_queue(request, own_leader()).boxed()
        }
        SEND_REPLY_MESSAGE | SEND_REPLY_MESSAGE_V2 => reply::reply(api, request).boxed(),
        QUERY_MESSAGE => admin::look_up(api, request, session).boxed(),
        SET_MESSAGE_REQUEST_MODE => members::relay_to_registries(api, request).boxed(),
        GET_CONSUMER_LIST_BY_GROUP | QUERY_ASSIGNMENT => relay::relay(api, GroupId::METADATA, request),
        GET_CONSUMER_CONNECTION_LIST => admin::consumers_in_cluster(api, request).boxed(),
        code if code != REPUBLISH && handler(api, request).is_some() => own_leader(),
        code => return Err(refused::unsupported(code)),
    };
    let mut response = handling.await?;
    if let Some(namespace) = namespace {
        namespace.strip_response(request.code, &mut response.frame);
    }
    Ok(response)
}

/// On the leader. `None` for an unknown code.
pub(crate) fn handler<'a>(api: &'a ClassicApi, request: &'a Request) -> Option<BoxFuture<'a, Handled>> {
    Some(match request.code {
        code if is_send(code) => send::send(api, request).boxed(),
        REPUBLISH => send::republish(api, request).boxed(),
        RECALL_MESSAGE => send::recall(api, request).boxed(),
        END_TRANSACTION => transactions::end_transaction(api, request).boxed(),
        HEART_BEAT => members::join(api, request).boxed(),
        UNREGISTER_CLIENT => members::leave(api, request).boxed(),
        GET_CONSUMER_LIST_BY_GROUP => members::consumer_list(api, request).boxed(),
        LOCK_BATCH_MQ | UNLOCK_BATCH_MQ => assignment::lock_queues(api, request).boxed(),
        QUERY_ASSIGNMENT => assignment::assignment(api, request).boxed(),
        PULL_MESSAGE | LITE_PULL_MESSAGE => pull::pull(api, request).boxed(),
        CONSUMER_SEND_MSG_BACK => send_back::send_back(api, request).boxed(),
        QUERY_CONSUMER_OFFSET => offsets::consumer_offset(api, request).boxed(),
        UPDATE_CONSUMER_OFFSET => offsets::update_consumer_offset(api, request).boxed(),
        GET_MIN_OFFSET | GET_MAX_OFFSET | SEARCH_OFFSET_BY_TIMESTAMP | GET_EARLIEST_MSG_STORETIME => {
            offsets::queue_position(api, request).boxed()
        }
        POP_MESSAGE => pop::pop(api, request).boxed(),
        ACK_MESSAGE | CHANGE_MESSAGE_INVISIBLETIME => pop::settle(api, request).boxed(),
        BATCH_ACK_MESSAGE => pop::acknowledge_batch(api, request).boxed(),
        PEEK_MESSAGE => peek::peek(api, request).boxed(),
        NOTIFICATION => peek::notification(api, request).boxed(),
        VIEW_MESSAGE_BY_ID => admin::view_message(api, request).boxed(),
        QUERY_MESSAGE => admin::query_messages(api, request).boxed(),
        UPDATE_AND_CREATE_TOPIC => admin::change_topic(api, request).boxed(),
        UPDATE_AND_CREATE_TOPIC_LIST => admin::change_topics(api, request).boxed(),
        PUT_KV_CONFIG | GET_KV_CONFIG => admin::order_config(api, request).boxed(),
        _ => {
            let handling = admin::admin_handler(api, request)?;
            async {
                access::require_admin(api, request)?;
                handling.await
            }
            .boxed()
        }
    })
}

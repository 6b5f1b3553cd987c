//! Request-reply. A reply goes straight to the waiting producer, and is not stored: nobody else would read it.
//!
//! The replier copies the producer's client id from the request. Any user can claim that id, so with access control the
//! broker appends the producer's user to it.

use mainstay_messaging::{FeatureLevel, Publish, Resource, UserAction, UserName};
use mainstay_proto::control::{Audience, ClientCall};
use mainstay_remoting::message::property;
use mainstay_remoting::{Frame, WireError, request, response};
use mainstay_service::{MessageLimits, wall_clock};

use crate::callbacks::client_call;
use crate::exchange::{Failure, Handled, Request, ok, reject};
use crate::send::{SendFields, sent_properties};
use crate::{ClassicApi, access, callbacks};

/// Clients append this to the name of the cluster.
pub(crate) const REPLY_TOPIC_SUFFIX: &str = "_REPLY_TOPIC";
pub(crate) const REPLY_TO_CLIENT: &str = "REPLY_TO_CLIENT";
/// Occurs in no user's name.
const USER_SEPARATOR: char = '|';

/// The user to whom replies to the messages of this send have to go, if the address may name one.
pub(crate) async fn reply_user<'a>(
    api: &ClassicApi,
    request: &'a Request,
) -> Result<Option<&'a UserName>, Failure> {
    // An older replica would look for a client with the whole address as its id.
    let is_known = request.user.is_some() && api.service.members.features().await? >= FeatureLevel::EDGES;
    Ok(request.user.as_ref().filter(|_| is_known))
}

/// Makes the replies to this message go to `user`.
pub(crate) fn address_replies(message: &mut Publish, user: &UserName) {
    for (_, client) in message.properties.iter_mut().filter(|(name, _)| name == REPLY_TO_CLIENT) {
        *client = format!("{client}{USER_SEPARATOR}{user}");
    }
}

pub(crate) async fn reply(api: &ClassicApi, request: &Request) -> Handled {
    let (names, long) = (SendFields::of(request), &SendFields::LONG);
    // The right does not depend on the topic that the sender names, because no reply is stored there.
    let topic = format!("{}{REPLY_TOPIC_SUFFIX}", api.service.config.cluster);
    access::require(api, request, UserAction::Publish, Resource::Topic(&topic))?;
    // A frame that is too large would make the producer close its connection.
    MessageLimits::check_payload("the reply", request.body.len() + sent_properties(request).len())?;
    let address = property(sent_properties(request), REPLY_TO_CLIENT)
        .ok_or(WireError::Missing("property REPLY_TO_CLIENT"))?;
    let (client, user) =
        address.rsplit_once(USER_SEPARATOR).filter(|_| request.user.is_some()).unwrap_or((address, ""));
    let mut push = Frame::new(request::PUSH_REPLY_MESSAGE_TO_CLIENT)
        .with("defaultTopic", "TBW102")
        .with("defaultTopicQueueNums", 4)
        .with(long.reconsume_times, 0)
        .with("bornHost", request.ends.client)
        .with("storeHost", request.store_host)
        .with("storeTimestamp", wall_clock().0)
        .with_body(request.body.clone());
    let copied = |names: &SendFields| {
        [
            names.producer_group,
            names.topic,
            names.queue,
            names.sys_flag,
            names.born_at,
            names.flag,
            names.properties,
        ]
    };
    for (from, to) in copied(names).into_iter().zip(copied(long)) {
        push.fields.push(to, request.fields.text(from)?);
    }
    let call = client_call(Audience::Client, client, Some(&push));
    let answer = callbacks::ask_client(api, ClientCall { user: user.to_owned(), ..call }).await?;
    if answer.code != response::SUCCESS {
        return Err(reject(
            response::SYSTEM_ERROR,
            format!("client '{client}' refused the reply: {}", answer.remark),
        ));
    }
    Ok(ok().with("msgId", 0).with("queueId", 0).with("queueOffset", 0).into())
}

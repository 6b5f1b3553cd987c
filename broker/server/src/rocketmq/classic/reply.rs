//! Request-reply. A reply goes straight to the waiting producer, and is not stored: nobody else would read it.

use mainstay_messaging::{Action, Resource};
use mainstay_remoting::message::property;
use mainstay_remoting::{Frame, WireError, request, response};

use super::ClassicApi;
use super::exchange::{Handled, Request, ok, refuse};
use super::message::at_most;
use super::send::{SendFields, sent_properties};
use crate::rocketmq::limits::MAX_BODY_BYTES;
use crate::rocketmq::send::now;

/// Clients append this to the name of the cluster.
pub(super) const REPLY_TOPIC_SUFFIX: &str = "_REPLY_TOPIC";

impl ClassicApi {
    pub(super) async fn reply(&self, request: &Request) -> Handled {
        let (names, long) = (SendFields::of(request), &SendFields::LONG);
        // The right does not depend on the topic that the sender names, because no reply is stored there.
        let topic = format!("{}{REPLY_TOPIC_SUFFIX}", self.inner.config.cluster);
        self.require(request, Action::Publish, Resource::Topic(&topic))?;
        // A frame that is too large would make the producer close its connection.
        at_most("the reply", request.body.len() + sent_properties(request).len(), MAX_BODY_BYTES)?;
        let client = property(sent_properties(request), "REPLY_TO_CLIENT")
            .ok_or(WireError::Missing("property REPLY_TO_CLIENT"))?;
        let mut push = Frame::new(request::PUSH_REPLY_MESSAGE_TO_CLIENT)
            .with("defaultTopic", "TBW102")
            .with("defaultTopicQueueNums", 4)
            .with(long.reconsume_times, 0)
            .with("bornHost", request.ends.client)
            .with("storeHost", request.ends.broker)
            .with("storeTimestamp", now().0)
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
        let answer = self.ask_client(client, &push).await?;
        if answer.code != response::SUCCESS {
            return Err(refuse(
                response::SYSTEM_ERROR,
                format!("client '{client}' refused the reply: {}", answer.remark),
            ));
        }
        Ok(ok().with("msgId", 0).with("queueId", 0).with("queueOffset", 0).into())
    }
}

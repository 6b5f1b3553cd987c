//! Creates, shows and deletes topics and consumer groups.
//!
//! Tools repeat each change for every broker group, so repeating one succeeds. Settings that cannot take effect are
//! refused.

use mainstay_messaging::{
    Action, ConsumerGroup, CreateGroup, DeliveryOrder, GroupName, QueueCount, Resource, RetryPolicy,
    StartPosition, Topic, TopicKind, TopicName,
};
use mainstay_proto::control::admin_server::Admin;
use mainstay_proto::control::{DeleteConsumerGroupRequest, DeleteTopicRequest};
use mainstay_record::GroupId;
use mainstay_remoting::{WireError, body, request, response};
use serde_json::{Value, json};

use crate::rocketmq::classic::ClassicApi;
use crate::rocketmq::classic::exchange::{Failure, Handled, Request, Response, ok, ok_json, refuse};
use crate::rocketmq::classic::route::READ_WRITE;

const KINDS: [TopicKind; 6] = [
    TopicKind::Normal,
    TopicKind::Fifo,
    TopicKind::Delay,
    TopicKind::Transaction,
    TopicKind::Priority,
    TopicKind::Mixed,
];

impl ClassicApi {
    pub(in crate::rocketmq::classic) async fn create_topic(&self, request: &Request) -> Handled {
        let (fields, name) = (&request.fields, request.fields.text("topic")?);
        self.require(request, Action::Manage, Resource::Topic(name))?;
        let per_group: u32 = fields.required("writeQueueNums")?;
        if fields.required::<u32>("readQueueNums")? != per_group
            || fields.required::<u8>("perm")? & READ_WRITE != READ_WRITE
        {
            return Err(impossible(
                "all queues are readable and writable: readQueueNums must equal writeQueueNums, and perm be 6",
            ));
        }
        let queues = QueueCount::new(per_group.saturating_mul(self.inner.config.initial_groups()))
            .map_err(|error| refuse(response::INVALID_PARAMETER, error))?;
        let kind = requested_kind(fields.get("attributes").unwrap_or_default())?;
        let new = |name: &TopicName| {
            (!name.is_derived()).then_some((kind.unwrap_or(TopicKind::Mixed), queues.get()))
        };
        let topic = self.inner.catalog.topic_or(name, new, request.deadline()).await?;
        let (own, own_kind) = (self.own_queues(&topic), topic.kind.as_str());
        if (topic.queues != queues && own != per_group) || kind.is_some_and(|kind| kind != topic.kind) {
            return Err(impossible(format!(
                "topic '{name}' has type {own_kind} and {own} queues on this broker, which cannot change"
            )));
        }
        Ok(ok().into())
    }

    pub(super) async fn delete_topic(&self, request: &Request) -> Handled {
        let name: TopicName = request.fields.required("topic")?;
        // A topic exists in all broker groups or in none. Tools that mean all of them tell the name server next.
        if request.code == request::DELETE_TOPIC_IN_BROKER && self.inner.cluster.addresses().groups.len() > 1
        {
            return Ok(ok().into());
        }
        if let Some(group) = name.retry_group().or_else(|| name.dead_letter_group()) {
            return match self.inner.catalog.group_or(group.as_str(), None, request.deadline()).await {
                Ok(_) if self.inner.config.group == GroupId::METADATA => {
                    Err(impossible(format!("topic '{name}' is deleted with its consumer group")))
                }
                // Other broker groups learn of a deletion a moment later.
                _ => Ok(ok().into()),
            };
        }
        deleted(
            self.admin.delete_topic(tonic::Request::new(DeleteTopicRequest { name: name.to_string() })).await,
        )
    }

    pub(super) fn topic_list(&self, is_listed: fn(&TopicName) -> bool) -> Response {
        let metadata = self.inner.group.metadata();
        let names: Vec<_> = metadata
            .topics
            .iter()
            .filter(|topic| is_listed(&topic.name))
            .map(|topic| topic.name.as_str())
            .collect();
        ok_json(json!({ "topicList": names }))
    }

    pub(super) async fn one_topic_config(&self, request: &Request) -> Handled {
        Ok(ok_json(self.topic_config(&self.permitted_topic(request, request.fields.text("topic")?).await?)))
    }

    pub(super) fn all_topic_configs(&self) -> Response {
        let metadata = self.inner.group.metadata();
        let table: Value =
            metadata.topics.iter().map(|topic| (topic.name.as_str(), self.topic_config(topic))).collect();
        ok_json(json!({ "dataVersion": { "counter": metadata.version.0 }, "topicConfigTable": table }))
    }

    fn topic_config(&self, topic: &Topic) -> Value {
        json!({
            "attributes": { "message.type": topic.kind.as_str() },
            "order": topic.kind == TopicKind::Fifo,
            "perm": READ_WRITE,
            "readQueueNums": self.own_queues(topic),
            "topicFilterType": "SINGLE_TAG",
            "topicName": topic.name.as_str(),
            "topicSysFlag": 0,
            "writeQueueNums": self.own_queues(topic),
        })
    }

    pub(super) async fn create_group(&self, request: &Request) -> Handled {
        let asked: body::GroupConfig = body::decode(&request.body)?;
        if asked.consume_enable == Some(false) {
            return Err(impossible("consumeEnable must be true: take the right to subscribe away instead"));
        }
        let name =
            GroupName::new(&asked.group_name).map_err(|error| refuse(response::INVALID_PARAMETER, error))?;
        let order =
            if asked.consume_message_orderly { DeliveryOrder::Fifo } else { DeliveryOrder::Concurrent };
        let max_attempts = asked
            .retry_max_times
            .map_or(self.inner.config.consumer_groups.max_attempts, |retries| retries.saturating_add(1));
        let create = CreateGroup {
            name,
            start: StartPosition::Earliest,
            order,
            max_attempts,
            retry: RetryPolicy::default(),
        };
        let group = self.inner.catalog.ensure_group(create, request.deadline()).await?;
        if (group.order, group.max_attempts) != (order, max_attempts) {
            return Err(impossible(format!(
                "retryMaxTimes and consumeMessageOrderly of '{}' cannot change",
                group.name
            )));
        }
        Ok(ok().into())
    }

    /// `mqadmin` deletes the dead-letter queue right afterwards, so dead letters do not prevent this.
    pub(super) async fn delete_group(&self, request: &Request) -> Handled {
        let delete = DeleteConsumerGroupRequest {
            name: request.fields.required("groupName")?,
            with_dead_letters: true,
        };
        deleted(self.admin.delete_consumer_group(tonic::Request::new(delete)).await)
    }

    pub(super) async fn one_group_config(&self, request: &Request) -> Handled {
        Ok(ok_json(group_config(
            &self.inner.catalog.group_or(request.fields.text("group")?, None, request.deadline()).await?,
        )))
    }

    pub(super) fn all_group_configs(&self) -> Response {
        let metadata = self.inner.group.metadata();
        let table: Value =
            metadata.groups.iter().map(|group| (group.name.as_str(), group_config(group))).collect();
        let version = json!({ "counter": metadata.version.0 });
        ok_json(json!({ "dataVersion": version, "forbiddenTable": {}, "subscriptionGroupTable": table }))
    }
}

fn group_config(group: &ConsumerGroup) -> Value {
    json!({
        "brokerId": 0,
        "consumeBroadcastEnable": true,
        "consumeEnable": true,
        "consumeFromMinEnable": true,
        "consumeMessageOrderly": group.order == DeliveryOrder::Fifo,
        "groupName": group.name.as_str(),
        "notifyConsumerIdsChangedEnable": true,
        "retryMaxTimes": group.max_attempts.saturating_sub(1).min(i32::MAX.unsigned_abs()),
        "retryQueueNums": 1,
    })
}

fn requested_kind(attributes: &str) -> Result<Option<TopicKind>, WireError> {
    let named = attributes
        .split(',')
        .find_map(|attribute| attribute.strip_prefix("+message.type="))
        .filter(|name| *name != "UNSPECIFIED");
    named
        .map(|name| {
            KINDS.into_iter().find(|kind| kind.as_str() == name).ok_or(WireError::Invalid("message.type"))
        })
        .transpose()
}

fn impossible(why: impl ToString) -> Failure {
    refuse(response::ILLEGAL_OPERATION, why)
}

fn deleted<T>(answer: Result<T, tonic::Status>) -> Handled {
    match answer {
        Err(status) if status.code() != tonic::Code::NotFound => {
            Err(refuse(response::SYSTEM_ERROR, status.message()))
        }
        _ => Ok(ok().into()),
    }
}

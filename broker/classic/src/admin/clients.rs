//! Shows connected clients, and passes the questions of administrators on to consumers.

use mainstay_messaging::TopicName;
use mainstay_messaging::classic::{Expression, MessageModel, Selector};
use mainstay_proto::control::{Audience, ClientCall};
use mainstay_remoting::message::OffsetId;
use mainstay_remoting::{Frame, WireError, request, response};
use serde_json::{Value, json};

use super::lookup;
use crate::callbacks::client_call;
use crate::exchange::{Handled, Request, ok_json, reject};
use crate::{ClassicApi, callbacks};

pub(super) async fn consumer_connections(api: &ClassicApi, request: &Request) -> Handled {
    let name = request.fields.required("consumerGroup")?;
    let group = api.service.members.of(&name).await?;
    let Some(first) = group.members.values().next() else {
        return Err(reject(response::CONSUMER_NOT_ONLINE, format!("the consumer group[{name}] not online")));
    };
    let connections = parsed(group.members.values().map(|member| &member.description));
    let subscriptions: Value = group
        .members
        .values()
        .flat_map(|member| &member.subscriptions)
        .map(|(topic, selector)| (topic.as_str(), subscription_data(topic, selector)))
        .collect();
    Ok(ok_json(json!({
        "connectionSet": connections,
        "consumeFromWhere": connections[0]["consumeFromWhere"],
        "consumeType": connections[0]["consumeType"],
        "messageModel": if first.model == MessageModel::Clustering { "CLUSTERING" } else { "BROADCASTING" },
        "subscriptionTable": subscriptions,
    })))
}

pub(super) async fn producer_connections(api: &ClassicApi, request: &Request) -> Handled {
    let name = request.fields.text("producerGroup")?;
    let producers = callbacks::call_all(api, client_call(Audience::Producer, name, None)).await;
    if producers.is_empty() {
        return Err(reject(response::SYSTEM_ERROR, format!("the producer group[{name}] not exist")));
    }
    Ok(ok_json(json!({ "connectionSet": parsed(producers.iter()) })))
}

pub(super) async fn ask_consumer(api: &ClassicApi, request: &Request) -> Handled {
    // The consumer must not see the administrator's signature.
    let mut question = Frame::new(request.code).with("brokerName", api.service.topology.own_broker_name());
    for name in ["consumerGroup", "clientId", "jstackEnable", "msgId", "topic"] {
        if let Some(value) = request.fields.get(name) {
            question.fields.push(name, value);
        }
    }
    if request.code == request::CONSUME_MESSAGE_DIRECTLY {
        let offset =
            OffsetId::log_offset_in(request.fields.text("msgId")?).ok_or(WireError::Invalid("msgId"))?;
        question.body = lookup::message_at(api, request, offset).await?.frame.body;
    }
    let call = client_call(Audience::Client, request.fields.text("clientId")?, Some(&question));
    let member_of = request.fields.text("consumerGroup")?.to_owned();
    Ok(callbacks::ask_client(api, ClientCall { member_of, ..call }).await?.into())
}

fn parsed<'a>(descriptions: impl Iterator<Item = &'a String>) -> Value {
    descriptions.filter_map(|text| text.parse::<Value>().ok()).collect()
}

fn subscription_data(topic: &TopicName, selector: &Selector) -> Value {
    let (kind, tags) = match &selector.expression {
        Expression::Tags(text) => {
            ("TAG", text.split("||").map(str::trim).filter(|tag| !["", "*"].contains(tag)).collect())
        }
        Expression::Sql(_) => ("SQL92", Vec::new()),
    };
    json!({
        "expressionType": kind,
        "subString": selector.expression.text(),
        "subVersion": selector.version,
        "tagsSet": tags,
        "topic": topic.as_str(),
    })
}

//! Creates, changes, shows and deletes consumer groups.
//!
//! Invariant: a configuration that Mainstay has reported changes nothing when it comes back.

use futures::FutureExt;
use mainstay_messaging::{
    ConsumerGroup, CreateGroup, DeliveryOrder, GroupName, GroupSettings, NameError, NameProblem,
    RESEND_GROUP, RetryPolicy, StartPosition, UpdateGroup,
};
use mainstay_remoting::body::{self, GroupConfig, GroupRetryPolicy, RetryPolicyType};
use serde_json::{Value, json};

use super::changes::{apply_all, attributes, impossible, invalid, refused_entry, update_failure};
use crate::exchange::{Failure, Handled, Request, Response, ok, ok_json};
use crate::{ClassicApi, names};

/// Mainstay's own attribute. `consumeFromMinEnable=false` cannot stand for the latest position: `mqadmin` sends it
/// unasked and RocketMQ ignores it, so consumers would miss messages.
const START: &str = "consume.start";

pub(super) async fn change_one(api: &ClassicApi, request: &Request) -> Handled {
    apply(api, request, update_of(&body::decode(&request.body)?)?).await.map(|()| ok().into())
}

/// The list may be the export of a cluster. The broker's own groups in it are left out.
pub(super) async fn change_list(api: &ClassicApi, request: &Request) -> Handled {
    let asked: body::GroupConfigList = body::decode(&request.body)?;
    let mut changes = Vec::new();
    for mut asked in asked.group_config_list.into_iter().filter(|asked| !is_system_group(&asked.group_name)) {
        // An export adds up the retry queues of all brokers.
        asked.retry_queue_nums = asked.retry_queue_nums.map(|queues| queues.min(1));
        let update = update_of(&asked).map_err(|failure| refused_entry(&asked.group_name, &failure))?;
        changes.push(apply(api, request, update).boxed());
    }
    apply_all(changes).await
}

fn is_system_group(name: &str) -> bool {
    [names::TOOLS_GROUP, RESEND_GROUP].contains(&name)
        || matches!(GroupName::new(name), Err(NameError { problem: NameProblem::Reserved, .. }))
}

/// Older tools do not know some fields, which then stay as they are.
fn update_of(asked: &GroupConfig) -> Result<UpdateGroup, Failure> {
    refuse_unsupported(asked)?;
    let mut start = (asked.consume_from_min_enable == Some(true)).then_some(StartPosition::Earliest);
    for attribute in attributes(&asked.attributes) {
        start = Some(match attribute {
            (START, None | Some("earliest")) => StartPosition::Earliest,
            (START, Some("latest")) => StartPosition::Latest,
            (name, value) => {
                return Err(impossible(format!(
                    "the attribute {name}={} cannot take effect: a consumer group has only {START}, which is \
                     earliest or latest",
                    value.unwrap_or_default()
                )));
            }
        });
    }
    let order = |is_orderly| if is_orderly { DeliveryOrder::Fifo } else { DeliveryOrder::Concurrent };
    Ok(UpdateGroup {
        name: GroupName::new(&asked.group_name).map_err(invalid)?,
        start,
        order: asked.consume_message_orderly.map(order),
        max_attempts: asked.retry_max_times.map(|retries| retries.saturating_add(1)),
        retry: asked.group_retry_policy.as_ref().map(retry_policy).transpose()?,
        is_paused: asked.consume_enable.map(|is_enabled| !is_enabled),
        rejects_broadcasting: asked.consume_broadcast_enable.map(|is_enabled| !is_enabled),
        enforces_start: asked.consume_from_min_enable,
    })
}

fn refuse_unsupported(asked: &GroupConfig) -> Result<(), Failure> {
    let why = if asked.retry_queue_nums.is_some_and(|queues| queues != 1) {
        "retryQueueNums must be 1: a consumer group has one retry queue in each broker group"
    } else if asked.notify_consumer_ids_changed_enable == Some(false) {
        "notifyConsumerIdsChangedEnable must be true: the broker always tells consumers to rebalance"
    } else if asked.broker_id != 0 || asked.which_broker_when_consume_slowly > 1 {
        "brokerId and whichBrokerWhenConsumeSlowly cannot be chosen: consumers always read from the leader"
    } else if asked.group_sys_flag != 0 {
        "groupSysFlag must be 0: Mainstay has no units"
    } else {
        return Ok(());
    };
    Err(impossible(why))
}

/// As in RocketMQ, a type without its values means the default delays.
fn retry_policy(asked: &GroupRetryPolicy) -> Result<RetryPolicy, Failure> {
    let policy = match (asked.kind, &asked.customized_retry_policy, &asked.exponential_retry_policy) {
        (RetryPolicyType::Customized, Some(list), _) => RetryPolicy::Customized(list.next.clone()),
        (RetryPolicyType::Exponential, _, Some(growing)) => RetryPolicy::Exponential {
            initial: growing.initial,
            max: growing.max,
            multiplier: growing.multiplier,
        },
        (_, None, None) => RetryPolicy::default(),
        _ => return Err(invalid("groupRetryPolicy has the values of another type than it names")),
    };
    policy.check().map(|()| policy).map_err(invalid)
}

async fn apply(api: &ClassicApi, request: &Request, mut update: UpdateGroup) -> Result<(), Failure> {
    let create = CreateGroup {
        name: update.name.clone(),
        start: update.start.unwrap_or(StartPosition::Earliest),
        order: update.order.unwrap_or(DeliveryOrder::Concurrent),
        max_attempts: update.max_attempts.unwrap_or(api.service.config.consumer_groups.max_attempts),
        retry: update.retry.clone().unwrap_or_default(),
        settings: GroupSettings {
            is_paused: update.is_paused.unwrap_or(false),
            rejects_broadcasting: update.rejects_broadcasting.unwrap_or(false),
            enforces_start: update.enforces_start.unwrap_or(false),
        },
        owner: request.user.clone(),
    };
    let group = api.service.catalog.ensure_group(create, request.deadline()).await?;
    update.max_attempts.take_if(|attempts| *attempts == retry_max_times(&group) + 1);
    // The metadata of this broker may lack the latest update, so only a group without any is judged here.
    if group.was_updated || !update.applied_to(&group).is_ok_and(|updated| updated == group) {
        api.service.updates.group(&update, request.deadline()).await.map_err(update_failure)?;
    }
    Ok(())
}

/// `mqadmin` deletes the dead-letter queue right afterwards, so dead letters do not prevent this.
pub(super) async fn delete(api: &ClassicApi, request: &Request) -> Handled {
    let name = request.fields.required("groupName")?;
    api.service.definitions.delete_group_from_any_broker(name, request.deadline()).await?;
    Ok(ok().into())
}

pub(super) async fn one_config(api: &ClassicApi, request: &Request) -> Handled {
    let name = request.fields.text("group")?;
    Ok(ok_json(config(&api.service.catalog.existing_group(name, request.deadline()).await?)))
}

pub(super) fn all_configs(api: &ClassicApi) -> Response {
    let metadata = api.service.catalog.metadata();
    let table: Value = metadata.groups.iter().map(|group| (group.name.as_str(), config(group))).collect();
    let version = json!({ "counter": metadata.version.0 });
    ok_json(json!({ "dataVersion": version, "forbiddenTable": {}, "subscriptionGroupTable": table }))
}

fn config(group: &ConsumerGroup) -> Value {
    let policy = match &group.retry {
        RetryPolicy::Customized(next) => {
            json!({ "type": "CUSTOMIZED", "customizedRetryPolicy": { "next": next } })
        }
        RetryPolicy::Exponential { initial, max, multiplier } => json!({
            "type": "EXPONENTIAL",
            "exponentialRetryPolicy": { "initial": initial, "max": max, "multiplier": multiplier },
        }),
    };
    let is_earliest = group.start == StartPosition::Earliest;
    json!({
        "attributes": if is_earliest { json!({}) } else { json!({ START: "latest" }) },
        "brokerId": 0,
        "consumeBroadcastEnable": !group.settings.rejects_broadcasting,
        "consumeEnable": !group.settings.is_paused,
        "consumeFromMinEnable": is_earliest && group.settings.enforces_start,
        "consumeMessageOrderly": group.order == DeliveryOrder::Fifo,
        "groupName": group.name.as_str(),
        "groupRetryPolicy": policy,
        "notifyConsumerIdsChangedEnable": true,
        "retryMaxTimes": retry_max_times(group),
        "retryQueueNums": 1,
    })
}

fn retry_max_times(group: &ConsumerGroup) -> u32 {
    group.max_attempts.saturating_sub(1).min(i32::MAX.unsigned_abs())
}

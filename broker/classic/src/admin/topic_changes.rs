//! Creates and changes topics, one or a list of them.
//!
//! Invariant: a value that Mainstay has reported changes nothing when it comes back. Tools always send a whole
//! configuration, and repeat it for every broker group.

use futures::FutureExt;
use mainstay_messaging::{
    CreateTopic, NameError, NameProblem, QueueCount, Resource, RetentionPolicy, Topic, TopicKind, TopicName,
    TopicPermission, TopicSettings, UpdateTopic, UserAction,
};
use mainstay_record::GroupId;
use mainstay_remoting::body::{self, TopicConfig};

use super::changes::{apply_all, attributes, impossible, invalid, refused_entry, update_failure};
use super::topics::{HOUR_MS, MESSAGE_TYPE, RESERVE_TIME, reserve_hours};
use crate::exchange::{Failure, Handled, Request, ok};
use crate::{ClassicApi, access, route};

const KINDS: [TopicKind; 6] = [
    TopicKind::Normal,
    TopicKind::Fifo,
    TopicKind::Delay,
    TopicKind::Transaction,
    TopicKind::Priority,
    TopicKind::Mixed,
];
const PERMISSIONS: [TopicPermission; 3] =
    [TopicPermission::ReadWrite, TopicPermission::ReadOnly, TopicPermission::WriteOnly];
/// RocketMQ's own topics that are not reserved names in Mainstay.
const SYSTEM_PREFIX: &str = "RMQ_SYS_";

/// A checked request for one topic.
struct TopicChange {
    /// Without the number of queues.
    update: UpdateTopic,
    /// The queues for each broker group.
    share: u32,
    is_ordered: bool,
}

pub(crate) async fn change_topic(api: &ClassicApi, request: &Request) -> Handled {
    let fields = &request.fields;
    let attribute = |text: &str| {
        let (key, value) = text.split_once('=').unwrap_or((text, ""));
        (key.to_owned(), value.to_owned())
    };
    access::require(api, request, UserAction::Manage, Resource::Topic(fields.text("topic")?))?;
    let attributes = fields.get("attributes").unwrap_or_default().split(',').filter(|text| !text.is_empty());
    let asked = TopicConfig {
        topic_name: fields.text("topic")?.to_owned(),
        read_queue_nums: fields.required("readQueueNums")?,
        write_queue_nums: fields.required("writeQueueNums")?,
        perm: fields.required("perm")?,
        topic_sys_flag: fields.optional("topicSysFlag")?.unwrap_or(0),
        order: fields.is_true("order"),
        attributes: attributes.map(attribute).collect(),
    };
    TopicChange::of(&asked)?.apply(api, request).await.map(|()| ok().into())
}

/// The list may be the export of a RocketMQ cluster. Its system topics are left out. So are the queues and permissions
/// of its retry and dead-letter topics, which Mainstay creates with their consumer groups.
pub(crate) async fn change_topics(api: &ClassicApi, request: &Request) -> Handled {
    let asked: body::TopicConfigList = body::decode(&request.body)?;
    let mut changes = Vec::new();
    for asked in asked.topic_config_list.iter().filter(|asked| !is_system_topic(&asked.topic_name)) {
        let name = asked.topic_name.as_str();
        access::require(api, request, UserAction::Manage, Resource::Topic(name))?;
        let mut change = TopicChange::of(asked).map_err(|failure| refused_entry(name, &failure))?;
        if change.update.name.is_derived() {
            let Some(max_age_ms) = change.update.max_age_ms else { continue };
            change.share = 1;
            change.update =
                UpdateTopic { max_age_ms: Some(max_age_ms), ..UpdateTopic::of(change.update.name) };
        }
        changes.push(change.apply(api, request).boxed());
    }
    apply_all(changes).await
}

fn is_system_topic(name: &str) -> bool {
    name.starts_with(SYSTEM_PREFIX)
        || matches!(TopicName::new(name), Err(NameError { problem: NameProblem::Reserved, .. }))
}

impl TopicChange {
    fn of(asked: &TopicConfig) -> Result<Self, Failure> {
        let mut update = UpdateTopic::of(TopicName::new(&asked.topic_name).map_err(invalid)?);
        // A higher number needs nothing: consumers read every queue that has messages for them.
        if asked.read_queue_nums < asked.write_queue_nums {
            return Err(impossible(
                "readQueueNums is below writeQueueNums, so nobody would get the messages of some queues",
            ));
        }
        if asked.topic_sys_flag != 0 {
            return Err(impossible("topicSysFlag must be 0: Mainstay has no units"));
        }
        let permission =
            PERMISSIONS.into_iter().find(|known| route::perm(*known) == asked.perm & !route::INHERIT);
        let why = "perm must be 2 (write-only), 4 (read-only) or 6";
        update.permission = Some(permission.ok_or_else(|| impossible(why))?);
        for attribute in attributes(&asked.attributes) {
            set_attribute(&mut update, attribute)?;
        }
        Ok(Self { update, share: asked.write_queue_nums, is_ordered: asked.order })
    }

    async fn apply(self, api: &ClassicApi, request: &Request) -> Result<(), Failure> {
        let (topic, config) = (self.find_or_create(api, request).await?, &api.service.config);
        let mut update = self.update.clone();
        // Shares can be uneven. A tool has read that of the group that it asks, or the first one in the route.
        let shares = [config.group, GroupId(0)].map(|group| topic.queues_in(group, config.initial_groups()));
        if !shares.contains(&self.share) {
            update.queues = Some(self.queues(api)?);
        }
        update.max_age_ms.take_if(|ms| ms.is_some_and(|ms| Some(ms / HOUR_MS) == reserve_hours(&topic)));
        // A change can delete messages, so the right to create the topic is not enough.
        let may_change = access::require_admin(api, request);
        // The metadata of this broker may lack the latest update, so the leader judges an administrator's request.
        let is_in_force = (topic.history.is_none() || may_change.is_err())
            && update.applied_to(&topic, config.initial_groups()).is_ok_and(|updated| updated == topic);
        if !is_in_force {
            may_change?;
            api.service.updates.topic(&update, request.deadline()).await.map_err(update_failure)?;
        }
        Ok(())
    }

    async fn find_or_create(&self, api: &ClassicApi, request: &Request) -> Result<Topic, Failure> {
        let (catalog, name) = (&api.service.catalog, &self.update.name);
        if let Some(topic) = catalog.metadata().topic(name.as_str()) {
            return Ok(topic.clone());
        }
        if name.is_derived() {
            let queues = api.service.config.initial_groups();
            let new = |name: &TopicName| name.retry_group().map(|_| (TopicKind::Mixed, queues));
            return Ok(catalog
                .topic_for(request.user_name(), name.as_str(), new, request.deadline())
                .await?);
        }
        // Only a FIFO topic keeps its list of queues when the cluster gets another broker group.
        let kind =
            self.update.kind.unwrap_or(if self.is_ordered { TopicKind::Fifo } else { TopicKind::Mixed });
        let settings = TopicSettings {
            permission: self.update.permission.unwrap_or_default(),
            retention: RetentionPolicy { max_age_ms: self.update.max_age_ms.flatten(), max_bytes: None },
            ..TopicSettings::default()
        };
        let (queues, owner) = (self.queues(api)?, request.user.clone());
        let create = CreateTopic { name: name.clone(), kind, queues, settings, owner };
        Ok(catalog.ensure_topic(create, request.deadline()).await?)
    }

    fn queues(&self, api: &ClassicApi) -> Result<QueueCount, Failure> {
        QueueCount::new(self.share.saturating_mul(api.service.config.initial_groups()))
            .map_err(|error| invalid(format!("topic '{}' in all broker groups: {error}", self.update.name)))
    }
}

fn set_attribute(update: &mut UpdateTopic, attribute: (&str, Option<&str>)) -> Result<(), Failure> {
    match attribute {
        // The dashboard sends UNSPECIFIED for a topic that reports no type.
        (MESSAGE_TYPE, Some("UNSPECIFIED"))
        | ("queue.type", None | Some("SimpleCQ"))
        | ("cleanup.policy", None | Some("DELETE")) => {}
        (MESSAGE_TYPE, None) => update.kind = Some(TopicKind::Mixed),
        (MESSAGE_TYPE, Some(name)) => {
            let kind = KINDS.into_iter().find(|kind| kind.as_str() == name);
            update.kind = Some(kind.ok_or_else(|| invalid(format!("Mainstay has no message.type {name}")))?);
        }
        (RESERVE_TIME, None | Some("-1")) => update.max_age_ms = Some(None),
        (RESERVE_TIME, Some(hours)) => {
            let ms =
                hours.parse::<u32>().ok().filter(|hours| *hours > 0).map(|hours| u64::from(hours) * HOUR_MS);
            let why = "reserve.time must be a number of hours above 0, or -1 for the broker's retention time";
            update.max_age_ms = Some(Some(ms.ok_or_else(|| invalid(why))?));
        }
        (name, value) => {
            return Err(impossible(format!(
                "the attribute {name}={} cannot take effect: a topic has only message.type and reserve.time",
                value.unwrap_or_default()
            )));
        }
    }
    Ok(())
}

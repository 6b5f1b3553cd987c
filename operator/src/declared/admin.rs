//! Calls the admin API of a cluster's brokers. Any ready broker forwards a call to the leader of the metadata group.

use std::{sync::Arc, time::Duration};

use mainstay_crds::{cluster::MAX_REPLICAS, condition::reason};
use mainstay_proto::{
    control::{admin_client::AdminClient, *},
    outcome::of_change,
};
use tonic::{Code, Request, Response, Status, transport::Channel};

use super::{
    declaration::{Declaration, DeclaredKind, DeclaredTarget, Stored},
    unavailable,
};
use crate::{
    cluster::{
        running::{RunningClusters, cluster_ref},
        status::SpecRefusal,
    },
    group::{brokers::Brokers, decide::action::LEADER, pods},
    names,
};

/// A broker looks for the leader for 5 s.
const CALL_TIMEOUT: Duration = Duration::from_secs(8);

/// The admin API of one broker.
pub(super) struct BrokerAdmin {
    brokers: Arc<Brokers>,
    channel: Channel,
}

impl BrokerAdmin {
    /// Chooses a ready broker, if possible the leader. A pod on a lost node may still count as ready, but it soon loses
    /// the label of the leader.
    pub(super) fn of(clusters: &RunningClusters, target: &DeclaredTarget) -> Result<Self, SpecRefusal> {
        let DeclaredTarget { namespace, cluster, .. } = target;
        let reference = cluster_ref(namespace, cluster);
        if !clusters.exists(&reference) {
            let message = format!("this namespace has no BrokerCluster {cluster}");
            return Err(SpecRefusal { reason: reason::CLUSTER_UNAVAILABLE, message });
        }
        let ready = (0..MAX_REPLICAS.unsigned_abs()).filter_map(|ordinal| {
            let name = names::pod(cluster, 0, ordinal);
            let pod = clusters.pods.get(namespace, &name)?;
            let state = pods::describe(&pod, None);
            let ip = pods::ip(&pod).filter(|_| state.ready && !state.deleting)?;
            Some((state.role_label.as_deref() != Some(LEADER), name, ip))
        });
        let ((_, name, ip), brokers) = ready
            .min()
            .zip(clusters.brokers(&reference))
            .ok_or_else(|| unavailable(format!("no broker of {cluster}-0 is ready")))?;
        Ok(Self { channel: brokers.channel(&name, &ip).map_err(unavailable)?, brokers })
    }

    /// `None` if the brokers do not have it.
    pub(super) async fn find(&self, declaration: &Declaration) -> Result<Option<Stored>, SpecRefusal> {
        let mut client = self.client();
        Ok(match declaration {
            Declaration::Topic(Topic { name, .. }) => {
                let found =
                    client.describe_topic(self.request(DescribeTopicRequest { name: name.clone() })).await;
                if_found(found)?.and_then(|found| found.topic).map(Stored::Topic)
            }
            Declaration::ConsumerGroup { group: ConsumerGroup { name, .. }, .. } => {
                let request = self.request(DescribeConsumerGroupRequest { name: name.clone() });
                let found = client.describe_consumer_group(request).await;
                if_found(found)?.and_then(|found| found.group).map(Stored::ConsumerGroup)
            }
            Declaration::User(User { name, .. }, _) => {
                let found =
                    client.describe_user(self.request(DescribeUserRequest { name: name.clone() })).await;
                if_found(found)?.and_then(|found| found.user).map(Stored::User)
            }
        })
    }

    /// Creates it, or changes it in place. It asks for an update only if something differs, because older brokers know
    /// none.
    pub(super) async fn put(
        &self,
        declaration: &Declaration,
        found: Option<&Stored>,
    ) -> Result<(), SpecRefusal> {
        let (mut client, is_met) = (self.client(), found.map(|found| declaration.is_met_by(found)));
        let put = match (declaration, is_met) {
            (Declaration::Topic(_), Some(true)) => Ok(()),
            (Declaration::Topic(topic), Some(false)) => self.update_topic(topic).await,
            (Declaration::Topic(topic), None) => {
                match client
                    .create_topic(self.request(CreateTopicRequest { topic: Some(topic.clone()) }))
                    .await
                {
                    Err(status) if status.code() == Code::AlreadyExists => self.update_topic(topic).await,
                    created => created.map(drop),
                }
            }
            (Declaration::ConsumerGroup { group, decides_pause }, Some(false)) => {
                self.update_group(group, *decides_pause).await
            }
            // Creating an equal group compares the retry delays, and keeps the brokers from deleting it when unused.
            (Declaration::ConsumerGroup { group, decides_pause }, _) => {
                let create = CreateConsumerGroupRequest { group: Some(group.clone()), by_use: false };
                match client.create_consumer_group(self.request(create)).await {
                    Err(status) if status.code() == Code::AlreadyExists => {
                        self.update_group(group, *decides_pause).await
                    }
                    created => created.map(drop),
                }
            }
            (Declaration::User(user, password), _) => {
                let key = password.as_ref().ok().map(|password| password.key.clone());
                let put = match found {
                    Some(Stored::User(stored)) => self.change_user(user, key, stored).await,
                    _ if key.is_none() => Ok(()),
                    _ => {
                        let create = CreateUserRequest { user: Some(user.clone()), secret: key };
                        client.create_user(self.request(create)).await.map(drop)
                    }
                };
                put.map_err(change_refusal)?;
                return password.as_ref().map(drop).map_err(Clone::clone);
            }
        };
        put.map_err(change_refusal)
    }

    /// Only an update tells whether a group that was ever updated still has the default retry delays. If it has, the
    /// brokers write nothing.
    pub(super) async fn keep_default_retries(
        &self,
        declaration: &Declaration,
        found: &Stored,
    ) -> Result<(), SpecRefusal> {
        match (declaration, found) {
            (Declaration::ConsumerGroup { group, .. }, Stored::ConsumerGroup(stored))
                if group.retry.is_none() && stored.was_updated =>
            {
                self.update_group(group, false).await.map_err(change_refusal)
            }
            _ => Ok(()),
        }
    }

    async fn update_topic(&self, topic: &Topic) -> Result<(), Status> {
        let update = UpdateTopicRequest {
            name: topic.name.clone(),
            r#type: topic.r#type,
            queues: Some(topic.queues),
            permission: topic.permission,
            retention_ms: Some(topic.retention_ms),
            retention_bytes: Some(topic.retention_bytes),
            quota: Some(topic.quota.unwrap_or_default()),
        };
        self.client().update_topic(self.request(update)).await.map(drop)
    }

    async fn update_group(&self, group: &ConsumerGroup, decides_pause: bool) -> Result<(), Status> {
        let update = UpdateConsumerGroupRequest {
            name: group.name.clone(),
            start: group.start,
            order: group.order,
            max_attempts: Some(group.max_attempts),
            retry: Some(group.retry.clone().unwrap_or_default()),
            paused: decides_pause.then_some(group.paused),
            rejects_broadcasting: Some(group.rejects_broadcasting),
            enforces_start: None,
        };
        self.client().update_consumer_group(self.request(update)).await.map(drop)
    }

    /// A revoked right must end even without a Secret, and even while the quota waits for an upgrade. So the user keeps
    /// its key if there is no other, and the quota has a call of its own.
    async fn change_user(&self, user: &User, key: Option<UserSecret>, stored: &User) -> Result<(), Status> {
        let unchanged = || ChangeUserRequest { name: user.name.clone(), ..ChangeUserRequest::default() };
        if key.is_some() || stored.rights != user.rights {
            let change = ChangeUserRequest { secret: key, rights: user.rights.clone(), ..unchanged() };
            self.client().change_user(self.request(change)).await?;
        }
        if stored.quota != user.quota {
            let change = ChangeUserRequest { quota: Some(user.quota.unwrap_or_default()), ..unchanged() };
            self.client().change_user(self.request(change)).await?;
        }
        Ok(())
    }

    /// Succeeds if the brokers do not have it, or could not have it under this name.
    pub(super) async fn delete(&self, kind: DeclaredKind, name: &str) -> Result<(), SpecRefusal> {
        let (mut client, name) = (self.client(), name.to_owned());
        let deleted = match kind {
            DeclaredKind::Topic => {
                client.delete_topic(self.request(DeleteTopicRequest { name })).await.map(drop)
            }
            DeclaredKind::ConsumerGroup => {
                let delete = DeleteConsumerGroupRequest { name, with_dead_letters: false };
                client.delete_consumer_group(self.request(delete)).await.map(drop)
            }
            DeclaredKind::User => {
                client.delete_user(self.request(DeleteUserRequest { name })).await.map(drop)
            }
        };
        match deleted {
            Err(status) if matches!(status.code(), Code::NotFound | Code::InvalidArgument) => Ok(()),
            // The name is that of the administrator. No object can change that user, so there is nothing to undo.
            Err(status) if status.code() == Code::FailedPrecondition && kind == DeclaredKind::User => Ok(()),
            deleted => deleted.map_err(|status| refusal(&of_change(status))),
        }
    }

    fn client(&self) -> AdminClient<Channel> {
        AdminClient::new(self.channel.clone())
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = self.brokers.request(message);
        request.set_timeout(CALL_TIMEOUT);
        request
    }
}

fn if_found<T>(answer: Result<Response<T>, Status>) -> Result<Option<T>, SpecRefusal> {
    match answer {
        Ok(found) => Ok(Some(found.into_inner())),
        Err(status) if status.code() == Code::NotFound => Ok(None),
        Err(status) => Err(refusal(&status)),
    }
}

pub(super) fn waiting_for_upgrade(why: &str) -> SpecRefusal {
    let message = format!("the spec is applied once all brokers are upgraded: {why}");
    SpecRefusal { reason: reason::WAITING_FOR_UPGRADE, message }
}

fn change_refusal(status: Status) -> SpecRefusal {
    match status.code() {
        Code::Unimplemented => waiting_for_upgrade("they cannot change topics and consumer groups yet"),
        // A new leader with older replicas tells this only by its text.
        Code::Unavailable if status.message().contains(mainstay_proto::outcome::NOT_UPGRADED) => {
            SpecRefusal { reason: reason::WAITING_FOR_UPGRADE, message: status.message().to_owned() }
        }
        _ => refusal(&of_change(status)),
    }
}

fn refusal(status: &Status) -> SpecRefusal {
    match status.code() {
        Code::InvalidArgument | Code::AlreadyExists | Code::FailedPrecondition => {
            SpecRefusal { reason: reason::REFUSED_BY_BROKER, message: status.message().to_owned() }
        }
        _ => unavailable(status.message()),
    }
}

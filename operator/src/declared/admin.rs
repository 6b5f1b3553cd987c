//! Calls the admin API of a cluster's brokers. Any ready broker forwards a call to the leader of the metadata group.

use std::{sync::Arc, time::Duration};

use mainstay_crds::{cluster::MAX_REPLICAS, condition::reason};
use mainstay_proto::{
    control::{admin_client::AdminClient, *},
    outcome::of_change,
};
use tonic::{Code, Request, Response, Status, transport::Channel};

use super::{
    declaration::{Declaration, DeclaredKind, DeclaredTarget},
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

    /// The version of the metadata that created or last changed it. `None` if the brokers do not have it.
    pub(super) async fn revision(&self, declaration: &Declaration) -> Result<Option<u64>, SpecRefusal> {
        let mut client = self.client();
        Ok(match declaration {
            Declaration::Topic(Topic { name, .. }) => {
                let found =
                    client.describe_topic(self.request(DescribeTopicRequest { name: name.clone() })).await;
                if_found(found)?.and_then(|found| found.topic).map(|topic| topic.revision)
            }
            Declaration::ConsumerGroup(ConsumerGroup { name, .. }) => {
                let request = self.request(DescribeConsumerGroupRequest { name: name.clone() });
                let found = client.describe_consumer_group(request).await;
                if_found(found)?.and_then(|found| found.group).map(|group| group.revision)
            }
            Declaration::User(User { name, .. }, _) => {
                let found =
                    client.describe_user(self.request(DescribeUserRequest { name: name.clone() })).await;
                if_found(found)?.and_then(|found| found.user).map(|user| user.revision)
            }
        })
    }

    /// Creates it, or changes a user. The brokers refuse a topic or a consumer group that exists with other settings.
    pub(super) async fn put(&self, declaration: &Declaration, exists: bool) -> Result<(), SpecRefusal> {
        let mut client = self.client();
        let put = match declaration {
            Declaration::Topic(topic) => client
                .create_topic(self.request(CreateTopicRequest { topic: Some(topic.clone()) }))
                .await
                .map(drop),
            Declaration::ConsumerGroup(group) => {
                let create = CreateConsumerGroupRequest { group: Some(group.clone()), by_use: false };
                client.create_consumer_group(self.request(create)).await.map(drop)
            }
            Declaration::User(user, Err(problem)) => {
                self.change_rights(user).await?;
                return Err(problem.clone());
            }
            Declaration::User(User { name, rights, .. }, Ok(password)) if exists => {
                let secret = Some(password.key.clone());
                let change =
                    ChangeUserRequest { name: name.clone(), secret, rights: rights.clone(), quota: None };
                client.change_user(self.request(change)).await.map(drop)
            }
            Declaration::User(user, Ok(password)) => {
                let create =
                    CreateUserRequest { user: Some(user.clone()), secret: Some(password.key.clone()) };
                client.create_user(self.request(create)).await.map(drop)
            }
        };
        put.map_err(|status| refusal(&of_change(status)))
    }

    /// Gives a user that exists these rights, and leaves it its key. A revoked right must end even without a Secret.
    async fn change_rights(&self, User { name, rights, .. }: &User) -> Result<(), SpecRefusal> {
        let mut client = self.client();
        let found = client.describe_user(self.request(DescribeUserRequest { name: name.clone() })).await;
        if if_found(found)?.and_then(|found| found.user).is_some_and(|found| found.rights != *rights) {
            let change =
                ChangeUserRequest { name: name.clone(), secret: None, rights: rights.clone(), quota: None };
            client.change_user(self.request(change)).await.map_err(|status| refusal(&of_change(status)))?;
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

fn refusal(status: &Status) -> SpecRefusal {
    match status.code() {
        Code::InvalidArgument | Code::AlreadyExists | Code::FailedPrecondition => {
            SpecRefusal { reason: reason::REFUSED_BY_BROKER, message: status.message().to_owned() }
        }
        _ => unavailable(status.message()),
    }
}

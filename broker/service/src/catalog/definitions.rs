//! Creates, changes and deletes topics, consumer groups and users. Only the leader of the metadata group can do that;
//! the methods that end in `from_any_broker` find it.

use std::sync::Arc;
use std::time::Instant;

use futures::FutureExt;
use mainstay_messaging::{
    ChangeUser, Command, CreateGroup, CreateTopic, CreateUser, DeleteGroup, DeleteTopic, DeleteUser,
    GroupName, Outcome, TopicName, UserName,
};
use mainstay_node::config::Config;
use mainstay_node::peers::PeerChannel;
use mainstay_proto::control::admin_client::AdminClient;
use mainstay_proto::control::{DeleteConsumerGroupRequest, DeleteTopicRequest};
use mainstay_record::GroupId;
use tonic::{Code, Status};

use super::broker_groups::BrokerGroups;
use super::wire;
use crate::error::{Error, Reason, Result};
use crate::leader::admin::{forwarded, rejection};
use crate::leader::{LeaderRouter, RetryRule};
use crate::store::Store;

#[derive(Debug, Clone)]
pub struct Definitions {
    config: Arc<Config>,
    store: Store,
    router: LeaderRouter,
    broker_groups: BrokerGroups,
}

impl Definitions {
    pub(crate) const fn new(
        config: Arc<Config>,
        store: Store,
        router: LeaderRouter,
        broker_groups: BrokerGroups,
    ) -> Self {
        Self { config, store, router, broker_groups }
    }

    /// Returns false if the topic exists with the same settings. So do the other methods that create something.
    pub async fn create_topic(&self, create: CreateTopic, deadline: Instant) -> Result<bool> {
        self.create(Command::CreateTopic(create), deadline).await
    }

    pub async fn create_group(&self, create: CreateGroup, deadline: Instant) -> Result<bool> {
        self.create(Command::CreateGroup(create), deadline).await
    }

    /// Creates a consumer group because a consumer has used it. Such a group is deleted when nobody uses it any more.
    pub async fn create_group_by_use(&self, create: CreateGroup, deadline: Instant) -> Result<bool> {
        self.create(Command::AutoCreateGroup(create), deadline).await
    }

    pub async fn create_user(&self, create: CreateUser, deadline: Instant) -> Result<bool> {
        self.create(Command::CreateUser(create), deadline).await
    }

    pub async fn change_user(&self, change: ChangeUser, deadline: Instant) -> Result<()> {
        self.propose(Command::ChangeUser(change), deadline).await.map(drop)
    }

    pub async fn delete_topic(&self, name: TopicName, deadline: Instant) -> Result<()> {
        self.store.propose(Command::DeleteTopic(DeleteTopic { name }), deadline).await.map(drop)
    }

    pub async fn delete_group(&self, delete: DeleteGroup, deadline: Instant) -> Result<()> {
        self.store.propose(Command::DeleteGroup(delete), deadline).await.map(drop)
    }

    pub async fn delete_user(&self, name: UserName, deadline: Instant) -> Result<()> {
        self.store.propose(Command::DeleteUser(DeleteUser { name }), deadline).await.map(drop)
    }

    /// The name of a user that can be changed: any but the administrator from the configuration.
    pub fn changeable_user(&self, name: &str) -> Result<UserName> {
        let name =
            UserName::new(name).map_err(|error| Error::new(Reason::InvalidArgument, error.to_string()))?;
        let admin = self.config.auth.as_ref().and_then(|auth| auth.admin.as_ref()?.now());
        if admin.is_some_and(|admin| admin.name == name) {
            let text =
                format!("user '{name}' comes from the configuration ([auth] admin) and is changed there");
            return Err(Error::new(Reason::FailedPrecondition, text));
        }
        Ok(name)
    }

    /// Succeeds if the topic does not exist.
    pub async fn delete_topic_from_any_broker(&self, name: TopicName, deadline: Instant) -> Result<()> {
        self.on_leader(Command::DeleteTopic(DeleteTopic { name }), RetryRule::Never, deadline).await
    }

    /// Deletes the consumer group with its dead letters. Succeeds if the group does not exist.
    pub async fn delete_group_from_any_broker(&self, name: GroupName, deadline: Instant) -> Result<()> {
        self.on_leader(
            Command::DeleteGroup(DeleteGroup { name, with_dead_letters: true }),
            RetryRule::Never,
            deadline,
        )
        .await
    }

    /// Also succeeds if another call has created the entry with other settings in the meantime.
    pub(super) async fn create_from_any_broker(&self, create: Command, deadline: Instant) -> Result<()> {
        self.on_leader(create, RetryRule::Idempotent, deadline).await.map_err(|error| match error.reason {
            // The admin API has one code for both reasons, and a client must get the same one from every broker.
            Reason::FailedPrecondition => Error::new(Reason::Forbidden, error.message),
            _ => error,
        })
    }

    async fn create(&self, command: Command, deadline: Instant) -> Result<bool> {
        match self.propose(command, deadline).await? {
            Outcome::TopicCreated { created }
            | Outcome::GroupCreated { created }
            | Outcome::UserCreated { created } => Ok(created),
            _ => Err(Error::unexpected_outcome()),
        }
    }

    /// Proposes a command in a form that all broker groups understand. While some do not know owners, a new topic or
    /// consumer group gets none; no user has a quota then.
    async fn propose(&self, mut command: Command, deadline: Instant) -> Result<Outcome> {
        if command.needs_changes() {
            self.store.require_serving()?;
            if let Err(error) = self.broker_groups.require_upgraded(deadline).boxed().await {
                match &mut command {
                    Command::CreateTopic(create) => create.owner = None,
                    Command::CreateGroup(create) | Command::AutoCreateGroup(create) => create.owner = None,
                    _ => {}
                }
                if command.needs_changes() {
                    return Err(error);
                }
            }
        }
        self.store.propose_known(command, deadline).await
    }

    /// Succeeds if the entry exists, or is gone, as the command wants it.
    async fn on_leader(
        &self,
        command: Command,
        retry: RetryRule<std::result::Result<(), Status>>,
        deadline: Instant,
    ) -> Result<()> {
        let local = || async {
            match self.propose(command.clone(), deadline).await {
                Err(error)
                    if !matches!(
                        error.reason,
                        Reason::AlreadyExists | Reason::TopicNotFound | Reason::GroupNotFound
                    ) =>
                {
                    Err(error)
                }
                _ => Ok(()),
            }
        };
        let remote = |leader| forward(leader, &command);
        match self.router.run_admin(GroupId::METADATA, 0, deadline, retry, local, remote).await? {
            Err(status) if !matches!(status.code(), Code::AlreadyExists | Code::NotFound) => {
                Err(rejection(&status))
            }
            _ => Ok(()),
        }
    }
}

async fn forward(mut leader: AdminClient<PeerChannel>, command: &Command) -> std::result::Result<(), Status> {
    match command {
        Command::CreateTopic(create) => {
            leader.create_topic(forwarded(wire::topic_request(create))).await.map(drop)
        }
        Command::CreateGroup(create) | Command::AutoCreateGroup(create) => {
            let request = wire::group_request(create, matches!(command, Command::AutoCreateGroup(_)));
            leader.create_consumer_group(forwarded(request)).await.map(drop)
        }
        Command::DeleteTopic(DeleteTopic { name }) => {
            leader.delete_topic(forwarded(DeleteTopicRequest { name: name.to_string() })).await.map(drop)
        }
        Command::DeleteGroup(DeleteGroup { name, with_dead_letters }) => {
            let request =
                DeleteConsumerGroupRequest { name: name.to_string(), with_dead_letters: *with_dead_letters };
            leader.delete_consumer_group(forwarded(request)).await.map(drop)
        }
        _ => Err(Status::invalid_argument("the command concerns neither a topic nor a consumer group")),
    }
}

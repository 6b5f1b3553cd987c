//! Creates topics, consumer groups and users for the scenarios, through a broker's internal port.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use mainstay_proto::control::admin_client::AdminClient;
use mainstay_proto::control::retry_policy::Policy;
use mainstay_proto::control::{
    ChangeUserRequest, ConsumerGroup, CreateConsumerGroupRequest, CreateTopicRequest, CreateUserRequest,
    CustomizedRetry, DeliveryOrder, RetryPolicy, Rights, StartPosition, Topic, User, UserSecret,
};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::HANG_LIMIT;
use crate::classic::is_classic;
use crate::scenarios::{DEFAULT_ATTEMPTS, RETRY_DELAY, Scenario};

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A connection to the internal port of a broker that needs no secret there.
#[derive(Debug, Clone)]
pub(crate) struct Admin {
    client: AdminClient<Channel>,
}

impl Admin {
    pub(crate) fn new(address: &str) -> Result<Self> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
        Ok(Self { client: AdminClient::new(endpoint.connect_lazy()) })
    }

    /// Creates the topic and the consumer groups for a scenario.
    pub(crate) async fn prepare(&self, prefix: &str, scenario: &Scenario) -> Result<()> {
        let name = format!("{prefix}-{}", scenario.name);
        self.topic(&name, scenario).await.with_context(|| format!("create topic {name}"))?;
        self.group(&name, scenario.order, scenario.attempts).await?;
        if scenario.needs_credentials && is_classic(prefix) {
            // Without a route, a classic client would not even try to send to it.
            self.topic(&format!("{name}-foreign"), scenario).await?;
        }
        if scenario.dead_letters {
            // On a busy machine, several answers in a row may be lost.
            self.group(&format!("{name}-reader"), DeliveryOrder::Concurrent, DEFAULT_ATTEMPTS).await?;
        }
        Ok(())
    }

    /// Creates a user who may only use the topics and consumer groups with this name. The name may end with `*`.
    pub(crate) async fn user(&self, name: &str, secret: &str, topic: &str) -> Result<()> {
        let grants = vec![format!("publish,subscribe:topic:{topic}"), format!("subscribe:group:{topic}")];
        self.user_with(name, secret, grants).await
    }

    /// Creates a user who may only send to this topic.
    pub(crate) async fn publisher(&self, name: &str, secret: &str, topic: &str) -> Result<()> {
        self.user_with(name, secret, vec![format!("publish:topic:{topic}")]).await
    }

    /// Revokes the right to send to the topic. The user can still query its route.
    pub(crate) async fn revoke(&self, name: &str, topic: &str) -> Result<()> {
        let grants = vec![format!("subscribe:topic:{topic}")];
        let rights = Some(Rights { admin: false, grants });
        let request = ChangeUserRequest { name: name.to_owned(), secret: None, rights, quota: None };
        let changed = self.call(async |mut client| client.change_user(request.clone()).await).await;
        changed.with_context(|| format!("change user {name}"))
    }

    async fn user_with(&self, name: &str, secret: &str, grants: Vec<String>) -> Result<()> {
        let user = User {
            name: name.to_owned(),
            rights: Some(Rights { admin: false, grants }),
            revision: 0,
            quota: None,
        };
        let secret = UserSecret { text: secret.to_owned() };
        let request = CreateUserRequest { user: Some(user), secret: Some(secret) };
        let created = self.call(async |mut client| client.create_user(request.clone()).await).await;
        created.with_context(|| format!("create user {name}"))
    }

    async fn topic(&self, name: &str, scenario: &Scenario) -> Result<()> {
        let topic = Topic {
            name: name.to_owned(),
            r#type: scenario.topic.into(),
            queues: scenario.queues,
            revision: 0,
            ..Default::default()
        };
        let request = CreateTopicRequest { topic: Some(topic) };
        self.call(async |mut client| client.create_topic(request.clone()).await).await
    }

    async fn group(&self, name: &str, order: DeliveryOrder, max_attempts: u32) -> Result<()> {
        let delay = u64::try_from(RETRY_DELAY.as_millis())?;
        let delays = CustomizedRetry { delays_ms: vec![delay; max_attempts as usize - 1] };
        let group = ConsumerGroup {
            name: name.to_owned(),
            start: StartPosition::Earliest.into(),
            max_attempts,
            order: order.into(),
            retry: Some(RetryPolicy { policy: Some(Policy::Customized(delays)) }),
            ..ConsumerGroup::default()
        };
        let request = CreateConsumerGroupRequest { group: Some(group), by_use: false };
        let created = self.call(async |mut client| client.create_consumer_group(request.clone()).await).await;
        created.with_context(|| format!("create consumer group {name}"))
    }

    /// Repeats an idempotent call while there is no leader, or while its outcome is unknown. The broker gives up after
    /// 5 s, whatever the caller's timeout is.
    async fn call<T>(&self, call: impl AsyncFn(AdminClient<Channel>) -> Result<T, Status>) -> Result<()> {
        let began = Instant::now();
        loop {
            let Err(status) = call(self.client.clone()).await else { return Ok(()) };
            let may_pass =
                matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled);
            if !may_pass || began.elapsed() > HANG_LIMIT {
                return Err(status.into());
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

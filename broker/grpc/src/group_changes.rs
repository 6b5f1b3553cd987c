//! Tells a push consumer when the order, the attempts or the retry delays of its group have changed. It applies them
//! itself, and would ask again only after minutes.

use std::time::Duration;

use mainstay_messaging::DeliveryOrder;
use mainstay_proto::rocketmq::settings::PubSub;
use mainstay_proto::rocketmq::{ClientType, Language, Settings, Subscription, Ua};
use mainstay_service::Catalog;

use crate::names::full_name;
use crate::settings::{consumer_policy, set_order};

/// Time between two looks at the consumer group.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Follows the consumer group of one telemetry stream.
#[derive(Debug, Default)]
pub(crate) struct GroupChanges(Option<Box<PushConsumer>>);

#[derive(Debug)]
struct PushConsumer {
    group: String,
    language: Language,
    /// Libraries choose at their start whether they process a batch in order.
    keeps_order_in_batch: bool,
    /// The latest settings, without the parts whose size the client decides.
    told: Settings,
}

impl GroupChanges {
    /// Notes settings that are about to be sent, and gives them the batch size that this consumer needs.
    pub(crate) fn note(&mut self, settings: &mut Settings) {
        let is_push =
            matches!(settings.client_type(), ClientType::PushConsumer | ClientType::LitePushConsumer);
        let language = settings.user_agent.as_ref().map(Ua::language).unwrap_or_default();
        let (true, Some(PubSub::Subscription(subscription))) = (is_push, &mut settings.pub_sub) else {
            return;
        };
        let keeps_order_in_batch = match &self.0 {
            Some(known) => known.keeps_order_in_batch,
            None => subscription.fifo() && language != Language::Golang,
        };
        let order = if subscription.fifo() { DeliveryOrder::Fifo } else { DeliveryOrder::Concurrent };
        set_order(subscription, order, keeps_order_in_batch);
        let group = full_name(subscription.group.as_ref()).to_string();
        let subscription = Subscription { subscriptions: Vec::new(), ..subscription.clone() };
        let told = Settings {
            client_type: settings.client_type,
            backoff_policy: settings.backoff_policy.clone(),
            metric: settings.metric.clone(),
            pub_sub: Some(PubSub::Subscription(subscription)),
            ..Settings::default()
        };
        self.0 = Some(Box::new(PushConsumer { group, language, keeps_order_in_batch, told }));
    }

    /// Waits until the consumer needs other settings. Never returns for other clients, and is safe to cancel.
    pub(crate) async fn next(&self, catalog: &Catalog) -> Settings {
        let Some(consumer) = &self.0 else { return std::future::pending().await };
        let mut seen = None;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let metadata = catalog.metadata();
            if seen.replace(metadata.version) == Some(metadata.version)
                || metadata.group(&consumer.group).is_none()
            {
                continue;
            }
            let policy = catalog.delivery_policy(&consumer.group, std::iter::empty::<&str>());
            let mut settings = consumer.told.clone();
            settings.backoff_policy = Some(consumer_policy(&policy, consumer.language));
            if let Some(PubSub::Subscription(subscription)) = &mut settings.pub_sub {
                set_order(subscription, policy.order, consumer.keeps_order_in_batch);
            }
            if settings != consumer.told {
                return settings;
            }
        }
    }
}

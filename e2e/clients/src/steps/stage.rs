//! The environment of a scenario: its clients, and the ways to wait for messages.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::fmt::Debug;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::future::{join_all, try_join_all};
use mainstay_proto::rocketmq::Code;
use tokio::sync::RwLock;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use crate::adapter::{Adapter, Callback, Client, Delivery, Failure, Settings};
use crate::launcher::{Access, Launcher};
use crate::libraries;
use crate::scenarios::Scenario;

/// Visibility timeouts in seconds: the usual one, and the shortest that brokers accept in a receive.
pub(super) const INVISIBLE: u64 = 30;
pub(super) const MIN_INVISIBLE: u64 = 10;
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How many receives at a time stand in for a push consumer.
const POLLERS: usize = 4;

pub(super) type Callbacks = UnboundedReceiver<Callback>;

#[derive(Debug)]
pub(crate) struct Stage<'a> {
    adapter: &'a Adapter,
    pub(super) language: &'a str,
    /// The settings of a plain producer. The consumer group has the name of the topic.
    pub(super) settings: Settings,
    /// What the scenario waits for, to explain a timeout.
    pub(super) awaited: RefCell<String>,
    clients: RefCell<Vec<Client<'a>>>,
}

impl<'a> Stage<'a> {
    pub(crate) fn new(
        adapter: &'a Adapter,
        language: &'a str,
        endpoint: &str,
        access: &Access,
        scenario: &Scenario,
    ) -> Self {
        let access = scenario.needs_credentials.then_some(access);
        let settings = Settings {
            endpoints: access.map_or(endpoint, |access| &access.endpoint).to_owned(),
            topic: format!("{language}-{}", scenario.name),
            access_key: access.map(|access| access.user.clone()),
            secret_key: access.map(|access| access.secret.clone()),
            request_timeout: Launcher::request_timeout().map(|timeout| timeout.as_secs()),
            filter: "*".to_owned(),
            // Brokers end a poll after 20 s. The Rust library also uses this time as the deadline of the call.
            wait: if language == "rust" { 40 } else { 20 },
            ..Settings::default()
        };
        Self { adapter, language, settings, awaited: RefCell::default(), clients: RefCell::default() }
    }

    pub(super) async fn start(&self, settings: Settings) -> Result<Client<'a>> {
        self.awaited.replace("the start of a client".to_owned());
        let client = Client::start(self.adapter, &settings, START_TIMEOUT).await?;
        self.clients.borrow_mut().push(client.clone());
        Ok(client)
    }

    pub(super) async fn producer(&self) -> Result<Client<'a>> {
        self.start(self.settings.clone()).await
    }

    /// A producer of half messages, and its transaction checks.
    pub(super) async fn transaction_producer(&self) -> Result<(Client<'a>, Callbacks)> {
        let (sender, checks) = unbounded_channel();
        Ok((self.start(Settings { callbacks: Some(sender), ..self.settings.clone() }).await?, checks))
    }

    pub(super) fn consumer_settings(&self) -> Settings {
        Settings { group: Some(self.settings.topic.clone()), ..self.settings.clone() }
    }

    pub(super) async fn consumer(&self) -> Result<Client<'a>> {
        self.start(self.consumer_settings()).await
    }

    /// A consumer of the dead-letter queue.
    pub(super) async fn dead_letters(&self) -> Result<Client<'a>> {
        let name = &self.settings.topic;
        let (topic, group) = (format!("%DLQ%{name}"), Some(format!("{name}-reader")));
        self.start(Settings { topic, group, ..self.settings.clone() }).await
    }

    /// Gives `steps` the calls of a push consumer's listener. If the library has no push consumer, a simple consumer
    /// stands in, and leaves failed messages to their visibility timeout.
    pub(super) async fn listening(
        &self,
        steps: impl AsyncFnOnce(&mut Callbacks) -> Result<()>,
    ) -> Result<()> {
        let (sender, mut calls) = unbounded_channel();
        if libraries::unsupported(self.language, "push").is_none() {
            self.start(Settings { callbacks: Some(sender), ..self.consumer_settings() }).await?;
            steps(&mut calls).await?;
        } else {
            let consumer = self.consumer().await?;
            let acknowledging = RwLock::new(());
            let poll = async |_| -> Result<Infallible> {
                loop {
                    for message in consumer.receive(1, MIN_INVISIBLE).await? {
                        let (call, verdict) = Callback::new(message.clone());
                        sender.send(call)?;
                        if verdict.await? {
                            let _running = acknowledging.read().await;
                            consumer.ack(&message).await?;
                        }
                    }
                }
            };
            let finished = async {
                steps(&mut calls).await?;
                // The pollers get a turn to begin their last acknowledgements, which must succeed too.
                tokio::task::yield_now().await;
                drop(acknowledging.write().await);
                anyhow::Ok(())
            };
            tokio::select! {
                biased;
                Err(error) = try_join_all((0..POLLERS).map(&poll)) => return Err(error),
                ended = finished => ended?,
            }
        }
        expect(
            "a further message for the listener",
            calls.try_recv().ok().map(|call| call.message.body),
            None,
        )
    }

    pub(super) async fn next_call(&self, calls: &mut Callbacks, what: String) -> Result<Callback> {
        self.awaited.replace(what);
        calls.recv().await.context("the client has ended")
    }

    /// Receives one message, without acknowledging it.
    pub(super) async fn next(&self, consumer: &Client<'_>, invisible: u64, what: &str) -> Result<Delivery> {
        self.awaited.replace(what.to_owned());
        loop {
            if let Some(message) = consumer.receive(1, invisible).await?.pop() {
                return Ok(message);
            }
        }
    }

    /// Receives and acknowledges messages with exactly these bodies, each once. Returns the messages by body.
    pub(super) async fn collect(
        &self,
        consumer: &Client<'_>,
        bodies: impl IntoIterator<Item: ToString>,
    ) -> Result<BTreeMap<String, Delivery>> {
        let mut missing: BTreeSet<_> = bodies.into_iter().map(|body| body.to_string()).collect();
        let mut received = BTreeMap::new();
        while !missing.is_empty() {
            self.awaited.replace(format!("{missing:?}"));
            for message in consumer.receive(32, INVISIBLE).await? {
                let body = message.body.clone();
                ensure!(!received.contains_key(&body), "{body} came again");
                ensure!(missing.remove(&body), "{body} came although it should not");
                consumer.ack(&message).await?;
                received.insert(body, message);
            }
        }
        Ok(received)
    }

    pub(super) async fn close(&self) {
        join_all(self.clients.take().into_iter().map(Client::close)).await;
    }
}

pub(super) fn expect<T: PartialEq + Debug>(what: &str, found: T, wanted: T) -> Result<()> {
    ensure!(found == wanted, "{what} is {found:?} instead of {wanted:?}");
    Ok(())
}

/// Checks that the library has reported this status code.
pub(super) fn rejected<T>(what: &str, wanted: Code, result: Result<T>) -> Result<()> {
    let Err(error) = result else { bail!("{what} was not rejected") };
    let failure: Failure = error.downcast()?;
    ensure!(
        failure.code() == Some(wanted as i64),
        "{what} was rejected with {failure:?} instead of {wanted:?}"
    );
    Ok(())
}

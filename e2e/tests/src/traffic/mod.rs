//! Official clients that send and receive during a scenario, and the evaluation of their histories.

mod client;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mainstay_checker::{
    Durability, History, Moment, Options, Report, Send, check_with, first_acknowledged_after, longest_pause,
};
use mainstay_clusters::wait_until;

use self::client::{Client, START_TIMEOUT};
use crate::deployment::{Credentials, Deployment, text};

/// How long the consumer may take to receive the rest after the last send. If an acknowledgement was lost, the message
/// comes again only after the visibility timeout.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(90);

/// The order in which the consumer must get the messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    Concurrent,
    /// Each session of the producer is a message group. Topic and consumer group must have been created as FIFO.
    Fifo,
}

/// The load of the clients.
#[derive(Debug, Clone)]
pub struct TrafficOptions {
    pub topic: String,
    pub group: String,
    /// Number of messages. With 0, the producer sends until [`Traffic::finish`].
    pub count: u64,
    /// Messages per second. With `None`, the producer sends as fast as it can.
    pub rate: Option<u32>,
    pub in_flight: u32,
    pub order: Order,
    /// The official client: a language of `e2e/clients/run`.
    pub language: &'static str,
    /// The user for producer and consumer, if the brokers require credentials.
    pub user: Option<Credentials>,
    /// `None` for clients in the network of the cluster.
    pub outside: Option<Outside>,
}

/// The settings of clients outside of the cluster.
#[derive(Debug, Clone)]
pub struct Outside {
    pub endpoint: String,
    /// Their `/etc/hosts`.
    pub hosts: String,
}

impl Default for TrafficOptions {
    fn default() -> Self {
        Self {
            topic: "orders".into(),
            group: "billing".into(),
            count: 0,
            rate: Some(200),
            in_flight: 16,
            order: Order::Concurrent,
            language: "python",
            user: None,
            outside: None,
        }
    }
}

/// How clients saw a failure.
#[derive(Debug, Clone, Copy)]
pub struct Failover {
    /// From the failure to the first acknowledgement of a send that began after it.
    pub first_acknowledged: Option<Duration>,
    /// The longest time without an acknowledgement in the whole run.
    pub longest_pause: Option<Duration>,
}

/// A producer and a consumer, and perhaps more producers. Each is a process with its own history.
#[derive(Debug)]
pub struct Traffic {
    producer: Client,
    consumer: Client,
    extra_producers: Vec<Client>,
}

impl Traffic {
    /// Starts the consumer first, so that the consumer group exists before the first message.
    pub fn start(deployment: &Deployment<'_>, options: &TrafficOptions) -> Result<Self> {
        let consumer = Client::consumer(deployment, options)?;
        let producer = Client::producer(deployment, options, &deployment.endpoint(), "producer", None)?;
        Ok(Self { producer, consumer, extra_producers: Vec::new() })
    }

    /// Adds a producer in the network of one node, which knows only this address. Returns when its first message is
    /// acknowledged. Its history is checked with the others.
    pub(crate) fn add_producer_on(
        &mut self,
        deployment: &Deployment<'_>,
        options: &TrafficOptions,
        node: &str,
        endpoint: &str,
    ) -> Result<()> {
        self.add(Client::producer(deployment, options, endpoint, "local-producer", Some(node))?)
    }

    /// Adds a producer of another language. Returns when its first message is acknowledged. Its history is checked with
    /// the others.
    pub(crate) fn add_producer(
        &mut self,
        deployment: &Deployment<'_>,
        options: &TrafficOptions,
    ) -> Result<()> {
        deployment.world().install_client(options.language)?;
        let role = format!("{}-producer", options.language);
        self.add(Client::producer(deployment, options, &deployment.endpoint(), &role, None)?)
    }

    /// Adds a producer that knows nothing but the cluster IP of the clients' Service, and never learns another address.
    pub(crate) fn add_producer_with_one_address(
        &mut self,
        deployment: &Deployment<'_>,
        options: &TrafficOptions,
    ) -> Result<()> {
        let endpoint = format!("{}:8081", text(&deployment.get("service/orders")?["spec"]["clusterIP"]));
        self.add(Client::producer(
            deployment,
            options,
            &endpoint,
            &format!("pinned-{}", options.language),
            None,
        )?)
    }

    fn add(&mut self, mut producer: Client) -> Result<()> {
        let what = format!("the first acknowledgement of {}", producer.name);
        wait_until(&what, START_TIMEOUT, || Ok((producer.acknowledged()? == 0).then(|| producer.log_end())))?;
        self.extra_producers.push(producer);
        Ok(())
    }

    /// The number of acknowledged sends so far.
    pub fn acknowledged(&mut self) -> Result<u64> {
        self.producer.acknowledged()
    }

    /// Ids of messages from the additional producers that were acknowledged after `moment`.
    pub(crate) fn extra_acknowledged_after(&self, moment: Moment) -> Result<Vec<String>> {
        let mut ids = Vec::new();
        for producer in &self.extra_producers {
            let sends = producer.read_history()?.sends;
            let late = sends.into_iter().filter(|send| send.call.completed.is_some_and(|end| end >= moment));
            ids.extend(late.filter(|send| send.outcome.ok().is_some()).map(|send| send.id));
        }
        Ok(ids)
    }

    /// Sends of the main producer that were in flight at some time between the two moments.
    pub(crate) fn in_flight_between(&self, first: Moment, last: Moment) -> Result<Vec<Send>> {
        let sends = self.producer.read_history()?.sends.into_iter();
        let in_flight = sends
            .filter(|send| send.call.invoked <= last && send.call.completed.is_none_or(|end| end >= first));
        Ok(in_flight.collect())
    }

    /// Waits until this many sends are acknowledged.
    pub fn wait_acknowledged(&mut self, count: u64, deadline: Duration) -> Result<()> {
        let producer = &mut self.producer;
        wait_until(&format!("{count} acknowledged sends"), deadline, || {
            let acknowledged = producer.acknowledged()?;
            ensure!(
                acknowledged >= count || producer.is_running()?,
                "the producer ended: {}",
                producer.log_end()
            );
            Ok((acknowledged < count).then(|| format!("{acknowledged} so far")))
        })
        .map(drop)
    }

    /// Waits until a send that began after `moment` is acknowledged. Returns the time since `moment`.
    pub fn wait_acknowledged_after(&mut self, moment: Moment, deadline: Duration) -> Result<Duration> {
        let mut first = None;
        wait_until("an acknowledgement after the failure", deadline, || {
            let histories = [self.producer.read_history()?];
            first = first_acknowledged_after(&histories, moment);
            Ok(first.is_none().then(|| "none so far".into()))
        })?;
        first.map(|first| first.since(moment)).context("no acknowledgement")
    }

    /// Waits until every producer has an acknowledgement of a send that began after `moment`.
    pub(crate) fn wait_all_acknowledged_after(&self, moment: Moment, deadline: Duration) -> Result<()> {
        wait_until("an acknowledgement of every producer", deadline, || {
            for producer in std::iter::once(&self.producer).chain(&self.extra_producers) {
                if first_acknowledged_after(&[producer.read_history()?], moment).is_none() {
                    return Ok(Some(format!("{} has none: {}", producer.name, producer.log_end())));
                }
            }
            Ok(None)
        })
        .map(drop)
    }

    /// Waits until the producer has sent all its messages.
    pub fn wait_sent(&mut self, deadline: Duration) -> Result<()> {
        self.producer.wait(deadline)
    }

    /// Stops the producers, lets the consumer receive the rest, and checks all histories.
    pub fn finish(mut self, options: &Options) -> Result<(Report, Vec<History>)> {
        for producer in std::iter::once(&mut self.producer).chain(&mut self.extra_producers) {
            producer.stop()?;
        }
        self.drain(&options.durability)?;
        self.consumer.stop()?;
        let clients = [&self.producer, &self.consumer].into_iter().chain(&self.extra_producers);
        let histories = clients.map(Client::read_history).collect::<Result<Vec<_>>>()?;
        Ok((check_with(&histories, options), histories))
    }

    /// Waits until the consumer has received all acknowledged messages that must arrive. After a timeout it returns,
    /// too, and the checker reports what is missing.
    fn drain(&self, durability: &Durability) -> Result<()> {
        let cut_off = match durability {
            Durability::Full => &BTreeSet::new(),
            Durability::TailMayBeTruncated { quarantined } => quarantined,
        };
        let producers: Vec<_> = std::iter::once(&self.producer).chain(&self.extra_producers).collect();
        let sent: Vec<_> = producers.iter().map(|producer| producer.read_history()).collect::<Result<_>>()?;
        let expected: BTreeSet<_> = sent
            .iter()
            .flat_map(|history| &history.sends)
            .filter(|send| send.outcome.ok().is_some() && !cut_off.contains(&send.id))
            .map(|send| send.id.clone())
            .collect();
        let waited = wait_until("every acknowledged message to be received", DRAIN_TIMEOUT, || {
            let received = self.consumer.read_history()?;
            let received: BTreeSet<_> =
                received.deliveries.iter().filter_map(|delivery| delivery.id.clone()).collect();
            let missing = expected.difference(&received).count();
            Ok((missing > 0).then(|| format!("{missing} are missing")))
        });
        if let Err(missing) = waited {
            eprintln!("    {missing:#}");
        }
        Ok(())
    }
}

/// How clients saw a failure at `moment`, according to their histories.
pub(crate) fn failover(histories: &[History], moment: Moment) -> Failover {
    Failover {
        first_acknowledged: first_acknowledged_after(histories, moment).map(|first| first.since(moment)),
        longest_pause: longest_pause(histories).map(|pause| pause.length()),
    }
}

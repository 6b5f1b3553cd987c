//! Transaction checks: the leader asks a producer about half messages that were neither committed nor rolled back.
//!
//! One producer of the topic is asked about each half message, through the broker that has its Telemetry stream. The
//! leader records every check in the log. A check that could not be recorded is repeated, which does no harm.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use mainstay_messaging::{Check, Command, HalfMessage, NoteChecks, QueueOffset, TopicName, TransactionId};
use mainstay_proto::control::{AskProducersRequest, ProducerQuestion};
use mainstay_proto::rocketmq::Resource;
use mainstay_replica::{MAX_TRANSACTION_CHECKS, TRANSACTION_CHECK_INTERVAL, TRANSACTION_CHECK_RETRY_DELAY};
use prost::Message as _;
use tokio::time::MissedTickBehavior;
use tonic::Request;
use tracing::debug;

use super::ClientApi;
use super::message::stored_message;
use super::producers::TransactionCheck;
use crate::peers::clients;

/// Approximate limit for the bodies of half messages that are sent together, in bytes.
const MAX_BODY_BYTES: usize = 16 << 20;
/// How long another broker may take to ask its producers.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

impl ClientApi {
    /// Runs until the broker stops.
    pub(super) async fn run_transaction_checks(self) {
        let mut ticks = tokio::time::interval(TRANSACTION_CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                () = self.inner.stop.cancelled() => return,
            }
            while self.is_serving() {
                match self.check_due().await {
                    Ok(0) => break,
                    Ok(_) => {}
                    Err(problem) => {
                        debug!(%problem, "cannot check half messages, will retry");
                        tokio::time::sleep(TRANSACTION_CHECK_RETRY_DELAY).await;
                    }
                }
            }
        }
    }

    /// Asks producers that are connected to this broker. Returns for each check whether it was sent.
    pub(crate) fn ask_producers(&self, topic: &str, questions: &[TransactionCheck]) -> Vec<bool> {
        self.inner.producers.send_checks(topic, questions)
    }

    fn is_serving(&self) -> bool {
        let view = self.inner.group.view();
        view.is_leader() && view.serving && !self.inner.stop.is_cancelled()
    }

    /// Checks up to [`MAX_TRANSACTION_CHECKS`] due half messages and returns their number.
    async fn check_due(&self) -> Result<usize, String> {
        let due = self.inner.group.query_at(|state, now| state.due_checks(now, MAX_TRANSACTION_CHECKS));
        let due = due.await.map_err(|error| error.to_string())?;
        let checked = due.len();
        let mut topics: BTreeMap<TopicName, Vec<HalfMessage>> = BTreeMap::new();
        for check in due {
            topics.entry(check.topic.clone()).or_default().push(check);
        }
        for (topic, due) in topics {
            let checks = self.check_topic(&topic, due).await;
            let note = Command::NoteChecks(NoteChecks { topic, checks });
            let noted = self.inner.group.propose(note, Instant::now() + PROPOSE_TIMEOUT).await;
            noted.map_err(|error| error.to_string())?;
        }
        Ok(checked)
    }

    async fn check_topic(&self, topic: &TopicName, due: Vec<HalfMessage>) -> Vec<Check> {
        let mut checks = Vec::with_capacity(due.len());
        let mut due = due.into_iter().peekable();
        while due.peek().is_some() {
            let (questions, done) = self.questions(topic, &mut due).await;
            checks.extend(done);
            let asked = self.ask_all_brokers(topic, &questions).await;
            checks.extend(
                questions
                    .iter()
                    .zip(asked)
                    .map(|((transaction, _), asked)| Check { transaction: *transaction, asked }),
            );
        }
        checks
    }

    /// Loads the first half messages of `due`. The second list contains those that cannot be read, and those
    /// of classic producers, which are asked here.
    async fn questions(
        &self,
        topic: &TopicName,
        due: &mut impl Iterator<Item = HalfMessage>,
    ) -> (Vec<(TransactionId, TransactionCheck)>, Vec<Check>) {
        let (mut questions, mut done, mut bytes) = (Vec::new(), Vec::new(), 0);
        let store_host = self.store_host();
        let resource = Resource { resource_namespace: String::new(), name: topic.to_string() };
        for HalfMessage { record, transaction, .. } in due {
            let loaded = self
                .inner
                .group
                .load_within(&[record], MAX_BODY_BYTES, usize::MAX, |half| half.body.len())
                .await
                .pop();
            match loaded {
                Some(Ok(stored)) if stored.publish.classic.is_some() => {
                    done.push(Check { transaction, asked: self.check_classic_transaction(stored).await });
                }
                Some(Ok(stored)) if stored.publish.topic == *topic => {
                    bytes += stored.publish.body.len();
                    let position = (stored.publish.queue, QueueOffset(0));
                    let message = stored_message(stored, resource.clone(), position, &store_host);
                    questions.push((
                        transaction,
                        TransactionCheck { transaction_id: transaction.to_string(), message },
                    ));
                }
                _ => done.push(Check { transaction, asked: false }),
            }
            if bytes >= MAX_BODY_BYTES {
                break;
            }
        }
        (questions, done)
    }

    /// Asks producers of this broker first, then those of other brokers. Returns for each half message whether a
    /// producer was asked.
    async fn ask_all_brokers(
        &self,
        topic: &TopicName,
        questions: &[(TransactionId, TransactionCheck)],
    ) -> Vec<bool> {
        let own: Vec<TransactionCheck> = questions.iter().map(|(_, check)| check.clone()).collect();
        let mut asked = self.ask_producers(topic.as_str(), &own);
        let addresses = self.inner.cluster.addresses();
        let others = addresses.groups.iter().flat_map(|group| &group.members);
        for member in others.filter(|member| member.name != self.inner.config.member) {
            let open: Vec<usize> = (0..asked.len()).filter(|at| !asked[*at]).collect();
            if open.is_empty() {
                break;
            }
            let left: Vec<&TransactionCheck> = open.iter().map(|at| &own[*at]).collect();
            for (at, sent) in open.iter().zip(self.ask_broker(&member.name, topic, &left).await) {
                asked[*at] = sent;
            }
        }
        asked
    }

    /// Asks producers of another broker. The result is empty if that broker does not answer.
    async fn ask_broker(
        &self,
        member: &str,
        topic: &TopicName,
        questions: &[&TransactionCheck],
    ) -> Vec<bool> {
        let Some(channel) = self.inner.cluster.member(member) else { return Vec::new() };
        let encoded = |check: &&TransactionCheck| ProducerQuestion {
            transaction_id: check.transaction_id.clone(),
            message: check.message.encode_to_vec().into(),
        };
        let mut request = Request::new(AskProducersRequest {
            topic: topic.to_string(),
            questions: questions.iter().map(encoded).collect(),
        });
        request.set_timeout(ASK_TIMEOUT);
        let mut peer = clients::admin(channel);
        match tokio::time::timeout(ASK_TIMEOUT, peer.ask_producers(request)).await {
            Ok(Ok(answer)) => answer.into_inner().asked,
            Ok(Err(error)) => {
                debug!(member, %error, "cannot ask producers of another broker");
                Vec::new()
            }
            Err(_) => Vec::new(),
        }
    }
}

//! Producers and ordered consumers of both protocols on topic `t`, which record their histories for the checker.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::{join, join4};
use mainstay_checker::{
    Ack, Delivery, Filter, History, Interval, Kind, Moment, Order, Outcome, Position, Protocol, Receipt,
    Receive, Role, Send, Settlement,
};
use mainstay_proto::rocketmq::Code;

use super::cluster::Cluster;
use super::*;
use crate::client::{SHORT, code, final_code, handle, is_transient, message, polling, repeatable};

/// The consumer groups.
pub(super) const GRPC_GROUP: &str = "ordered";
pub(super) const CLASSIC_GROUP: &str = "g";
const MESSAGE_GROUPS: u64 = 12;
/// Between two calls of a client, so that the load leaves the CPU to other tests.
const PAUSE: Duration = Duration::from_millis(25);

/// How far the clients of one protocol are.
#[derive(Default)]
pub(super) struct Progress {
    pub(super) acknowledged: RefCell<BTreeSet<String>>,
    pub(super) consumed: RefCell<BTreeSet<String>>,
    pub(super) refused_sends: Cell<u64>,
    pub(super) refused_reads: Cell<u64>,
}

#[derive(Default)]
pub(super) struct Load {
    pub(super) grpc: Progress,
    pub(super) classic: Progress,
    pub(super) stops: Cell<bool>,
    /// Whether the later messages of a message group are in the lower queues.
    pub(super) has_shrunk: Cell<bool>,
    ended_producers: Cell<u32>,
}

fn history(name: &str, protocol: Protocol, group: Option<&str>) -> History {
    let consumer = |group: &str| Role::Consumer {
        group: group.to_owned(),
        filter: Filter::All,
        order: Order::Fifo,
        max_attempts: None,
    };
    let (name, role) = (name.to_owned(), group.map_or(Role::Producer, consumer));
    let client = mainstay_checker::Client { name, clock: "test".to_owned(), topic: "t".to_owned(), role };
    History { protocol, ..History::new(client) }
}

fn since(invoked: Moment) -> Interval {
    Interval { invoked, completed: Some(Moment::now()) }
}

/// The body of a message is its id.
fn delivery(body: &[u8], group: usize, queue: u64, offset: u64) -> Delivery {
    let id = String::from_utf8(body.to_vec()).unwrap();
    Delivery {
        id: Some(id.clone()),
        checksum: id.clone(),
        message_id: id,
        position: Position { queue: Some(format!("test-{group}/{queue}")), offset },
        attempt: 1,
        invisible: None,
        at: Moment::now(),
        receive: None,
        corrupted: false,
    }
}

fn ack(delivery: &Delivery, call: Interval, outcome: Outcome<()>) -> Ack {
    let Delivery { id, position, attempt, .. } = delivery.clone();
    Ack { how: Settlement::Acknowledge, id, position, attempt, call, outcome }
}

impl Progress {
    fn note_send(&self, send: &Send) {
        match send.outcome {
            Outcome::Ok(_) => drop(self.acknowledged.borrow_mut().insert(send.id.clone())),
            Outcome::Failed(_) => self.refused_sends.update(|count| count + 1),
            Outcome::Unknown(_) => {}
        }
    }
}

impl Load {
    /// Runs until [`Self::stops`] is set and everything is consumed.
    pub(super) async fn run(&self, cluster: &Cluster) -> Vec<History> {
        let grpc_consumers = join(self.receive(cluster, 0), self.receive(cluster, 1));
        let classic_consumers = join(self.pull(cluster, 0), self.pull(cluster, 1));
        let all =
            join4(self.send_grpc(cluster), self.send_classic(cluster), grpc_consumers, classic_consumers);
        let (a, b, (c, d), (e, f)) = Box::pin(all).await;
        vec![a, b, c, d, e, f]
    }

    /// Waits until both producers have stored messages for all their queues and message groups.
    pub(super) async fn until_more_is_sent(&self) {
        for side in [&self.grpc, &self.classic] {
            let wanted = side.acknowledged.borrow().len() + MESSAGE_GROUPS as usize + 1;
            until("more is sent", async || (side.acknowledged.borrow().len() >= wanted).then_some(())).await;
        }
    }

    /// Waits until both consumer groups have everything that was acknowledged so far.
    pub(super) async fn until_consumed(&self) {
        let sent = self.acknowledged();
        until("all is consumed", async || self.has_consumed(&sent).then_some(())).await;
    }

    pub(super) fn acknowledged(&self) -> BTreeSet<String> {
        &*self.grpc.acknowledged.borrow() | &*self.classic.acknowledged.borrow()
    }

    fn has_consumed(&self, sent: &BTreeSet<String>) -> bool {
        [&self.grpc, &self.classic].iter().all(|side| side.consumed.borrow().is_superset(sent))
    }

    fn is_drained(&self) -> bool {
        self.ended_producers.get() == 2 && self.has_consumed(&self.acknowledged())
    }

    async fn send_grpc(&self, cluster: &Cluster) -> History {
        let (mut history, clients) =
            (history("grpc", Protocol::Grpc, None), [cluster.grpc(0), cluster.grpc(1)]);
        for number in (0..).take_while(|_| !self.stops.get()) {
            let (id, message_group) = (format!("grpc-{number}"), format!("key-{}", number % MESSAGE_GROUPS));
            let mut message = message("t", &id, id.clone());
            message.system_properties.as_mut().unwrap().message_group = Some(message_group.clone());
            let (invoked, tries) = (Moment::now(), Cell::new(0));
            let answer = final_code(async || {
                tries.update(|tries| tries + 1);
                code(&clients[(number % 5 % 2) as usize].send(vec![message.clone()]).await.status)
            });
            let outcome = match answer.await {
                Code::Ok => Outcome::Ok(Receipt { message_id: id.clone(), offset: None }),
                Code::Forbidden if tries.get() == 1 => Outcome::Failed("read-only".to_owned()),
                Code::Forbidden => Outcome::Unknown("read-only".to_owned()),
                other => panic!("{other:?}"),
            };
            let (kind, call, tries) = (Kind::Fifo { message_group }, since(invoked), Some(tries.get()));
            let send = Send { checksum: id.clone(), id, tag: None, kind, call, outcome, tries };
            self.grpc.note_send(&send);
            history.sends.push(send);
            tokio::time::sleep(PAUSE).await;
        }
        self.ended_producers.update(|count| count + 1);
        history
    }

    /// Never forgets a queue that it has seen in a route, like a client whose route is old.
    async fn send_classic(&self, cluster: &Cluster) -> History {
        let mut history = history("classic", Protocol::Classic, None);
        let (mut clients, mut queues) = ([cluster.classic(0).await, cluster.classic(1).await], [1, 1]);
        for number in (0..).take_while(|_| !self.stops.get()) {
            let (id, group) = (format!("classic-{number}"), (number % 2) as usize);
            let client = &mut clients[group];
            queues[group] = route(client, "t").await[group][1].max(queues[group]);
            client.was_given_up = false;
            let invoked = Moment::now();
            let response = client.call(set(send(id.clone(), ""), "e", number / 2 % queues[group])).await;
            let outcome = match response.code {
                SUCCESS => Outcome::Ok(Receipt { message_id: id.clone(), offset: None }),
                NO_PERMISSION if !client.was_given_up => Outcome::Failed(response.remark),
                NO_PERMISSION | SERVICE_NOT_AVAILABLE | SYSTEM_ERROR => Outcome::Unknown(response.remark),
                _ => panic!("{response:?}"),
            };
            let (call, tries) = (since(invoked), Some(if client.was_given_up { u32::MAX } else { 1 }));
            let send = Send { checksum: id.clone(), id, tag: None, kind: Kind::Normal, call, outcome, tries };
            self.classic.note_send(&send);
            history.sends.push(send);
            tokio::time::sleep(PAUSE).await;
        }
        self.ended_producers.update(|count| count + 1);
        history
    }

    async fn receive(&self, cluster: &Cluster, group: usize) -> History {
        let mut history = history(&format!("receiver-{group}"), Protocol::Grpc, Some(GRPC_GROUP));
        let client = cluster.grpc(group);
        while !self.is_drained() {
            // Small batches leave earlier messages behind in other queues.
            let mut request = repeatable(polling(GRPC_GROUP, "t", SHORT));
            request.batch_size = 3;
            let (invoked, receive) = (Moment::now(), Some(history.receives.len()));
            let received = client.receive(request).await;
            let outcome = match received.status.code() {
                Code::Ok | Code::MessageNotFound => Outcome::Ok(()),
                Code::Forbidden => {
                    self.grpc.refused_reads.update(|count| count + 1);
                    tokio::time::sleep(PAUSE).await;
                    Outcome::Failed(received.status.message)
                }
                other if is_transient(other) => Outcome::Unknown(received.status.message),
                _ => panic!("{received:?}"),
            };
            history.receives.push(Receive { call: since(invoked), outcome });
            let at = Moment::now();
            for message in &received.messages {
                let system = message.system_properties.as_ref().unwrap();
                let (queue, offset) = (system.queue_id as u64, system.queue_offset() as u64);
                let attempt = system.delivery_attempt() as u32;
                let delivery =
                    Delivery { attempt, at, receive, ..delivery(&message.body, group, queue, offset) };
                let invoked = Moment::now();
                let acknowledge =
                    async || code(&client.acknowledge(GRPC_GROUP, "t", &[handle(message)]).await.status);
                let outcome = match final_code(acknowledge).await {
                    Code::Ok => Outcome::Ok(()),
                    other => Outcome::Unknown(format!("{other:?}")),
                };
                self.grpc.consumed.borrow_mut().extend(delivery.id.clone());
                history.acks.push(ack(&delivery, since(invoked), outcome));
                history.deliveries.push(delivery);
            }
        }
        history
    }

    /// An orderly consumer. It reads the later messages first, so only the broker can keep the order across queues.
    async fn pull(&self, cluster: &Cluster, group: usize) -> History {
        let mut history = history(&format!("puller-{group}"), Protocol::Classic, Some(CLASSIC_GROUP));
        let (mut client, mut offsets) = (cluster.classic(group).await, BTreeMap::new());
        client.ok(heartbeat("a")).await;
        while !self.is_drained() {
            let mut queues: Vec<u64> = (0..route(&mut client, "t").await[group][0]).collect();
            if !self.has_shrunk.get() {
                queues.reverse();
            }
            for queue in queues {
                let from = match offsets.get(&queue) {
                    Some(offset) => *offset,
                    None => match take_queue(&mut client, queue).await {
                        Some(offset) => offset,
                        None => continue,
                    },
                };
                let pulled = client.call(set(pull("t", from), "queueId", queue)).await;
                match pulled.code {
                    SUCCESS | PULL_NOT_FOUND | PULL_RETRY_IMMEDIATELY => {}
                    NO_PERMISSION => {
                        self.classic.refused_reads.update(|count| count + 1);
                        continue;
                    }
                    SERVICE_NOT_AVAILABLE | SYSTEM_ERROR => continue,
                    _ => panic!("{pulled:?}"),
                }
                for message in messages(&pulled) {
                    let delivery = delivery(message.body, group, queue, message.queue_offset);
                    self.classic.consumed.borrow_mut().extend(delivery.id.clone());
                    history.acks.push(ack(&delivery, since(Moment::now()), Outcome::Ok(())));
                    history.deliveries.push(delivery);
                }
                let next = number(&pulled, "nextBeginOffset");
                offsets.insert(queue, next);
                if next != from {
                    let commit = set(commit(next), "queueId", queue);
                    until("it commits", async || {
                        (client.call(commit.clone()).await.code == SUCCESS).then_some(())
                    })
                    .await;
                }
            }
            tokio::time::sleep(2 * PAUSE).await;
        }
        history
    }
}

/// Locks a queue, and returns the offset of the consumer group.
async fn take_queue(client: &mut Classic, id: u64) -> Option<u64> {
    let queue = json!({ "brokerName": "any", "queueId": id, "topic": "t" });
    let body = json!({ "clientId": "a", "consumerGroup": CLASSIC_GROUP, "mqSet": [queue] });
    let locked = client.call(Frame::new(LOCK_BATCH_MQ).with_body(body.to_string())).await;
    serde_json::from_slice::<Value>(&locked.body).ok()?["lockOKMQSet"].get(0)?;
    let offset = client.call(set(on_queue(QUERY_CONSUMER_OFFSET, "t"), "queueId", id)).await;
    assert_ne!(offset.code, QUERY_NOT_FOUND, "the consumer would begin at the end of queue {id}");
    offset.fields.optional("offset").unwrap()
}

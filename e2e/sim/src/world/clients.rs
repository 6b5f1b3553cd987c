//! The clients of the world: creates them, and carries out their effects.

use super::{SimEvent, World, endpoint};
use mainstay_messaging::TransactionId;
use mainstay_record::GroupId;

use crate::client::{
    Admin, ClassicClient, Client, ClientContext, ClientEffect, ClientInput, Consumer, Producer, Subscribed,
    groups, subscriptions,
};
use crate::network::Endpoint;
use crate::time::MILLI;
use crate::wire::{Reply, Request, RequestId};

impl World {
    pub(super) fn create_clients(&mut self) {
        let subscriptions = self.subscriptions();
        if self.plan.group == GroupId::METADATA {
            self.clients.push(Client::Admin(Admin::new(&self.plan, &groups(&subscriptions))));
        }
        for (topic, kind) in self.plan.topics.iter().enumerate() {
            for number in 0..2 {
                let name = format!("producer-{topic}-{number}");
                self.clients.push(Client::Producer(Box::new(Producer::new(
                    name,
                    topic,
                    *kind,
                    self.plan.producer_gap,
                    self.plan.body_factor,
                ))));
            }
        }
        for subscribed in &subscriptions {
            for number in 0..subscribed.group.consumers {
                let name = format!("consumer-{}-{}-{number}", subscribed.topic, subscribed.group.name);
                let consumer = Consumer::new(name, subscribed, &self.plan);
                self.clients.push(Client::Consumer(Box::new(consumer)));
            }
        }
        self.clients.extend(
            (0..self.plan.classic_clients)
                .map(|number| Client::Classic(Box::new(ClassicClient::new(number)))),
        );
        for client in 0..self.clients.len() {
            let after = self.rng.between(0, 500 * MILLI);
            self.after(after, SimEvent::ClientWake { client });
        }
    }

    /// The subscriptions of all consumer groups.
    pub(super) fn subscriptions(&self) -> Vec<Subscribed> {
        subscriptions(&self.plan.topics, self.plan.max_attempts)
    }

    /// Sends a transaction check to the producer of the message, if the network delivers it.
    pub(super) fn check_transaction(&mut self, node: usize, send_id: String, transaction: TransactionId) {
        let asked = self.clients.iter().position(|client| match client {
            Client::Producer(producer) => producer.has_sent(&send_id),
            Client::Admin(_) | Client::Classic(_) | Client::Consumer(_) => false,
        });
        let Some(client) = asked else { return };
        if let Some(delay) = self.network.call(endpoint(node), Endpoint::Client(client), &mut self.rng) {
            self.after(delay, SimEvent::TransactionCheck { client, send_id, transaction });
        }
    }

    pub(super) fn client(&mut self, client: usize, input: ClientInput) {
        let mut effects = Vec::new();
        let mut context = ClientContext {
            plan: &self.plan,
            now: self.now,
            rng: &mut self.rng,
            nodes: self.machines.len(),
            directory: &self.directory,
            next_request: &mut self.next_request,
            effects: &mut effects,
        };
        self.clients[client].take(input, &mut context);
        self.trace.mix(effects.len() as u64);
        for effect in effects {
            match effect {
                ClientEffect::Wake { after } => self.after(after, SimEvent::ClientWake { client }),
                ClientEffect::Timeout { request, after } => {
                    self.after(after, SimEvent::ClientTimeout { client, request });
                }
                ClientEffect::Send { node, request, call, wait } => {
                    let asked = Request { id: request, client, call: *call, wait };
                    self.send_request(client, node, asked);
                }
            }
        }
    }

    fn send_request(&mut self, client: usize, node: usize, request: Request) {
        let Some(delay) = self.network.call(Endpoint::Client(client), endpoint(node), &mut self.rng) else {
            return;
        };
        if self.machines[node].is_up() && self.unreachable != Some(node) {
            self.after(delay, SimEvent::ClientRequest { node, request });
            return;
        }
        // The connection is refused because the broker is down or unreachable.
        let (request, reply) = (request.id, Reply::NotServing { leader: None });
        self.after(2 * delay, SimEvent::ClientReply { client, request, reply });
    }

    pub(super) fn deliver_reply(&mut self, client: usize, request: RequestId, reply: Reply) {
        if let Reply::Done(mainstay_messaging::Outcome::Published { .. }) = &reply {
            self.oracle.statistics.acknowledged += 1;
        }
        self.client(client, ClientInput::Reply { request, reply });
    }

    pub(super) fn client_timeout(&mut self, client: usize, request: RequestId) {
        self.pending_requests.remove(&request);
        self.client(client, ClientInput::Timeout(request));
    }
}

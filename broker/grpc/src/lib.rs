//! The front end for the gRPC protocol of Apache RocketMQ 5: decodes calls, checks signatures, and encodes responses.
//!
//! Every call is independent of earlier calls: clients may switch brokers at any time.
//!
//! - `transport`, `dispatch`, `memory`, `server`: from the socket to a handler. `auth`: signatures and required rights.
//! - `forward`: the wire format of a call to the leader. `forwarded_polls`: ends long polls there.
//! - Handlers: `send`, `receive`, `pull`, `acknowledge`, `change_visibility`, `dead_letter`, `end_transaction`,
//!   `recall`, `offsets`, `route`, `heartbeat`, `telemetry`. `lanes`: the ports in routes.
//! - `delivery_stream`, `message_loader`, `relayed_delivery`, `relayed_response`: sending messages to consumers.
//! - `clients`, `auto_renewal`: which clients are alive, and the visibility of the messages that they hold.
//! - `producers`, `transaction_checks`: asking producers about open transactions.
//! - `names`, `times`, `message`, `message_fields`, `message_type`, `settings`, `receipt_handles`: conversions.
//! - `rejection`: the status codes.

mod acknowledge;
mod auth;
mod auto_renewal;
mod caller;
mod change_visibility;
mod clients;
mod dead_letter;
mod delivery_stream;
mod dispatch;
mod end_transaction;
mod forward;
mod forwarded_polls;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod group_changes;
mod heartbeat;
mod lanes;
mod memory;
mod message;
mod message_fields;
mod message_loader;
mod message_type;
mod names;
mod offsets;
mod producers;
mod pull;
mod recall;
mod receipt_handles;
mod receive;
mod rejection;
mod relayed_delivery;
mod relayed_response;
mod route;
mod send;
mod server;
mod settings;
mod telemetry;
mod times;
mod transaction_checks;
mod transport;

use std::sync::Arc;

use mainstay_messaging::Publish;
use mainstay_node::peers::clients::MAX_CALL_BYTES;
use mainstay_proto::control::AskProducersRequest;
use mainstay_proto::rocketmq::messaging_service_server::MessagingServiceServer;
use mainstay_service::Service;

use self::auth::Authorizer;
use self::auto_renewal::Renewals;
use self::caller::Origin;
use self::clients::Clients;
use self::forwarded_polls::{ForwardedPolls, PollId};
use self::lanes::Lanes;
use self::producers::ProducerStreams;

pub use self::dispatch::Dispatcher;
pub use self::server::ClientService;
pub use self::transport::http2::{MAX_HEADER_BYTES, MAX_RESET_STREAMS};

/// The service, and what this broker knows about its gRPC clients.
#[derive(Debug)]
pub struct GrpcApi {
    service: Arc<Service>,
    /// `None` when clients need no credentials.
    authorizer: Option<Authorizer>,
    lanes: Lanes,
    clients: Clients,
    renewals: Renewals,
    producers: ProducerStreams,
    forwarded_polls: ForwardedPolls,
}

impl GrpcApi {
    /// Starts the background task, which ends with the service. Needs a tokio runtime.
    pub fn start(service: Arc<Service>) -> Arc<Self> {
        let api = Arc::new(Self {
            authorizer: service
                .config
                .auth
                .as_ref()
                .map(|auth| Authorizer::new(auth, service.access.clone())),
            lanes: Lanes::new(Arc::clone(&service.config), service.cluster.clone()),
            clients: Clients::default(),
            renewals: Renewals::default(),
            producers: ProducerStreams::default(),
            forwarded_polls: ForwardedPolls::default(),
            service,
        });
        tokio::spawn(auto_renewal::run(Arc::clone(&api)));
        api
    }

    /// The gRPC service for the internal port, where other brokers forward calls of their clients. It does not check
    /// rights, so the port has to authenticate the brokers.
    pub fn for_brokers(self: &Arc<Self>) -> MessagingServiceServer<ClientService> {
        limited(MessagingServiceServer::new(ClientService::new(Arc::clone(self), Origin::Broker)))
    }

    /// Responds at once to a poll that another broker has forwarded.
    pub fn end_poll(&self, id: u64) {
        self.forwarded_polls.end(PollId(id));
    }

    /// Passes the transaction checks of another broker on to producers of this one. Returns for each whether it was
    /// sent.
    pub fn ask_own_producers(&self, request: AskProducersRequest) -> tonic::Result<Vec<bool>> {
        transaction_checks::ask_own(self, request)
    }

    /// Sends messages of one topic again that gRPC producers had sent. Returns one status for each, in order.
    pub async fn republish(&self, messages: Vec<Publish>) -> Vec<mainstay_proto::rocketmq::Status> {
        send::republish(self, messages).await
    }
}

fn limited<S>(server: MessagingServiceServer<S>) -> MessagingServiceServer<S> {
    server.max_decoding_message_size(MAX_CALL_BYTES).max_encoding_message_size(MAX_CALL_BYTES)
}

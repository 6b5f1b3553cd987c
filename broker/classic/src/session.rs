//! The classic clients that are connected to this broker, and how the broker sends them requests.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

use mainstay_messaging::UserName;
use mainstay_node::connection::{ConnectionHandle, Network, PeerInfo};
use mainstay_node::memory::{Basis, Held, Purpose, Reservation};
use mainstay_remoting::{Frame, FrameKind, response};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::ClassicApi;
use crate::connection::Admission;
use crate::exchange::{ConnectionEnds, Failure, Request, Response, reject};
use crate::namespace::Namespace;
use crate::offsets::CommitOrder;

/// Requests that wait to be written to one client.
const MAX_UNSENT: usize = 256;
/// How long a client may take to respond.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// A frame that waits to be written.
#[derive(Debug)]
pub(crate) struct Outgoing {
    pub(crate) response: Response,
    pub(crate) _admission: Admission,
}

/// The client of a connection, as its requests have described it.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClientIdentity {
    pub(crate) client: String,
    /// The client as administrators see it.
    pub(crate) description: String,
    /// The client knows its groups and topics without this prefix.
    pub(crate) namespace: Option<Namespace>,
    /// Each group with its user. One process may have several.
    pub(crate) consumer_groups: BTreeMap<String, Option<UserName>>,
    pub(crate) producer_groups: BTreeMap<String, Option<UserName>>,
    /// Reserved for the names above.
    pub(crate) _memory: Option<Arc<Held>>,
}

/// One connection.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) ends: ConnectionEnds,
    pub(crate) network: Network,
    pub(crate) connection: ConnectionHandle,
    pub(crate) peer: PeerInfo,
    pub(crate) identity: Mutex<ClientIdentity>,
    outgoing: mpsc::UnboundedSender<Outgoing>,
    unsent: Arc<Semaphore>,
    next_opaque: AtomicI32,
    pub(crate) commits: CommitOrder,
    unanswered: Mutex<HashMap<i32, oneshot::Sender<Frame>>>,
}

impl Session {
    pub(crate) fn new(
        ends: ConnectionEnds,
        peer: PeerInfo,
    ) -> (Arc<Self>, mpsc::UnboundedReceiver<Outgoing>) {
        let (outgoing, receiver) = mpsc::unbounded_channel();
        let session = Self {
            ends,
            network: peer.network,
            connection: peer.connection(),
            peer,
            outgoing,
            identity: Mutex::default(),
            commits: CommitOrder::default(),
            unsent: Arc::new(Semaphore::new(MAX_UNSENT)),
            next_opaque: AtomicI32::new(0),
            unanswered: Mutex::default(),
        };
        (Arc::new(session), receiver)
    }

    /// False if the connection is broken.
    pub(crate) fn send(&self, outgoing: Outgoing) -> bool {
        self.outgoing.send(outgoing).is_ok()
    }

    /// Sends a request to the client. The receiver gets its response, unless the request is one-way. `None` if the
    /// client does not read.
    pub(crate) fn call(&self, mut frame: Frame, memory: Reservation) -> Option<oneshot::Receiver<Frame>> {
        let slot = Arc::clone(&self.unsent).try_acquire_owned().ok()?;
        let namespace = self.identity.lock().namespace.clone();
        if let Some(namespace) = namespace {
            namespace.strip_call(&mut frame);
        }
        let (reply, answer) = oneshot::channel();
        frame.opaque = self.next_opaque.fetch_add(1, Ordering::Relaxed);
        if frame.kind == FrameKind::Request {
            let mut unanswered = self.unanswered.lock();
            unanswered.retain(|_, reply| !reply.is_closed());
            unanswered.insert(frame.opaque, reply);
        }
        self.send(Outgoing {
            response: frame.into(),
            _admission: Admission { _memory: memory.into(), _slot: Some(slot) },
        })
        .then_some(answer)
    }

    pub(crate) fn answered(&self, response: Frame) {
        if let Some(reply) = self.unanswered.lock().remove(&response.opaque) {
            let _ = reply.send(response);
        }
    }
}

/// The connections whose clients have identified themselves.
#[derive(Debug, Default)]
pub(crate) struct Sessions(Mutex<HashMap<ConnectionEnds, Arc<Session>>>);

impl Sessions {
    pub(crate) fn remove(&self, ends: ConnectionEnds) {
        self.0.lock().remove(&ends);
    }

    pub(crate) fn matching(&self, is_wanted: impl Fn(&ClientIdentity) -> bool) -> Vec<Arc<Session>> {
        self.0.lock().values().filter(|session| is_wanted(&session.identity.lock())).cloned().collect()
    }
}

/// Changes what is known about a client, if the budget has memory for the result.
pub(crate) fn identify(
    api: &ClassicApi,
    session: &Arc<Session>,
    request: &Request,
    change: impl FnOnce(&mut ClientIdentity),
) -> Result<(), Failure> {
    let mut identity = session.identity.lock().clone();
    change(&mut identity);
    identity.namespace = Namespace::of(request)?;
    identity.description = describe(request, &identity.client).to_string();
    let groups = identity.consumer_groups.keys().chain(identity.producer_groups.keys());
    let bytes = 2 * identity.description.len() + groups.map(|name| 64 + name.len()).sum::<usize>();
    let memory = match &request.account {
        Some(account) => account.try_reserve(Purpose::Unread, Basis::Arrived, bytes),
        None => api.service.budget.unread.try_reserve(bytes).map(Held::from),
    };
    let memory =
        memory.ok_or_else(|| reject(response::SYSTEM_BUSY, "the broker's memory for clients is used up"))?;
    *session.identity.lock() = ClientIdentity { _memory: Some(Arc::new(memory)), ..identity };
    api.sessions.0.lock().insert(session.ends, Arc::clone(session));
    Ok(())
}

/// RocketMQ's JSON for a connection.
pub(crate) fn describe(request: &Request, client: &str) -> Value {
    json!({
        "clientAddr": request.ends.client,
        "clientId": client,
        "language": request.language.name(),
        "version": request.version,
    })
}

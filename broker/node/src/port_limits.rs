//! The limits of the broker's ports. Each port has its own, so that a flood on one leaves the others alone. Together
//! they leave files for the log.

use mainstay_port::ConnectionLimits;
use mainstay_port::HTTP_CONNECTIONS;
use mainstay_port::Port;
use rustix::process::Resource;
use rustix::process::getrlimit;

/// Each other broker needs three or four.
const INTERNAL_CONNECTIONS: usize = 1024;
/// Enough for a TLS handshake, or for the headers of a call with its tokens. The frames and windows of the internal
/// port are too large to let strangers fill them.
const INTERNAL_FIRST_BYTES: u64 = 32 << 10;

/// The connections of all ports.
#[derive(Debug, Clone)]
pub struct PortLimits {
    /// The gRPC, the classic and the external port together.
    pub client: Port,
    pub internal: Port,
    pub http: Port,
}

impl PortLimits {
    /// No port gets more than `most`.
    pub fn new(most: ConnectionLimits) -> Self {
        let files = getrlimit(Resource::Nofile).current.and_then(|files| usize::try_from(files).ok());
        let files = files.unwrap_or(usize::MAX);
        let at_most =
            |connections: usize| ConnectionLimits { connections: connections.min(most.connections), ..most };
        let internal = at_most(INTERNAL_CONNECTIONS.min(files / 8));
        Self {
            client: Port::new("client", at_most(files / 2)),
            internal: Port::new(
                "internal",
                ConnectionLimits { first_bytes: INTERNAL_FIRST_BYTES, ..internal },
            ),
            http: Port::new("http", at_most(HTTP_CONNECTIONS.min(files / 16))),
        }
    }

    pub const fn all(&self) -> [&Port; 3] {
        [&self.client, &self.internal, &self.http]
    }
}

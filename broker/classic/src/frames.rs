//! Reads a frame, and reserves its memory as it arrives.
//!
//! A signature covers the whole frame. So a connection is a stranger until its first signed frame is complete.
//!
//! Invariant: a connection has read at most [`BUFFER_BYTES`] of a frame beyond what it has reserved. A signed frame of
//! up to that size therefore never depends on the memory for strangers.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use mainstay_messaging::UserName;
use mainstay_node::connection::{Connection, PeerInfo};
use mainstay_node::memory::{Account, Basis, Held, Purpose};
use mainstay_port::PortRefusal;
use mainstay_remoting::Frame;
use mainstay_service::MAX_BODY_BYTES;
use tokio::io::{AsyncReadExt, BufReader, ReadHalf};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout, timeout_at};

use crate::connection::Admission;
use crate::{ClassicApi, access};

pub(crate) const BUFFER_BYTES: usize = 32 << 10;
/// Memory of a request besides its frame, in bytes.
pub(crate) const REQUEST_OVERHEAD: usize = 3 << 10;
/// Enough for the largest message with the largest header.
const MAX_STRANGER_FRAME: usize = MAX_BODY_BYTES + (1 << 20);
/// Clients send a heartbeat every 30 s.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// A frame that is half read holds memory, so each part of it has to arrive in time. Parts have this size once the
/// frame holds its whole length.
const PART_BYTES: usize = 256 << 10;
const PART_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for a frame to get memory, and again to arrive. By then the client has long given up its request.
const FRAME_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) type SocketReader = BufReader<ReadHalf<Connection>>;

pub(crate) struct Incoming {
    pub(crate) frame: Frame,
    pub(crate) bytes: usize,
    pub(crate) admission: Admission,
}

/// The account of a connection before its first signed frame.
pub(crate) fn account_of_newcomer(api: &ClassicApi, peer: &PeerInfo) -> Arc<Account> {
    let accounts = &api.service.budget.accounts;
    if api.service.access.is_enabled() {
        accounts.of_stranger(peer.address.ip())
    } else {
        accounts.of_connection()
    }
}

pub(crate) async fn read_frame(
    api: &ClassicApi,
    socket: &mut SocketReader,
    slots: &Arc<Semaphore>,
    peer: &PeerInfo,
    newcomer: &Arc<Account>,
) -> io::Result<Incoming> {
    let invalid = |error| io::Error::new(io::ErrorKind::InvalidData, error);
    let mut start = [0; 8];
    timeout(IDLE_TIMEOUT, socket.read_exact(&mut start)).await??;
    let length = start.len() + Frame::remaining_length(start).map_err(invalid)?;
    if length > MAX_STRANGER_FRAME && peer.account().is_none() && api.service.access.is_enabled() {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the first frame is too long"));
    }
    let slot = Arc::clone(slots).acquire_owned().await.ok();
    let (bytes, account) = (length + REQUEST_OVERHEAD, peer.account().unwrap_or(newcomer));
    // The pages of this buffer take memory only when they are written.
    let mut buffer = Vec::with_capacity(length);
    buffer.extend_from_slice(&start);
    let (mut arrived, mut whole, mut until) = (Held::default(), None, Instant::now() + FRAME_TIMEOUT);
    while buffer.len() < length {
        if buffer.len() > BUFFER_BYTES && whole.is_none() && !account.try_grow(&mut arrived, buffer.len()) {
            whole = Some(reserve(peer, account, Basis::Announced, bytes).await?);
            (arrived, until) = (Held::default(), Instant::now() + FRAME_TIMEOUT);
        }
        let end = length.min(buffer.len() + if whole.is_some() { PART_BYTES } else { BUFFER_BYTES });
        let read = timeout_at(until.min(Instant::now() + PART_TIMEOUT), fill(socket, &mut buffer, end)).await;
        read.inspect_err(|_| peer.visitor.report(PortRefusal::SlowRequest))??;
    }
    let frame = Frame::decode(&buffer.into()).map_err(invalid)?;
    let payer = peer.account().unwrap_or_else(|| classify(api, &frame, peer, newcomer));
    let memory = match whole.take_if(|_| Arc::ptr_eq(payer, account)) {
        Some(memory) => memory,
        None => reserve(peer, payer, Basis::Arrived, bytes).await?,
    };
    Ok(Incoming { frame, bytes, admission: Admission { _memory: memory, _slot: slot } })
}

/// The account for a stranger's frame. This grants no right: every request is judged when it is handled.
fn classify<'a>(
    api: &ClassicApi,
    frame: &Frame,
    peer: &'a PeerInfo,
    newcomer: &'a Arc<Account>,
) -> &'a Arc<Account> {
    let has_room =
        |user: &UserName| api.service.quotas.try_admit_connection(user.as_str(), peer.connection()).is_ok();
    match access::authenticate(api, frame) {
        Ok(Some(user)) if has_room(&user) => peer.admit(api.service.budget.accounts.of_user(user.as_str())),
        Ok(None) => peer.admit(Arc::clone(newcomer)),
        // Some clients never sign on their connection for routes.
        Ok(Some(_)) | Err(_) => {
            peer.visitor.accept_request();
            newcomer
        }
    }
}

async fn reserve(peer: &PeerInfo, account: &Account, basis: Basis, bytes: usize) -> io::Result<Held> {
    let reserved = timeout(FRAME_TIMEOUT, account.reserve(Purpose::of_call(bytes), basis, bytes)).await;
    Ok(reserved.inspect_err(|_| peer.visitor.report(PortRefusal::NoMemory))?)
}

/// Reads until `buffer` has `end` bytes.
async fn fill(socket: &mut SocketReader, buffer: &mut Vec<u8>, end: usize) -> io::Result<()> {
    while buffer.len() < end {
        let mut part = (&mut *socket).take((end - buffer.len()) as u64);
        if part.read_buf(buffer).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(())
}

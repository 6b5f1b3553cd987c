//! Enforces the quotas of users and topics: messages and bytes a second, and connections.
//!
//! Rates are counted on the leader of each broker group, so a request counts once, whichever broker it came through. A
//! request over a quota waits, and is rejected when its time is up. The state machine enforces the number of topics and
//! consumer groups of a user.

mod connections;
mod gate;
mod meters;
mod metrics;
mod waiting_room;

use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstay_messaging::TopicName;
use mainstay_node::connection::ConnectionHandle;
use mainstay_node::host::GroupHandle;
use mainstay_node::memory::{Budget, Reservation, SMALL};
use mainstay_node::metrics::Volume;
use tokio_util::sync::CancellationToken;

use self::connections::Connections;
use self::meters::{Direction, Meter, Meters};
use self::waiting_room::WaitingRoom;
use crate::error::{Error, Reason, Result};
use crate::topology::Topology;

/// A send stops waiting in time to be stored: this long before its deadline, or when a quarter of its time is left.
const STORE_TIME: Duration = Duration::from_secs(1);
/// The rejection of a large send leaves no sooner after its arrival.
const MIN_REJECTION_TIME: Duration = Duration::from_secs(1);
/// Memory of a call that only waits, in bytes.
const PAUSED_CALL_BYTES: usize = 8 << 10;

/// Clones share their counters.
#[derive(Debug, Clone)]
pub struct Quotas(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    replica: GroupHandle,
    stop: CancellationToken,
    meters: Meters,
    connections: Connections,
}

/// Tokens that a request has taken. They are returned on drop.
#[derive(Debug)]
struct Taken {
    direction: Direction,
    tokens: [Option<(Arc<Meter>, Volume)>; 2],
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.tokens.iter().flatten().for_each(|(meter, volume)| meter.gate(self.direction).refund(*volume));
    }
}

/// A consumer's turn. It holds the likely cost of the messages while they are looked up, so that the consumers who
/// wait behind it do not all go at once.
#[derive(Debug)]
pub(crate) struct ReadTurn {
    /// The number of messages that the consumer may get.
    pub(crate) max: usize,
    _estimate: Taken,
}

/// Holds back the rejection of a large send, so that its client cannot upload the next one at once.
#[derive(Debug)]
pub struct RejectionPause {
    until: Instant,
    _room: [Reservation; 2],
}

impl RejectionPause {
    /// The caller has to release the memory of the request first.
    pub async fn wait(&self) {
        tokio::time::sleep_until(self.until.into()).await;
    }
}

impl Quotas {
    pub(crate) fn new(
        replica: GroupHandle,
        topology: Topology,
        initial_groups: u32,
        budget: &Budget,
        stop: CancellationToken,
    ) -> Self {
        let meters = Meters::new(replica.clone(), topology, initial_groups, WaitingRoom::within(budget));
        Self(Arc::new(Shared { replica, stop, meters, connections: Connections::default() }))
    }

    /// Whether such a send may have to wait.
    pub fn limits_sends(&self, user: Option<&str>, topic: &str) -> bool {
        self.0.meters.of(user, topic, Direction::In).iter().any(Option::is_some)
    }

    /// Waits until a send may be stored, and counts it. `measure` gives the volume of its messages and the bytes of
    /// memory that its request holds. The retries and dead letters of classic consumers are free.
    ///
    /// # Errors
    /// [`Reason::OverQuota`] shortly before `deadline`, or at once if too many sends wait already.
    pub async fn admit_send(
        &self,
        user: Option<&str>,
        topic: &TopicName,
        measure: impl FnOnce() -> (Volume, usize),
        deadline: Instant,
    ) -> Result<()> {
        let meters = self.0.meters.of(user, topic.as_str(), Direction::In);
        if meters.iter().all(Option::is_none) || topic.is_derived() {
            return Ok(());
        }
        let (volume, memory) = measure();
        let until = deadline - STORE_TIME.min(deadline.saturating_duration_since(Instant::now()) / 4);
        let mut taken = Box::pin(self.pass(meters, Direction::In, |_| volume, Some(memory), until)).await?;
        for (meter, volume) in taken.tokens.iter_mut().filter_map(Option::take) {
            meter.gate(Direction::In).count_use(volume);
        }
        Ok(())
    }

    /// The pause before a client learns that its send was rejected as one too many. `None` if no quota applies, or the
    /// request was cheap to read. `response_bytes` is the memory that the response holds meanwhile.
    pub fn pause_rejection(
        &self,
        user: Option<&str>,
        topic: &str,
        (request_bytes, response_bytes): (usize, usize),
        (received, deadline): (Instant, Instant),
    ) -> Option<RejectionPause> {
        let meters = self.0.meters.of(user, topic, Direction::In);
        let meter = meters.iter().flatten().next().filter(|_| request_bytes > SMALL)?;
        let room = meter.room.try_enter(&self.0.meters.room, PAUSED_CALL_BYTES + response_bytes)?;
        Some(RejectionPause { until: deadline.min(received + MIN_REJECTION_TIME), _room: room })
    }

    /// Waits until a consumer may get some of `wanted` messages. `None` if no quota applies. The messages count in
    /// [`Self::count_read`], when their size is known.
    ///
    /// # Errors
    /// [`Reason::OverReadQuota`] at `until`.
    pub(crate) async fn admit_read(
        &self,
        user: Option<&str>,
        topic: &TopicName,
        wanted: usize,
        until: Instant,
    ) -> Result<Option<ReadTurn>> {
        let meters = self.meters_for_reading(user, topic);
        let sizes = meters.iter().flatten().map(|meter| meter.gate(Direction::Out).batch_size());
        let Some(max) = sizes.min().map(|size| size.min(wanted)) else { return Ok(None) };
        let estimate = |meter: &Meter| meter.gate(Direction::Out).estimate(max);
        let taken = Box::pin(self.pass(meters, Direction::Out, estimate, None, until)).await?;
        Ok(Some(ReadTurn { max, _estimate: taken }))
    }

    /// Counts messages that are shown without being consumed. They hold memory already, so the request does not wait.
    ///
    /// # Errors
    /// [`Reason::OverReadQuota`] if earlier reads are not paid for.
    pub async fn admit_shown(&self, user: Option<&str>, topic: &TopicName, volume: Volume) -> Result<()> {
        self.admit_read(user, topic, 0, Instant::now()).await?;
        self.count_read(user, topic, volume);
        Ok(())
    }

    pub(crate) fn count_read(&self, user: Option<&str>, topic: &TopicName, volume: Volume) {
        for meter in self.meters_for_reading(user, topic).iter().flatten() {
            meter.gate(Direction::Out).charge(volume);
            meter.gate(Direction::Out).count_use(volume);
        }
    }

    /// Counts a connection for the user who has signed its first request, until it is closed.
    ///
    /// # Errors
    /// [`Reason::OverQuota`]. The caller rejects the request, and asks again at the next one.
    pub fn admit_connection(&self, user: &str, connection: ConnectionHandle) -> Result<()> {
        self.try_admit_connection(user, connection).inspect_err(|_| self.0.connections.count_rejection(user))
    }

    /// As [`Self::admit_connection`], if an error rejects no request.
    pub fn try_admit_connection(&self, user: &str, connection: ConnectionHandle) -> Result<()> {
        self.0.connections.admit(&self.0.replica.metadata(), user, connection)
    }

    /// The retries of classic consumers are free.
    fn meters_for_reading(&self, user: Option<&str>, topic: &TopicName) -> [Option<Arc<Meter>>; 2] {
        let meters = self.0.meters.of(user, topic.as_str(), Direction::Out);
        meters.map(|meter| meter.filter(|_| topic.retry_group().is_none()))
    }

    /// Passes one gate after the other. A request that holds `memory` may wait only in the waiting room.
    async fn pass(
        &self,
        meters: [Option<Arc<Meter>>; 2],
        direction: Direction,
        cost: impl Fn(&Meter) -> Volume,
        memory: Option<usize>,
        until: Instant,
    ) -> Result<Taken> {
        let mut taken = Taken { direction, tokens: [None, None] };
        for (at, meter) in meters.into_iter().enumerate() {
            let Some(meter) = meter else { continue };
            let (gate, volume) = (meter.gate(direction), cost(&meter));
            if !gate.try_pass(volume) {
                let room = memory.map(|bytes| meter.room.try_enter(&self.0.meters.room, bytes));
                if matches!(room, Some(None)) || !gate.pass(volume, until, || self.refresh()).await? {
                    gate.count_rejection();
                    return Err(over_quota(&meter, direction));
                }
            }
            taken.tokens[at] = Some((meter, volume));
        }
        Ok(taken)
    }

    /// Applies changed quotas for a waiting request. Fails if the request has to go to another broker.
    fn refresh(&self) -> Result<()> {
        self.0.meters.current();
        let leads = self.0.replica.view().is_leader() && !self.0.stop.is_cancelled();
        if leads { Ok(()) } else { Err(Error::not_leader()) }
    }
}

fn over_quota(Meter { kind, name, .. }: &Meter, direction: Direction) -> Error {
    let (reason, detail) = match direction {
        Direction::In => (Reason::OverQuota, "sending; nothing was stored"),
        Direction::Out => (Reason::OverReadQuota, "consuming; nothing was delivered"),
    };
    Error::new(reason, format!("{kind} '{name}' is over its quota for {detail}"))
}

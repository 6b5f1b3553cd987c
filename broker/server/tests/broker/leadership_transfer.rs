//! Leadership transfers under load: no call to any broker fails, and none takes long.
//!
//! A broker gives up on a call that the old leader leaves unanswered, as a frozen machine does. So a slow call may fail
//! here, and only the benchmark demands that none does.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mainstay_checker::timing;
use mainstay_proto::control::StepDownRequest;
use mainstay_proto::rocketmq::{Code, Message};
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use crate::client::{Client, code, handle, ids, message, polling};
use crate::support::{Group, Plan, Stall, TIMEOUT, create_group, create_topic, soon, until};

const TRANSFERS: usize = 5;
const SHORT: Duration = Duration::from_millis(500);
/// How long a broker waits for a replaced leader to answer a forwarded call.
const OLD_LEADER_GRACE: Duration = Duration::from_millis(200);
/// How long a leader waits for pending sends before it starts a transfer.
const MAX_TRANSFER_DELAY: Duration = Duration::from_millis(500);

/// Counts the calls that have failed because the machine was slow.
#[derive(Clone, Default)]
pub(crate) struct LateCalls(Arc<AtomicU64>);

impl LateCalls {
    /// Whether the call that began at `start` has succeeded. The test fails if the call has failed quickly.
    fn succeeded(&self, start: Instant, code: Code) -> bool {
        if code != Code::Ok {
            assert!(start.elapsed() >= OLD_LEADER_GRACE, "{code:?} after {:?}", start.elapsed());
            self.0.fetch_add(1, Ordering::Relaxed);
        }
        code == Code::Ok
    }

    /// Sends the message until it is acknowledged.
    pub(crate) async fn send(&self, client: &Client, message: Message) {
        let deadline = soon();
        loop {
            let start = Instant::now();
            if self.succeeded(start, code(&client.send(vec![message.clone()]).await.status)) {
                return;
            }
            assert!(Instant::now() < deadline, "no send is acknowledged");
        }
    }

    pub(crate) fn record(&self, event: &str) {
        timing::record_count(event, "failed calls", self.0.load(Ordering::Relaxed), 0);
    }
}

fn client(group: &Group, node: usize, id: &str) -> Client {
    Client::plain(group.nodes[node].addresses.unwrap().client.port()).named(id)
}

/// Clients that send and receive continuously.
#[derive(Default)]
struct Load {
    stop_sending: Arc<AtomicBool>,
    stop_reading: Arc<AtomicBool>,
    late: LateCalls,
    /// Start and duration of each send.
    calls: Arc<Mutex<Vec<(Instant, Duration)>>>,
    /// The ids of the delivered messages.
    found: Arc<Mutex<BTreeSet<String>>>,
    senders: Vec<JoinHandle<BTreeSet<String>>>,
    readers: Vec<JoinHandle<()>>,
}

impl Load {
    fn start(group: &Group) -> Self {
        let mut load = Self::default();
        for node in group.running() {
            for number in 0..2 {
                let name = format!("sender-{node}-{number}");
                load.senders.push(load.send(client(group, node, &name), name));
            }
            load.readers.push(load.receive(client(group, node, &format!("reader-{node}"))));
        }
        load
    }

    fn send(&self, client: Client, name: String) -> JoinHandle<BTreeSet<String>> {
        let (stop, calls, late) =
            (Arc::clone(&self.stop_sending), Arc::clone(&self.calls), self.late.clone());
        tokio::spawn(async move {
            let mut acknowledged = BTreeSet::new();
            for number in 0.. {
                let (id, start) = (format!("{name}-{number}"), Instant::now());
                late.send(&client, message("t", &id, "x")).await;
                calls.lock().push((start, start.elapsed()));
                acknowledged.insert(id);
                if stop.load(Ordering::Relaxed) {
                    break;
                }
            }
            acknowledged
        })
    }

    fn receive(&self, client: Client) -> JoinHandle<()> {
        let (stop, found, late) =
            (Arc::clone(&self.stop_reading), Arc::clone(&self.found), self.late.clone());
        let mut request = polling("g", "t", Duration::from_secs(1));
        // The messages of a lost answer are delivered again after this time.
        request.invisible_duration = Some((TIMEOUT / 3).try_into().unwrap());
        tokio::spawn(async move {
            while !stop.load(Ordering::Relaxed) {
                let start = Instant::now();
                let answer = client.receive(request.clone()).await;
                let status = answer.status.code();
                if status != Code::MessageNotFound && late.succeeded(start, status) {
                    let handles: Vec<_> = answer.messages.iter().map(handle).collect();
                    let start = Instant::now();
                    late.succeeded(start, code(&client.acknowledge("g", "t", &handles).await.status));
                    found.lock().extend(ids(&answer.messages));
                }
            }
        })
    }

    /// The duration of the longest send that was in progress between `from` and `until`.
    fn longest(&self, from: Instant, until: Instant) -> Duration {
        let calls = self.calls.lock();
        let in_progress = calls.iter().filter(|(start, took)| *start <= until && *start + *took >= from);
        in_progress.map(|(_, took)| *took).max().unwrap_or_default()
    }

    /// Stops the clients. Checks that exactly the acknowledged messages were delivered.
    async fn end(self) {
        self.stop_sending.store(true, Ordering::Relaxed);
        let mut sent = BTreeSet::new();
        for sender in self.senders {
            sent.extend(sender.await.expect("every send is acknowledged"));
        }
        assert!(sent.len() > 50, "there was load: {}", sent.len());
        until("every message is delivered", async || self.found.lock().is_superset(&sent).then_some(()))
            .await;
        self.stop_reading.store(true, Ordering::Relaxed);
        for reader in self.readers {
            reader.await.expect("every receive is answered");
        }
        assert_eq!(*self.found.lock(), sent);
    }
}

/// No election can follow from a timeout before a wait of the test has failed.
fn plan(replication: &'static str) -> Plan {
    Plan { replication, ..Plan::raft() }.with_lease(TIMEOUT * 2)
}

async fn transfer_under_load(group: Group, event: &str) {
    let mut leader = group.leader().await;
    for command in [create_topic("t"), create_group("g")] {
        group.handle(leader).propose(command, soon()).await.unwrap();
    }
    let load = Load::start(&group);
    let mut waited = Vec::new();
    for _ in 0..TRANSFERS {
        let next = (leader + 1) % group.nodes.len();
        let sends = load.calls.lock().len();
        until("there is load", async || (load.calls.lock().len() > sends + 20).then_some(())).await;
        group.until_all_follow().await;
        let start = Instant::now();
        let request = StepDownRequest { to_node_id: Some(group.view(next).node.get()), timeout_ms: 30_000 };
        let answer = group.control(leader).await.step_down(request).await.unwrap().into_inner();
        assert_eq!(answer.new_leader_node_id, request.to_node_id, "{answer:?}");
        until("the successor serves", async || group.serves(next).then_some(())).await;
        leader = next;
        let sends = load.calls.lock().len();
        until("sends go on", async || (load.calls.lock().len() > sends + 20).then_some(())).await;
        waited.push(load.longest(start, Instant::now()));
    }
    let late = load.late.clone();
    load.end().await;
    late.record(event);
    // Only the best transfer has a bound, because other programs may delay some.
    timing::record(event, "longest send in the best transfer", waited.into_iter().min().unwrap(), SHORT);
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_are_answered_in_time_in_raft_mode() {
    transfer_under_load(Group::start(plan("mode = \"raft\"")).await, "leadership transfer, raft").await;
}

/// Starts a group in mode async that node 0 leads. Its disks can be made to hang.
async fn in_async(stalls: &[Stall; 3]) -> Group {
    let mut group = Group::prepare(plan("mode = \"async\"")).await;
    for (node, stall) in stalls.iter().enumerate() {
        group.start_stalling(node, stall).await;
    }
    group.lead(0).await;
    group
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_are_answered_in_time_in_async_mode() {
    transfer_under_load(in_async(&Default::default()).await, "leadership transfer, async").await;
}

/// The new leader is the first to have the batch on disk. This commits the batch, and at the same time allows the old
/// leader to give up its lease.
#[tokio::test(flavor = "multi_thread")]
async fn pending_sends_are_answered_before_leadership_is_transferred() {
    let stalls = <[Stall; 3]>::default();
    let group = in_async(&stalls).await;
    for command in [create_topic("t"), create_group("g")] {
        group.handle(0).propose(command, soon()).await.unwrap();
    }
    let last = group.status(0).await.consensus.unwrap().last.index;
    until("all replicas have the whole log", async || {
        let view = group.status(0).await.consensus?;
        view.members.iter().all(|member| member.matched == last).then_some(())
    })
    .await;
    for stall in &stalls {
        stall.set(true);
    }
    let client = client(&group, 0, "sender");
    let sent = tokio::spawn(async move { client.send(vec![message("t", "m", "x")]).await });
    until("the successor has it in memory", async || {
        (group.status(1).await.consensus?.last.index > last).then_some(())
    })
    .await;
    let (leader, to) = (group.handle(0), group.view(1).node);
    let start = Instant::now();
    let go_on = async {
        // The status is answered after the leader has received the order.
        group.status(0).await;
        stalls[1].set(false);
    };
    let (ordered, ()) = tokio::join!(biased; leader.step_down(Some(to)), go_on);
    ordered.unwrap();
    let answer = sent.await.unwrap();
    assert!(code(&answer.status) == Code::Ok || start.elapsed() >= MAX_TRANSFER_DELAY, "{answer:?}");
    for stall in &stalls {
        stall.set(false);
    }
    until("the successor leads", async || (group.leader().await == 1).then_some(())).await;
}

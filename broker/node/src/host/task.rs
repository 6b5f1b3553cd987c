//! The task that runs the replica, with its connections and background jobs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mainstay_consensus::AppendResponse;
use mainstay_consensus::Message;
use mainstay_messaging::FeatureLevel;
use mainstay_record::NodeId;
use mainstay_replica::Input;
use mainstay_replica::Job;
use mainstay_replica::Jobs;
use mainstay_replica::JoiningReplica;
use mainstay_replica::KnownPeer;
use mainstay_replica::PeerHealth;
use mainstay_replica::Peers;
use mainstay_replica::Replica;
use mainstay_replica::SnapshotTransfer;
use tokio::runtime::Handle;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::AbortHandle;

use super::clock::TimeOfDay;
use crate::peers::replication::Directory;
use crate::peers::replication::Outbox;
use crate::peers::replication::TransferSender;

/// Maximum number of inputs for one step of the replica.
const INPUTS_PER_STEP: usize = 4096;
/// How often a replica without a membership checks whether its peers know one.
const MEMBERSHIP_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until the replica has a membership, then runs it until [`Input::Stop`].
pub(super) async fn run(
    mut joining: JoiningReplica,
    mut inputs: UnboundedReceiver<Input>,
    time_of_day: Arc<TimeOfDay>,
) {
    let membership = loop {
        if let Some(membership) = tokio::task::block_in_place(|| joining.find_membership()) {
            break membership;
        }
        let stop = match tokio::time::timeout(MEMBERSHIP_RETRY_INTERVAL, inputs.recv()).await {
            Ok(Some(input)) => tokio::task::block_in_place(|| joining.refuse(input)),
            Ok(None) => return,
            Err(_) => None,
        };
        if let Some(done) = stop {
            tokio::task::block_in_place(|| joining.close());
            let _ = done.send(());
            return;
        }
    };
    // Keeps the data directory locked until the replica has ended.
    let (replica, _folder) = joining.join(membership);
    Box::pin(run_replica(replica, inputs, &time_of_day)).await;
}

async fn run_replica(mut replica: Replica, mut inputs: UnboundedReceiver<Input>, time_of_day: &TimeOfDay) {
    let mut received = Vec::new();
    loop {
        time_of_day.update(|| replica.time_of_day());
        match replica.next_step() {
            None => {
                while received.len() < INPUTS_PER_STEP
                    && let Ok(input) = inputs.try_recv()
                {
                    received.push(input);
                }
                tokio::task::yield_now().await;
            }
            Some(wake) => tokio::select! {
                biased;
                count = inputs.recv_many(&mut received, INPUTS_PER_STEP) => {
                    if count == 0 {
                        return;
                    }
                }
                () = tokio::time::sleep_until(wake.into()) => {}
            },
        }
        if let Some(done) = replica.step(&mut received) {
            tokio::task::block_in_place(|| replica.close());
            let _ = done.send(());
            return;
        }
    }
}

/// The connections to the other replicas.
pub(super) struct ReplicaConnections {
    pub(super) outbox: Outbox,
    pub(super) directory: Arc<Directory>,
}

impl Peers for ReplicaConnections {
    fn send(&self, to: NodeId, health: PeerHealth, message: Message) {
        self.outbox.send(to, health, message);
    }

    fn is_connected(&self, node: NodeId) -> bool {
        self.outbox.is_connected(node)
    }

    fn has_room(&self, to: NodeId) -> bool {
        self.outbox.has_room(to)
    }

    fn answered(&self, from: NodeId, response: &AppendResponse) {
        self.outbox.answered(from, response);
    }

    fn epoch_changed(&self) {
        self.outbox.epoch_changed();
    }

    fn member(&self, node: NodeId) -> Option<String> {
        self.directory.member(node)
    }

    fn features(&self, node: NodeId) -> FeatureLevel {
        self.directory.features(node)
    }

    fn known_peers(&self) -> BTreeMap<String, KnownPeer> {
        self.directory.snapshot()
    }
}

/// Runs the replica's jobs on the broker's tokio runtime.
pub(super) struct RuntimeJobs {
    pub(super) runtime: Handle,
    pub(super) sender: TransferSender,
}

struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Jobs for RuntimeJobs {
    fn run(&self, job: Job) {
        drop(self.runtime.spawn_blocking(job));
    }

    fn block(&self, work: &mut dyn FnMut()) {
        tokio::task::block_in_place(work);
    }

    fn send_snapshot(&self, transfer: SnapshotTransfer) -> Box<dyn Send> {
        let sender = self.sender.clone();
        let task = self.runtime.spawn(async move {
            let SnapshotTransfer { member, to, offer, log, store, snapshot, done } = transfer;
            let sent = sender.send(&member, to, offer, log, store, snapshot).await;
            done(sent.map_err(Into::into));
        });
        Box::new(AbortOnDrop(task.abort_handle()))
    }
}

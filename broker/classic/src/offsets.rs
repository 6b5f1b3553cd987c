//! The offsets of queues and of consumer groups. Consumers commit every few seconds; only changes reach the log.

use std::hash::BuildHasher;

use mainstay_messaging::classic::TopicQueue;
use mainstay_messaging::{GroupName, QueueOffset};
use mainstay_record::Timestamp;
use mainstay_remoting::request;
use mainstay_service::Position;
use tokio::sync::{Mutex, RwLock};
use tokio::task::coop::unconstrained;

use crate::exchange::{Failure, Handled, Request, ok};
use crate::{ClassicApi, names};

/// Makes a one-way commit take effect before its connection commits or reads the same offset again, or releases its
/// queues. Tokio's locks serve their waiters in order.
#[derive(Debug, Default)]
pub(crate) struct CommitOrder {
    release: RwLock<()>,
    /// Queues share these locks by their hash.
    stripes: [Mutex<()>; 32],
}

impl CommitOrder {
    pub(crate) async fn on_queue(&self, request: &Request, work: impl Future<Output = Handled>) -> Handled {
        let queue = foldhash::fast::FixedState::default()
            .hash_one(["topic", "queueId"].map(|name| request.fields.get(name)));
        // Yielding before a lock would let a later request pass.
        let locks = futures::future::join(
            self.release.read(),
            self.stripes[queue as usize % self.stripes.len()].lock(),
        );
        let _locks = unconstrained(locks).await;
        work.await
    }

    pub(crate) async fn on_release(&self, work: impl Future<Output = Handled>) -> Handled {
        drop(unconstrained(self.release.write()).await);
        work.await
    }
}

pub(crate) async fn consumer_offset(api: &ClassicApi, request: &Request) -> Handled {
    let (group, queue) = (names::consumer_group(api, request).await?, names::queue(api, request).await?);
    let may_assume = request.fields.get("setZeroIfNotFound") != Some("false");
    Ok(ok()
        .with("offset", api.service.offsets.committed(&request.ends, &group, queue, may_assume).await?.0)
        .into())
}

pub(crate) async fn update_consumer_offset(api: &ClassicApi, request: &Request) -> Handled {
    commit(api, request, &names::consumer_group(api, request).await?, &names::queue(api, request).await?)
        .await?;
    Ok(ok().into())
}

/// Commits the field `commitOffset`.
pub(crate) async fn commit(
    api: &ClassicApi,
    request: &Request,
    group: &GroupName,
    queue: &TopicQueue,
) -> Result<(), Failure> {
    let offset = QueueOffset(request.fields.required("commitOffset")?);
    api.id_owners.reject_twin(group, request.ends)?;
    Ok(api.service.offsets.commit(&request.ends, group, queue, offset, request.deadline()).await?)
}

pub(crate) async fn queue_position(api: &ClassicApi, request: &Request) -> Handled {
    let (queue, fields) = (names::queue(api, request).await?, &request.fields);
    let position = match request.code {
        request::GET_MIN_OFFSET => Position::Start,
        request::GET_MAX_OFFSET => Position::End,
        request::GET_EARLIEST_MSG_STORETIME => {
            let oldest = api.service.offsets.oldest_time(queue).await?;
            return Ok(ok().with("timestamp", oldest.map_or(-1, |at| at.0.cast_signed())).into());
        }
        _ => {
            let time = Timestamp(fields.required::<i64>("timestamp")?.max(0).unsigned_abs());
            let is_upper = fields.get("boundaryType").is_some_and(|kind| kind.eq_ignore_ascii_case("UPPER"));
            if is_upper { Position::Until(time) } else { Position::Since(time) }
        }
    };
    Ok(ok().with("offset", api.service.offsets.position(queue, position).await?.0).into())
}

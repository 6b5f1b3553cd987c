//! Which member reads which queue: locks for orderly consumers, and assignments for those that leave it to the broker.

use mainstay_messaging::classic::{GroupChange, RequestMode, TopicQueue};
use mainstay_messaging::{QueueId, Topic, UserAction};
use mainstay_remoting::body::MessageQueue;
use mainstay_remoting::{WireError, body, request};
use mainstay_service::broker_name;
use serde_json::json;

use crate::exchange::{Handled, Request, ok, ok_json};
use crate::names::client_id;
use crate::{ClassicApi, id_owners, members, names};

/// A POP consumer reads all queues of a broker group through this id.
const ANY_QUEUE: i32 = -1;

pub(crate) async fn lock_queues(api: &ClassicApi, request: &Request) -> Handled {
    let asked: body::LockQueues = body::decode(&request.body)?;
    let (group, client) =
        (names::group(api, request, &asked.consumer_group).await?.name, client_id(&asked.client_id)?);
    id_owners::claim_id(api, request, (group.clone(), client.clone())).await?;
    let queue = |queue: &MessageQueue| {
        Some(TopicQueue { topic: queue.topic.parse().ok()?, id: QueueId(queue.queue_id.try_into().ok()?) })
    };
    let queues = asked.mq_set.iter().filter_map(queue).collect();
    if request.code != request::LOCK_BATCH_MQ {
        api.service
            .members
            .change(&group, GroupChange::Unlock { client, queues }, request.deadline())
            .await?;
        return Ok(ok().into());
    }
    let held = api.service.members.lock(&group, client, queues, request.deadline()).await?;
    let held: Vec<_> = held.iter().map(|queue| names::message_queue(api, queue)).collect();
    Ok(ok_json(json!({ "lockOKMQSet": held })))
}

pub(crate) async fn assignment(api: &ClassicApi, request: &Request) -> Handled {
    let asked: body::QueryAssignment = body::decode(&request.body)?;
    let topic = names::topic(api, request, &asked.topic, UserAction::Subscribe).await?;
    let group = api.service.members.of(&names::group_name(api, request, &asked.consumer_group)?).await?;
    let mode = group.mode(&asked.topic);
    let mut queues = all_queues(api, &topic, mode);
    if mode == RequestMode::Pull && asked.message_model != "BROADCASTING" {
        let position = group.members.keys().position(|client| *client == asked.client_id);
        let own = share(&asked.strategy_name, queues.len(), position, group.members.len())?;
        queues = own.into_iter().map(|at| queues[at].clone()).collect();
    }
    let mode = if mode == RequestMode::Pop { "POP" } else { "PULL" };
    let assignments: Vec<_> =
        queues.iter().map(|queue| json!({ "messageQueue": queue, "mode": mode })).collect();
    Ok(ok_json(json!({ "messageQueueAssignments": assignments })))
}

/// Sorted as clients sort them.
fn all_queues(api: &ClassicApi, topic: &Topic, mode: RequestMode) -> Vec<MessageQueue> {
    let (config, mut queues) = (&api.service.config, Vec::new());
    for group in api.service.cluster.addresses().routed() {
        let count = topic.readable_queues_in(group.id, config.initial_groups()).cast_signed();
        let ids = if mode == RequestMode::Pop && count > 0 { ANY_QUEUE..0 } else { 0..count };
        queues.extend(ids.map(|queue_id| MessageQueue {
            broker_name: broker_name(config, group.id),
            queue_id,
            topic: topic.name.to_string(),
        }));
    }
    queues.sort();
    queues
}

pub(crate) async fn set_request_mode(api: &ClassicApi, request: &Request) -> Handled {
    let asked: body::SetRequestMode = body::decode(&request.body)?;
    let mode = match asked.mode.as_str() {
        "POP" => RequestMode::Pop,
        "PULL" => RequestMode::Pull,
        _ => return Err(WireError::Invalid("mode").into()),
    };
    let topic = names::topic(api, request, &asked.topic, UserAction::Manage).await?.name;
    let group = names::group(api, request, &asked.consumer_group).await?.name;
    members::change_group(api, &group, GroupChange::SetMode { topic, mode }, request.deadline()).await?;
    Ok(ok().into())
}

/// The queues of the member at `position`, exactly as clients with this strategy would choose them.
fn share(
    strategy: &str,
    queues: usize,
    position: Option<usize>,
    members: usize,
) -> Result<Vec<usize>, WireError> {
    let start = |position: usize| position * (queues / members) + position.min(queues % members);
    match (strategy, position) {
        (_, None) => Ok(Vec::new()),
        ("AVG", Some(position)) => Ok((start(position)..start(position + 1)).collect()),
        ("AVG_BY_CIRCLE", Some(position)) => Ok((position..queues).step_by(members).collect()),
        _ => Err(WireError::Invalid("strategyName")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_queue_goes_to_one_member() {
        let shares =
            |strategy, queues| [0, 1, 2].map(|position| share(strategy, queues, Some(position), 3).unwrap());
        assert_eq!(shares("AVG", 5), [vec![0, 1], vec![2, 3], vec![4]]);
        assert_eq!(shares("AVG", 2), [vec![0], vec![1], vec![]]);
        assert_eq!(shares("AVG_BY_CIRCLE", 5), [vec![0, 3], vec![1, 4], vec![2]]);
    }
}

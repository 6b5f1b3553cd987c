//! Questions of POP consumers that deliver nothing: which messages come next, and whether there are any.

use mainstay_messaging::{Resource, UserAction};
use mainstay_node::metrics::Volume;
use mainstay_remoting::{Frame, response};
use mainstay_service::{Codecs, Peeked};

use crate::exchange::{Failure, Handled, Request, ok};
use crate::{ClassicApi, access, message, names, pop};

/// Shows the messages that the next POP would get. It creates no consumer group.
pub(crate) async fn peek(api: &ClassicApi, request: &Request) -> Handled {
    let (fields, service) = (&request.fields, &api.service);
    let topic = names::topic(api, request, fields.text("topic")?, UserAction::Subscribe).await?;
    let group = fields.text("consumerGroup")?;
    access::require(api, request, UserAction::Subscribe, Resource::Group(group))?;
    let group = service.catalog.existing_group(group, request.deadline()).await?.name;
    let queues = pop::selected_queues(api, request, &topic)?;
    let Peeked { messages, lag } =
        service.deliveries.peek((group, topic.name.clone()), queues, fields.required("maxMsgNums")?).await?;
    let frame = |code| {
        Frame::new(code).with("popTime", 0).with("invisibleTime", 0).with("reviveQid", 0).with("restNum", lag)
    };
    if messages.is_empty() {
        return Ok(frame(response::PULL_NOT_FOUND).into());
    }
    let records: Vec<_> = messages.iter().map(|(_, queued)| queued.record).collect();
    let (loaded, memory) = Box::pin(service.loader.load(&records, request.reading(Codecs::CLASSIC))).await?;
    let (mut writer, mut volume) = (message::message_writer(api, request.store_host), Volume::default());
    for (stored, (queue, queued)) in loaded.iter().zip(&messages) {
        volume.add(&stored.publish);
        writer.push(&stored.publish, Some(queue), *queued);
    }
    service.quotas.admit_shown(request.user_name(), &topic.name, volume).await?;
    Ok(writer.finish(frame(response::SUCCESS), memory))
}

/// Responds as soon as a POP might get a message, or when `pollTime` is over.
pub(crate) async fn notification(api: &ClassicApi, request: &Request) -> Handled {
    let topic = names::topic(api, request, request.fields.text("topic")?, UserAction::Subscribe).await?;
    let filter = pop::filter(api, request)?;
    let _memory = filter.reserve(&api.service.budget, request.account.as_deref())?;
    let (group, queues) =
        (names::consumer_group(api, request).await?, pop::selected_queues(api, request, &topic)?);
    api.service.offsets.record_use(&group);
    let subscription = (group.clone(), topic.name.clone());
    let waiting = api.service.deliveries.until_ready(subscription, queues, &filter, request.hold_end());
    let is_ready = api.service.stop.run_until_cancelled(waiting).await.ok_or(Failure::NotLeader)??;
    access::require_again(api, request, &group, &topic.name)?;
    Ok(ok().with("hasMsg", is_ready).with("pollingFull", false).into())
}

//! Pulls: messages of one queue from an offset. At the end of the queue, the request is held until a message comes.
//!
//! Invariant: `nextBeginOffset` passes only messages that are in the response, that the consumer's own filter rejects,
//! that were resent to another consumer group, that a reset skips, or that have become dead letters.

use std::time::{Duration, Instant};

use mainstay_messaging::classic::{ClassicGroup, Expression, Pulled, TopicQueue};
use mainstay_messaging::{GroupName, QueueOffset, Verdict};
use mainstay_remoting::{Frame, Language, body, response};
use mainstay_replica::StoredMessage;
use mainstay_service::{Codecs, Filters, MessageFilter, PullRequest, TagSyntax, batch_size};

use crate::exchange::{Failure, Handled, Request, ok, reject};
use crate::members::expression;
use crate::{ClassicApi, access, message, names, offsets, unreadable};

/// Bits of `sysFlag`.
const COMMITS: i32 = 1;
const MAY_BE_HELD: i32 = 2;
const HAS_SUBSCRIPTION: i32 = 4;
const CLASS_FILTER: i32 = 8;
/// How long a pull may wait for a quota even if it may not be held.
const QUOTA_WAIT: Duration = Duration::from_secs(2);

pub(crate) async fn pull(api: &ClassicApi, request: &Request) -> Handled {
    let (group, queue) = (names::pulling_group(api, request).await?, names::queue(api, request).await?);
    let flags: i32 = request.fields.required("sysFlag")?;
    let from = QueueOffset(request.fields.required::<i64>("queueOffset")?.max(0).unsigned_abs());
    let max = batch_size(request.fields.required("maxMsgNums")?);
    let filter = Box::pin(begin_pull(api, request, &group, &queue, flags)).await?;
    let _memory = filter.reserve(&api.service.budget, request.account.as_deref())?;
    // A Go consumer that gets both the notice of a reset and `PULL_OFFSET_MOVED` pulls the queue twice from then on.
    // Without that code it keeps its old offset for commits, which therefore says nothing about the reset.
    let is_go = request.language == Language::GO;
    let commit = request.fields.optional::<u64>("commitOffset").ok().flatten().map(QueueOffset);
    let commit = commit.filter(|_| flags & COMMITS != 0 && !is_go);
    let earliest = request.received + QUOTA_WAIT;
    let until = if flags & MAY_BE_HELD == 0 { earliest } else { earliest.max(request.hold_end()) };
    let pull = PullRequest {
        group: &group,
        queue: &queue,
        from,
        filter: &filter,
        max,
        user: request.user_name(),
        until,
    };
    let pulled = loop {
        let (pulled, verdict) =
            api.service.offsets.pull(&request.ends, &pull, commit, request.deadline()).await?;
        let moved = match verdict {
            Verdict::Valid | Verdict::Resumes => None,
            Verdict::Reset(to) if is_go => Some((response::PULL_RETRY_IMMEDIATELY, to)),
            Verdict::Rewind(to) => Some((response::PULL_RETRY_IMMEDIATELY, to)),
            Verdict::Reset(to) | Verdict::Restart(to) => Some((response::PULL_OFFSET_MOVED, to)),
        };
        if let Some((code, next)) = moved {
            return Ok(pull_response(code, &Pulled { next, ..pulled }).into());
        }
        if (from != pulled.range.end && !pulled.is_held)
            || flags & MAY_BE_HELD == 0
            || Instant::now() >= request.hold_end()
        {
            break pulled;
        }
        if api.service.stop.is_cancelled() {
            return Err(Failure::NotLeader);
        }
        api.service.offsets.wait_for_messages(&queue, &pulled, request.hold_end()).await;
    };
    let code = match from {
        _ if !pulled.messages.is_empty() => {
            return Box::pin(deliver(api, request, &pull, pulled)).await;
        }
        _ if pulled.is_held => response::PULL_NOT_FOUND,
        from if pulled.range.contains(&from) => response::PULL_RETRY_IMMEDIATELY,
        from if from == pulled.range.end => response::PULL_NOT_FOUND,
        _ => response::PULL_OFFSET_MOVED,
    };
    Ok(pull_response(code, &pulled).into())
}

/// Commits the offset that comes with a pull, and finds its filter.
async fn begin_pull(
    api: &ClassicApi,
    request: &Request,
    group: &GroupName,
    queue: &TopicQueue,
    flags: i32,
) -> Result<MessageFilter, Failure> {
    if flags & CLASS_FILTER != 0 {
        return Err(reject(response::SUBSCRIPTION_PARSE_FAILED, "class filters are not supported"));
    }
    api.id_owners.reject_twin(group, request.ends)?;
    let known = api.service.members.of(group).await?;
    if known.members.is_empty() {
        api.service.members.require_classic_style(group, &known)?;
    }
    api.service.offsets.record_use(group);
    // A pull that was held by an earlier leader carries an outdated offset.
    if flags & COMMITS != 0 && request.received.elapsed() < Duration::from_secs(1) {
        // The consumer commits again within seconds, so a full disk need not stop its pulls.
        let _ = offsets::commit(api, request, group, queue).await;
    }
    let field = |name| request.fields.get(name).unwrap_or_default();
    let given = expression(field("expressionType"), field("subscription"));
    if flags & HAS_SUBSCRIPTION != 0 {
        return parse_filter(api, &given);
    }
    // As in RocketMQ, this concerns only pulls that rely on a heartbeat: those of push consumers.
    if !known.members.is_empty() && !known.is_clustering() {
        api.service.catalog.require_broadcasting(group)?;
    }
    let version = request.fields.optional("subVersion")?.unwrap_or(0);
    match (subscribed(&known, queue.topic.as_str(), version), given) {
        (Ok(expression), _) => parse_filter(api, expression),
        // Clients compare the tags again.
        (Err(_), Expression::Tags(_)) => Ok(MessageFilter::ALL),
        (Err(code), Expression::Sql(_)) => {
            Err(reject(code, "no heartbeat has brought this subscription yet"))
        }
    }
}

async fn deliver(api: &ClassicApi, request: &Request, pull: &PullRequest<'_>, mut pulled: Pulled) -> Handled {
    let PullRequest { group, queue, .. } = *pull;
    access::require_again(api, request, group, &queue.topic)?;
    let mut writer = message::message_writer(api, request.store_host);
    let write = |at, stored: StoredMessage| writer.push(&stored.publish, Some(queue), at);
    let loading = api.service.loader.load_pulled(pull, &mut pulled, request.reading(Codecs::CLASSIC), write);
    let memory = match (Box::pin(loading).await.map_err(Failure::from), pulled.messages.first().copied()) {
        (Err(failure), Some(first)) if failure.code() == response::SYSTEM_ERROR => {
            Box::pin(unreadable::give_up_unreadable(api, request, group, queue, first, failure)).await?;
            pulled.next = QueueOffset(first.offset.0 + 1);
            return Ok(pull_response(response::PULL_RETRY_IMMEDIATELY, &pulled).into());
        }
        (memory, _) => memory?,
    };
    let code = if writer.body.is_empty() { response::PULL_RETRY_IMMEDIATELY } else { response::SUCCESS };
    Ok(writer.finish(pull_response(code, &pulled), memory))
}

pub(crate) fn check_subscription(api: &ClassicApi, request: &Request) -> Handled {
    let given = body::decode::<body::CheckSubscription>(&request.body)?.subscription_data;
    parse_filter(api, &expression(&given.expression_type, &given.sub_string))?;
    Ok(ok().into())
}

pub(crate) fn parse_filter(api: &ClassicApi, expression: &Expression) -> Result<MessageFilter, Failure> {
    Ok(match expression {
        Expression::Sql(text) => MessageFilter::Sql(api.service.filters.parse_sql(text)?),
        Expression::Tags(text) => Filters::parse_tags(text, TagSyntax::Lenient)?,
    })
}

/// The filter that a pull means by `version`, or the code that says why it is unknown. A pull does not name its member.
fn subscribed<'a>(group: &'a ClassicGroup, topic: &'a str, version: u64) -> Result<&'a Expression, i32> {
    let all = group.selectors(topic);
    let newest =
        all.clone().max_by_key(|selector| selector.version).ok_or(response::SUBSCRIPTION_NOT_EXIST)?;
    let mut exact = all.filter(|selector| selector.version == version).map(|selector| &selector.expression);
    match (exact.next(), &newest.expression) {
        (Some(first), _) if matches!(first, Expression::Sql(_)) || exact.all(|other| other == first) => {
            Ok(first)
        }
        (None, sql @ Expression::Sql(_)) if newest.version > version => Ok(sql),
        _ => Err(response::SUBSCRIPTION_NOT_LATEST),
    }
}

fn pull_response(code: i32, pulled: &Pulled) -> Frame {
    Frame::new(code)
        .with("suggestWhichBrokerId", 0)
        .with("nextBeginOffset", pulled.next.0)
        .with("minOffset", pulled.range.start.0)
        .with("maxOffset", pulled.range.end.0)
}

//! Transactions: a producer's decision about a half message, and the check if the decision does not come.

use mainstay_messaging::classic::{QueuedMessage, log_offset, record_at};
use mainstay_messaging::{Decision, EndTransaction, QueueOffset, TopicName, UserAction};
use mainstay_proto::control::{Audience, ClientCall};
use mainstay_remoting::message::OffsetId;
use mainstay_remoting::{Frame, request, response};
use mainstay_replica::StoredMessage;
use mainstay_service::{Codecs, Producers, Question};

use crate::callbacks::client_call;
use crate::exchange::{ConnectionEnds, Handled, Request, ok, reject};
use crate::message::PRODUCER_GROUP;
use crate::{ClassicApi, callbacks, message};

pub(crate) async fn end_transaction(api: &ClassicApi, request: &Request) -> Handled {
    let fields = &request.fields;
    let decision = match fields.required("commitOrRollback")? {
        8 => Decision::Commit,
        12 => Decision::Rollback,
        _ => return Ok(ok().into()),
    };
    let record = record_at(fields.required("commitLogOffset")?);
    let unknown = || {
        reject(
            response::ILLEGAL_OPERATION,
            "no transaction has this commitLogOffset, msgId and producerGroup",
        )
    };
    // The transaction may have ended already. A repeated decision then gets the response of the first one.
    let record = api.service.transactions.current_record(record).await?;
    let StoredMessage { publish: message, first, stored_at } =
        message::load_named(api, request, record, UserAction::Publish, Codecs::ALL).await?.0;
    // After a forced promotion, the log may have another half message in this place.
    let has_id = ["msgId", "transactionId"].iter().any(|name| fields.get(name) == Some(&message.message_id));
    if !has_id || message.property(PRODUCER_GROUP) != fields.get("producerGroup") {
        return Err(unknown());
    }
    let topic = message.topic.clone();
    drop(message);
    let transaction = api.service.transactions.id_of(topic.clone(), first, stored_at).await?;
    let end = EndTransaction {
        topic,
        transaction: transaction.ok_or_else(unknown)?,
        decision,
        by: request.ends.client.to_string(),
    };
    api.service.transactions.end(end, request.deadline()).await?;
    Ok(ok().into())
}

/// Asks a member of the producer group about a half message. Returns whether one was reached.
async fn check(api: &ClassicApi, half: StoredMessage) -> bool {
    let StoredMessage { mut publish, first, stored_at } = half;
    Codecs::CLASSIC.adapt(&mut publish);
    let mut writer = message::message_writer(api, ConnectionEnds::NONE.broker);
    writer.push(&publish, None, QueuedMessage { offset: QueueOffset(0), record: first, stored_at });
    let check = Frame::one_way(request::CHECK_TRANSACTION_STATE)
        .with("tranStateTableOffset", 0)
        .with("commitLogOffset", log_offset(first))
        .with("msgId", &publish.message_id)
        .with("transactionId", &publish.message_id)
        .with(
            "offsetMsgId",
            OffsetId { store_host: ConnectionEnds::NONE.broker, log_offset: log_offset(first) },
        )
        .with("topic", &publish.topic)
        .with("bname", api.service.topology.own_broker_name())
        .with_body(writer.body);
    let call =
        client_call(Audience::Producer, publish.property(PRODUCER_GROUP).unwrap_or_default(), Some(&check));
    callbacks::call_any(api, ClientCall { publisher_of: publish.topic.to_string(), ..call }).await.is_some()
}

impl Producers for &ClassicApi {
    async fn ask(&self, _: &TopicName, questions: Vec<Question>) -> Vec<bool> {
        let mut asked = Vec::with_capacity(questions.len());
        for question in questions {
            asked.push(check(self, question.half).await);
        }
        asked
    }
}

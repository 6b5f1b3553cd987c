//! Rejections of a call or of one of its entries: a status code of the protocol and a text that names the cause.
//!
//! A rejected call is still a successful gRPC call. The response contains the status code.

use std::borrow::Cow;

use mainstay_proto::rocketmq::{Code, Status};
use mainstay_service::{Error, MessageField, Reason};

use crate::caller::Dialect;

/// A status code other than OK, with the reason as text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {message}", .code.as_str_name())]
pub(crate) struct Rejection {
    pub(crate) code: Code,
    pub(crate) message: Cow<'static, str>,
}

pub(crate) type Checked<T> = Result<T, Rejection>;

impl Rejection {
    pub(crate) fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Self {
        Self { code, message: message.into() }
    }

    pub(crate) fn status(&self, dialect: Dialect) -> Status {
        Status { code: dialect.code(self.code) as i32, message: self.message.clone().into_owned() }
    }
}

/// Status of a successful call or entry.
pub(crate) fn ok() -> Status {
    Status { code: Code::Ok as i32, message: String::new() }
}

/// The overall status of a call with several entries: their common status, or MULTIPLE_RESULTS. The text of a common
/// error starts with the name of its code, because RocketMQ clients search for it there.
pub(crate) fn combined<'a>(mut entries: impl Iterator<Item = &'a Status>) -> Status {
    let Some(first) = entries.next() else { return ok() };
    let shared = entries.all(|entry| entry.code == first.code);
    match Code::try_from(first.code) {
        _ if !shared => Status {
            code: Code::MultipleResults as i32,
            message: "the entries have different results".to_owned(),
        },
        Ok(code) if code != Code::Ok => {
            Status { message: format!("{}: {}", code.as_str_name(), first.message), ..*first }
        }
        _ => first.clone(),
    }
}

/// Why a call has no regular response.
#[derive(Debug)]
pub(crate) enum CallError {
    Rejected(Rejection),
    /// Nothing was executed. The broker that forwarded the call has to find the leader.
    NotLeader,
}

impl From<Rejection> for CallError {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

impl From<Error> for CallError {
    fn from(error: Error) -> Self {
        if error.reason == Reason::NotLeader { Self::NotLeader } else { Self::Rejected(error.into()) }
    }
}

impl From<Error> for Rejection {
    fn from(error: Error) -> Self {
        let message = match error.reason {
            Reason::InvalidRecallHandle | Reason::NotRecallable => format!("recall_handle: {error}").into(),
            Reason::InvalidTransaction | Reason::TransactionEnded => {
                format!("transaction_id: {error}").into()
            }
            _ => error.message,
        };
        Self { code: code_of(error.reason), message }
    }
}

const fn code_of(reason: Reason) -> Code {
    match reason {
        Reason::NotLeader | Reason::Timeout | Reason::ReadTimeout => Code::ProxyTimeout,
        Reason::DiskTimeout => Code::MasterPersistenceTimeout,
        Reason::ReplicaTimeout => Code::SlavePersistenceTimeout,
        Reason::NoQuorum => Code::HaNotAvailable,
        // Clients back off only after this code. The protocol has none for a full disk.
        Reason::Overloaded | Reason::NoMemoryForMessages | Reason::OverQuota | Reason::OverReadQuota => {
            Code::TooManyRequests
        }
        Reason::CommandTooLarge | Reason::InvalidMessage(MessageField::Batch) => Code::PayloadTooLarge,
        Reason::Internal | Reason::Damaged | Reason::NotFound | Reason::FailedPrecondition => {
            Code::InternalServerError
        }
        Reason::Unauthorized => Code::Unauthorized,
        Reason::Forbidden => Code::Forbidden,
        Reason::AlreadyExists | Reason::NotRecallable | Reason::TransactionEnded => Code::PreconditionFailed,
        Reason::TopicNotFound => Code::TopicNotFound,
        Reason::GroupNotFound => Code::ConsumerGroupNotFound,
        Reason::QueueNotFound | Reason::OffsetNotFound => Code::OffsetNotFound,
        Reason::QueuesBlocked => Code::MessageNotFound,
        Reason::InvalidArgument
        | Reason::InvalidRecallHandle
        | Reason::InvalidMessage(MessageField::Origin) => Code::BadRequest,
        Reason::InvalidTopic => Code::IllegalTopic,
        Reason::InvalidGroup => Code::IllegalConsumerGroup,
        Reason::InvalidFilter => Code::IllegalFilterExpression,
        Reason::InvalidVisibility => Code::IllegalInvisibleTime,
        Reason::InvalidOffset => Code::IllegalOffset,
        Reason::WrongType => Code::MessagePropertyConflictWithType,
        // Clients stop retrying only after this code.
        Reason::InvalidReceiptHandle => Code::InvalidReceiptHandle,
        Reason::InvalidTransaction => Code::InvalidTransactionId,
        Reason::InvalidMessage(MessageField::Id) => Code::IllegalMessageId,
        Reason::InvalidMessage(MessageField::EmptyBody) => Code::MessageBodyEmpty,
        Reason::InvalidMessage(MessageField::BodySize) => Code::MessageBodyTooLarge,
        Reason::InvalidMessage(MessageField::Compression) => Code::MessageCorrupted,
        Reason::InvalidMessage(MessageField::Tag) | Reason::TooManyTags => Code::IllegalMessageTag,
        Reason::InvalidMessage(MessageField::Key) => Code::IllegalMessageKey,
        Reason::InvalidMessage(MessageField::Property) => Code::IllegalMessagePropertyKey,
        Reason::InvalidMessage(MessageField::PropertiesSize) => Code::MessagePropertiesTooLarge,
        Reason::InvalidMessage(MessageField::MessageGroup) => Code::IllegalMessageGroup,
        Reason::InvalidMessage(MessageField::Delay) => Code::IllegalDeliveryTime,
    }
}

/// Converts the status with which another broker has responded.
pub(crate) fn check_remote(status: Option<Status>) -> Checked<()> {
    let status = status.unwrap_or_default();
    if status.code == Code::Ok as i32 {
        return Ok(());
    }
    Err(Rejection::new(Code::try_from(status.code).unwrap_or(Code::InternalServerError), status.message))
}

#[cfg(test)]
mod tests {
    use mainstay_replica::ProposeError;

    use super::*;

    #[test]
    fn the_overall_status_is_the_common_code_or_multiple_results() {
        let good = ok();
        let bad = Rejection::new(Code::MessageBodyEmpty, "body is empty").status(Dialect::Current);
        assert_eq!(combined([&good, &good].into_iter()).code, Code::Ok as i32);
        let both = combined([&bad, &bad].into_iter());
        assert_eq!((both.code, both.message.as_str()), (bad.code, "MESSAGE_BODY_EMPTY: body is empty"));
        assert_eq!(combined([&good, &bad].into_iter()).code, Code::MultipleResults as i32);
    }

    #[test]
    fn errors_say_outcome_unknown_exactly_if_the_command_may_be_stored() {
        for (error, code) in [
            (ProposeError::FlushTimeout, Some(Code::MasterPersistenceTimeout)),
            (ProposeError::ReplicaTimeout, Some(Code::SlavePersistenceTimeout)),
            (ProposeError::NotTaken, Some(Code::MasterPersistenceTimeout)),
            (ProposeError::TooFewReplicas, Some(Code::HaNotAvailable)),
            (ProposeError::NoQuorum, Some(Code::HaNotAvailable)),
            (ProposeError::Deadline, Some(Code::ProxyTimeout)),
            (ProposeError::LeadershipLost, Some(Code::ProxyTimeout)),
            (ProposeError::Fenced("disk".into()), Some(Code::InternalServerError)),
            (ProposeError::Overloaded, Some(Code::TooManyRequests)),
            (ProposeError::NoSpace, Some(Code::TooManyRequests)),
            (ProposeError::NoMemory, Some(Code::TooManyRequests)),
            (ProposeError::TooLarge, Some(Code::PayloadTooLarge)),
            (ProposeError::NotLeader { leader: None }, None),
            (ProposeError::NotServing, None),
            (ProposeError::ShuttingDown, None),
        ] {
            let rejection = match CallError::from(Error::from(error.clone())) {
                CallError::Rejected(rejection) => Some(rejection),
                CallError::NotLeader => None,
            };
            assert_eq!(rejection.as_ref().map(|rejection| rejection.code), code, "{error}");
            if let Some(rejection) = rejection {
                assert_eq!(
                    rejection.message.contains("outcome unknown"),
                    error.outcome_unknown(),
                    "{rejection}"
                );
            }
        }
    }
}

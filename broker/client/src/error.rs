//! Why a call failed, and whether it may have had its effect.

use mainstay_proto::outcome::never_connected;
use mainstay_proto::rocketmq::{Code, Status};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The broker's response has a status other than `OK`.
    #[error("{} ({} {})", .0.message, .0.code().as_str_name(), .0.code)]
    Status(Status),
    /// The call has no response, or only a part of it.
    #[error(transparent)]
    Grpc(#[from] tonic::Status),
    #[error("the broker's response is malformed: {0}")]
    Malformed(&'static str),
    #[error("the access key is not printable text")]
    UnprintableKey,
}

impl Error {
    /// Whether the call may have had its effect.
    pub fn is_outcome_unknown(&self) -> bool {
        match self {
            Self::Status(status) => status.message.contains("outcome unknown"),
            Self::Grpc(status) => !never_connected(status),
            Self::Malformed(_) => true,
            Self::UnprintableKey => false,
        }
    }
}

/// Checks the status of a response, or of one of its entries.
pub fn ensure_ok(status: Option<&Status>) -> Result<(), Error> {
    let status = status.ok_or(Error::Malformed("it has no status"))?;
    if status.code() == Code::Ok { Ok(()) } else { Err(Error::Status(status.clone())) }
}

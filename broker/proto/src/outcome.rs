//! What the caller of a failed gRPC call may conclude. Brokers, operator and command line judge this alike.
//!
//! A status that a broker has sent has no source. One that the transport has made has its error as the source.

use std::error::Error;

use tonic::{Code, ConnectError, Status};

/// Begins the message of the status `UNAVAILABLE` for a change that some broker would not understand.
pub const NOT_UPGRADED: &str = "this is possible once all brokers are upgraded";

/// Ends the text of every error after which a change may have been made.
const UNKNOWN: &str = "outcome unknown";

/// Whether the connection was never established, so that nothing was executed.
pub fn never_connected(status: &Status) -> bool {
    let mut source = status.source();
    while let Some(error) = source {
        if error.is::<ConnectError>() {
            return true;
        }
        source = error.source();
    }
    false
}

/// The error to report for a call that changes something. If the call may have been executed, the code is
/// `DEADLINE_EXCEEDED` and the text says so.
pub fn of_change(status: Status) -> Status {
    let is_unanswered = status.source().is_some()
        || matches!(status.code(), Code::Cancelled | Code::DeadlineExceeded | Code::Unknown | Code::Internal);
    if !is_unanswered || never_connected(&status) || status.message().ends_with(UNKNOWN) {
        return status;
    }
    Status::deadline_exceeded(format!("{}; {UNKNOWN}", status.message()))
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use super::*;

    #[test]
    fn a_change_is_unknown_unless_it_was_refused_or_never_sent() {
        let mut broken = Status::unavailable("broken");
        broken.set_source(Arc::new(io::Error::other("reset")));
        let mut unsent = Status::unavailable("unsent");
        unsent.set_source(Arc::new(ConnectError(Box::new(io::Error::other("refused")))));
        for (status, text) in [
            (broken, "broken; outcome unknown"),
            (Status::cancelled("late"), "late; outcome unknown"),
            (Status::deadline_exceeded("late; outcome unknown"), "late; outcome unknown"),
            (unsent, "unsent"),
            (Status::unavailable("no leader"), "no leader"),
            (Status::not_found("no topic"), "no topic"),
        ] {
            assert_eq!(of_change(status).message(), text);
        }
    }
}

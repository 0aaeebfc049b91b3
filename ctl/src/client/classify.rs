//! Decides from the status of a failed call what comes next. Makes no calls.

use std::error::Error;
use std::{io, iter};

use muster_messages::operator::Idempotency;
use muster_types::error::chain;
use muster_types::wire::{NOT_BEGUN_METADATA, SILENT_NODE_METADATA};
use tonic::{Code, ConnectError, Status, TimeoutExpired};

use super::error::{AttemptFailureKind, CallError, FailedAttempt};

/// Returns true if the call failed before it was sent, because no connection was made or it took no
/// more calls. For any other failure this is not certain.
fn was_never_sent(status: &Status) -> bool {
    iter::successors(status.source(), |&error| error.source()).any(|error| {
        error.is::<ConnectError>() || error.downcast_ref().is_some_and(hyper::Error::is_canceled)
    })
}

/// Returns true if the deadline has ended the call. tonic's code for that is also the code of a closed connection.
fn is_timeout(status: &Status) -> bool {
    status.code() == Code::DeadlineExceeded || status.message() == TimeoutExpired(()).to_string()
}

/// Describes a broken connection. The TLS library's words for one that ended have a link to its own
/// documentation.
fn describe_break(error: &(dyn Error + 'static)) -> String {
    let causes = iter::successors(Some(error), |&error| error.source());
    let mut io_errors = causes.filter_map(<dyn Error + 'static>::downcast_ref::<io::Error>);
    if io_errors.any(|error| error.kind() == io::ErrorKind::UnexpectedEof) {
        "closed the connection during the call".to_owned()
    } else {
        chain(error)
    }
}

/// Next step after a failed call.
pub(super) enum NextStep {
    TryNext(FailedAttempt),
    RetryLater(CallError),
    Fail(CallError),
}

/// Classifies a status: one that the server sent, or one that tonic made for a broken connection.
pub(super) fn classify(
    status: &Status,
    kind: Idempotency,
    what: &'static str,
    endpoint: &str,
) -> NextStep {
    let endpoint = endpoint.to_owned();
    if status.metadata().contains_key(SILENT_NODE_METADATA) && kind != Idempotency::NonIdempotent {
        let message = status.message().to_owned();
        return NextStep::Fail(CallError::SilentNode { what, message });
    }
    if is_cut_off(status) {
        let why = status.source().map_or_else(|| status.message().to_owned(), describe_break);
        return if kind != Idempotency::NonIdempotent || was_never_sent(status) {
            let failure = if is_timeout(status) {
                AttemptFailureKind::TimedOut
            } else {
                AttemptFailureKind::NoAnswer
            };
            NextStep::TryNext(FailedAttempt { endpoint, why, failure })
        } else {
            NextStep::Fail(CallError::OutcomeUnknown { what, endpoint, why })
        };
    }
    let message = match status.message() {
        _ if status.code() == Code::Unimplemented => {
            "its musterd does not have this call; use the musterctl of its version".to_owned()
        }
        "" => format!("{:?} without a reason", status.code()),
        message => message.to_owned(),
    };
    match status.code() {
        Code::PermissionDenied | Code::Unauthenticated => {
            let refusal =
                FailedAttempt { endpoint, why: message, failure: AttemptFailureKind::Rejected };
            NextStep::Fail(CallError::Refused { what, refusals: vec![refusal] })
        }
        // A node that answers "not now" may have begun anyway, unless it says that it has not.
        code if is_retryable(code)
            && kind == Idempotency::NonIdempotent
            && !has_not_begun(status) =>
        {
            NextStep::Fail(CallError::OutcomeUnknown { what, endpoint, why: message })
        }
        code if is_retryable(code) => {
            NextStep::RetryLater(CallError::NotReady { what, kind, endpoint, message })
        }
        code => NextStep::Fail(CallError::Failed { what, code, endpoint, message }),
    }
}

/// Returns true if the connection or the time has ended before an answer.
fn is_cut_off(status: &Status) -> bool {
    // tonic's server ends a call at the same deadline, with `Cancelled`.
    status.source().is_some() || matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled)
}

/// Returns true if the call may have had its effect, although it has failed.
pub(super) fn is_outcome_unknown(status: &Status) -> bool {
    (is_cut_off(status) || is_retryable(status.code()))
        && !was_never_sent(status)
        && !has_not_begun(status)
}

/// Returns true if the node says that the call has not begun.
fn has_not_begun(status: &Status) -> bool {
    status.metadata().contains_key(NOT_BEGUN_METADATA)
}

/// Returns true if another node, or the same one later, may succeed.
const fn is_retryable(code: Code) -> bool {
    matches!(code, Code::Unavailable)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn broken(error: impl Error + Send + Sync + 'static) -> Status {
        Status::from_error(Box::new(error))
    }

    #[test]
    fn a_connection_that_ended_is_described_without_a_link() {
        let ended = io::Error::new(io::ErrorKind::UnexpectedEof, "https://docs.rs/rustls");
        let step = classify(&broken(ended), Idempotency::Idempotent, "do it", "cp-1");
        let NextStep::TryNext(attempt) = step else { panic!("another node may answer") };
        assert_eq!(attempt.why, "closed the connection during the call");
    }

    /// Regression: the call was sent to every node in turn, and the error said that none had answered.
    #[test]
    fn a_node_that_does_not_answer_another_one_is_named() {
        let mut silent = Status::deadline_exceeded("worker-1 did not answer within 3s");
        silent.metadata_mut().insert(SILENT_NODE_METADATA, "true".parse().unwrap());
        let step = classify(&silent, Idempotency::Idempotent, "list its units", "cp-1");
        let NextStep::Fail(error) = step else { panic!("it is the node's failure") };
        let text = error.to_string();
        assert!(text.starts_with("cannot list its units: worker-1 did not answer"), "{text}");
        let step = classify(&silent, Idempotency::NonIdempotent, "stop a unit", "cp-1");
        assert!(matches!(step, NextStep::Fail(CallError::OutcomeUnknown { .. })));
    }

    /// The server's own message for it is empty.
    #[test]
    fn a_call_that_a_node_of_another_version_does_not_have_says_so() {
        let unknown = Status::unimplemented("");
        let step = classify(&unknown, Idempotency::Idempotent, "finish the upgrade", "cp-1");
        let NextStep::Fail(error) = step else { panic!("another node may not have it either") };
        assert!(error.to_string().contains("use the musterctl of its version"), "{error}");
    }

    /// Regression: the server's end of the deadline sometimes came first, and was a final answer.
    #[test]
    fn a_call_that_was_cut_off_has_no_answer() {
        for status in [Status::deadline_exceeded("x"), Status::cancelled("Timeout expired")] {
            let step = classify(&status, Idempotency::NonIdempotent, "do it", "cp-1");
            assert!(matches!(step, NextStep::Fail(CallError::OutcomeUnknown { .. })));
            let step = classify(&status, Idempotency::Idempotent, "do it", "cp-1");
            let NextStep::TryNext(attempt) = step else { panic!("another node may answer") };
            assert_eq!(attempt.failure, AttemptFailureKind::TimedOut);
        }
    }

    /// Regression: a refused connection was reported as an unknown outcome for a call that must not
    /// be repeated.
    #[test]
    fn a_call_that_was_never_sent_goes_to_the_next_node_and_no_other_does() {
        let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
        let reset = || io::Error::from(io::ErrorKind::ConnectionReset);
        for kind in [Idempotency::Idempotent, Idempotency::NonIdempotent] {
            let unsent = broken(ConnectError(refused().into()));
            let NextStep::TryNext(attempt) = classify(&unsent, kind, "do it", "cp-1") else {
                panic!("{kind:?}: it is not sent to another node")
            };
            assert_eq!(
                (attempt.endpoint.as_str(), attempt.failure),
                ("cp-1", AttemptFailureKind::NoAnswer)
            );
        }
        let mut certain = Status::unavailable("no leader");
        certain.metadata_mut().insert(NOT_BEGUN_METADATA, "true".parse().unwrap());
        let step = classify(&certain, Idempotency::NonIdempotent, "do it", "cp-1");
        let NextStep::RetryLater(error) = step else { panic!("it has not begun: retry") };
        assert_eq!(
            error.to_string(),
            "cannot do it, and nothing was done: cp-1 is not ready: no leader"
        );
        let told = Status::unavailable("etcd: Connection refused");
        for status in [broken(reset()), broken(refused()), told, Status::deadline_exceeded("late")]
        {
            let step = classify(&status, Idempotency::NonIdempotent, "do it", "cp-1");
            assert!(
                matches!(&step, NextStep::Fail(CallError::OutcomeUnknown { .. })),
                "unknown whether it was sent: {status}"
            );
        }
    }
}

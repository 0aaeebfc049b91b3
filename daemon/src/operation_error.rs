//! The typed error of an operation on the cluster. Controllers branch on its kind, and the API converts it to gRPC.

use muster_state::{CommandRefusal, RefusalKind};
use muster_types::wire::NOT_BEGUN_METADATA;
use tokio::task::JoinError;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use crate::raft::GroupError;

/// Marks the error of a command that the state has refused, and so recorded.
pub(crate) const AUDITED_METADATA: &str = "muster-audited";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// The request is wrong in any cluster.
    Invalid,
    /// The cluster does not allow the request, and waiting does not help.
    Refused,
    /// The caller may not make the request.
    Denied,
    NotFound,
    /// Another change, or another thing of this name, is in the way.
    Conflict,
    /// A limit or a disk is exhausted.
    Full,
    /// A leader, a node or a server does not answer, or is busy. A later attempt may succeed.
    Unavailable,
    Internal,
}

/// How far a failed operation has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Unknown,
    NotBegun,
    /// The state has refused its command, and the audit log has that.
    Audited,
}

#[derive(Debug, Clone, thiserror::Error)]
#[error("{reason}")]
pub struct OperationError {
    pub kind: ErrorKind,
    pub reason: String,
    /// The next step for an operator at the command line.
    advice: Option<String>,
    progress: Progress,
}

impl OperationError {
    pub fn new(kind: ErrorKind, reason: impl Into<String>) -> Self {
        Self { kind, reason: reason.into(), advice: None, progress: Progress::Unknown }
    }

    pub fn invalid(reason: impl Into<String>) -> Self {
        Self::new(ErrorKind::Invalid, reason)
    }

    pub fn refused(reason: impl Into<String>) -> Self {
        Self::new(ErrorKind::Refused, reason)
    }

    pub fn unavailable(reason: impl Into<String>) -> Self {
        Self::new(ErrorKind::Unavailable, reason)
    }

    /// Converts the refusal of a command that has reached the group.
    pub fn audited(refusal: CommandRefusal) -> Self {
        Self { progress: Progress::Audited, ..refusal.into() }
    }

    #[must_use]
    pub fn with_advice(self, advice: impl Into<String>) -> Self {
        Self { advice: Some(advice.into()), ..self }
    }

    /// Says that the operation has certainly not begun, so that even one that must not run twice may be repeated.
    #[must_use]
    pub fn not_begun(self) -> Self {
        Self { progress: Progress::NotBegun, ..self }
    }
}

impl From<CommandRefusal> for OperationError {
    fn from(refusal: CommandRefusal) -> Self {
        let kind = match refusal.kind {
            RefusalKind::NotAllowed => ErrorKind::Denied,
            RefusalKind::Invalid => ErrorKind::Invalid,
            RefusalKind::NotAMember | RefusalKind::NoSuchToken | RefusalKind::NoSuchOperator => {
                ErrorKind::NotFound
            }
            RefusalKind::NotNow | RefusalKind::NotFounded => ErrorKind::Unavailable,
            RefusalKind::Conflict | RefusalKind::NameTaken => ErrorKind::Conflict,
            RefusalKind::Full => ErrorKind::Full,
            RefusalKind::AlreadyFounded
            | RefusalKind::Removed
            | RefusalKind::Token
            | RefusalKind::LastControlPlane
            | RefusalKind::QuorumAtRisk
            | RefusalKind::LastAdmin
            | RefusalKind::Stale
            | RefusalKind::Outdated
            | RefusalKind::NotEnabled
            | RefusalKind::AwaitsAdmin
            | RefusalKind::Unknown => ErrorKind::Refused,
        };
        Self::new(kind, refusal.message)
    }
}

impl From<GroupError> for OperationError {
    fn from(error: GroupError) -> Self {
        Self::unavailable(error.to_string())
    }
}

impl From<JoinError> for OperationError {
    fn from(error: JoinError) -> Self {
        Self::new(ErrorKind::Internal, error.to_string())
    }
}

impl From<OperationError> for Status {
    fn from(error: OperationError) -> Self {
        let code = match error.kind {
            ErrorKind::Invalid => Code::InvalidArgument,
            ErrorKind::Refused => Code::FailedPrecondition,
            ErrorKind::Denied => Code::PermissionDenied,
            ErrorKind::NotFound => Code::NotFound,
            ErrorKind::Conflict => Code::AlreadyExists,
            ErrorKind::Full => Code::ResourceExhausted,
            ErrorKind::Unavailable => Code::Unavailable,
            ErrorKind::Internal => Code::Internal,
        };
        let mut status = match error.advice {
            Some(advice) => Self::new(code, format!("{}\ntry: {advice}", error.reason)),
            None => Self::new(code, error.reason),
        };
        let mark = match error.progress {
            Progress::Unknown => return status,
            Progress::NotBegun => NOT_BEGUN_METADATA,
            Progress::Audited => AUDITED_METADATA,
        };
        status.metadata_mut().insert(mark, MetadataValue::from_static("true"));
        status
    }
}

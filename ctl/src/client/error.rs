//! Errors of calls, in words: what failed at which endpoint, possible causes, next step. Does not
//! decide what happens next.

use muster_messages::operator::Idempotency;
use muster_types::error::chain;
use muster_types::text::short_list;
use tonic::{Code, Status};

use crate::context::ContextError;

/// A failed attempt at one endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FailedAttempt {
    pub(crate) endpoint: String,
    pub(crate) why: String,
    pub(crate) failure: AttemptFailureKind,
}

/// Kind of a failed attempt, ordered from least to most informative.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AttemptFailureKind {
    /// No answer, or the connection broke.
    NoAnswer,
    /// The node closed the connection before any call: it has no room for another one, or stops.
    Closed,
    /// The peer answers, but does not prove that it belongs to the pinned cluster.
    Untrusted,
    /// A member has accepted the connection, and the time has ended during the call.
    TimedOut,
    /// The node rejects this operator's key or token.
    Rejected,
}

/// A node that answers before the cluster exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UnformedNode {
    pub(crate) endpoint: String,
    pub(crate) name: String,
    pub(crate) role: String,
    pub(crate) version: String,
    /// The one condition that it waits for, as the node describes it.
    pub(crate) waiting_for: String,
}

/// Error of a call.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error(transparent)]
    Context(#[from] ContextError),
    #[error(
        "the context names no endpoint\n\
         try: `-e ADDRESS` once, or `musterctl context endpoints ADDRESS…` to keep it"
    )]
    NoEndpoint,
    /// The context knows no address, and a broadcast has found no node.
    #[error(
        "no node of the cluster {cluster} answers on the local networks\n\
         try: `musterctl discover` shows what each machine waits for; from another network, \
         `musterctl context endpoints ADDRESS…`"
    )]
    NoMachine { cluster: String },
    #[error(
        "the context has neither a trust anchor nor a token\n\
         try: `musterctl context add DIR` with the directory that `musterctl init` wrote"
    )]
    NoToken,
    /// Items of `--node` select nothing.
    #[error("{}\nmembers: {}", unmatched.join("; "), short_list(known))]
    NoSuchNode { unmatched: Vec<String>, known: Vec<String> },
    #[error(
        "several members have the address {address}: {}\ntry: --node with a name",
        short_list(nodes)
    )]
    SharedAddress { address: std::net::IpAddr, nodes: Vec<String> },
    #[error(
        "cannot {what}: this applies to one node, and --node selects {}: {}\n\
         try: one of them after the other",
        nodes.len(), short_list(nodes)
    )]
    SeveralNodes { what: &'static str, nodes: Vec<String> },
    #[error(
        "cannot {what}: --node selects {nodes} nodes, and at most {most} can be read at a time"
    )]
    TooManyNodes { what: &'static str, nodes: usize, most: usize },
    /// A stream of replies has ended with an error.
    #[error("cannot {what} to its end: {message}")]
    Interrupted { what: &'static str, message: String },
    /// The node that the call is about did not answer the one that took the call.
    #[error("cannot {what}: {message}\ntry: `musterctl members` shows when it was last seen")]
    SilentNode { what: &'static str, message: String },
    #[error("there is no cluster yet\n{}", format_waiting(nodes))]
    NoCluster { nodes: Vec<UnformedNode>, attempts: Vec<FailedAttempt> },
    /// No node took the call. A call of kind [`Idempotency::NonIdempotent`] was never sent in that case.
    #[error("cannot {what}{}: {}", not_done_note(*kind), describe_attempts(attempts, *given))]
    Unreachable {
        what: &'static str,
        kind: Idempotency,
        attempts: Vec<FailedAttempt>,
        /// True if the endpoints came from the command line instead of the context.
        given: bool,
    },
    /// Every node that answered refused the call.
    #[error("cannot {what}: {}", describe_refusals(refusals))]
    Refused { what: &'static str, refusals: Vec<FailedAttempt> },
    /// A call of kind [`Idempotency::NonIdempotent`] has not begun in that case.
    #[error("cannot {what}{}: {endpoint} is not ready: {message}", not_done_note(*kind))]
    NotReady { what: &'static str, kind: Idempotency, endpoint: String, message: String },
    #[error(
        "{what}: outcome unknown, {endpoint} did not confirm it ({why})\n\
         it may have been done: check the state before you retry"
    )]
    OutcomeUnknown { what: &'static str, endpoint: String, why: String },
    /// The error of an [`Idempotency::IdempotentChange`], of which one attempt has an unknown outcome.
    #[error(
        "{0}\nan attempt was not confirmed, so it may have been done: check the state before you retry"
    )]
    Unconfirmed(Box<Self>),
    #[error("cannot {what}: {endpoint} says: {message}")]
    Failed { what: &'static str, code: Code, endpoint: String, message: String },
    #[error(
        "invalid reply from {endpoint}: {message}\n\
         try: `musterctl version` to compare the versions of musterctl and the node"
    )]
    InvalidReply { endpoint: String, message: String },
}

impl CallError {
    /// Returns true if a node of the pinned cluster has answered, and rejects this operator.
    pub(crate) fn is_rejected_by_member(&self) -> bool {
        let is_rejected = |attempt: &FailedAttempt| attempt.failure == AttemptFailureKind::Rejected;
        matches!(self, Self::Refused { refusals, .. } if refusals.iter().any(is_rejected))
    }

    /// Returns true if a node has answered that the request cannot be done as it is.
    pub(crate) fn is_final_answer(&self) -> bool {
        match self {
            Self::Unconfirmed(error) => error.is_final_answer(),
            other => matches!(other, Self::Failed { .. }),
        }
    }

    /// Returns true if a node has given its final answer with this code.
    pub(crate) fn has_code(&self, wanted: Code) -> bool {
        match self {
            Self::Unconfirmed(error) => error.has_code(wanted),
            other => matches!(other, Self::Failed { code, .. } if *code == wanted),
        }
    }

    /// Returns the error with which the stream about a node has ended.
    pub(crate) fn of_stream(what: &'static str, node: &str, status: &Status) -> Self {
        let why = status.message().to_owned();
        if !matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied) {
            return Self::Interrupted { what, message: why };
        }
        Self::Refused {
            what,
            refusals: vec![FailedAttempt {
                endpoint: node.to_owned(),
                why,
                failure: AttemptFailureKind::Rejected,
            }],
        }
    }

    /// Error for a call that failed at every endpoint.
    pub(super) fn unreachable(
        what: &'static str,
        kind: Idempotency,
        attempts: Vec<FailedAttempt>,
        given: bool,
    ) -> Self {
        if attempts.is_empty() {
            return Self::NoEndpoint;
        }
        if attempts.iter().all(|attempt| attempt.failure == AttemptFailureKind::Rejected) {
            return Self::Refused { what, refusals: attempts };
        }
        Self::Unreachable { what, kind, attempts, given }
    }

    /// Returns true for a transient failure, which may pass by itself.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::Unconfirmed(error) => error.is_transient(),
            Self::NoCluster { .. }
            | Self::NoMachine { .. }
            | Self::Unreachable { .. }
            | Self::NotReady { .. }
            | Self::OutcomeUnknown { .. } => true,
            _ => false,
        }
    }

    /// Returns true if no node of this cluster has answered at any known address.
    pub(crate) fn has_reached_no_member(&self) -> bool {
        use AttemptFailureKind::{NoAnswer, Untrusted};
        match self {
            Self::NoEndpoint | Self::NoMachine { .. } => true,
            Self::Unreachable { attempts, .. } => {
                attempts.iter().all(|attempt| matches!(attempt.failure, NoAnswer | Untrusted))
            }
            _ => false,
        }
    }

    /// Returns true if a node had no room for another connection. It may have some soon, and nothing was
    /// sent.
    pub(super) fn is_without_room(&self) -> bool {
        let is_closed = |attempt: &FailedAttempt| attempt.failure == AttemptFailureKind::Closed;
        matches!(self, Self::Unreachable { attempts, .. } if attempts.iter().any(is_closed))
    }

    /// Key of a transient failure: its kind and the endpoints. The text may differ at each attempt,
    /// but the failure is worth another report only if this key changes.
    pub(crate) fn change_key(&self) -> String {
        match self {
            Self::Unreachable { attempts, .. } => {
                let asked: Vec<&str> = attempts.iter().map(|a| a.endpoint.as_str()).collect();
                format!("no answer from {}", asked.join(" "))
            }
            Self::NotReady { endpoint, .. } => format!("{endpoint} is not ready"),
            Self::OutcomeUnknown { endpoint, .. } => format!("lost {endpoint}"),
            other => chain(other),
        }
    }
}

/// Lists the endpoints that refused, together if they gave the same reason.
fn describe_refusals(refusals: &[FailedAttempt]) -> String {
    let mut reasons: Vec<(&str, Vec<&str>)> = Vec::new();
    for FailedAttempt { endpoint, why, .. } in refusals {
        match reasons.iter_mut().find(|(reason, _)| reason == why) {
            Some((_, endpoints)) => endpoints.push(endpoint),
            None => reasons.push((why, vec![endpoint])),
        }
    }
    let each: Vec<String> = reasons
        .iter()
        .map(|(why, endpoints)| format!("{} refused: {why}", endpoints.join(", ")))
        .collect();
    each.join("; ")
}

/// States that nothing was done, for a call that must not run twice.
fn not_done_note(kind: Idempotency) -> &'static str {
    if kind == Idempotency::NonIdempotent { ", and nothing was done" } else { "" }
}

/// Lists the attempts, possible causes and the next step.
fn describe_attempts(attempts: &[FailedAttempt], given: bool) -> String {
    let each: Vec<String> =
        attempts.iter().map(|attempt| format!("{}: {}", attempt.endpoint, attempt.why)).collect();
    let each = each.join("; ");
    let any_is = |failure| attempts.iter().any(|attempt| attempt.failure == failure);
    if any_is(AttemptFailureKind::TimedOut) {
        return format!(
            "a node was reached, but the call did not finish in time: {each}\n\
             possible causes: it is busy, waits for a member that is down, or has just failed\n\
             try: a longer --timeout, or another node with `-e ADDRESS`"
        );
    }
    if any_is(AttemptFailureKind::Untrusted) {
        let members = if given {
            "`musterctl members` without -e, which lists the members"
        } else {
            "name a member with `-e ADDRESS`"
        };
        return format!(
            "no member of this cluster answered: {each}\n\
             possible causes: not a member yet, another cluster, a worker without a control-plane \
             node, too many open connections from this address, a rebuilt cluster before \
             `musterctl restore`\n\
             try: {members}\n\
             if it is not a member yet: `musterctl status --context ./DIR -e ADDRESS`, with the \
             directory that `musterctl init` wrote, or the log of its musterd shows what it waits for"
        );
    }
    format!(
        "no node answered: {each}\n\
         possible causes: musterd is not running there, or not reachable from here\n\
         try: another node with `-e ADDRESS`"
    )
}

fn format_waiting(nodes: &[UnformedNode]) -> String {
    let each: Vec<String> = nodes
        .iter()
        .map(|UnformedNode { name, endpoint, waiting_for, .. }| {
            format!("{name} ({endpoint}) waits for: {waiting_for}")
        })
        .collect();
    each.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_depends_on_the_kind_of_failure() {
        let attempt =
            |failure| FailedAttempt { endpoint: "x".to_owned(), why: "y".to_owned(), failure };
        let told = |kind, failure| {
            CallError::unreachable("do it", kind, vec![attempt(failure)], true).to_string()
        };
        let silent = told(Idempotency::Idempotent, AttemptFailureKind::NoAnswer);
        assert!(silent.starts_with("cannot do it: no node answered: x: y\npossible causes"));
        let silent = told(Idempotency::NonIdempotent, AttemptFailureKind::NoAnswer);
        assert!(silent.starts_with("cannot do it, and nothing was done: no node answered: x: y"));
        let foreign = told(Idempotency::Idempotent, AttemptFailureKind::Untrusted);
        assert!(foreign.starts_with("cannot do it: no member of this cluster answered: x: y\n"));
        assert!(
            foreign.contains("musterctl members") && !foreign.contains("musterd is not running")
        );
        let attempts =
            vec![attempt(AttemptFailureKind::Untrusted), attempt(AttemptFailureKind::NoAnswer)];
        let known =
            CallError::unreachable("do it", Idempotency::Idempotent, attempts, false).to_string();
        assert!(known.contains("no member of this cluster answered: x: y; x: y\nposs"), "{known}");
        assert!(known.contains("name a member with `-e ADDRESS`"), "{known}");
        assert!(!known.contains("musterctl members"), "it would ask the same nodes: {known}");
        assert_eq!(
            told(Idempotency::NonIdempotent, AttemptFailureKind::Rejected),
            "cannot do it: x refused: y"
        );
    }

    /// Regression: all endpoints were listed with the reason of the first one.
    #[test]
    fn every_refusal_is_reported_with_its_reason() {
        let attempt = |endpoint: &str, why: &str| FailedAttempt {
            endpoint: endpoint.to_owned(),
            why: why.to_owned(),
            failure: AttemptFailureKind::Rejected,
        };
        let attempts = vec![
            attempt("a", "unknown key"),
            attempt("b", "wrong token"),
            attempt("c", "unknown key"),
        ];
        let error = CallError::unreachable("do it", Idempotency::Idempotent, attempts, false);
        assert_eq!(
            error.to_string(),
            "cannot do it: a, c refused: unknown key; b refused: wrong token"
        );
    }
}

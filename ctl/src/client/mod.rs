//! Client of the operator API. Any node of the cluster can answer.
//!
//! The first contact is over QUIC: it proves the shared token, and learns and pins the cluster's
//! trust anchor. Every call after that is gRPC over mutual TLS. Does not know the commands.

mod api;
mod bootstrap;
mod calls;
mod classify;
mod endpoint;
mod error;
mod first_backup_key;
mod first_release_keys;
mod node_guard;
mod nodes;
pub(crate) mod permit;
mod requests;
pub(crate) mod search;
mod selector;
mod session;
mod stagger;
mod trust;
mod worker_tokens;

pub(crate) use self::api::{ApiClient, CALL_TIMEOUT};
pub(crate) use self::bootstrap::FirstContact;
pub(crate) use self::endpoint::parse as parse_endpoint;
#[cfg(test)]
pub(crate) use self::error::AttemptFailureKind;
pub(crate) use self::error::{CallError, FailedAttempt, UnformedNode};
pub(crate) use self::nodes::NodeAnswers;
pub(crate) use self::selector::NodeArgument;

//! Unit tests of `apply`: one per guarantee, and the exact message of each refusal.

mod admission;
mod applicants;
mod audit;
mod checkpoint;
mod config;
mod convergence;
mod encryption_key;
mod etcd;
pub(crate) mod events;
mod feature_level;
mod founding;
mod history;
pub(crate) mod image_archives;
pub(crate) mod key_holders;
pub(crate) mod kubernetes;
mod operators;
mod planner;
pub(crate) mod pods;
mod power;
pub(crate) mod registry;
mod releases;
mod reset;
mod rollback;
pub(crate) mod rollout;
mod rotation;
mod token;
mod upgrade;
mod view;

use super::fixtures::*;
use super::{Command, CommandOutcome, CommandRefusal, RefusalKind};

fn refusal(kind: RefusalKind, message: &str) -> CommandRefusal {
    CommandRefusal { kind, message: message.to_owned() }
}

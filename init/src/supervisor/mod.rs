//! Keeps one process running: starts it, logs its output, restarts it with backoff when it exits or
//! hangs, and stops it gracefully. Under a `muster-init` that keeps units, it takes over the process of an earlier
//! `musterd`. Otherwise no child outlives this process.

mod child;
mod command;
mod kept;
mod lifeline;
mod output;
mod privileges;
mod run;
mod seccomp;
mod start_note;
pub mod step;

pub(crate) use child::TemporaryProcess;
pub use command::{CommandSpec, StartCheck, StartRefusal, TakeoverCheck};
pub use muster_boot::{keeper, kill_with_parent};
pub use privileges::Privileges;
pub use run::{
    ProcessPhase, ProcessSpec, ProcessStatus, Supervisor, SupervisorStopped, SupervisorTask,
};
pub use start_note::StartNote;
pub use step::{ProcessExit, SupervisionPolicy};

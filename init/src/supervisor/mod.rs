//! Keeps one process running: starts it, logs its output, restarts it with backoff when it exits or
//! hangs, and stops it gracefully. Never adopts a process that it did not start; no child outlives
//! this process.

mod child;
mod lifeline;
mod privileges;
mod run;
mod seccomp;
pub mod step;

pub(crate) use child::TemporaryProcess;
pub use child::{CommandSpec, StartCheck, StartRefusal};
pub use muster_boot::kill_with_parent;
pub use privileges::Privileges;
pub use run::{
    ProcessPhase, ProcessSpec, ProcessStatus, Supervisor, SupervisorStopped, SupervisorTask,
};
pub use step::{ProcessExit, SupervisionPolicy};

//! The `musterd` process: log, clock, tasks and exit codes.

pub mod allocator;
pub mod clock;
pub(crate) mod clock_control;
pub(crate) mod clock_steps;
pub mod core_dump;
pub mod fatal;
pub mod heartbeat;
pub mod left_units;
pub mod log_output;
pub mod open_files;
pub mod restart;
pub(crate) mod service_status;
pub(crate) mod systemd;
pub mod tasks;
pub mod throttle;
pub(crate) mod tick;
pub(crate) mod version;

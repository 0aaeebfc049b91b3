//! `muster-init` with real programs as releases: good ones, and ones that fail in each way. The tests use the
//! slots as `musterd` does.

#![allow(clippy::unwrap_used, reason = "these are tests")]

mod completion;
mod crash_loops;
mod machine;
mod process;
mod trials;

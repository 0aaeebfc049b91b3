//! `musterd install` and `musterd uninstall`: the node as a systemd service.

mod binaries;
mod ownership;
mod progress;
mod setup;
mod staging;
mod sysctls;
mod systemd;
mod teardown;
mod units;

pub use self::setup::install;
pub use self::teardown::uninstall;

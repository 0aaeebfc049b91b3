//! `musterd install` and `musterd uninstall`: the node as a systemd service.

mod binaries;
mod firewall;
mod ownership;
mod pod_data;
mod progress;
mod setup;
mod staging;
mod sysctls;
mod systemd;
mod teardown;
mod token_check;
mod units;
mod versions;

pub use self::firewall::firewall;
pub use self::setup::install;
pub use self::teardown::uninstall;

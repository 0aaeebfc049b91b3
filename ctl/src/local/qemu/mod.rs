//! Nodes as virtual machines that boot Muster OS, on the cluster's bridge.

mod firmware;
mod power;
mod record;
mod vm;

pub(crate) use self::firmware::Firmware;
pub(crate) use self::record::{QemuRecord, has_kvm};
pub(crate) use self::vm::VirtualMachine;

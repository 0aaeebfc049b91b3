//! Facts about this machine for operators, read from the kernel: /proc, /sys, netlink and system calls.
//! Runs no program and changes nothing, except by [`netlink::change`]. Knows no cluster.
//! Every function blocks, but only on the kernel.

mod clock;
mod cpu;
mod disks;
pub mod files;
#[cfg(test)]
mod fuzz;
pub mod kernel_log;
mod memory;
pub mod netlink;
mod network;
pub mod process;
mod sockets;

use std::io;
use std::thread::sleep;
use std::time::Duration;

use muster_messages::operator::describe_machine_request::Subject;
use muster_messages::operator::{DescribeMachineReply, DescribeMachineRequest, MachineUsage};
use procfs::{Current as _, CurrentSI as _, KernelStats, LoadAverage, ProcError};

pub use clock::{MAX_NTP_ERROR, has_ntp};
pub use network::{
    AddressDetails, FLOATING_LIFETIME, FLOATING_RESTART_LIFETIME, address_details, interfaces,
    is_floating, link_addresses,
};
pub use sockets::{has_connections, port_holder};

/// Entries of a reply. It stays below the size limit of a message.
const MAX_ENTRIES: usize = 10_000;

/// Time over which CPU usage is measured.
const MEASUREMENT: Duration = Duration::from_millis(250);

/// Reason for which a subject cannot be described.
#[derive(Debug, thiserror::Error)]
pub enum DescribeError {
    #[error("the request names no subject that this version knows")]
    UnknownSubject,
    #[error("cannot read /proc")]
    Proc(#[from] ProcError),
    #[error("cannot ask the kernel")]
    Kernel(#[from] io::Error),
}

/// Describes one subject of this machine.
pub fn describe(request: &DescribeMachineRequest) -> Result<DescribeMachineReply, DescribeError> {
    let mut reply = DescribeMachineReply::default();
    let left_out = match request.subject() {
        Subject::Unspecified => return Err(DescribeError::UnknownSubject),
        Subject::Processes => {
            let before = process::times()?;
            sleep(MEASUREMENT);
            reply.processes = process::list(&before, MEASUREMENT)?;
            bound(&mut reply.processes)
        }
        Subject::Memory => {
            reply.memory = Some(memory::describe()?);
            0
        }
        Subject::Cpu => {
            let before = cpu::times()?;
            sleep(MEASUREMENT);
            reply.cpu = Some(cpu::describe(&before)?);
            0
        }
        Subject::Disks => {
            reply.disks = disks::list()?;
            bound(&mut reply.disks)
        }
        Subject::FileSystems => {
            reply.file_systems = disks::file_systems()?;
            bound(&mut reply.file_systems)
        }
        Subject::Interfaces => {
            reply.interfaces = interfaces()?;
            bound(&mut reply.interfaces)
        }
        Subject::Routes => {
            reply.routes = network::routes()?;
            bound(&mut reply.routes)
        }
        Subject::Sockets => {
            reply.sockets = sockets::list()?;
            bound(&mut reply.sockets)
        }
        Subject::Clock => {
            reply.clock = Some(clock::describe()?);
            0
        }
    };
    reply.left_out = u32::try_from(left_out).unwrap_or(u32::MAX);
    Ok(reply)
}

/// Returns the use of CPUs and memory. Unlike [`describe`] it does not wait for a measurement.
pub fn usage() -> Result<MachineUsage, DescribeError> {
    let ticks @ [user, system, ..] = cpu::parts(&KernelStats::current()?.total);
    Ok(MachineUsage {
        load_permille: cpu::load(LoadAverage::current()?.one),
        busy_ticks: user + system,
        total_ticks: ticks.iter().sum(),
        memory_available: memory::describe()?.available,
    })
}

/// Removes the entries beyond the limit, and returns their number.
fn bound<T>(entries: &mut Vec<T>) -> usize {
    let left_out = entries.len().saturating_sub(MAX_ENTRIES);
    entries.truncate(MAX_ENTRIES);
    left_out
}

/// A part in thousandths of the whole.
fn permille(part: u64, whole: u64) -> u32 {
    u32::try_from(part.saturating_mul(1000).checked_div(whole).unwrap_or(0)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests;

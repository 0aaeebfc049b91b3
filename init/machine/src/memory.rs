//! Memory of this machine.

use muster_messages::operator::Memory;
use procfs::{Current as _, Meminfo, ProcResult};

pub(crate) fn describe() -> ProcResult<Memory> {
    let info = Meminfo::current()?;
    Ok(Memory {
        total: info.mem_total,
        available: info.mem_available.unwrap_or(info.mem_free),
        free: info.mem_free,
        buffers: info.buffers,
        cached: info.cached,
        shared: info.shmem.unwrap_or(0),
        swap_total: info.swap_total,
        swap_free: info.swap_free,
        dirty: info.dirty,
    })
}

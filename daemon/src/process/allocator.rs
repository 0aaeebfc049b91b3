//! Settings of glibc's allocator. With its defaults, a process keeps most of the memory that it has ever
//! used. Other C libraries are left as they are.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::tick::next_tick;

/// Size from which a block has its own mapping, which ends when the block is freed. It is glibc's first
/// value. Unless it is set, glibc raises it to the largest freed block, such as a list of all members.
#[cfg(target_env = "gnu")]
const MMAP_THRESHOLD: libc::c_int = 128 << 10;

/// Free bytes at the top of the heap from which they are returned. It is glibc's first value too.
#[cfg(target_env = "gnu")]
const TRIM_THRESHOLD: libc::c_int = 128 << 10;

/// Both thresholds during a [`BulkTransfer`]: above the buffer of a chunk, and above those of all chunks in flight.
#[cfg(target_env = "gnu")]
const BULK_THRESHOLDS: (libc::c_int, libc::c_int) = (4 << 20, 16 << 20);

/// Interval at which free memory is returned. All allocations wait meanwhile.
const TRIM_INTERVAL: Duration = Duration::from_secs(10);

/// Configures the allocator. Must be called before the second thread starts.
pub fn configure() {
    #[cfg(target_env = "gnu")]
    set(libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD);
    // Tasks move between threads. With an arena for each, each would grow to the peak of all tasks.
    #[cfg(target_env = "gnu")]
    set(libc::M_ARENA_MAX, 1);
}

/// Lets the heap reuse large buffers until it is dropped. Only one may exist.
///
/// A chunk of a release passes through about five buffers of 1 MiB. In a mapping of its own, each costs 256 page faults:
/// 0.8 ms on a virtual machine.
#[derive(Debug)]
pub(crate) struct BulkTransfer(());

impl BulkTransfer {
    pub(crate) fn begin() -> Self {
        #[cfg(target_env = "gnu")]
        set_thresholds(BULK_THRESHOLDS);
        Self(())
    }
}

impl Drop for BulkTransfer {
    fn drop(&mut self) {
        #[cfg(target_env = "gnu")]
        set_thresholds((MMAP_THRESHOLD, TRIM_THRESHOLD));
        trim();
    }
}

#[cfg(target_env = "gnu")]
fn set_thresholds((mmap, trim): (libc::c_int, libc::c_int)) {
    set(libc::M_MMAP_THRESHOLD, mmap);
    set(libc::M_TRIM_THRESHOLD, trim);
}

/// Sets a parameter of `mallopt(3)`. A failure costs only memory.
#[cfg(target_env = "gnu")]
fn set(parameter: libc::c_int, value: libc::c_int) {
    #[expect(unsafe_code, reason = "no safe crate in the tree has this call")]
    // SAFETY: the call takes two integers, and locks the heap. glibc itself changes the thresholds while threads run.
    unsafe {
        libc::mallopt(parameter, value);
    }
}

/// Returns the free pages of the heap to the kernel, until `stop`.
pub async fn trim_heap(stop: CancellationToken) {
    while stop.run_until_cancelled(next_tick(TRIM_INTERVAL)).await.is_some() {
        trim();
    }
}

fn trim() {
    #[cfg(target_env = "gnu")]
    #[expect(unsafe_code, reason = "no safe crate in the tree has this call")]
    // SAFETY: `malloc_trim(3)` locks the heap, and changes only free blocks.
    unsafe {
        libc::malloc_trim(0);
    }
}

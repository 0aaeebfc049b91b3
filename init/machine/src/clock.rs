//! Clock of this machine, and whether the kernel knows that a time service corrects it.

use std::io;
use std::mem::MaybeUninit;
use std::time::{Duration, SystemTime};

use muster_messages::operator::{Clock, TimeSource};
use muster_types::UnixMillis;

/// A clock whose error may be as large has no time server. The kernel adds 0.5 ms for each second without an answer,
/// and would itself give up only after nine hours.
pub const MAX_NTP_ERROR: Duration = Duration::from_secs(3);

/// Returns true if a time server corrects the clock.
pub fn has_ntp() -> io::Result<bool> {
    describe().map(|clock| clock.synchronized)
}

pub(crate) fn describe() -> io::Result<Clock> {
    let (status, max_error) = kernel_clock()?;
    let max_error_us = u64::try_from(max_error).unwrap_or(0);
    let synchronized =
        status & libc::STA_UNSYNC == 0 && Duration::from_micros(max_error_us) < MAX_NTP_ERROR;
    #[expect(clippy::disallowed_methods, reason = "the clock is the subject")]
    let now = SystemTime::now();
    Ok(Clock {
        time_ms: UnixMillis::from(now).as_millis(),
        offset_ms: 0,
        synchronized,
        max_error_us,
        source: if synchronized { TimeSource::Ntp } else { TimeSource::None }.into(),
    })
}

/// Reads the status of the kernel's clock and its largest possible error in microseconds, with
/// `adjtimex(2)`.
fn kernel_clock() -> io::Result<(libc::c_int, libc::c_long)> {
    let mut state = MaybeUninit::<libc::timex>::zeroed();
    #[expect(unsafe_code, reason = "no safe crate in the tree has this call")]
    // SAFETY: all bytes 0 are a valid `timex`, a struct of integers. With `modes` 0 the call changes
    // nothing, and writes only to the struct, which lives until it returns.
    let state = unsafe {
        if libc::adjtimex(state.as_mut_ptr()) < 0 {
            return Err(io::Error::last_os_error());
        }
        state.assume_init()
    };
    Ok((state.status, state.maxerror))
}

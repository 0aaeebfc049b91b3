//! The only place where `musterd` changes the clock, which it does only on Muster OS. docs/design/05-group.md has the rules.

use std::fs::{self, File};
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use clock_steering::unix::UnixClock;
use muster_machine::{MAX_NTP_ERROR, has_ntp};
use muster_messages::hello::ClockSample;
use muster_messages::operator::TimeSource;
use muster_os::paths::is_muster_os;
use muster_types::UnixMillis;
use muster_types::error::chain;
use statime_base::{Clock as _, LeapStatus, UTC};
use tracing::{info, warn};

use super::clock;

const CLOCK: UnixClock<UTC> = UnixClock::CLOCK_REALTIME;

/// Has the generation of the clock until the next boot.
const GENERATION_FILE: &str = "/run/muster-os/clock-generation";

/// At a boot, timesyncd moves the clock forward to the date of this file.
const LAST_TIME_FILE: &str = "/var/lib/systemd/timesync/clock";

/// Smallest difference that is corrected at once. The kernel would slew it for a quarter of an hour.
const MIN_STEP: Duration = Duration::from_millis(500);

/// The fraction by which the clock's rate changes for each millisecond of difference. The difference would be gone
/// after 200 s, which must be longer than the interval of the corrections.
const SLEW_RATE: f64 = 5e-6;

/// True while this process has changed the clock's rate. The lock also keeps the clock and its generation together.
static IS_SLEWING: Mutex<bool> = Mutex::new(false);

fn lock() -> MutexGuard<'static, bool> {
    IS_SLEWING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns `None` if nothing was recorded in this boot.
fn generation() -> io::Result<Option<u64>> {
    match fs::read_to_string(GENERATION_FILE) {
        Ok(text) => text.parse().map(Some).map_err(io::Error::other),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn record(generation: u64) -> io::Result<()> {
    let text = generation.to_string();
    muster_os::run::write_file(GENERATION_FILE, text, muster_files::PRIVATE_MODE)
        .map_err(io::Error::other)
}

/// Returns true until [`correct`] or [`coast`] has run in this boot.
pub(crate) fn is_new() -> bool {
    matches!(generation(), Ok(None))
}

pub(crate) fn sample() -> io::Result<ClockSample> {
    let _unchanged = lock();
    // The clock of another system never moves to the others, so they must count it.
    let generation = if is_muster_os() { generation()?.unwrap_or(0) } else { 1 };
    Ok(ClockSample { time_ms: clock::now_millis().as_millis(), has_ntp: has_ntp()?, generation })
}

pub(crate) fn source() -> TimeSource {
    match sample() {
        Ok(own) if own.has_ntp => TimeSource::Ntp,
        Ok(own) if own.generation > 0 && is_muster_os() => TimeSource::Cluster,
        Ok(_) | Err(_) => TimeSource::None,
    }
}

/// Returns the milliseconds by which this time is ahead of the clock.
pub(crate) fn offset_of(time: UnixMillis) -> i64 {
    time.as_millis().saturating_sub(clock::now_millis().as_millis())
}

/// Moves the clock by this many milliseconds, unless a time server corrects it. Does nothing either if the generation
/// is no longer `before`: an admin has set the time since the offset was measured.
pub(crate) fn correct(offset_ms: i64, before: u64, after: u64) -> io::Result<()> {
    let mut is_slewing = lock();
    if generation()?.unwrap_or(0) != before {
        return Ok(());
    }
    if has_ntp()? {
        slew(&mut is_slewing, 0)?;
    } else if Duration::from_millis(offset_ms.unsigned_abs()) < MIN_STEP {
        slew(&mut is_slewing, offset_ms)?;
        keep_in_hardware()?;
    } else {
        slew(&mut is_slewing, 0)?;
        step(offset_ms)?;
    }
    record(after)
}

/// Lets the clock run at its own rate, while there is none to follow.
pub(crate) fn coast() -> io::Result<()> {
    let mut is_slewing = lock();
    slew(&mut is_slewing, 0)?;
    record(generation()?.unwrap_or(0))
}

/// Sets the clock for an admin, so that the other nodes follow it. Returns the step in milliseconds.
pub(crate) fn set_for_cluster(time: UnixMillis) -> io::Result<i64> {
    let _changing = lock();
    let offset_ms = offset_of(time);
    // By the time, so that it also exceeds a generation that this node has missed.
    let by_time = u64::try_from(time.as_millis()).unwrap_or(0);
    let next = generation()?.unwrap_or(0).saturating_add(1).max(by_time);
    step(offset_ms)?;
    record(next).map(|()| offset_ms)
}

/// Gives a machine without a cluster and without a time server the time of an admin.
pub(crate) fn set_before_join(time: UnixMillis) -> io::Result<()> {
    let _changing = lock();
    let offset_ms = offset_of(time);
    let is_off = Duration::from_millis(offset_ms.unsigned_abs()) >= MIN_STEP;
    if is_muster_os() && is_off && time.is_plausible() && !has_ntp()? {
        step(offset_ms)?;
    }
    Ok(())
}

fn slew(is_slewing: &mut bool, offset_ms: i64) -> io::Result<()> {
    if *is_slewing || offset_ms != 0 {
        let offset = i32::try_from(offset_ms).map_err(io::Error::other)?;
        CLOCK.set_frequency(f64::from(offset) * SLEW_RATE).map_err(io::Error::other)?;
        *is_slewing = offset_ms != 0;
    }
    Ok(())
}

fn step(offset_ms: i64) -> io::Result<()> {
    CLOCK.step_clock(time_offset(offset_ms)).map_err(io::Error::other)?;
    info!(offset_ms, "the clock was set");
    let touched = File::open(LAST_TIME_FILE).and_then(|file| file.set_modified(clock::now()));
    if let Some(error) = touched.err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
        warn!(error = chain(&error), "the next boot may start with the former time");
    }
    keep_in_hardware()
}

/// The fraction of a second is always positive.
fn time_offset(offset_ms: i64) -> statime_base::Duration {
    let millis = u32::try_from(offset_ms.rem_euclid(1_000)).expect("it is below 1000");
    statime_base::Duration::from_seconds_nanos(offset_ms.div_euclid(1_000), millis * 1_000_000)
}

/// Marks the clock as synchronised, so the kernel copies it to the hardware clock at once and every 11 minutes. The
/// large error tells it from a clock with a time server.
fn keep_in_hardware() -> io::Result<()> {
    let [estimate, maximum] = [MIN_STEP, MAX_NTP_ERROR]
        .map(|error| statime_base::Duration::from_f64_seconds(error.as_secs_f64()));
    CLOCK.error_estimate_update(estimate, maximum).map_err(io::Error::other)?;
    CLOCK.leap_update(LeapStatus::None).map_err(io::Error::other)?;
    CLOCK.synchronization_update(true).map_err(io::Error::other)
}

/// No test sets the clock, which belongs to the whole machine. tests/os/clocks.sh does.
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_keeps_its_fraction_in_both_directions() {
        assert_eq!(time_offset(-1_250).as_nanos(), -1_250_000_000);
        assert_eq!(time_offset(1_250).as_nanos(), 1_250_000_000);
    }
}

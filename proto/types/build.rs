//! Dates a build without `SOURCE_DATE_EPOCH`: by its commit, so that it is reproducible, or else by the clock.
//! Runs once in a build directory, because a new date would compile every crate again.

use std::process::Command;
use std::time::UNIX_EPOCH;

/// Seconds by which the date is moved back. The clock that gave it may have been ahead, and tests set clocks back
/// by up to a day.
const MARGIN: u64 = 2 * 24 * 3_600;

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    // With a date in the future, no node would start.
    let date = commit_date().map_or(now, |commit| commit.min(now));
    println!("cargo:rustc-env=MUSTER_BUILD_DATE={}", date.saturating_sub(MARGIN));
}

fn commit_date() -> Option<u64> {
    // An unpacked archive may lie within another repository.
    let arguments = ["--git-dir=../../.git", "log", "-1", "--no-show-signature", "--format=%ct"];
    let output = Command::new("git").args(arguments).output().ok()?;
    String::from_utf8(output.stdout).ok()?.trim().parse().ok()
}

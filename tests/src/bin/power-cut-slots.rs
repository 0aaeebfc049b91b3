//! A program whose power is cut: `power-cut-slots DIR` installs releases in `DIR/state`, and switches to them.
//! It acts as `musterd` and as `muster-init`, but starts nothing. It prints each step and runs under strace.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_boot::{
    BootAction, BootEvent, BootFacts, BootSlot, BootSlots, Digest, InitEnvironment,
    InstalledRelease, MUSTERD, ReleaseProgram, SlotDirectory, TrialLimits, step,
};
use muster_types::{FeatureLevel, UnixMillis};

/// Number of releases. Every second one fails.
const RELEASES: u8 = 6;

fn main() -> Result<()> {
    let dir = std::env::args().nth(1).map(PathBuf::from).context("usage: power-cut-slots DIR")?;
    // Not on the traced disk: releases come from elsewhere.
    let source = tempfile::tempdir()?;
    let path = source.path().join("release");
    for number in 1..=RELEASES {
        fs::write(&path, vec![number; 3000])?;
        let digest = Digest::of_file(&path)?;
        let slots = slots(&dir, SlotDirectory::of(&dir.join("state")).read()?.good())?;
        let release = InstalledRelease {
            version: number.to_string().into(),
            digest,
            feature_level: FeatureLevel::FIRST,
        };
        slots.install(
            &release,
            &[ReleaseProgram { name: MUSTERD.to_owned(), path: path.clone(), digest }],
            None,
        )?;
        say(&format!("switch {digest}"))?;
        slots.switch(&digest, TrialLimits::default())?;
        attempt(&dir, digest, number % 2 == 0)?;
    }
    Ok(())
}

/// Starts the release on trial as often as it needs.
fn attempt(dir: &Path, digest: Digest, fails: bool) -> Result<()> {
    let (now, data_level) = (UnixMillis::default(), FeatureLevel::FIRST);
    let facts = BootFacts { now, data_level, installed: None };
    let directory = SlotDirectory::of(&dir.join("state"));
    let mut event = BootEvent::Start;
    for attempt in 1.. {
        let action = directory.update(|record| step(record, event, &facts))?;
        let BootAction::Run { slot, limit } = action else { anyhow::bail!("nothing to start") };
        if limit.is_none() {
            ensure!(fails, "a good release was given up");
            return say(&format!("gave-up {digest}"));
        }
        say(&format!("attempted {digest} {attempt}"))?;
        if !fails {
            say(&format!("confirm {digest}"))?;
            slots(dir, slot)?.confirm()?;
            return say(&format!("confirmed {digest}"));
        }
        let (ran, reason) = (Duration::from_secs(1), "it ended".to_owned());
        event = BootEvent::Ended { slot, ran, reason, is_final: false };
    }
    Ok(())
}

fn slots(dir: &Path, slot: BootSlot) -> Result<BootSlots> {
    let state_dir = dir.join("state");
    let environment =
        InitEnvironment { state_dir: state_dir.clone(), slot, installed: dir.join(MUSTERD) };
    Ok(BootSlots::open(environment, &state_dir, "0.1.0", FeatureLevel::FIRST)?)
}

/// Prints a line with one call.
fn say(line: &str) -> Result<()> {
    Ok(std::io::stdout().write_all(format!("{line}\n").as_bytes())?)
}

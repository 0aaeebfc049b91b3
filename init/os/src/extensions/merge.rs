//! Merges extensions into `/usr`, and lets the machine use their drivers, firmware and rules.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use anyhow::{Context as _, Result, anyhow, bail};

use crate::run::{mount, names_in, read_text, reason, run, settle};

/// Has a file `NAME.raw` for each extension of the image.
pub(super) const IMAGES: &str = "/usr/lib/muster-os/extensions";

/// `systemd-sysext` merges all that is in this directory.
const LINKS: &str = "/run/extensions";

/// It also merges what is in this one, and asks no signature of a directory.
const ON_STATE: &str = "/var/lib/extensions";

/// Its list of what it has merged.
const MERGED: &str = "/usr/.systemd-sysext/extensions";

const POLICY: &str = "--image-policy=root=signed+absent:usr=signed+absent";

/// Returns the names of the extensions that are merged.
pub fn active() -> Vec<String> {
    read_text(MERGED).lines().map(str::to_owned).collect()
}

/// Returns the reasons by the names of those that are not merged.
pub(super) fn activate(names: &[&str]) -> BTreeMap<String, String> {
    let mut failed = merge_what_works(&names.iter().copied().collect(), merge);
    let merged = active();
    if !merged.is_empty()
        && let Err(why) = repeat_early_boot()
    {
        failed.extend(merged.into_iter().map(|name| (name, reason(&why))));
    }
    failed
}

/// One bad image fails a whole merge, so each is then tried alone. A merge replaces the one before.
fn merge_what_works(
    names: &BTreeSet<&str>,
    mut merge: impl FnMut(&BTreeSet<&str>) -> Result<()>,
) -> BTreeMap<String, String> {
    let mut failed = BTreeMap::new();
    if merge(names).is_ok() {
        return failed;
    }
    let mut good = BTreeSet::new();
    for &name in names {
        match merge(&[name].into()) {
            Ok(()) => _ = good.insert(name),
            Err(why) => _ = failed.insert(name.to_owned(), reason(&why)),
        }
    }
    if let Err(why) = merge(&good) {
        merge(&BTreeSet::new()).ok(); // the reason is known
        failed.extend(good.into_iter().map(|name| (name.to_owned(), reason(&why))));
    }
    failed
}

fn merge(names: &BTreeSet<&str>) -> Result<()> {
    fs::remove_dir_all(LINKS).ok(); // those of the merge before
    fs::create_dir_all(LINKS).with_context(|| format!("cannot create {LINKS}"))?;
    for file in names.iter().map(|name| format!("{name}.raw")) {
        symlink(Path::new(IMAGES).join(&file), Path::new(LINKS).join(&file))
            .with_context(|| format!("cannot link {file}"))?;
    }
    let is_covered = fs::symlink_metadata(ON_STATE).is_ok();
    if is_covered {
        mount("tmpfs", ON_STATE, "tmpfs", "ro")?;
    }
    let merged = run("systemd-sysext", &["refresh", "--no-reload", POLICY]);
    if is_covered {
        run("umount", &[ON_STATE])?;
    }
    let remedy = "make it again with deploy/os/extension.sh";
    merged.map_err(|why| {
        anyhow!("is damaged, or not signed with the image's key; {remedy} ({why:#})")
    })?;
    // Such an image is left out without an error.
    if active().len() < names.len() {
        bail!("was made for another system; {remedy}");
    }
    Ok(())
}

/// Repeats the steps of the boot that have not seen the new files.
fn repeat_early_boot() -> Result<()> {
    run("systemctl", &["daemon-reload"])?;
    run("udevadm", &["control", "--reload"])?;
    // The journal has a module or a parameter that fails. It says nothing about the other extensions.
    let steps = ["systemd-modules-load", "systemd-sysctl", "systemd-udev-trigger"];
    run("systemctl", &[&["restart"], &steps[..]].concat()).ok();
    // A driver of the root may have given up for lack of firmware. The kernel skips a device that has a driver.
    for bus in ["/sys/bus/pci", "/sys/bus/usb"].map(Path::new) {
        for device in names_in(bus.join("devices")) {
            fs::write(bus.join("drivers_probe"), device).ok(); // it may fail again
        }
    }
    settle();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns what stays merged, what has failed, and the number of merges.
    fn outcome(names: &str, works: impl Fn(&BTreeSet<&str>) -> bool) -> (String, String, usize) {
        let (mut merged, mut count) = (String::new(), 0);
        let failed = merge_what_works(&names.split_whitespace().collect(), |names| {
            count += 1;
            works(names).then(|| merged = names.iter().copied().collect()).context("it fails")
        });
        (merged, failed.into_keys().collect(), count)
    }

    #[test]
    fn good_images_need_one_merge() {
        assert_eq!(outcome("b a b", |_| true), ("ab".to_owned(), String::new(), 1));
    }

    #[test]
    fn a_bad_image_fails_alone() {
        let (merged, failed, _) =
            outcome("a b c d", |names| !names.contains("b") && !names.contains("d"));
        assert_eq!((&*merged, &*failed), ("ac", "bd"));
    }

    #[test]
    fn images_that_fail_only_together_are_all_reported_and_none_stays() {
        let (merged, failed, _) = outcome("a b", |names| names.len() < 2);
        assert_eq!((&*merged, &*failed), ("", "ab"));
    }
}

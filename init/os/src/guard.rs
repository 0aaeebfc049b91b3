//! Keeps the boot entries in step with the boot record. `muster-init` decides which slot is to run, as on any system;
//! here that becomes the order of the entries, and a fallback of the boot loader becomes an event for the record.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use anyhow::{Context as _, Result};
use muster_boot::state_format::read_feature_level;
use muster_boot::{BootEvent, BootFacts, BootRecord, BootSlot, SlotDirectory, step};
use muster_config::DEFAULT_STATE_DIR;
use muster_types::{FeatureLevel, UnixMillis};
use rustix::fs::{Advice, IFlags, fadvise, ioctl_setflags};

use crate::entries::{self, BootEntry, Esp, StoredEntry, loader_variable};
use crate::image::is_signed;
use crate::paths::ESP;
use crate::report::{DiskStep, DiskWork, size_of};
use crate::run::{read_text, remove_file};
use crate::stored::{self, FAILED_ARGUMENTS, MachineDefinition, RETRIED_SLOT};

fn esp() -> Esp<'static> {
    Esp(Path::new(ESP))
}

fn slots() -> SlotDirectory {
    SlotDirectory::of(Path::new(DEFAULT_STATE_DIR))
}

fn data_level() -> FeatureLevel {
    read_feature_level(Path::new(DEFAULT_STATE_DIR)).unwrap_or(FeatureLevel::FIRST)
}

/// What the entries depend on.
#[derive(Debug, Clone)]
struct BootPlan {
    booted: BootSlot,
    /// The slot that is to run, and whether it is on trial.
    next: (BootSlot, bool),
    /// The slot to fall back to.
    spare: Option<BootSlot>,
    booted_arguments: Vec<String>,
    wanted_arguments: Vec<String>,
}

impl BootPlan {
    /// Returns the entries, the preferred one first. One boot tries either another image or other arguments.
    fn entries(&self) -> Vec<BootEntry> {
        let entry = |slot, is_on_trial| BootEntry {
            slot,
            arguments: self.booted_arguments.clone(),
            is_on_trial,
        };
        let (next, is_on_trial) = self.next;
        if next != self.booted {
            return vec![entry(next, is_on_trial), entry(self.booted, false)];
        }
        let tries_arguments = !is_on_trial && self.wanted_arguments != self.booted_arguments;
        let first = BootEntry { arguments: self.wanted_arguments.clone(), ..entry(next, true) };
        let others =
            [entry(next, is_on_trial)].into_iter().chain(self.spare.map(|slot| entry(slot, false)));
        tries_arguments.then_some(first).into_iter().chain(others).collect()
    }
}

/// Returns the arguments for the next boot: those of the configuration, unless they have failed.
pub fn wanted_arguments() -> Vec<String> {
    if is_signed() {
        return Vec::new();
    }
    let config = MachineDefinition::stored().and_then(|definition| definition.config()).ok();
    let wanted = config.map(|config| config.host.kernel_args.unwrap_or_default());
    wanted.filter(|wanted| !have_failed(wanted)).unwrap_or_else(entries::booted_arguments)
}

/// Returns true if the cluster is still to accept the image in a slot.
pub fn is_image_on_trial(slot: BootSlot) -> bool {
    slots().read().is_ok_and(|record| record.is_image_on_trial(slot))
}

/// Returns the reason why the machine does not boot with these arguments.
pub fn refusal(arguments: &[String]) -> Option<&'static str> {
    if is_signed() && !arguments.is_empty() {
        return Some(
            "a signed image takes none; build them in with deploy/os/build.sh --kernel-args",
        );
    }
    have_failed(arguments)
        .then_some("the machine did not boot with these, so it has those from before")
}

fn have_failed(arguments: &[String]) -> bool {
    !arguments.is_empty() && arguments.join(" ") == read_text(stored::path(FAILED_ARGUMENTS))
}

/// Writes the entries that the record asks for, unless they are there. `refills`: this boot has proven itself, so it
/// gets its try back.
pub fn synchronize(booted: BootSlot, wanted_arguments: Vec<String>, refills: bool) -> Result<()> {
    let _lock = entries::lock()?;
    let record = slots().read().context("cannot read the boot record")?;
    let next = record.next().map(|slot| record.image_of(slot));
    let next = next.filter(|next| esp().image(*next).is_ok()).unwrap_or(booted);
    if refills && next == booted && stored::path(RETRIED_SLOT).exists() {
        remove_file(stored::path(RETRIED_SLOT))?;
    }
    let plan = BootPlan {
        booted,
        next: (next, record.is_image_on_trial(next)),
        spare: record
            .spare(data_level())
            .map(|slot| record.image_of(slot))
            .filter(|spare| *spare != booted && esp().image(*spare).is_ok()),
        booted_arguments: entries::booted_arguments(),
        wanted_arguments,
    };
    let (mut wanted, present) = (plan.entries(), esp().entries());
    for entry in &mut wanted {
        if esp().image(entry.slot).is_ok_and(|image| image.pcr_key.is_some()) {
            entry.arguments.clear();
        }
    }
    let is_refilled = !refills || plan.next.1 || present.iter().all(StoredEntry::is_unused);
    if is_refilled && present.iter().map(|stored| &stored.entry).eq(&wanted) {
        return Ok(());
    }
    esp().replace(&wanted)
}

/// Returns the entries that the boot loader has passed over, and the one that it has started.
fn passed_over(booted: BootSlot) -> (Vec<StoredEntry>, Option<StoredEntry>) {
    let (mut all, arguments) = (esp().entries(), entries::booted_arguments());
    let own =
        all.iter().position(|one| one.entry.slot == booted && one.entry.arguments == arguments);
    let own = own.and_then(|at| all.split_off(at).into_iter().next());
    all.retain(|stored| stored.tries_left == 0);
    (all, own)
}

/// Returns true if an image that has used up its tries gets them once more. The boot loader cannot tell a power cut
/// from a panic, and an accepted image has booted before. `retried`: the image that has had its second round.
fn gets_second_round(image: BootSlot, is_on_trial: bool, retried: Option<BootSlot>) -> bool {
    !is_on_trial && retried != Some(image)
}

/// Removes the used-up entries of an image, which [`synchronize`] then writes with all their tries.
fn begin_second_round(image: BootSlot) -> Result<()> {
    let _lock = entries::lock()?;
    stored::write(RETRIED_SLOT, image.as_str())?;
    let all = esp().entries();
    all.iter().filter(|one| one.entry.slot == image).try_for_each(|one| esp().remove(one))
}

/// Records the entries that did not boot. To be called once, before `muster-init` starts.
pub fn record_fallback(booted: BootSlot, now: UnixMillis) -> Result<()> {
    forget_choices();
    let mut failed = Vec::new();
    for StoredEntry { entry, .. } in passed_over(booted).0 {
        if entry.slot == booted {
            stored::write(FAILED_ARGUMENTS, &entry.arguments.join(" "))?;
        }
        failed.push(entry.slot);
    }
    // The boot loader counts no try of an entry whose kernel is missing.
    let is_lost = |slot| !esp().files_of(slot)[0].exists() || esp().image(slot).is_err();
    let record = slots().read().context("cannot read the boot record")?;
    let retried = read_text(stored::path(RETRIED_SLOT)).parse().ok();
    let second_round = record
        .next()
        .map(|next| record.image_of(next))
        .filter(|image| *image != booted && failed.contains(image) && !is_lost(*image))
        .filter(|image| gets_second_round(*image, record.is_image_on_trial(*image), retried))
        .map(begin_second_round);
    if matches!(second_round, Some(Ok(()))) {
        return Ok(());
    }
    let facts = BootFacts { now, data_level: data_level(), installed: None };
    let fall_back = |record: &mut BootRecord| {
        let has_failed = |image| image != booted && (failed.contains(&image) || is_lost(image));
        if let Some(slot) = record.next().filter(|next| has_failed(record.image_of(*next))) {
            let reason =
                "its image did not boot; see the console, or `musterctl logs journal --previous`"
                    .to_owned();
            step(record, BootEvent::Unusable { slot, reason }, &facts);
        }
    };
    slots().update(fall_back).context("cannot record the fallback")?;
    second_round.unwrap_or(Ok(()))
}

/// Deletes the choices that an earlier installation, or a person at the menu, has left in the firmware.
fn forget_choices() {
    for path in ["LoaderEntryDefault", "LoaderEntryOneShot"].map(loader_variable) {
        if let Ok(file) = File::open(&path) {
            // The kernel makes variables immutable. A firmware that refuses leaves nothing to do.
            ioctl_setflags(&file, IFlags::empty()).ok();
            fs::remove_file(&path).ok();
        }
    }
}

/// Returns the running entry, if that is on trial and there is another.
fn trial_entry(booted: BootSlot) -> Option<StoredEntry> {
    passed_over(booted).1.filter(|own| own.entry.is_on_trial && esp().entries().len() > 1)
}

/// Returns true if [`give_up_trial`] would change the next boot.
pub fn can_give_up_trial(booted: BootSlot) -> bool {
    trial_entry(booted).is_some()
}

/// Lets the next boot pass over the running entry, if that is on trial and there is another. Returns true then.
pub fn give_up_trial(booted: BootSlot) -> Result<bool> {
    let _lock = entries::lock()?;
    trial_entry(booted).map_or(Ok(false), |own| esp().exhaust(&own).map(|()| true))
}

/// Gives the running entry its try back without a boot record, on a machine whose state is unusable.
pub fn refill_without_record(booted: BootSlot) -> Result<()> {
    let _lock = entries::lock()?;
    let usable =
        esp().entries().into_iter().filter(|one| one.tries_left > 0 || one.entry.slot == booted);
    let usable: Vec<_> = usable.map(|stored| stored.entry).collect();
    if usable.is_empty() { Ok(()) } else { esp().replace(&usable) }
}

/// Reads the whole root if there is another slot. dm-verity panics at a damaged block, and that costs a try.
pub fn verify_root(booted: BootSlot) -> Result<()> {
    if esp().entries().iter().all(|stored| stored.entry.slot == booted || stored.tries_left == 0) {
        return Ok(());
    }
    let root = "/dev/mapper/root";
    let _step = DiskStep::begin("checks its image", DiskWork::Read, root, size_of(root));
    let file = File::open(root).context("cannot open the root")?;
    io::copy(&mut io::BufReader::with_capacity(1 << 20, &file), &mut io::sink())
        .context("cannot read the root")?;
    fadvise(&file, 0, None, Advice::DontNeed).context("cannot free the root's pages")
}

#[cfg(test)]
mod tests {
    use BootSlot::{A, B};

    use super::*;

    fn entries(next: (BootSlot, bool), spare: Option<BootSlot>, wanted: &str) -> Vec<String> {
        let (booted_arguments, wanted_arguments) =
            (vec!["old".to_owned()], vec![wanted.to_owned()]);
        let entries =
            BootPlan { booted: A, next, spare, booted_arguments, wanted_arguments }.entries();
        let show = |one: BootEntry| {
            format!("{} {}{}", one.slot, one.arguments[0], if one.is_on_trial { "?" } else { "" })
        };
        entries.into_iter().map(show).collect()
    }

    #[test]
    fn only_an_accepted_image_gets_its_tries_again_and_only_once() {
        assert!(gets_second_round(B, false, None));
        assert!(gets_second_round(B, false, Some(A)));
        assert!(!gets_second_round(B, false, Some(B)));
        assert!(!gets_second_round(B, true, None));
    }

    #[test]
    fn what_runs_stays_behind_what_is_tried_and_one_thing_is_tried_at_a_time() {
        assert_eq!(entries((A, false), None, "old"), ["a old"]);
        assert_eq!(entries((A, false), Some(B), "old"), ["a old", "b old"]);
        assert_eq!(entries((A, false), Some(B), "new"), ["a new?", "a old", "b old"]);
        assert_eq!(entries((B, true), Some(A), "new"), ["b old?", "a old"]);
        assert_eq!(entries((A, true), Some(B), "new"), ["a old?", "b old"]);
        assert_eq!(entries((B, false), None, "old"), ["b old", "a old"]);
    }
}

//! The entries of systemd-boot. It starts the one with the highest number that has tries left, and counts them in the
//! file's name: `muster-7+2-1.conf`. No entry is ever the default, which would override an exhausted counter.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use anyhow::{Context as _, Result};
use muster_boot::BootSlot;
use muster_files::PRIVATE_MODE;
use rustix::fs::{FlockOperation, flock};

use crate::image::OsImage;
use crate::paths::RUN;
use crate::run::{names_in, read_text, remove_file, write_file};

const DIRECTORY: &str = "loader/entries";

/// The word before the arguments of the configuration in the kernel's command line.
const MARKER: &str = "muster.extra=";

/// The word that marks an entry on trial.
const ON_TRIAL: &str = "muster.trial=1";

/// Boots of a new image, and boots in a row of a good one that end before it is checked.
const TRIAL_TRIES: u32 = 2;
const GOOD_TRIES: u32 = 3;

/// What an entry starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BootEntry {
    pub slot: BootSlot,
    /// `machine.install.extraKernelArgs`.
    pub arguments: Vec<String>,
    /// It is not known to work. So if it cannot start `musterd`, it gives way.
    pub is_on_trial: bool,
}

/// An entry on the disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredEntry {
    pub entry: BootEntry,
    pub tries_left: u32,
    number: u64,
    name: String,
}

impl BootEntry {
    const fn tries(&self) -> u32 {
        if self.is_on_trial { TRIAL_TRIES } else { GOOD_TRIES }
    }

    fn text(&self, image: &OsImage) -> String {
        let OsImage { version, command_line, pcr_key, .. } = image;
        let (slot, arguments) = (self.slot, self.arguments.join(" "));
        let command_line = without_replaced_consoles(command_line, &self.arguments);
        let trial = if self.is_on_trial { ON_TRIAL } else { "" };
        // A signed UKI ignores options, and the TPM would refuse a boot that has any.
        let last = match pcr_key {
            Some(_) => format!("# {trial}"),
            None => format!("options {command_line} {trial} {MARKER} {arguments}"),
        };
        format!("title Muster OS {version}\nefi /EFI/muster/{slot}.efi\n{last}\n")
    }
}

/// Of the consoles of one kind, such as ttyS0 and ttyS1, the kernel uses only the first. So those of the image give way.
fn without_replaced_consoles(line: &str, arguments: &[String]) -> String {
    fn kind(word: &str) -> Option<&str> {
        word.strip_prefix("console=")?.split(|c: char| !c.is_ascii_alphabetic()).next()
    }
    let replaced: Vec<_> = arguments.iter().filter_map(|word| kind(word)).collect();
    let kept = line.split(' ').filter(|word| kind(word).is_none_or(|own| !replaced.contains(&own)));
    kept.collect::<Vec<_>>().join(" ")
}

impl StoredEntry {
    fn parse(name: &str, text: &str) -> Option<Self> {
        let (number, counter) =
            name.strip_prefix("muster-")?.strip_suffix(".conf")?.split_once('+')?;
        let after = |prefix| text.lines().find_map(|line| line.strip_prefix(prefix));
        let entry = BootEntry {
            slot: after("efi /EFI/muster/")?.strip_suffix(".efi")?.parse().ok()?,
            arguments: arguments_in(after("options ").unwrap_or_default()),
            is_on_trial: text.contains(ON_TRIAL),
        };
        let tries_left = counter.split('-').next()?.parse().ok()?;
        Some(Self { entry, tries_left, number: number.parse().ok()?, name: name.to_owned() })
    }

    pub const fn is_unused(&self) -> bool {
        self.tries_left == self.entry.tries()
    }
}

fn arguments_in(line: &str) -> Vec<String> {
    line.split_whitespace().skip_while(|word| *word != MARKER).skip(1).map(str::to_owned).collect()
}

/// Returns the arguments of the configuration that this kernel has.
pub fn booted_arguments() -> Vec<String> {
    arguments_in(&read_text("/proc/cmdline"))
}

/// Returns true if this boot is of an entry on trial.
pub fn is_trial_boot() -> bool {
    static FOUND: LazyLock<bool> = LazyLock::new(|| {
        let counted = read_loader_variable("LoaderBootCountPath").unwrap_or_default();
        read_text("/proc/cmdline").contains(ON_TRIAL) || tries_in(&counted) == Some(TRIAL_TRIES)
    });
    *FOUND
}

/// Returns the tries, left and used, in the name that the boot loader has given an entry.
fn tries_in(name: &str) -> Option<u32> {
    let (left, used) = name.strip_suffix(".conf")?.rsplit_once('+')?.1.split_once('-')?;
    left.parse::<u32>().ok()?.checked_add(used.parse().ok()?)
}

/// Returns the path of a variable of systemd-boot.
pub(crate) fn loader_variable(name: &str) -> PathBuf {
    format!("/sys/firmware/efi/efivars/{name}-4a67b082-0a4c-41cf-b6c7-440b29bb8c4f").into()
}

/// Returns the text of one, in lower case.
pub(crate) fn read_loader_variable(name: &str) -> std::io::Result<String> {
    // Four bytes of attributes, then UTF-16.
    let text = fs::read(loader_variable(name))?.into_iter().skip(4).filter(|byte| *byte != 0);
    Ok(text.map(|byte| char::from(byte.to_ascii_lowercase())).collect())
}

/// An EFI system partition, mounted at this path.
#[derive(Debug, Clone, Copy)]
pub struct Esp<'a>(pub &'a Path);

/// Excludes the other programs that change the entries or the seed, until the file is closed.
pub fn lock() -> Result<File> {
    let file = File::create(Path::new(RUN).join("entries.lock"))
        .context("cannot lock the boot entries")?;
    flock(&file, FlockOperation::LockExclusive).context("cannot lock the boot entries")?;
    Ok(file)
}

impl Esp<'_> {
    /// Returns the paths of a slot's UKI and of its description.
    pub fn files_of(self, slot: BootSlot) -> [PathBuf; 2] {
        ["efi", "json"].map(|ending| self.0.join(format!("EFI/muster/{slot}.{ending}")))
    }

    pub fn image(self, slot: BootSlot) -> Result<OsImage> {
        OsImage::read(&self.files_of(slot)[1])
    }

    /// Returns the entries, the preferred one first.
    pub fn entries(self) -> Vec<StoredEntry> {
        let directory = self.0.join(DIRECTORY);
        let parse = |name: String| StoredEntry::parse(&name, &read_text(directory.join(&name)));
        let mut entries: Vec<_> = names_in(&directory).into_iter().filter_map(parse).collect();
        entries.sort_unstable_by_key(|stored| std::cmp::Reverse(stored.number));
        entries
    }

    /// Replaces the entries, with all their tries. After any step, the preferred one is the old or the new one.
    pub fn replace(self, wanted: &[BootEntry]) -> Result<()> {
        let old = self.entries();
        let highest = old.first().map_or(0, |stored| stored.number) + wanted.len() as u64;
        for (entry, number) in wanted.iter().zip((0..=highest).rev()) {
            let path = self.0.join(format!("{DIRECTORY}/muster-{number}+{}.conf", entry.tries()));
            write_file(path, entry.text(&self.image(entry.slot)?), PRIVATE_MODE)?;
        }
        old.iter().try_for_each(|stored| self.remove(stored))
    }

    pub fn remove(self, stored: &StoredEntry) -> Result<()> {
        remove_file(self.0.join(DIRECTORY).join(&stored.name))
    }

    /// Takes the remaining tries from an entry.
    pub fn exhaust(self, stored: &StoredEntry) -> Result<()> {
        let directory = self.0.join(DIRECTORY);
        let exhausted =
            directory.join(format!("muster-{}+0-{}.conf", stored.number, stored.entry.tries()));
        fs::rename(directory.join(&stored.name), exhausted)
            .context("cannot rename the boot entry")?;
        muster_files::sync_directory(&directory).context("cannot rename the boot entry")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_keep_their_order_their_format_and_their_counters() {
        let root = tempfile::tempdir().unwrap();
        let esp = Esp(root.path());
        for slot in [BootSlot::A, BootSlot::B] {
            write_file(&esp.files_of(slot)[1], muster_compat::sample("node/os-image.json"), 0o600)
                .unwrap();
        }
        let new =
            BootEntry { slot: BootSlot::B, arguments: vec!["a=b".to_owned()], is_on_trial: true };
        let good = BootEntry { slot: BootSlot::A, arguments: Vec::new(), is_on_trial: false };
        esp.replace(std::slice::from_ref(&good)).unwrap();
        esp.replace(&[new.clone(), good.clone()]).unwrap();
        let directory = root.path().join(DIRECTORY);
        assert_eq!(names_in(&directory), ["muster-2+3.conf", "muster-3+2.conf"]);
        muster_compat::check(
            "node/os-entry.txt",
            &fs::read(directory.join("muster-3+2.conf")).unwrap(),
        );

        esp.exhaust(&esp.entries()[0]).unwrap();
        let read: Vec<_> =
            esp.entries().into_iter().map(|one| (one.entry, one.tries_left)).collect();
        assert_eq!(read, [(new, 0), (good, 3)]);
    }

    #[test]
    fn a_console_of_the_configuration_replaces_that_of_its_kind_in_the_image() {
        let image: OsImage =
            serde_json::from_slice(&muster_compat::sample("node/os-image.json")).unwrap();
        let command_line = "ro console=tty0 console=ttyS0,115200".to_owned();
        let image = OsImage { command_line, ..image };
        for (argument, kept) in [
            ("console=ttyS1,57600", "ro console=tty0"),
            ("console=tty0", "ro console=ttyS0,115200"),
            ("console=hvc0", &image.command_line),
            ("netconsole=ttyS", &image.command_line),
        ] {
            let arguments = vec![argument.to_owned()];
            let text = BootEntry { slot: BootSlot::A, arguments, is_on_trial: false }.text(&image);
            assert!(text.ends_with(&format!("options {kept}  {MARKER} {argument}\n")), "{text}");
        }
    }

    #[test]
    fn the_entry_of_a_signed_image_has_no_options_and_its_counter_tells_a_trial() {
        let image: OsImage =
            serde_json::from_slice(&muster_compat::sample("node/os-image.json")).unwrap();
        let image = OsImage { pcr_key: Some("ab".to_owned()), ..image };
        for is_on_trial in [true, false] {
            let entry = BootEntry { slot: BootSlot::B, arguments: Vec::new(), is_on_trial };
            let text = entry.text(&image);
            assert!(!text.contains("options"));
            assert_eq!(StoredEntry::parse("muster-1+1.conf", &text).unwrap().entry, entry);
        }
        let names =
            ["\\loader\\entries\\muster-3+1-1.conf", "muster-3+0-2.conf", "muster-3+2-1.conf", ""];
        assert_eq!(
            names.map(tries_in),
            [Some(TRIAL_TRIES), Some(TRIAL_TRIES), Some(GOOD_TRIES), None]
        );
    }
}

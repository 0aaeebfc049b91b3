//! The extensions of `machine.extensions`: signed images in the root, which `systemd-sysext` merges into `/usr`.
//! The build has checked their files (deploy/os/extensions.sh). No fault of theirs stops the machine.

mod crashes;
mod merge;
mod services;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use muster_config::HostConfig;
use muster_files::PRIVATE_MODE;
use serde::{Deserialize, Serialize};

use self::crashes::unless_crashing;
pub use self::merge::active;
use crate::paths::RUN;
use crate::run::{names_in, read_text, write_file};
use crate::stored;
use crate::system_disk::booted_root_hash;

/// File on the configuration partition.
const CRASHES: &str = "extension-crashes";

const HAS_CRASHED: &str = "is left out of this boot: the two before ended while the extensions were loaded; \
    remove the one whose driver crashes the kernel";

/// Reasons by the names of extensions.
type Reasons = BTreeMap<String, String>;

/// The merge of this boot.
#[derive(Debug, Default, Serialize, Deserialize)]
struct MergeRecord {
    wanted: Vec<String>,
    failed: Reasons,
    is_started: bool,
}

impl MergeRecord {
    fn path() -> PathBuf {
        Path::new(RUN).join("extensions.json")
    }

    fn read() -> Self {
        serde_json::from_str(&read_text(Self::path())).unwrap_or_default()
    }

    fn write(&self) {
        // Without it, the next call merges the same again.
        write_file(Self::path(), serde_json::json!(self).to_string(), PRIVATE_MODE).ok();
    }
}

/// Runs at each boot, before the files of the network are written, so that those know the interfaces of new drivers.
pub fn prepare(config: &HostConfig) {
    merge_wanted(config);
}

/// Starts the services, and does not wait for them. Returns the names that this boot has, whether they work or not.
pub(crate) fn start(config: &HostConfig) -> Vec<String> {
    // The configuration may have arrived after the boot.
    let mut record = merge_wanted(config);
    record.failed.extend(services::start(&active()));
    record.is_started = true;
    record.write();
    record.wanted
}

/// Services use the files of a merge, so after their start another one needs a reboot.
fn merge_wanted(config: &HostConfig) -> MergeRecord {
    let (record, wanted) = (MergeRecord::read(), config.extensions.clone().unwrap_or_default());
    if record.is_started || record.wanted == wanted {
        return record;
    }
    let mut failed = lacking(&wanted, &available());
    let present: Vec<_> =
        wanted.iter().map(String::as_str).filter(|name| !failed.contains_key(*name)).collect();
    let subject = format!("{}:{}", booted_root_hash(), present.join(","));
    let outcome = unless_crashing(&stored::path(CRASHES), &subject, || merge::activate(&present));
    failed.extend(outcome.unwrap_or_else(|| {
        present.iter().map(|name| ((*name).to_owned(), HAS_CRASHED.to_owned())).collect()
    }));
    let record = MergeRecord { wanted, failed, is_started: false };
    record.write();
    record
}

/// Returns the extensions that the image lacks, by the paths of fields. Changes nothing.
pub(crate) fn missing(config: &HostConfig) -> impl Iterator<Item = (String, String)> {
    by_path(lacking(config.extensions.as_deref().unwrap_or_default(), &available()))
}

/// Returns the extensions that are not merged, or whose services do not run, by the paths of fields.
pub(crate) fn problems() -> impl Iterator<Item = (String, String)> {
    let mut reasons = MergeRecord::read().failed;
    reasons.extend(services::problems(&active()));
    by_path(reasons)
}

fn by_path(reasons: Reasons) -> impl Iterator<Item = (String, String)> {
    reasons.into_iter().map(|(name, why)| (format!("machine.extensions.{name}"), why))
}

fn available() -> Vec<String> {
    let files = names_in(merge::IMAGES);
    files.iter().filter_map(|file| Some(file.strip_suffix(".raw")?.to_owned())).collect()
}

fn lacking(wanted: &[String], available: &[String]) -> Reasons {
    let has = if available.is_empty() { "none".to_owned() } else { available.join(", ") };
    let reason = |name| {
        format!(
            "this image has no extension {name} (it has {has}); use an image that was built with it, or remove the name"
        )
    };
    let absent = wanted.iter().filter(|name| !available.contains(name));
    absent.map(|name| (name.clone(), reason(name))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_the_image_lacks_is_told_those_that_it_has() {
        let [a, b, c] = ["a", "b", "c"].map(str::to_owned);
        let reasons: Vec<_> = by_path(lacking(&[a.clone(), c.clone()], &[a, b])).collect();
        let [(path, why)] = &reasons[..] else { panic!("{reasons:?}") };
        assert_eq!(path, "machine.extensions.c");
        assert!(why.contains("no extension c (it has a, b)"), "{why}");
        assert!(lacking(&[c], &[])["c"].contains("(it has none)"));
    }
}

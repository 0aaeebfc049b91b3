//! One pass: reads the resources, lets [`super::plan`] decide, and writes. May block on the disk.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use muster_types::ConfigVersion;
use muster_types::error::chain;

use super::plan::{Observed, on_written, plan};
use super::record::{Record, RecordReadError};
use super::{DesiredSettings, ManagedResource, machine};

/// Result of a pass.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConvergenceOutcome {
    /// Version whose settings were made, apart from the problems.
    pub version: ConfigVersion,
    /// Settings that could not be made, each with the reason.
    pub problems: BTreeMap<ManagedResource, String>,
    /// Settings that something else had changed, and that were made again.
    pub drift: Vec<ManagedResource>,
}

/// The managed settings of this machine.
#[derive(Debug)]
pub struct SettingsStore {
    path: PathBuf,
    record: Record,
    /// Directory of Muster's own state, in which nothing is managed.
    state_dir: PathBuf,
}

impl SettingsStore {
    /// Opens the record at `path`.
    pub fn open(path: PathBuf, state_dir: &Path) -> Result<Self, RecordReadError> {
        let mut record = Record::load(&path)?;
        // Every version stores the id with its line end, and compares it so.
        let boot_id = muster_files::boot_id().map(|id| id + "\n");
        record.on_boot(boot_id.unwrap_or_default());
        Ok(Self { path, record, state_dir: state_dir.to_owned() })
    }

    /// The settings that were desired last.
    pub fn desired(&self) -> &DesiredSettings {
        &self.record.desired
    }

    /// Reads the settings of a version, and writes none. One that differs is a problem, with the reason `why`.
    pub fn compare(
        &self,
        (version, settings): (ConfigVersion, &super::MachineSettings),
        why: &str,
    ) -> ConvergenceOutcome {
        let problems = settings.iter().filter_map(|(resource, content)| {
            match read(resource, &self.state_dir) {
                Ok(Some(present)) if present == *content => None,
                other => Some((resource.clone(), other.err().unwrap_or_else(|| why.to_owned()))),
            }
        });
        ConvergenceOutcome { version, problems: problems.collect(), drift: Vec::new() }
    }

    /// Makes the settings that are in force.
    pub fn converge(
        &mut self,
        desired: &DesiredSettings,
        is_connected: bool,
        now: muster_types::UnixMillis,
    ) -> ConvergenceOutcome {
        let (version, settings) = desired.in_force(is_connected, now);
        let mut found = ConvergenceOutcome { version, ..ConvergenceOutcome::default() };
        let mut observed = Observed::new();
        for resource in settings.keys().chain(self.record.managed.keys()) {
            match read(resource, &self.state_dir) {
                Ok(content) => drop(observed.insert(resource.clone(), content)),
                Err(why) => drop(found.problems.insert(resource.clone(), why)),
            }
        }
        self.record.desired.clone_from(desired);
        let writes = plan(settings, &mut self.record, &observed);
        if let Err(error) = self.record.save(&self.path) {
            // Without the record, an original would be lost.
            let why = chain(&error);
            found.problems.extend(writes.into_iter().map(|write| (write.resource, why.clone())));
            return found;
        }
        let is_unchanged = writes.is_empty();
        for write in writes {
            match machine::write(&write.resource, write.content.as_ref()) {
                Ok(()) => {
                    on_written(settings, &mut self.record, &write.resource);
                    found.drift.extend(write.is_drift.then_some(write.resource));
                }
                Err(error) => {
                    found.problems.insert(write.resource, error.to_string());
                }
            }
        }
        if !is_unchanged && let Err(error) = self.record.save(&self.path) {
            // The next pass reads what is there, and writes the record again.
            tracing::warn!(
                error = chain(&error),
                "the record of this machine's settings was not written"
            );
        }
        found
    }
}

fn read(
    resource: &ManagedResource,
    state_dir: &Path,
) -> Result<Option<super::ResourceContent>, String> {
    if matches!(resource, ManagedResource::File(path) if path.starts_with(state_dir)) {
        return Err("is in the state directory of musterd".to_owned());
    }
    machine::read(resource).map_err(|error| error.to_string())
}

/// Returns the path of each setting that this machine could not make, with the reason. Writes nothing, so it does
/// not find a value that the kernel refuses.
pub fn foresee_problems(
    settings: &super::MachineSettings,
    state_dir: &Path,
) -> BTreeMap<String, String> {
    let problems = settings.iter().filter_map(|(resource, content)| {
        let why = match read(resource, state_dir) {
            Ok(Some(present)) if present == *content => return None,
            Ok(_) => format!("cannot be written: {}", machine::check_writable(resource).err()?),
            Err(why) => why,
        };
        Some((resource.to_string(), why))
    });
    problems.collect()
}

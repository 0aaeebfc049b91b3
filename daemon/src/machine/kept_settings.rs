//! The settings with which each unit has last worked, on the disk. A unit starts with them until it has its turn, so
//! that neither a crash nor a power cut gives it settings that no node has tried. A unit without any takes the current ones.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use muster_files::{PRIVATE_MODE, create_private_directory, replace, sync_parent};
use muster_kubernetes::spec::UnitSettings;
use muster_pki::Zeroizing;
use muster_types::Role;
use muster_types::error::chain;
use muster_types::kubernetes::UNITS;
use muster_units::units::etcd;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tracing::warn;

/// Directory in the state directory, with a file of JSON for each unit. Fields are only added.
pub(crate) const DIRECTORY: &str = "unit-settings";

/// The settings by the name of their unit.
pub type SettingsByUnit = BTreeMap<&'static str, Arc<UnitSettings>>;

/// The kept settings of this node's units. Cloneable.
#[derive(Debug, Clone)]
pub struct KeptSettings {
    role: Role,
    state_dir: PathBuf,
    units: watch::Sender<SettingsByUnit>,
}

/// The file of one unit.
#[derive(Serialize, Deserialize)]
struct Record {
    role: Role,
    settings: UnitSettings,
}

impl KeptSettings {
    /// Reads them. Ignores those of another role: an operator has agreed to the settings of the new one. Blocks.
    pub fn open(state_dir: &Path, role: Role) -> Self {
        let mut units = SettingsByUnit::new();
        for unit in UNITS.iter().map(|unit| unit.name).chain([etcd::NAME.as_str()]) {
            match read(&path(state_dir, unit)) {
                Ok(record) if record.role != role => {}
                Ok(record) => drop(units.insert(unit, Arc::new(record.settings))),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => warn!(
                    unit,
                    error = chain(&error),
                    "cannot read the former settings of a unit; it starts with the current ones"
                ),
            }
        }
        Self { role, state_dir: state_dir.to_owned(), units: watch::Sender::new(units) }
    }

    pub fn get(&self, unit: &str) -> Option<Arc<UnitSettings>> {
        self.units.borrow().get(unit).cloned()
    }

    pub fn subscribe(&self) -> watch::Receiver<SettingsByUnit> {
        self.units.subscribe()
    }

    /// Makes a unit start with these settings from now on.
    pub async fn keep(&self, unit: &'static str, settings: UnitSettings) {
        let record = Record { role: self.role, settings: settings.clone() };
        self.units.send_modify(|units| drop(units.insert(unit, Arc::new(settings))));
        let path = path(&self.state_dir, unit);
        if let Err(error) = async { spawn_blocking(move || write(&path, &record)).await? }.await {
            warn!(
                unit,
                error = chain(&error),
                "cannot save the settings of a unit; after a power cut it starts with the current ones"
            );
        }
    }

    /// Lets a unit take the current settings.
    pub async fn release(&self, unit: &'static str) {
        self.units.send_if_modified(|units| units.remove(unit).is_some());
        let path = path(&self.state_dir, unit);
        let remove = move || log_removal(&path, super::overwrite::erase_file(&path));
        if let Err(error) = spawn_blocking(remove).await {
            warn!(unit, error = chain(&error), "cannot delete the former settings of a unit");
        }
    }
}

/// Lets all units take the current settings at the next start of `musterd`. Blocks.
pub fn release_at_next_start(state_dir: &Path) {
    let directory = state_dir.join(DIRECTORY);
    log_removal(&directory, fs::remove_dir_all(&directory));
}

/// Makes a removal durable. After a failure the node reports a pending restart again, so a warning is enough.
fn log_removal(path: &Path, removed: io::Result<()>) {
    match removed.and_then(|()| Ok(sync_parent(path)?)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            warn!(path = %path.display(), error = chain(&error), "cannot delete former settings");
        }
        _ => {}
    }
}

fn path(state_dir: &Path, unit: &str) -> PathBuf {
    state_dir.join(DIRECTORY).join(format!("{unit}.json"))
}

fn read(path: &Path) -> io::Result<Record> {
    // The parser's message may quote a secret.
    serde_json::from_slice(&Zeroizing::new(fs::read(path)?))
        .map_err(|_| io::Error::other(format!("{} is malformed", path.display())))
}

fn write(path: &Path, record: &Record) -> io::Result<()> {
    create_private_directory(muster_files::parent(path))?;
    Ok(replace(path, &Zeroizing::new(serde_json::to_vec(record)?), PRIVATE_MODE)?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use muster_types::UnitFile;
    use muster_types::kubernetes::{CONTAINERD, KUBELET};

    use super::*;

    fn example() -> UnitSettings {
        let mut settings = UnitSettings::default();
        settings.flags.insert("a-file".to_owned(), "/etc/a".to_owned());
        let file = UnitFile { content: "a".to_owned(), mode: 0o644 };
        settings.documents.files.insert(KUBELET.to_owned(), [("/etc/a".into(), file)].into());
        settings.pod_network.mtu = Some(1300);
        settings.registry_logins = serde_json::from_str(r#"{"a": {"password": "b"}}"#).unwrap();
        settings
    }

    #[tokio::test]
    async fn settings_outlast_musterd_until_they_are_released() {
        let dir = tempfile::tempdir().unwrap();
        let reopened = |unit| KeptSettings::open(dir.path(), Role::Worker).get(unit);
        let kept = KeptSettings::open(dir.path(), Role::Worker);
        for unit in [KUBELET, CONTAINERD] {
            kept.keep(unit, example()).await;
        }
        let mode = path(dir.path(), KUBELET).metadata().unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        kept.release(CONTAINERD).await;
        assert_eq!((kept.get(CONTAINERD), reopened(CONTAINERD)), (None, None));
        assert_eq!(reopened(KUBELET).as_deref(), Some(&example()));
        assert_eq!(KeptSettings::open(dir.path(), Role::ControlPlane).get(KUBELET), None);
        release_at_next_start(dir.path());
        assert!(kept.get(KUBELET).is_some() && reopened(KUBELET).is_none());
    }

    #[test]
    fn the_stored_sample_is_read_and_a_damaged_file_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let file = path(dir.path(), KUBELET);
        write(&file, &Record { role: Role::Worker, settings: example() }).unwrap();
        let sample = muster_compat::check("node/unit-settings.json", &fs::read(&file).unwrap());
        fs::write(&file, &sample).unwrap();
        assert_eq!(
            KeptSettings::open(dir.path(), Role::Worker).get(KUBELET).as_deref(),
            Some(&example())
        );
        fs::write(&file, &sample[..sample.len() / 2]).unwrap();
        assert_eq!(KeptSettings::open(dir.path(), Role::Worker).get(KUBELET), None);
    }
}

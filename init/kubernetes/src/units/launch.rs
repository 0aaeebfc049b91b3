//! Preparation of each start of a unit: reads the version of the program that is installed now, and renders
//! the current spec for it. So a unit that fails starts with a corrected configuration by itself.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;
use std::{fs, io};

use muster_files::{PRIVATE_MODE, create_private_directory, replace_if_changed};
use muster_init::supervisor::{CommandSpec, ProcessSpec, StartRefusal};
use muster_init::units::ProgramVersion;
use muster_types::kubernetes::{API_SERVER, CommandLineFlags, KUBELET, PROXY};
use tokio::sync::watch;

use super::definition::UnitDefinition;
use super::proxy::{grant_access, has_nftables};
use super::version::check_upgrade;
use crate::host::{KubernetesHost, RUN_DIR, make_directory};
use crate::program::proxy_variables;
use crate::spec::{NodeSpec, SpecReceiver};

/// Mode of the files of a unit with a user of its own: its group reads them, and only root changes them.
const FILE_MODE: u32 = 0o640;

/// Mode of its directory. New files get the group of the directory.
const DIRECTORY_MODE: u32 = 0o2750;

/// Prepares the starts of one unit. Its methods block.
#[derive(Debug)]
pub(super) struct Launcher {
    pub(super) unit: &'static UnitDefinition,
    pub(super) host: KubernetesHost,
    pub(super) specs: SpecReceiver,
    /// The inputs of the last start.
    pub(super) started: watch::Sender<Option<(ProgramVersion, Arc<NodeSpec>)>>,
    /// Time of the last start: after the exit of the former process, and before the present one ran.
    pub(super) started_at: watch::Sender<Option<SystemTime>>,
    /// Held while keys are written: a renewal may meet a start.
    writing: Mutex<()>,
}

impl Launcher {
    pub(super) fn new(
        unit: &'static UnitDefinition,
        host: &KubernetesHost,
        specs: &SpecReceiver,
    ) -> Self {
        Self {
            unit,
            host: host.clone(),
            specs: specs.clone(),
            started: watch::Sender::default(),
            started_at: watch::Sender::default(),
            writing: Mutex::default(),
        }
    }

    pub(super) fn log_dir(&self) -> PathBuf {
        self.host.state_dir.join("log")
    }

    /// Returns the process for the supervisor.
    pub(super) fn process(self: &Arc<Self>) -> ProcessSpec {
        let mut command = CommandSpec {
            program: self.host.program(self.unit.name.as_str()),
            arguments: Vec::new(),
            environment: [
                ("PATH".into(), self.host.search_path().into()),
                // Old kubelets wait for the metadata service of AWS at their start.
                ("AWS_EC2_METADATA_DISABLED".into(), "true".into()),
            ]
            .into(),
            directory: "/".into(),
            privileges: self.unit.privileges,
            writable: None,
        };
        if self.unit.name.as_str() == muster_types::kubernetes::CONTAINERD {
            command.environment.extend(proxy_variables());
        }
        let this = Arc::clone(self);
        let prepare = move |command: &mut CommandSpec| {
            this.prepare(command).map_err(|error| StartRefusal::NotYet(error.to_string()))
        };
        ProcessSpec { command, start_check: Some(Arc::new(prepare)) }
    }

    fn prepare(&self, command: &mut CommandSpec) -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let host = self.host.for_unit(self.unit.name.as_str());
        let version = runtime.block_on(self.unit.version(&host))?;
        if let Some(last) =
            self.version_file().and_then(|path| parse_version_file(&fs::read_to_string(path).ok()?))
        {
            check_upgrade(last, version).map_err(io::Error::other)?;
        }
        create_private_directory(&self.log_dir())?;
        let spec = self.write_keys()?;
        if self.unit.name.as_str() == KUBELET {
            self.host.record_runtime()?;
        }
        let is_proxy = self.unit.name.as_str() == PROXY;
        let has_nftables = is_proxy && runtime.block_on(has_nftables(&self.host));
        let host = KubernetesHost { has_nftables, ..host };
        let rendered = self.unit.rendered(&host, &spec, version.minor);
        for (path, content) in &rendered.files {
            replace_if_changed(Path::new(path), content.as_bytes(), self.file_mode())?;
        }
        if let Some(path) = rendered.writable {
            make_directory(Path::new(path), (self.user(), self.user()), 0o700)?;
        }
        let granted = if is_proxy { grant_access(&rendered.flags)? } else { Vec::new() };
        command.writable = (self.user() != 0).then(|| {
            let flags = spec
                .flags
                .get(self.unit.name.as_str())
                .into_iter()
                .flat_map(CommandLineFlags::values);
            let own = rendered.writable.map(PathBuf::from).into_iter().chain(granted);
            own.chain(directories(flags)).collect()
        });
        command.program = host.program(self.unit.name.as_str());
        command.arguments =
            rendered.flags.iter().map(|(name, value)| format!("--{name}={value}").into()).collect();
        #[expect(clippy::disallowed_methods, reason = "compared with times that the unit writes")]
        let now = SystemTime::now();
        self.started_at.send_replace(Some(now));
        self.started.send_replace(Some((version, spec)));
        Ok(())
    }

    /// Writes the unit's keys, and returns the spec that they are from.
    pub(super) fn write_keys(&self) -> io::Result<Arc<NodeSpec>> {
        let _writing = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        let spec = Arc::clone(&self.specs.borrow());
        make_directory(Path::new(RUN_DIR), (0, 0), 0o711)?;
        make_directory(Path::new(&self.unit.directory()), (0, self.user()), DIRECTORY_MODE)?;
        for file in self.unit.keys {
            replace_if_changed(
                Path::new(&self.unit.key_path(*file)),
                spec.keys.get(*file).as_bytes(),
                self.file_mode(),
            )?;
        }
        Ok(spec)
    }

    /// Records that the version of the last start has served.
    pub(super) fn record_version(&self) -> io::Result<()> {
        let version = self.started.borrow().as_ref().map(|(version, _)| *version);
        if let (Some(path), Some(version)) = (self.version_file(), version) {
            replace_if_changed(&path, format!("{version}\n").as_bytes(), PRIVATE_MODE)?;
        }
        Ok(())
    }

    /// Only the API server has data that depend on its version.
    fn version_file(&self) -> Option<PathBuf> {
        (self.unit.name.as_str() == API_SERVER).then(|| self.host.state_dir.join("version"))
    }

    fn file_mode(&self) -> u32 {
        if self.user() == 0 { PRIVATE_MODE } else { FILE_MODE }
    }

    fn user(&self) -> u32 {
        self.unit.privileges.user().unwrap_or(0)
    }
}

/// Returns the directories that an operator's flags name, and those of the files that they name. A unit may have to
/// write there, such as its audit log.
fn directories<'a>(values: impl Iterator<Item = &'a String>) -> impl Iterator<Item = PathBuf> {
    let paths = values.map(Path::new).filter(|path| path.is_absolute());
    paths.filter_map(|path| if path.is_dir() { Some(path) } else { path.parent() }).map(Into::into)
}

/// Reads the first line. Later ones are for newer versions.
fn parse_version_file(text: &str) -> Option<ProgramVersion> {
    text.lines().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_file_is_read_as_it_was_written() {
        let version: ProgramVersion = "1.34.3".parse().unwrap();
        let sample =
            muster_compat::check("node/kubernetes-version.txt", format!("{version}\n").as_bytes());
        let newer = String::from_utf8(sample).unwrap() + "a new line\n";
        assert_eq!(parse_version_file(&newer), Some(version));
    }
}

//! Preparation of each start of a unit: reads the version of the program that is installed now, and renders
//! the current spec for it, with the operator's settings that its [`UnitSettingsSource`] chooses.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, SystemTime};
use std::{fs, io};

use muster_files::{PRIVATE_MODE, create_private_directory, replace_if_changed};
use muster_kubernetes_objects::VersionInfo;
use muster_types::error::chain;
use muster_types::kubernetes::{
    API_SERVER, CONTROLLER_MANAGER, CommandLineFlags, KUBELET, PROXY, SCHEDULER,
};
use muster_units::supervisor::{CommandSpec, ProcessSpec, StartNote, StartRefusal};
use muster_units::units::ProgramVersion;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::warn;

use super::api_server::authentication;
use super::authorization;
use super::definition::UnitDefinition;
use super::document_checks::host_drop_ins;
use super::lease::HolderNames;
use super::proxy::{grant_access, has_nftables};
use super::takeover::{self, StartDetails};
use super::version::check_upgrade;
use crate::api::KubernetesApiClient;
use crate::balancer::ApiServerBalancer;
use crate::host::{KubernetesHost, RUN_DIR, make_directory};
use crate::minors::REUSED_ENDPOINT_CHAINS;
use crate::network::retire_empty_proxy_chains;
use crate::program::proxy_variables;
use crate::spec::{KeyFile, NodeSpec, ServerKind, SpecReceiver, UnitSettingsSource};

/// Mode of the files of a unit with a user of its own: its group reads them, and only root changes them.
const FILE_MODE: u32 = 0o640;

/// Mode of its directory. New files get the group of the directory.
const DIRECTORY_MODE: u32 = 0o2750;

/// File with the last version of the API server that has served on this node.
const VERSION_FILE: &str = "version";

/// Time limit for a ready API server to report its version.
const VERSION_TIMEOUT: Duration = Duration::from_secs(10);

/// The same while none is known to be ready. At a birth the others are still starting.
const UNPROBED_VERSION_TIMEOUT: Duration = Duration::from_millis(300);

/// Prepares the starts of one unit. Its methods block.
#[derive(Debug)]
pub(super) struct Launcher {
    pub(super) unit: &'static UnitDefinition,
    pub(super) host: KubernetesHost,
    pub(super) specs: SpecReceiver,
    settings: Arc<dyn UnitSettingsSource>,
    pub(super) balancer: ApiServerBalancer,
    /// The inputs of the last start.
    pub(super) started: watch::Sender<Option<(ProgramVersion, Arc<NodeSpec>)>>,
    /// Time of the last start: after the exit of the former process, and before the present one ran.
    pub(super) started_at: watch::Sender<Option<SystemTime>>,
    /// Set for a controller whose lease is handed over.
    pub(super) holder_names: OnceLock<Arc<HolderNames>>,
    /// Held while files are written: a renewal may meet a start.
    writing: Mutex<()>,
}

impl Launcher {
    pub(super) fn new(
        unit: &'static UnitDefinition,
        host: &KubernetesHost,
        specs: &SpecReceiver,
        settings: Arc<dyn UnitSettingsSource>,
        balancer: &ApiServerBalancer,
    ) -> Self {
        Self {
            unit,
            host: host.clone(),
            specs: specs.clone(),
            settings,
            balancer: balancer.clone(),
            started: watch::Sender::default(),
            started_at: watch::Sender::default(),
            holder_names: OnceLock::new(),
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
            note: StartNote::default(),
        };
        if self.unit.name.as_str() == muster_types::kubernetes::CONTAINERD {
            command.environment.extend(proxy_variables());
        }
        let this = Arc::clone(self);
        let prepare = move |command: &mut CommandSpec| {
            this.prepare(command, None).map_err(|error| StartRefusal::NotYet(error.to_string()))
        };
        let (this, plain) = (Arc::clone(self), command.clone());
        let take_over = move |note: &StartNote| {
            let mut command = plain.clone();
            this.prepare(&mut command, Some(StartDetails::of(note)?)).map(|()| command)
        };
        ProcessSpec {
            command,
            start_check: Some(Arc::new(prepare)),
            takeover_check: Some(Arc::new(take_over)),
        }
    }

    /// `running`: the start of a process that an earlier `musterd` has left.
    fn prepare(&self, command: &mut CommandSpec, running: Option<StartDetails>) -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let host = self.host.for_unit(self.unit.name.as_str());
        let version = runtime.block_on(self.unit.version(&host))?;
        runtime.block_on(self.check_version(version)).map_err(io::Error::other)?;
        create_private_directory(&self.log_dir())?;
        let settings = self.settings.for_next_start();
        let _writing = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        let spec = self.write_keys(Some(version))?;
        let mut spec = spec.with_settings(self.unit.name.as_str(), settings);
        if let Some(running) = &running {
            running.restore(&mut spec);
        }
        if self.unit.name.as_str() == KUBELET {
            self.host.record_runtime()?;
        }
        let is_proxy = self.unit.name.as_str() == PROXY;
        let has_nftables = is_proxy && runtime.block_on(has_nftables(&self.host));
        if running.is_none() {
            runtime.block_on(self.clear_the_way(has_nftables, version));
        }
        let is_containerd = self.unit.name.as_str() == muster_types::kubernetes::CONTAINERD;
        let drop_ins =
            if is_containerd { runtime.block_on(host_drop_ins(&host, &spec)) } else { Vec::new() };
        let containerd = is_containerd.then(|| (version, host.cni_config_dir()));
        let authentication_input = authentication::read_input(&spec);
        let host =
            KubernetesHost { has_nftables, containerd, drop_ins, authentication_input, ..host };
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
        let details = running.unwrap_or_else(|| self.begin(&spec));
        command.note = takeover::describe(command, self.unit, &spec, &rendered.files, &details)?;
        self.started_at.send_replace(Some(details.at));
        self.started.send_replace(Some((version, Arc::new(spec))));
        Ok(())
    }

    /// Repairs what a new process would trip over.
    async fn clear_the_way(&self, has_nftables: bool, version: ProgramVersion) {
        if has_nftables
            && REUSED_ENDPOINT_CHAINS.is_in(version.minor)
            && let Err(error) = retire_empty_proxy_chains(&self.host).await
        {
            warn!(
                error = chain(&error),
                "cannot retire kube-proxy's empty chains; a Service may refuse connections"
            );
        }
        if self.unit.name.as_str() == muster_types::kubernetes::CONTAINERD {
            super::sandboxes::repair_cgroups();
        }
        if self.unit.name.as_str() == API_SERVER {
            crate::start_gate::close(&self.host).await;
        }
    }

    /// Notes a start that follows at once, from this thread.
    fn begin(&self, spec: &NodeSpec) -> StartDetails {
        let names = self.holder_names.get();
        if let Some(Err(error)) = names.map(|names| names.name_thread()) {
            warn!(unit = %self.unit.name, error = chain(&error), "no host name of its own; its lease will expire");
        }
        #[expect(clippy::disallowed_methods, reason = "compared with times that the unit writes")]
        let now = SystemTime::now();
        StartDetails::new(self.unit, spec, now, names.map(|names| names.last()))
    }

    /// Rejects an API server that is too far from the last one of this node. Until one has served here, it and the
    /// controllers are compared with another node's: a new machine may have an image from before several upgrades.
    async fn check_version(&self, own: ProgramVersion) -> Result<(), String> {
        let last = match read_version_file(&self.host.state_dir.join(VERSION_FILE)) {
            Err(why) if self.version_file().is_some() => return Err(why),
            read => read.unwrap_or_default(),
        };
        let limit = match (self.unit.name.as_str(), last, self.balancer.has_ready_server()) {
            (API_SERVER, Some(last), _) => return check_upgrade(last, own),
            (API_SERVER | CONTROLLER_MANAGER | SCHEDULER, None, true) => VERSION_TIMEOUT,
            (API_SERVER, None, false) => UNPROBED_VERSION_TIMEOUT,
            _ => return Ok(()),
        };
        match timeout(limit, self.version_of_cluster()).await.ok().flatten() {
            Some(other) if check_upgrade(other, own).is_err() => Err(format!(
                "version {own} cannot run next to the cluster's {other}: install that, or run \
                 `musterctl upgrade --kubernetes {other} -n {}`",
                self.specs.borrow().name
            )),
            _ => Ok(()),
        }
    }

    /// Returns the version of the first other API server that answers.
    async fn version_of_cluster(&self) -> Option<ProgramVersion> {
        let mut replies = JoinSet::new();
        for server in self.balancer.other_servers() {
            let tls = Some((ServerKind::Api, KeyFile::AdminClient));
            let mut client = KubernetesApiClient::new(&self.specs, server, tls);
            replies.spawn(async move { client.get::<VersionInfo>("/version").await });
        }
        loop {
            if let Ok(Ok(reply)) = replies.join_next().await? {
                return reply.git_version.strip_prefix('v')?.parse().ok();
            }
        }
    }

    /// Writes the files that the unit reads again while it runs. Returns the spec that its keys are from.
    pub(super) fn write_reloaded_files(&self) -> io::Result<Arc<NodeSpec>> {
        let _writing = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        let started = self.started.borrow().clone();
        let spec = self.write_keys(started.as_ref().map(|(version, _)| *version))?;
        // The API server would reload a file that an administrator edits on the machine, but it has Muster's copy.
        if let Some((version, old)) = started
            && let Some(input) = authentication::read_input(&old)
            && let Some(text) = authentication::configuration(version.minor, &old, Some(&input))
        {
            let path = authentication::path();
            replace_if_changed(Path::new(&path), (text + "\n").as_bytes(), self.file_mode())?;
        }
        Ok(spec)
    }

    /// Writes the keys, and the authorizers of an API server whose version is known. Returns the spec that they are from.
    fn write_keys(&self, version: Option<ProgramVersion>) -> io::Result<Arc<NodeSpec>> {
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
        if let Some(version) = version.filter(|_| self.unit.name.as_str() == API_SERVER) {
            let text =
                format!("{:#}\n", authorization::configuration(version.minor, &spec.revoked));
            replace_if_changed(
                Path::new(&authorization::path()),
                text.as_bytes(),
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
        (self.unit.name.as_str() == API_SERVER).then(|| self.host.state_dir.join(VERSION_FILE))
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

/// Returns the last version that has served; `None` if none has. After a failed read that is unknown.
fn read_version_file(path: &Path) -> Result<Option<ProgramVersion>, String> {
    match fs::read(path) {
        Ok(bytes) => Ok(parse_version_file(&String::from_utf8_lossy(&bytes))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!(
            "cannot read the last version from {}: {error}; remove the file if it is damaged \
             (Muster OS: with `musterctl debug`, below /host)",
            path.display()
        )),
    }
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

    /// The bug: the only API server could then skip a minor version.
    #[test]
    fn an_unreadable_version_file_is_not_a_missing_one() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(read_version_file(&directory.path().join(VERSION_FILE)), Ok(None));
        assert!(read_version_file(directory.path()).is_err());
    }
}

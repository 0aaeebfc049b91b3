//! Checks that containerd can start pods. kubelet reports a node as ready on which every start fails.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use muster_types::error::chain;
use muster_units::logs::{LogFileReader, LogFilter, ProcessLog};
use tokio::task::spawn_blocking;
use tracing::warn;

use crate::cri::ContainerClient;
use crate::host::{CNI_PLUGINS, KubernetesHost};
use crate::program;
use crate::runtime::{LayerStore, ensure_sandbox_image, has_sandbox_image};

/// Interval of the checks that ask containerd.
const INTERVAL: Duration = Duration::from_secs(30);

/// Time until a failed check is repeated, and between two trial sandboxes.
const RETRY_DELAY: Duration = Duration::from_secs(5);

const SHIM: &str = "containerd-shim-runc-v2";

/// containerd logs an error with the name of the call when it cannot start a pod.
const START_CALLS: [&str; 3] = ["RunPodSandbox", "CreateContainer", "StartContainer"];

/// Changes whenever the file is written, replaced or removed.
type FileStamp = Option<(u64, u64, i64, i64)>;

fn stamp(path: &Path) -> FileStamp {
    let file = path.metadata().ok()?;
    Some((file.ino(), file.len(), file.ctime(), file.ctime_nsec()))
}

fn stamped(paths: Vec<PathBuf>) -> Vec<(FileStamp, PathBuf)> {
    paths.into_iter().map(|path| (stamp(&path), path)).collect()
}

/// Checks one process of containerd.
#[derive(Debug)]
pub(super) struct PodStartCheck {
    log: ProcessLog,
    /// Reads containerd's errors since the first check.
    errors: Option<LogFileReader>,
    /// Time at which containerd was last asked for its layers and the sandbox image.
    asked_at: Option<Instant>,
    /// The files that have passed. They are not read again until they change.
    sandbox_files: Vec<(FileStamp, PathBuf)>,
    programs: Vec<(FileStamp, PathBuf)>,
    /// A pod has failed to start, and no trial sandbox has started since.
    needs_trial: bool,
    tried_at: Option<Instant>,
    failure: Option<(Instant, String)>,
}

impl PodStartCheck {
    pub(super) fn new(log: ProcessLog) -> Self {
        Self {
            log,
            errors: None,
            asked_at: None,
            sandbox_files: Vec::new(),
            programs: Vec::new(),
            needs_trial: false,
            tried_at: None,
            failure: None,
        }
    }

    /// Repairs what the node can repair. The first call may take long, and kubelet starts after it.
    pub(super) async fn run(
        &mut self,
        host: &KubernetesHost,
        has_bridge: bool,
    ) -> Result<(), String> {
        if let Some((_, why)) = self.failure.as_ref().filter(|(at, _)| at.elapsed() < RETRY_DELAY) {
            return Err(why.clone());
        }
        let checked = async {
            Box::pin(self.check_images(host)).await?;
            self.check_programs(host, has_bridge).await?;
            Box::pin(self.check_starts(host)).await
        };
        let problem = checked.await.err().map(|error| format!("no pod can start: {error}"));
        self.failure = problem.clone().map(|why| (Instant::now(), why));
        problem.map_or(Ok(()), Err)
    }

    async fn check_images(&mut self, host: &KubernetesHost) -> io::Result<()> {
        let mut is_whole = !self.sandbox_files.is_empty()
            && self.sandbox_files.iter().all(|(known, path)| stamp(path) == *known);
        if self.asked_at.is_none_or(|at| at.elapsed() > INTERVAL) {
            // On a full disk, kubelet must start all the same.
            if let Err(error) = Box::pin(LayerStore::new(host).verify_after_boot()).await {
                warn!(error = chain(&error), "cannot verify the layers of images");
            }
            is_whole &= has_sandbox_image().await?;
            self.asked_at = Some(Instant::now());
        }
        if !is_whole {
            self.sandbox_files.clear();
            self.sandbox_files = stamped(Box::pin(ensure_sandbox_image(host)).await?);
        }
        Ok(())
    }

    /// Runs each program that containerd needs for a pod. A CNI plugin ignores the argument, and prints its version too.
    async fn check_programs(&mut self, host: &KubernetesHost, has_bridge: bool) -> io::Result<()> {
        let mut paths = vec![host.program(SHIM), host.program("runc")];
        if let Some(directory) = host.cni_plugin_dir().filter(|_| has_bridge) {
            paths.extend(CNI_PLUGINS.map(|plugin| directory.join(plugin)));
        }
        let programs = stamped(paths);
        let changed = programs.iter().filter(|program| !self.programs.contains(program));
        try_join_all(changed.map(|(_, path)| program::check_runs(path, version_flag(path))))
            .await?;
        self.programs = programs;
        Ok(())
    }

    /// A pod may fail for a reason of its own. So after a failure, a sandbox without any settings decides.
    async fn check_starts(&mut self, host: &KubernetesHost) -> io::Result<()> {
        let (log, errors) = (self.log.clone(), self.errors.take());
        match spawn_blocking(move || has_failed_start(&log, errors)).await? {
            Ok((has_failed, errors)) => {
                self.needs_trial |= has_failed;
                self.errors = Some(errors);
            }
            Err(error) => warn!(error = chain(&error), "cannot read the log of containerd"),
        }
        let is_due =
            self.failure.is_some() || self.tried_at.is_none_or(|at| at.elapsed() > INTERVAL);
        if self.needs_trial && is_due {
            self.tried_at = Some(Instant::now());
            let cgroup = if host.has_systemd { "system.slice" } else { "" };
            ContainerClient::connect(&host.runtime_socket()).await?.try_sandbox(cgroup).await?;
            self.needs_trial = false;
        }
        Ok(())
    }
}

/// The shim of containerd 1 knows only the short form.
fn version_flag(program: &Path) -> &'static str {
    if program.ends_with(SHIM) { "-v" } else { "--version" }
}

/// Reads the new errors of containerd. Blocks.
fn has_failed_start(
    log: &ProcessLog,
    errors: Option<LogFileReader>,
) -> io::Result<(bool, LogFileReader)> {
    let from_now = LogFilter { tail: Some(0), contains: b"level=error".to_vec(), since: None };
    let mut errors = errors.map_or_else(|| log.reader(&from_now), Ok)?;
    let mut has_failed = false;
    while let Some(piece) = errors.read()? {
        let text = String::from_utf8_lossy(&piece.text);
        has_failed |= START_CALLS.iter().any(|call| text.contains(call));
    }
    Ok((has_failed, errors))
}

//! One unit under its supervisor: probes it, keeps its keys current, and publishes its status.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use muster_types::error::chain;
use muster_types::kubernetes::{API_SERVER, CommandLineFlags, KUBELET};
use muster_types::pod_network::PodNetworkSettings;
use muster_types::text::sanitize;
use muster_types::{NodeId, UnitDocuments};
use muster_units::logs::{LogConfig, ProcessLog};
use muster_units::supervisor::{
    ProcessPhase, ProcessStatus, SupervisionPolicy, Supervisor, SupervisorStopped, SupervisorTask,
};
use muster_units::units::ProgramVersion;
use muster_units::units::{UnitHealth, UnitStatus};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::definition::{UnitDefinition, UnitProbe};
use super::health::Prober;
use super::launch::Launcher;
use super::lease::{HolderNames, LeaseHandover};
use super::takeover::StartDetails;
use super::{api_server, cgroup, kubelet};
use crate::api::nodes::KubernetesNode;
use crate::api::watch::WatchCache;
use crate::balancer::ApiServerBalancer;
use crate::host::KubernetesHost;
use crate::registry_logins::RegistryLogins;
use crate::spec::{KeyFile, SpecReceiver, UnitSettings, UnitSettingsSource};

/// Interval between the first probes of a process. It grows by a twentieth each time, or by half once the process is
/// healthy, up to the second value.
const FIRST_PROBE_INTERVAL: Duration = Duration::from_millis(50);
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Interval at which keys that something has changed are restored.
const KEY_INTERVAL: Duration = Duration::from_secs(30);

/// Lines of a crashed process that its status keeps. The log has the others.
const MAX_LAST_LINES: usize = 5;

/// A unit of this node.
#[derive(Debug)]
pub struct SupervisedUnit {
    launcher: Arc<Launcher>,
    /// Stops and restarts it.
    pub supervisor: Supervisor,
    pub log: ProcessLog,
    status: watch::Sender<UnitStatus>,
}

impl SupervisedUnit {
    /// Creates a stopped unit. The caller runs the task, and [`Self::monitor`].
    pub fn new(
        definition: &'static UnitDefinition,
        host: &KubernetesHost,
        specs: &SpecReceiver,
        settings: Arc<dyn UnitSettingsSource>,
        balancer: &ApiServerBalancer,
    ) -> (Self, SupervisorTask) {
        let launcher = Arc::new(Launcher::new(definition, host, specs, settings, balancer));
        let log = ProcessLog::new(LogConfig::new(
            launcher.log_dir().join(format!("{}.log", definition.name)),
        ));
        let policy = SupervisionPolicy {
            // At least half of it passes. Every balancer must fail a probe before a crashed API server listens
            // again: until that is ready, it forbids requests.
            initial_backoff: Duration::from_millis(2500),
            // Controllers exit when the API is away, and must be back soon after it.
            max_backoff: Duration::from_secs(10),
            // etcd stops afterwards, within the time that `musterd` has for its own stop.
            stop_timeout: Duration::from_secs(8),
            hang_timeout: Duration::from_secs(80),
            ..SupervisionPolicy::default()
        };
        let (supervisor, task) = Supervisor::new(definition.name.as_str(), policy, log.clone());
        (Self { launcher, supervisor, log, status: watch::Sender::new(UnitStatus::STOPPED) }, task)
    }

    /// Returns `None` for a unit that elects no leader. Call it before the first start.
    pub fn lease_handover(&self, node: NodeId, task: &SupervisorTask) -> Option<LeaseHandover> {
        let Launcher { unit, specs, holder_names, .. } = &*self.launcher;
        let running = task.inherited().and_then(|note| StartDetails::of(note).ok()?.holder);
        let new = || Arc::new(HolderNames::new(&specs.borrow().name, node, running));
        (unit.check == UnitProbe::Controller).then(|| LeaseHandover {
            unit: unit.name.as_str(),
            names: Arc::clone(holder_names.get_or_init(new)),
            specs: specs.clone(),
            process: self.supervisor.status(),
        })
    }

    pub async fn start(&self) -> Result<(), SupervisorStopped> {
        self.supervisor.set_spec(self.launcher.process()).await
    }

    pub fn status(&self) -> watch::Receiver<UnitStatus> {
        self.status.subscribe()
    }

    /// Returns the operator's settings of its last start; `None` before the first.
    pub fn started_settings(&self) -> Option<UnitSettings> {
        let Launcher { unit, started, .. } = &*self.launcher;
        started.borrow().as_ref().map(|(_, spec)| spec.settings_of(unit.name.as_str()))
    }

    /// Returns the operator's flags of its last start; `None` before the first.
    pub fn started_flags(&self) -> Option<CommandLineFlags> {
        let Launcher { unit, started, .. } = &*self.launcher;
        started
            .borrow()
            .as_ref()
            .map(|(_, spec)| spec.flags.get(unit.name.as_str()).cloned().unwrap_or_default())
    }

    /// Returns the settings of the pod network at its last start; `None` before the first.
    pub fn started_pod_network(&self) -> Option<PodNetworkSettings> {
        self.launcher.started.borrow().as_ref().map(|(_, spec)| spec.pod_network)
    }

    /// Returns the operator's documents of its last start; `None` before the first.
    pub fn started_documents(&self) -> Option<UnitDocuments> {
        let Launcher { unit, started, .. } = &*self.launcher;
        started.borrow().as_ref().map(|(_, spec)| spec.documents.of_unit(unit.name.as_str()))
    }

    /// Returns the logins for registries of its last start; `None` before the first, and for all units but containerd.
    pub fn started_logins(&self) -> Option<RegistryLogins> {
        let Launcher { unit, started, .. } = &*self.launcher;
        let logins = started.borrow().as_ref().map(|(_, spec)| spec.registry_logins.clone());
        logins.filter(|_| unit.name.as_str() == muster_types::kubernetes::CONTAINERD)
    }

    /// Returns the version of the program at its last start; `None` before the first.
    pub fn started_version(&self) -> Option<ProgramVersion> {
        self.launcher.started.borrow().as_ref().map(|(version, _)| *version)
    }

    /// Returns the time at which its process started; `None` while it has none.
    pub fn running_since(&self) -> Option<SystemTime> {
        let is_running = self.supervisor.status().borrow().phase == ProcessPhase::Running;
        self.launcher.started_at.borrow().filter(|_| is_running)
    }

    /// Returns the server certificate of a running kubelet, if it needs a restart to serve a newer one.
    pub fn outdated_certificate(&self) -> Option<CertificateDer<'static>> {
        let Launcher { unit, specs, started, .. } = &*self.launcher;
        let (version, old) = started.borrow().clone()?;
        let is_outdated = unit.name.as_str() == KUBELET
            && self.supervisor.status().borrow().phase == ProcessPhase::Running
            && kubelet::needs_restart(version.minor, &old, &specs.borrow());
        if !is_outdated {
            return None;
        }
        CertificateDer::from_pem_slice(old.keys.get(KeyFile::KubeletServer).as_bytes()).ok()
    }

    /// For the API server: returns true if it was started before the cluster confined pods, and so has no default of Pod
    /// Security.
    pub fn lacks_pod_security(&self) -> bool {
        self.launcher.started.borrow().as_ref().is_some_and(|(version, old)| {
            !old.network.confines_pods && api_server::takes_pod_security_default(version.minor, old)
        })
    }

    /// Returns true if this node's API endpoint has another ready server than its own, or the cluster has no other.
    pub fn is_replaceable(&self) -> bool {
        self.launcher.balancer.has_spare_server()
    }

    /// Keeps the status and the keys current, until the supervisor has ended.
    pub async fn monitor(&self, nodes: &WatchCache<KubernetesNode>) {
        tokio::select! {
            () = Box::pin(self.follow_process(nodes)) => {}
            () = self.follow_spec() => {}
        }
    }

    async fn follow_process(&self, nodes: &WatchCache<KubernetesNode>) {
        let mut processes = self.supervisor.status();
        loop {
            let process = processes.borrow_and_update().clone();
            self.status.send_replace(status_of(&process));
            if process.phase == ProcessPhase::Stopping
                && self.launcher.unit.name.as_str() == API_SERVER
            {
                self.launcher.balancer.on_own_server_stop();
            }
            tokio::select! {
                changed = processes.wait_for(|next| *next != process) => if changed.is_err() { return },
                () = self.probe(nodes, process.pid.unwrap_or_default()), if process.phase == ProcessPhase::Running => return,
            }
        }
    }

    async fn probe(&self, nodes: &WatchCache<KubernetesNode>, pid: u32) {
        let unit = self.launcher.unit;
        let is_limited = unit.privileges.user().is_some();
        let entered = spawn_blocking(move || cgroup::enter(unit.name.as_str(), pid, is_limited));
        if let Ok(Err(error)) = entered.await {
            warn!(
                unit = %unit.name, error = chain(&error),
                "a unit stays in the cgroup of musterd"
            );
        }
        let (mut prober, mut interval) =
            (Prober::new(&self.launcher, nodes, &self.log), FIRST_PROBE_INTERVAL);
        loop {
            sleep(interval).await;
            let health = prober.probe().await;
            let growth = interval / if health.is_healthy() { 2 } else { 20 };
            interval = (interval + growth).min(PROBE_INTERVAL);
            if self.supervisor.report_probe(!matches!(health, UnitHealth::Silent(_))).await.is_err()
            {
                return;
            }
            self.status.send_if_modified(|status| {
                std::mem::replace(&mut status.health, health) != status.health
            });
        }
    }

    /// Writes renewed keys. Restarts a process that cannot work any longer as it was started.
    async fn follow_spec(&self) {
        let Launcher { unit, specs, started, .. } = &*self.launcher;
        let mut specs = specs.clone();
        while !matches!(timeout(KEY_INTERVAL, specs.changed()).await, Ok(Err(_))) {
            let launcher = Arc::clone(&self.launcher);
            let write = move || launcher.write_reloaded_files();
            let spec = match async { spawn_blocking(write).await? }.await {
                Ok(spec) => spec,
                Err(error) => {
                    warn!(
                        unit = %unit.name, error = chain(&error),
                        "cannot write the keys of a unit"
                    );
                    continue;
                }
            };
            let is_stale = started.borrow().as_ref().is_some_and(|(_, old)| {
                old.address != spec.address
                    || unit.name.as_str() == KUBELET
                        && old.secondary_address != spec.secondary_address
            });
            if is_stale && self.supervisor.status().borrow().phase == ProcessPhase::Running {
                info!(unit = %unit.name, "restarting a unit for its new address");
                self.supervisor.restart().await.ok(); // `follow_process` notices its end
            }
        }
    }
}

fn status_of(process: &ProcessStatus) -> UnitStatus {
    UnitStatus {
        phase: process.phase.into(),
        health: UnitHealth::Unknown,
        pid: process.pid,
        restarts: process.restarts,
        unplanned_restarts: process.unplanned_restarts,
        last_exit: process.last_exit,
        is_exit_planned: process.is_exit_planned,
        last_error: last_error(&process.last_lines),
        last_lines: last_lines(process.phase, &process.last_lines),
        problem: process.problem.clone(),
    }
}

/// Returns the last lines of a process that has crashed; none in any other phase.
fn last_lines(phase: ProcessPhase, lines: &[String]) -> Vec<String> {
    let kept = if phase == ProcessPhase::BackingOff { MAX_LAST_LINES } else { 0 };
    lines[lines.len().saturating_sub(kept)..].iter().map(String::as_str).map(sanitize).collect()
}

/// Returns the last error among these lines with the lines that continue it, or else the last line.
fn last_error(lines: &[String]) -> Option<String> {
    let error = lines.iter().enumerate().rev().find_map(|(at, line)| {
        let first = match klog_entry(line) {
            Some(entry) => matches!(entry, ('E' | 'F', _)).then_some(entry.1)?,
            None if line.starts_with("panic: ") => line,
            None => line.strip_prefix("Error: ")?,
        };
        let rest = lines[at + 1..].iter().take_while(|line| klog_entry(line).is_none());
        let parts: Vec<_> = [first].into_iter().chain(rest.map(|line| line.trim())).collect();
        Some(parts.join(" "))
    });
    let last_line = || lines.iter().rfind(|line| !line.trim().is_empty()).cloned();
    error.or_else(last_line).as_deref().map(sanitize)
}

/// Returns the severity and the message of a line of klog. It begins with a letter and the date.
fn klog_entry(line: &str) -> Option<(char, &str)> {
    let rest = line.strip_prefix(['I', 'W', 'E', 'F'])?;
    let (_, message) =
        rest.split_once("] ").filter(|_| rest.starts_with(|c: char| c.is_ascii_digit()))?;
    Some((line.chars().next()?, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_crashed_process_has_last_lines_and_they_are_few_and_plain() {
        let lines = ["1", "2", "3", "4", "5", "a\tb"].map(str::to_owned);
        assert_eq!(last_lines(ProcessPhase::BackingOff, &lines), ["2", "3", "4", "5", "a b"]);
        assert_eq!(last_lines(ProcessPhase::Running, &lines).len(), 0);
    }

    #[test]
    fn the_last_error_has_all_its_lines_and_no_later_entry() {
        for (printed, expected) in [
            (
                "E0101 a.go:7] old\nF0101 a.go:8] wrong:\n  line 3\nI0101 a.go:9] bye",
                "wrong: line 3",
            ),
            ("I0101 a.go:7] start\nError: wrong:\nline 3", "wrong: line 3"),
            ("E0101 a.go:7] old\npanic: nil map", "panic: nil map"),
            ("first\ncontainerd: wrong\n ", "containerd: wrong"),
        ] {
            let lines: Vec<_> = printed.lines().map(str::to_owned).collect();
            assert_eq!(last_error(&lines).as_deref(), Some(expected));
        }
    }
}

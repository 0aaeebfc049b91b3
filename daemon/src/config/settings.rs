//! Makes this machine's settings as the configuration has them, and again at intervals: something else may
//! have changed them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::HEXLOWER;
use muster_os::data_disks;
use muster_state::feature_level::WORKERS_WITHOUT_SECRETS;
use muster_types::{ConfigVersion, NodeName, Role};
use muster_units::settings::{
    ConvergenceOutcome, DesiredSettings, FallbackSettings, MachineClaim, SettingsStore,
};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use crate::config::agreed::{self, AgreedConfig, ConfigReceiver, ParsedConfig};
use crate::config::held_files;
use crate::config::host::HostSettings;
use crate::config::registries;
use crate::config::worker_file::WorkerFile;
use crate::machine::kept_settings::SettingsByUnit;
use crate::machine::state_dir::StateDir;
use crate::process::clock;
use crate::status::{ConfigStatus, NodeStatus, StatusWriter};

/// Interval at which settings are read back.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The same while another `musterd` makes them, and some differ.
const COMPARE_INTERVAL: Duration = Duration::from_millis(500);

/// Restored settings that the status keeps.
const MAX_DRIFT: usize = 16;

/// Inputs of the controller.
#[derive(Debug)]
pub struct SettingsController {
    pub name: NodeName,
    pub role: Role,
    /// The record of the settings lies directly in it.
    pub state_dir: PathBuf,
    pub has_kubernetes: bool,
    pub current: ConfigReceiver,
    /// The files of these units stay as they are until their turn.
    pub kept: watch::Receiver<SettingsByUnit>,
    pub status: StatusWriter,
    /// Only on Muster OS.
    pub host: Option<HostSettings>,
    /// Only on a worker. `host` writes the same file, so one task has both.
    pub worker_file: Option<WorkerFile>,
}

impl SettingsController {
    /// Runs until `stop`.
    pub async fn run(mut self, stop: CancellationToken) {
        let mut claim = None;
        let Some(mut store) = stop.run_until_cancelled(self.open()).await else { return };
        let mut desired = store.desired().clone();
        let mut unreadable = None;
        let mut last_read: Option<Arc<AgreedConfig>> = None;
        let mut status = ConfigStatus::default();
        while !stop.is_cancelled() {
            let current = self.current.borrow_and_update().clone();
            // Once: the time that is left of a trial counts from its arrival.
            let is_read = |current: &Arc<_>| {
                last_read.as_ref().is_some_and(|last| Arc::ptr_eq(last, current))
            };
            if let Some(current) = current.filter(|current| !is_read(current)) {
                // After a recovery, other files may have the same number.
                status.digest.clear();
                match self.desired(last_read.insert(current)) {
                    Ok(read) => (desired, unreadable) = (read, None),
                    Err(why) => unreadable = Some(why),
                }
            }
            let of_host = Box::pin(self.converge_host(last_read.as_deref(), &mut status));
            let Some(host_problems) = stop.run_until_cancelled(of_host).await else { return };
            status.secret_files = self.scrub_worker_file().await;
            let now = clock::now_millis();
            // A trial whose time is over does not begin again while the leader has yet to end it.
            let is_connected =
                status.version == desired.version && self.status.reader().get(is_connected);
            let kept = self.kept.borrow_and_update().clone();
            let wanted = self.with_held_files(&desired, last_read.as_deref(), &kept);
            let unclaimed = acquire(&mut claim).err();
            let pass = tokio::task::spawn_blocking(move || {
                let found = match unclaimed {
                    None => store.converge(&wanted, is_connected, now),
                    Some(why) => store.compare(wanted.in_force(is_connected, now), &why),
                };
                (store, found)
            });
            let Ok((returned, found)) = pass.await else { return };
            store = returned;
            if let Some(current) = last_read
                .as_ref()
                .filter(|_| status.version != found.version || status.digest.is_empty())
            {
                self.summarize(current, found.version, &mut status);
            }
            // The other musterd may be writing them now.
            let interval = if claim.is_none() && !found.problems.is_empty() {
                COMPARE_INTERVAL
            } else {
                CHECK_INTERVAL
            };
            let devices = status.devices.clone();
            let missing = tokio::task::spawn_blocking(move || agreed::missing_devices(&devices));
            let mut others = missing.await.unwrap_or_default();
            others.extend(host_problems);
            others.extend(unreadable.clone().map(|why| (String::new(), why)));
            update(&mut status, found, others);
            status.written_files = Arc::new(held_files::of_next_starts(&kept, &status));
            self.status.set_config(status.clone());
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                Ok(()) = self.current.changed() => {}
                Ok(()) = self.kept.changed() => {}
                () = sleep(interval) => {}
            }
        }
    }

    /// Returns the settings to make now: a unit that keeps its settings keeps its files too.
    fn with_held_files(
        &self,
        desired: &DesiredSettings,
        current: Option<&AgreedConfig>,
        kept: &SettingsByUnit,
    ) -> DesiredSettings {
        let mut wanted = desired.clone();
        if self.has_kubernetes {
            let config = current.and_then(|current| current.config.as_ref().ok());
            let own = config.map_or_default(|config| config.settings(&self.name, self.role));
            held_files::apply(&own, kept, &mut wanted);
        }
        wanted
    }

    /// Applies the settings that only Muster OS has, and returns their problems.
    async fn converge_host(
        &self,
        current: Option<&AgreedConfig>,
        status: &mut ConfigStatus,
    ) -> BTreeMap<String, String> {
        let Some(host) = &self.host else { return BTreeMap::new() };
        let own = current.and_then(|current| {
            let settings = current.config.as_ref().ok()?.settings(&self.name, self.role);
            Some(settings.host)
        });
        let disks = own.as_ref().and_then(|own| own.disks.clone());
        let mut outcome = host.converge(own).await;
        status.needs_reboot = outcome.needs_reboot;
        // A disk may appear late, and so may the cluster's list. `converge` reports an unreadable node.yaml.
        let provide = move || data_disks::configured(disks).map(|all| data_disks::provide(&all));
        if let Ok(Ok(problems)) = tokio::task::spawn_blocking(provide).await {
            outcome.problems.extend(problems);
        }
        outcome.problems
    }

    /// Deletes the secrets of a worker's file, once the cluster can no longer return to a version whose workers keep them.
    async fn scrub_worker_file(&self) -> Vec<String> {
        let is_due = self.status.reader().is_worker_at(WORKERS_WITHOUT_SECRETS)
            // Until the membership is on the disk, the next start needs the token.
            && StateDir::membership_in(&self.state_dir).exists();
        let Some(file) = self.worker_file.clone().filter(|_| is_due) else { return Vec::new() };
        tokio::task::spawn_blocking(move || file.scrub()).await.unwrap_or_default()
    }

    /// Waits until the record can be read. Raft and etcd matter more than the settings, so the node runs meanwhile.
    async fn open(&self) -> SettingsStore {
        let mut logged = None;
        loop {
            let why =
                match SettingsStore::open(self.state_dir.join("settings.json"), &self.state_dir) {
                    Ok(store) => return store,
                    Err(error) => muster_types::error::chain(&error),
                };
            if logged.as_ref() != Some(&why) {
                error!(why, "this machine's settings are left as they are");
                self.report_problem(logged.insert(why).clone());
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Enters the digest and the flags of the version that is applied.
    fn summarize(&self, current: &AgreedConfig, version: ConfigVersion, status: &mut ConfigStatus) {
        let fallback = current.fallback.as_ref().filter(|fallback| fallback.version == version);
        let Ok(config) = fallback.map_or(&current.config, |fallback| &fallback.config) else {
            return;
        };
        let settings = config.settings(&self.name, self.role);
        (status.snapshots, status.telemetry) =
            (settings.snapshots, settings.telemetry.clone().into());
        status.documents = settings.unit_documents();
        let before = current.fallback.as_ref().filter(|_| fallback.is_none());
        let before = before.and_then(|before| before.config.as_ref().ok());
        status.before_trial = before
            .map_or_default(|before| held_files::by_unit(&before.settings(&self.name, self.role)));
        status.registry_logins = registries::logins(&settings.kubernetes);
        status.mirrors.clone_from(&settings.kubernetes.mirrors);
        // Readers see the digest, and could guess a short secret by it.
        let settings = settings.redacted();
        let sum = digest(&SHA256, serde_json::json!(settings.values()).to_string().as_bytes());
        status.digest = HEXLOWER.encode(&sum.as_ref()[..6]);
        status.ineffective = agreed::ineffective(&settings, self.role, self.has_kubernetes);
        status.refused = agreed::refused(&settings);
        status.pod_network = settings.kubernetes.pod_network;
        status.flags = settings.kubernetes.flags;
        status.flags.insert(muster_units::units::etcd::NAME.as_str(), settings.etcd_flags);
        status.devices = settings.devices;
    }

    /// Publishes a problem that concerns every setting.
    fn report_problem(&self, why: String) {
        let problems = BTreeMap::from([(String::new(), why)]);
        self.status.set_config(ConfigStatus { problems, ..ConfigStatus::default() });
    }

    /// The settings of this node in a version. The error is for a version of the configuration that this
    /// version of Muster cannot read: the settings stay as they are.
    fn desired(&self, current: &AgreedConfig) -> Result<DesiredSettings, String> {
        let settings = |config: &ParsedConfig| {
            let own = config.clone()?.settings(&self.name, self.role);
            Ok::<_, String>(agreed::resources(own, self.has_kubernetes))
        };
        let fallback = current.fallback.as_ref().map(|fallback| {
            let at = clock::now_millis().saturating_add(fallback.left);
            let (version, settings) = (fallback.version, settings(&fallback.config)?);
            Ok::<_, String>(FallbackSettings { version, settings, at })
        });
        let (version, settings) = (current.version, settings(&current.config)?);
        Ok(DesiredSettings { version, settings, fallback: fallback.transpose()? })
    }
}

/// Claims this machine's settings, unless this node has. The error is the reason why it must not write them.
fn acquire(claim: &mut Option<MachineClaim>) -> Result<(), String> {
    if claim.is_none() {
        *claim = MachineClaim::acquire()
            .map_err(|error| format!("cannot claim this machine's settings: {error}"))?;
    }
    claim
        .as_ref()
        .map(drop)
        .ok_or_else(|| "differs, and another musterd on this machine makes its settings".to_owned())
}

fn is_connected(node: &NodeStatus) -> bool {
    match &node.group {
        Some(group) => group.leaderless_for().is_zero(),
        None => node.connected,
    }
}

/// Enters the result of a pass. Logs what is new.
fn update(
    status: &mut ConfigStatus,
    found: ConvergenceOutcome,
    other_problems: BTreeMap<String, String>,
) {
    let ConvergenceOutcome { version, problems, drift } = found;
    if status.version != version {
        info!(%version, "applied the configuration");
    }
    let mut all: BTreeMap<String, String> =
        problems.into_iter().map(|(resource, why)| (resource.to_string(), why)).collect();
    all.extend(other_problems);
    for (resource, why) in all.iter().filter(|(path, why)| status.problems.get(*path) != Some(*why))
    {
        warn!(resource, why, "a setting of the configuration cannot be made");
    }
    let now = clock::now_millis();
    for resource in drift {
        warn!(%resource, "something else had changed this setting; it is restored");
        status.drift.push_back((resource.to_string(), now));
    }
    let excess = status.drift.len().saturating_sub(MAX_DRIFT);
    status.drift.drain(..excess);
    (status.version, status.problems) = (version, all);
}

#[cfg(test)]
mod tests {
    use muster_messages::node::ConfigFallback;

    use muster_messages::node::{ConfigFile, FetchConfigReply};

    use super::*;

    /// The bug: it was applied again until the leader ended the trial.
    #[tokio::test(start_paused = true)]
    async fn a_trial_that_is_over_does_not_begin_again_when_the_node_reconnects() {
        let dir = tempfile::tempdir().unwrap();
        let fallback = Some(ConfigFallback { version: 2, files: Vec::new(), left_ms: 0 });
        let tried =
            FetchConfigReply { version: 3, fallback, merges_lists: true, ..Default::default() };
        let (controller, stop) = (controller(dir.path(), tried), CancellationToken::new());
        let status = controller.status.clone();
        let reconnect = async {
            for connected in [false, true] {
                status.set_connected(connected);
                // The paused clock does not advance during a pass.
                sleep(2 * CHECK_INTERVAL).await;
                let applied = status.reader().get(|node| node.config.version);
                assert_eq!(applied, ConfigVersion(2), "connected: {connected}");
            }
            stop.cancel();
        };
        tokio::join!(controller.run(stop.clone()), reconnect);
    }

    /// The bug: after one failed read, no configuration was applied until a restart.
    #[tokio::test(start_paused = true)]
    async fn the_settings_are_made_once_their_record_can_be_read() {
        let dir = tempfile::tempdir().unwrap();
        let record = dir.path().join("settings.json");
        std::fs::write(&record, "damaged").unwrap();
        let current = FetchConfigReply { version: 3, ..FetchConfigReply::default() };
        let (controller, stop) = (controller(dir.path(), current), CancellationToken::new());
        let status = controller.status.reader();
        let repair = async {
            sleep(CHECK_INTERVAL / 2).await;
            assert!(status.get(|node| !node.config.problems.is_empty()));
            std::fs::remove_file(record).unwrap();
            sleep(CHECK_INTERVAL).await;
            assert!(
                status.get(|node| node.config.problems.is_empty() && node.config.version.0 == 3)
            );
            stop.cancel();
        };
        tokio::join!(controller.run(stop.clone()), repair);
    }

    /// The bug: the status kept the digest and the flags of the version that a recovery had lost.
    #[tokio::test(start_paused = true)]
    async fn other_files_with_the_same_number_change_the_status() {
        let dir = tempfile::tempdir().unwrap();
        let labelled = |zone: &str| {
            let text = format!("machine: {{nodeLabels: {{zone: {zone}}}}}");
            let files = vec![ConfigFile { name: "a.yaml".to_owned(), text }];
            Some(Arc::new(FetchConfigReply { version: 5, files, ..Default::default() }.into()))
        };
        let (source, current) = watch::channel(labelled("a"));
        let controller =
            SettingsController { current, ..controller(dir.path(), FetchConfigReply::default()) };
        let (status, stop) = (controller.status.reader(), CancellationToken::new());
        let recover = async {
            sleep(CHECK_INTERVAL / 2).await;
            let before = status.get(|node| node.config.digest.clone());
            source.send_replace(labelled("b"));
            sleep(CHECK_INTERVAL / 2).await;
            assert_ne!(status.get(|node| node.config.digest.clone()), before);
            stop.cancel();
        };
        tokio::join!(controller.run(stop.clone()), recover);
    }

    fn controller(state_dir: &std::path::Path, current: FetchConfigReply) -> SettingsController {
        SettingsController {
            name: "worker-1".parse().unwrap(),
            role: Role::Worker,
            state_dir: state_dir.to_owned(),
            has_kubernetes: false,
            current: watch::channel(Some(Arc::new(current.into()))).1,
            kept: watch::Sender::default().subscribe(),
            status: StatusWriter::new(None, Vec::new()),
            host: None,
            worker_file: None,
        }
    }
}

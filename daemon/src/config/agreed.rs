//! The cluster's configuration, read from the state or from a message. An error means that this version of Muster
//! cannot read it.

use std::collections::BTreeMap;
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use muster_config::{
    ClusterConfig, ListRule, ManagedFile, NodeSettings, RequiredDevices, settings_of_worker,
};
use muster_messages::node::{ConfigFile, FetchConfigReply};
use muster_messages::operator as wire;
use muster_os::paths::is_muster_os;
use muster_state::{ClusterState, ConfigRevision};
use muster_types::kubernetes::API_SERVER;
use muster_types::{ConfigFiles, ConfigVersion, NodeName, Role, UnixMillis};
use muster_units::settings::{MachineSettings, ManagedResource, ResourceContent};
use tokio::sync::watch;

use super::registries;

/// The files of one version, parsed.
pub type ParsedConfig = Result<Arc<ClusterConfig>, String>;

/// Yields the version in force; `None` until it is known.
pub type ConfigReceiver = watch::Receiver<Option<Arc<AgreedConfig>>>;

/// The version in force, as the controllers of a node get it.
#[derive(Debug)]
pub struct AgreedConfig {
    pub version: ConfigVersion,
    pub config: ParsedConfig,
    /// Present while the version is on trial.
    pub fallback: Option<Fallback>,
}

/// The version that follows a trial, unless an operator confirms that.
#[derive(Debug)]
pub struct Fallback {
    pub version: ConfigVersion,
    pub config: ParsedConfig,
    /// The rest of the trial, when this value was made.
    pub left: Duration,
}

impl AgreedConfig {
    /// Returns that of a control-plane node's state.
    pub fn of_state(state: &ClusterState, now: UnixMillis) -> Self {
        let fallback = state.config_trial().map(|trial| {
            let revision = state.revisions().find(|revision| revision.version == trial.previous);
            Fallback {
                version: trial.previous,
                config: parse(&revision.map_or_default(|it| it.files.clone()), list_rule(state)),
                left: trial.ends_at.saturating_duration_since(now),
            }
        });
        Self { version: state.config_version(), config: of_state(state), fallback }
    }

    /// Returns the version that follows the trial; `None` without a trial.
    pub fn reverted(&self) -> Option<Self> {
        let Fallback { version, config, .. } = self.fallback.as_ref()?;
        Some(Self { version: *version, config: config.clone(), fallback: None })
    }
}

impl From<FetchConfigReply> for AgreedConfig {
    fn from(reply: FetchConfigReply) -> Self {
        let rule = ListRule::from_flag(reply.merges_lists);
        let read = |files: Vec<ConfigFile>| {
            parse(&files.into_iter().map(|file| (file.name, file.text)).collect(), rule)
        };
        let fallback = reply.fallback.map(|fallback| Fallback {
            version: ConfigVersion(fallback.version),
            config: read(fallback.files),
            left: Duration::from_millis(fallback.left_ms),
        });
        Self { version: ConfigVersion(reply.version), config: read(reply.files), fallback }
    }
}

/// Returns the configuration in force in a state. A caller that has caught up needs that of its own state, and the
/// published one may be behind. So the last result is kept here, and all states with that revision share it.
pub fn of_state(state: &ClusterState) -> ParsedConfig {
    type Key = (Weak<ConfigRevision>, ListRule);
    static LAST: Mutex<Option<(Key, ParsedConfig)>> = Mutex::new(None);
    let Some(revision) = state.current_revision() else { return Ok(Arc::default()) };
    let rule = list_rule(state);
    let mut last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
    last.take_if(|((known, known_rule), _)| {
        known.as_ptr() != Arc::as_ptr(&revision) || *known_rule != rule
    });
    let parse_anew = || ((Arc::downgrade(&revision), rule), parse(&revision.files, rule));
    last.get_or_insert_with(parse_anew).1.clone()
}

/// Returns the rule for lists at the cluster's feature level.
pub fn list_rule(state: &ClusterState) -> ListRule {
    ListRule::at(state.feature_level())
}

/// Parses the files of a version.
pub fn parse(files: &ConfigFiles, rule: ListRule) -> ParsedConfig {
    let config = ClusterConfig::parse(files).map_err(|error| error.to_string())?;
    Ok(Arc::new(config.with_rule(rule)))
}

/// Reduces the files of a message to the settings of a worker. Takes as long as parsing them.
pub fn keep_settings_of(worker: &NodeName, files: &mut Vec<ConfigFile>, rule: ListRule) {
    let all = files.drain(..).map(|file| (file.name, file.text)).collect();
    let own = settings_of_worker(&all, worker, rule);
    files.extend(own.into_iter().map(|(name, text)| ConfigFile { name, text }));
}

/// Returns the kernel parameters and files among the settings. One of `machine.files` replaces that of a registry.
pub fn resources(settings: NodeSettings, has_kubernetes: bool) -> MachineSettings {
    let NodeSettings {
        sysctls,
        files,
        labels: _,
        releases: _,
        kubernetes,
        devices: _,
        snapshots: _,
        snapshot_store: _,
        etcd_flags: _,
        host: _,
        telemetry: _,
    } = settings;
    let sysctls = sysctls.into_iter().filter(|(path, _)| parameter_refusal(path).is_none());
    let parameters = sysctls.map(|(path, value)| {
        (ManagedResource::KernelParameter(path), ResourceContent::of_kernel_parameter(&value))
    });
    let files = files.into_iter().filter(|(path, file)| refusal(path, file).is_none());
    let files = files.map(|(path, file)| {
        (ManagedResource::File(path), ResourceContent::of_file(&file.content, file.mode))
    });
    let mut all =
        if has_kubernetes { registries::files(&kubernetes) } else { MachineSettings::new() };
    all.extend(parameters.chain(files));
    all
}

/// Returns the reason why this machine must not have a file.
pub(super) fn refusal(path: &Path, file: &ManagedFile) -> Option<String> {
    muster_os::managed_files::refusal(path, file.mode).filter(|_| is_muster_os())
}

fn parameter_refusal(path: &str) -> Option<String> {
    muster_os::managed_files::parameter_refusal(path).filter(|_| is_muster_os())
}

/// Returns the files and kernel parameters that this machine must not have, each with the reason.
pub fn refused(settings: &NodeSettings) -> BTreeMap<String, String> {
    let files = settings.files.iter();
    let files =
        files.filter_map(|(path, file)| Some((path.display().to_string(), refusal(path, file)?)));
    files
        .chain(
            settings
                .sysctls
                .keys()
                .filter_map(|path| Some((path.clone(), parameter_refusal(path)?))),
        )
        .collect()
}

/// Returns the problems of a node as messages. Those of `ineffective` are harmless.
pub fn problem_messages(
    problems: BTreeMap<String, String>,
    ineffective: BTreeMap<String, String>,
) -> Vec<wire::ConfigProblem> {
    let all = ineffective.into_iter().map(|(path, why)| (path, (why, true)));
    let all: BTreeMap<_, _> =
        all.chain(problems.into_iter().map(|(path, why)| (path, (why, false)))).collect();
    all.into_iter()
        .map(|(path, (message, harmless))| wire::ConfigProblem { path, message, harmless })
        .collect()
}

/// Returns the settings that have no effect on this node, each with the reason.
pub fn ineffective(
    settings: &NodeSettings,
    role: Role,
    has_kubernetes: bool,
) -> BTreeMap<String, String> {
    let paths = settings.kubernetes.values().into_keys().filter(|path| {
        !has_kubernetes && (role == Role::ControlPlane || path.starts_with("machine."))
    });
    let reasons =
        paths.map(|path| (path, "has no effect: this node runs no Kubernetes".to_owned()));
    let of_host = settings.host.beyond_checks().into_iter().filter(|_| !is_muster_os());
    let of_host = of_host.map(|path| {
        let has_vip =
            path.ends_with(".interfaces") && !settings.kubernetes.api_access.floating.is_empty();
        let except = if has_vip { ", except for its vip" } else { "" };
        (path, format!("has no effect{except}: it is managed by the host, which is not Muster OS"))
    });
    let reasons = reasons.chain(shutdown_without_logind(settings).filter(|_| has_kubernetes));
    let reasons = reasons.chain(oidc_algorithms(settings).filter(|_| role == Role::ControlPlane));
    reasons.chain(settings.telemetry.ineffective()).chain(of_host).collect()
}

/// Returns the flag for OIDC that has no field in the API server's file for authentication.
fn oidc_algorithms(settings: &NodeSettings) -> Option<(String, String)> {
    settings.kubernetes.flags.get(API_SERVER)?.get("oidc-signing-algs")?;
    let why =
        "has no effect from Kubernetes 1.32: the issuer may sign with any asymmetric algorithm";
    Some(("cluster.apiServer.extraArgs.oidc-signing-algs".to_owned(), why.to_owned()))
}

/// Returns kubelet's settings for a graceful shutdown, if it cannot ask systemd-logind to delay one.
fn shutdown_without_logind(settings: &NodeSettings) -> impl Iterator<Item = (String, String)> {
    let paths = settings.kubernetes.values().into_keys().filter(|path| {
        path.starts_with("machine.kubelet.extraConfig.shutdownGracePeriod")
            && !["/run/systemd/system", "/run/dbus/system_bus_socket"]
                .iter()
                .all(|one| Path::new(one).exists())
    });
    paths.map(|path| {
        (path, "has no effect: kubelet needs systemd-logind and D-Bus for it".to_owned())
    })
}

/// Returns the devices that this machine lacks, each with a message. May block.
pub fn missing_devices(devices: &RequiredDevices) -> BTreeMap<String, String> {
    let mut missing = BTreeMap::new();
    if let Some(disk) = &devices.disk
        && !disk.metadata().is_ok_and(|found| found.file_type().is_block_device())
    {
        missing.insert(
            disk.display().to_string(),
            "the machine has no such disk; see `musterctl disks -n all`".to_owned(),
        );
    }
    // Muster OS creates links, and reports those that it cannot.
    if devices.links.is_empty() || is_muster_os() {
        return missing;
    }
    let present = muster_machine::interfaces();
    for link in &devices.links {
        let why = match &present {
            Ok(present) if present.iter().any(|one| one.name == *link) => continue,
            Ok(_) => "the machine has no such link; see `musterctl interfaces -n all`".to_owned(),
            Err(error) => format!("cannot list the links: {error}"),
        };
        missing.insert(link.clone(), why);
    }
    missing
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_on_trial_comes_with_its_parsed_fallback() {
        let files = |zone: &str| {
            let text = format!("machine: {{nodeLabels: {{zone: {zone}}}}}");
            vec![ConfigFile { name: "a.yaml".to_owned(), text }]
        };
        let zone = |agreed: &AgreedConfig| {
            let settings =
                agreed.config.as_ref().unwrap().settings(&"a".parse().unwrap(), Role::Worker);
            (agreed.version.0, settings.labels["zone"].clone())
        };
        let fallback =
            muster_messages::node::ConfigFallback { version: 2, files: files("old"), left_ms: 5 };
        let tried = AgreedConfig::from(FetchConfigReply {
            version: 3,
            timeline: None,
            files: files("new"),
            fallback: Some(fallback),
            merges_lists: true,
        });
        assert_eq!(zone(&tried), (3, "new".to_owned()));
        let reverted = tried.reverted().unwrap();
        assert_eq!(zone(&reverted), (2, "old".to_owned()));
        assert!(reverted.reverted().is_none());
    }

    #[test]
    fn mirrors_become_files_on_a_node_with_kubernetes_unless_a_file_is_given() {
        let text = "machine:
  registries:
    mirrors: {'*': {endpoints: ['https://b', 'http://a:5000']}, own.example: {endpoints: ['https://c']}}
  files: [{path: /etc/containerd/certs.d/own.example/hosts.toml, content: own}]";
        let config =
            ClusterConfig::parse(&[("a.yaml".to_owned(), text.to_owned())].into()).unwrap();
        let settings = config.settings(&"a".parse().unwrap(), Role::Worker);
        let file = |directory: &str, text: &str| {
            let path = format!("/etc/containerd/certs.d/{directory}/hosts.toml");
            (ManagedResource::File(path.into()), ResourceContent::of_file(text, 0o644))
        };
        let hosts = r#"[host."https://b"]
capabilities = ["pull", "resolve"]
[host."http://a:5000"]
capabilities = ["pull", "resolve"]
"#;
        let own = file("own.example", "own");
        assert_eq!(resources(settings.clone(), false), MachineSettings::from([own.clone()]));
        assert_eq!(
            resources(settings, true),
            MachineSettings::from([file("_default", hosts), own])
        );
    }
}

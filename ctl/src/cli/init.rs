//! `init`: writes the files of a new cluster.

mod lost_cluster;
mod new_cluster;

use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use muster_config::ConfigError;
use muster_transport::hello::permit::BootstrapPermit;
use muster_types::{NodeName, UnixMillis};
use serde::Serialize;
use serde_json::json;
use zeroize::Zeroizing;

pub(crate) use self::lost_cluster::{FromBackupOptions, LostCluster, RebuildView, free_name};
pub(crate) use self::new_cluster::NewCluster;
use super::context::report_context_switch;
use super::failure::{CommandError, CommandFailure, ExitCode};
use super::first_settings::{FirstSettings, FirstSettingsError, FirstSettingsOptions};
use super::os::add_encryption;
use super::parse;
use super::release_keys::{NewReleaseKeys, ReleaseKeyChoice, ReleaseKeysError};
use crate::context::{ContextError, ContextStore, FIRST_SETTINGS, RECOVERY_KEY};
use crate::files::{self, FileError};
use crate::output::{Printer, Render, print_notice};

pub(crate) const NODE_FILE: &str = "node.yaml";

/// Directory beside it with the settings, for later changes.
const SETTINGS: &str = "settings";

/// Number of founders, unless an option or a backup gives it.
pub(crate) const DEFAULT_FOUNDERS: u8 = 3;

/// What to do with a new key for backups.
pub(crate) const KEEP_BACKUP_KEY: &str =
    "Keep a copy of backup.key away from the cluster: with it, one backup rebuilds everything.";

/// Names and texts of files.
pub(crate) type GeneratedFiles = Vec<(&'static str, Zeroizing<String>)>;

/// Write the configuration of a new cluster and its first operator's key
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl init prod --static 10.0.0.11 --static 10.0.0.12 --static 10.0.0.13\n  \
    musterctl init lab --control-planes 1       nodes find each other by multicast DNS\n  \
    musterctl init prod --kubernetes --floating-address 10.0.0.10    kubectl works while any one node is down\n  \
    musterctl init home --kubernetes --addons metrics-server,local-path,metallb=10.0.0.240-10.0.0.250\n  \
    musterctl init again --kubernetes --from cluster/    with these settings, charts and manifests\n  \
    musterctl init big --founder cp-1 --founder cp-2 --founder cp-3\n  \
    musterctl init --from-backup s3://backups/prod --identity backup.key    after the loss of all machines")]
pub(crate) struct Init {
    /// Cluster name: lower-case letters, digits and '-' [default with --from-backup: that of the backup]
    #[arg(value_name = "NAME", value_parser = parse::cluster_name, required_unless_present = "from_backup")]
    name: Option<NodeName>,
    /// Number of control-plane nodes that found the cluster: 1, 3, 5 or 7 [default: 3, or as in the backup]
    #[arg(long, value_name = "N", value_parser = parse::founders, allow_negative_numbers = true)]
    control_planes: Option<u8>,
    /// Let Muster OS encrypt its disks, and write recovery.key; needs a TPM and a signed image
    #[arg(long)]
    encrypt: bool,
    /// Free address of the nodes' subnet for Kubernetes' API, which moves between the control-plane nodes
    #[arg(long, value_name = "IP", requires = "kubernetes", conflicts_with = "from_backup")]
    floating_address: Option<IpAddr>,
    #[command(flatten)]
    settings: FirstSettingsOptions,
    #[command(flatten)]
    backup: FromBackupOptions,
    #[command(flatten)]
    options: InitOptions,
}

/// Options of the commands that write the files of a new cluster.
#[derive(Debug, Args)]
pub(crate) struct InitOptions {
    /// Host name of a control-plane node that founds the cluster; repeat it for each
    #[arg(long = "founder", value_name = "NAME", value_parser = parse::node_name)]
    founders: Vec<NodeName>,
    /// Time from now in which the machines found the cluster by themselves, or 0. Later they wait for the first
    /// contact of musterctl [default: 24h; 0 for twice as many addresses as founders]
    #[arg(long, value_name = "DURATION", value_parser = window_length)]
    bootstrap_window: Option<Duration>,
    /// Output directory [default: a new directory NAME]
    #[arg(long, value_name = "DIR", value_parser = parse::path)]
    out: Option<PathBuf>,
    /// Name of the operator whose key is created
    #[arg(long, value_name = "NAME", default_value = "admin", value_parser = parse::operator)]
    operator: String,
    /// Fixed address of a node, for discovery and as an endpoint of the context; may be repeated
    #[arg(long = "static", value_name = "HOST[:PORT]", value_parser = crate::client::parse_endpoint)]
    fixed: Vec<String>,
    /// Run Kubernetes, from the programs in this directory of every machine; without DIR, the bundled ones
    #[arg(long, value_name = "DIR", value_parser = parse::path, num_args = 0..=1,
        default_missing_value = muster_config::BUNDLED)]
    pub(crate) kubernetes: Option<PathBuf>,
    /// Trust only this key to sign releases: a public key, `owner` for a new one in release.key, or `publisher`; may be
    /// repeated [default: owner, and the publisher of this musterctl]
    #[arg(long = "release-key", value_name = "KEY")]
    release_keys: Vec<ReleaseKeyChoice>,
    /// Do not discover nodes by multicast DNS
    #[arg(long)]
    no_mdns: bool,
    /// Do not add the cluster to this user's contexts
    #[arg(long)]
    no_context: bool,
}

fn window_length(text: &str) -> Result<Duration, String> {
    if ["0", "0s", "0h", "off", "none"].contains(&text) {
        Ok(Duration::ZERO)
    } else {
        parse::duration(text)
    }
}

/// Error of `init`. None of the cluster's files exists in that case.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InitError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Context(#[from] ContextError),
    #[error(transparent)]
    ReleaseKeys(#[from] ReleaseKeysError),
    #[error(transparent)]
    Settings(#[from] FirstSettingsError),
    #[error("the given options do not make a valid configuration:\n{}", problems(.0))]
    Config(ConfigError),
    #[error(
        "{0} is given as the address of a node, so it cannot float; nothing was written\n\
         try: a --floating-address that no machine has, outside of the DHCP range"
    )]
    FloatingAddressOfNode(IpAddr),
}

/// Lists the problems without line numbers, because the file is never written.
fn problems(error: &ConfigError) -> String {
    let lines = error.problems.iter().map(|one| match one.path.as_str() {
        "" => one.message.clone(),
        path => format!("{path}: {}", one.message),
    });
    lines.collect::<Vec<_>>().join("\n")
}

impl CommandError for InitError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::Config(_) | Self::ReleaseKeys(_) | Self::FloatingAddressOfNode(_) => {
                ExitCode::Usage
            }
            Self::Settings(error) => error.exit_code(),
            Self::File(_) | Self::Context(_) => ExitCode::Failed,
        }
    }
}

impl NewCluster {
    /// Also trusts the keys that have signed the releases of a lost cluster. Returns a note if not all fit.
    pub(crate) fn trust_releases_of(&mut self, lost: &LostCluster) -> Option<String> {
        let left_out = self.release_keys.inherit(&lost.description.release_keys);
        (!left_out.is_empty()).then(|| {
            let keys = muster_types::text::sanitize(&left_out.join(", "));
            format!("These release keys are no longer trusted, unless cluster.releases.keys names them: {keys}")
        })
    }

    /// Writes these files, and the settings: for the owner in `directory`, and for the cluster in the context that will meet it.
    fn create_files(
        &self,
        all: &[(PathBuf, Zeroizing<String>)],
        directory: &Path,
        added: Option<(&ContextStore, &Path)>,
    ) -> Result<(), InitError> {
        let context = added.map_or(directory, |(_, context)| context);
        let copies = [directory.join(SETTINGS), context.join(FIRST_SETTINGS)];
        // An existing file is reported before anything is created.
        let mut paths = all
            .iter()
            .map(|(path, _)| path)
            .chain(copies.iter().filter(|_| !self.settings.is_empty()));
        if let Some(taken) = paths.find(|path| path.symlink_metadata().is_ok()) {
            return Err(FileError::Exists(taken.clone()).into());
        }
        added.iter().try_for_each(|(store, _)| store.pin_current())?;
        [directory, context].into_iter().try_for_each(files::create_private_directory)?;
        files::create_all(
            &all.iter().map(|(path, text)| (path.clone(), text.as_bytes())).collect::<Vec<_>>(),
        )?;
        Ok(copies.iter().try_for_each(|copy| self.settings.write(copy))?)
    }
}

impl Init {
    pub(crate) async fn run(
        self,
        store: &ContextStore,
        endpoints: &[String],
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let view = match self.backup.open(out).await? {
            Some(lost) => self.write_rebuild(&lost, store, endpoints)?,
            None => self.write(store, endpoints)?,
        };
        out.show(&view)?;
        view.report_switch();
        Ok(())
    }

    fn write(self, store: &ContextStore, endpoints: &[String]) -> Result<InitView, InitError> {
        let documents = |plan: &NewCluster| {
            let mut node_file = plan.document()?;
            let key = self.encrypt.then(|| (RECOVERY_KEY, add_encryption(&mut node_file)));
            Ok([(NODE_FILE, node_file)].into_iter().chain(key).collect())
        };
        let mut settings = self.settings.read(self.options.kubernetes.is_some())?;
        if let Some(address) = self.floating_address {
            if endpoints.iter().chain(&self.options.fixed).any(|one| ip_of(one) == Some(address)) {
                return Err(InitError::FloatingAddressOfNode(address));
            }
            settings.add_floating_address(address)?;
        }
        let name = self.name.as_ref().expect("clap requires it without a backup");
        let founders = self.control_planes.unwrap_or(DEFAULT_FOUNDERS);
        self.options.write((name, founders, settings), store, endpoints, documents)
    }

    fn write_rebuild(
        self,
        lost: &LostCluster,
        store: &ContextStore,
        endpoints: &[String],
    ) -> Result<InitView, InitError> {
        let options = &self.options;
        let name = self.name.as_ref().unwrap_or(&lost.name).as_str();
        let named = u8::try_from(options.founders.len()).ok().filter(|count| count % 2 == 1);
        let founders = self.control_planes.or(named).unwrap_or_else(|| lost.founders());
        let mut plan = options.plan(name, founders)?;
        let mut rebuild = lost.bequeath_to_machines(&mut plan, self.encrypt);
        plan.changes.extend(options.overrides());
        if options.release_keys.is_empty() {
            rebuild.notes.extend(plan.trust_releases_of(lost));
        }
        let mut endpoints = endpoints.to_vec();
        if options.fixed.is_empty() {
            let peers = plan.peers().map_err(InitError::Config)?;
            rebuild.notes.extend((!peers.is_empty()).then(|| {
                format!(
                    "The nodes look for each other at {}; --static names other addresses.",
                    peers.join(", ")
                )
            }));
            endpoints = joined(&endpoints, &peers);
        }
        if endpoints.is_empty() && options.fixed.is_empty() && lost.local_block().is_none() {
            plan.guesses = lost.control_plane_addresses();
        }
        // The context and the directory of the lost cluster may have survived it.
        let own_name = free_name(name, |name| {
            !options.no_context && store.unused_directory(name).is_err()
                || options.out.is_none() && Path::new(name).symlink_metadata().is_ok()
        });
        if own_name != name {
            rebuild.notes.push(format!("The name {name} is taken on this machine, so {own_name} stands for the new cluster here."));
        }
        let documents = |plan: &NewCluster| Ok(vec![(NODE_FILE, plan.document()?)]);
        let view = options.write_plan((&own_name, plan), store, &endpoints, documents)?;
        Ok(InitView { rebuild: Some(rebuild), ..view })
    }
}

/// Returns the address in `HOST[:PORT]`; `None` for a name.
fn ip_of(endpoint: &str) -> Option<IpAddr> {
    let with_port = endpoint.parse().map(|address: SocketAddr| address.ip());
    with_port.or_else(|_| endpoint.trim_matches(['[', ']']).parse()).ok()
}

/// Returns the first list, and those items of the second that it lacks.
fn joined(first: &[String], second: &[String]) -> Vec<String> {
    first.iter().chain(second.iter().filter(|item| !first.contains(item))).cloned().collect()
}

impl InitOptions {
    /// Generates the cluster of these options.
    fn plan(&self, name: &str, expect: u8) -> Result<NewCluster, InitError> {
        let release_keys = NewReleaseKeys::choose(&self.release_keys)?;
        let mut plan = NewCluster::trusting(name, expect, &self.operator, release_keys);
        plan.template.mdns = !self.no_mdns;
        plan.set_kubernetes(self.kubernetes.clone());
        plan.template.founders.clone_from(&self.founders);
        plan.template.static_peers.clone_from(&self.fixed);
        Ok(plan)
    }

    /// Returns the merge patches by which the given options replace inherited fields.
    fn overrides(&self) -> impl Iterator<Item = String> {
        let binaries = self.kubernetes.as_ref().map(|path| path.to_string_lossy());
        let sections = [
            self.no_mdns.then(|| json!({"discovery": {"mdns": false}})),
            (!self.fixed.is_empty()).then(|| json!({"discovery": {"static": self.fixed}})),
            binaries.map(|binaries| json!({"kubernetes": {"binaries": binaries}})),
        ];
        sections.into_iter().flatten().map(|section| json!({"machine": section}).to_string())
    }

    /// `machines` is the number of addresses that were given.
    fn window(&self, expect: u8, machines: usize) -> Option<Range<UnixMillis>> {
        // That many machines could found a cluster on each side of a partition.
        let is_large = self.founders.is_empty() && machines >= 2 * usize::from(expect);
        let default = if is_large { Duration::ZERO } else { new_cluster::BOOTSTRAP_WINDOW };
        new_cluster::window_from_now(self.bootstrap_window.unwrap_or(default))
    }

    /// Writes the context of a new cluster, and the files that `documents` returns by their names.
    pub(crate) fn write(
        &self,
        (name, control_planes, settings): (&NodeName, u8, FirstSettings),
        store: &ContextStore,
        endpoints: &[String],
        documents: impl FnOnce(&NewCluster) -> Result<GeneratedFiles, ConfigError>,
    ) -> Result<InitView, InitError> {
        let plan = NewCluster { settings, ..self.plan(name.as_str(), control_planes)? };
        self.write_plan((name.as_str(), plan), store, endpoints, documents)
    }

    /// `name` is that of the context and of the default directory.
    fn write_plan(
        &self,
        (name, mut plan): (&str, NewCluster),
        store: &ContextStore,
        endpoints: &[String],
        documents: impl FnOnce(&NewCluster) -> Result<GeneratedFiles, ConfigError>,
    ) -> Result<InitView, InitError> {
        let Self { ref out, ref fixed, no_mdns, no_context, .. } = *self;
        // They are addresses of nodes, so operators find the cluster there too.
        let endpoints = &joined(endpoints, fixed);
        let control_planes = plan.template.expect;
        plan.template.bootstrap_window = self.window(control_planes, endpoints.len());
        let directory = out.clone().unwrap_or_else(|| PathBuf::from(name));
        let config = directory.join(NODE_FILE);
        let mut all: Vec<_> = documents(&plan)
            .map_err(InitError::Config)?
            .into_iter()
            .map(|(name, text)| (directory.join(name), text))
            .collect();
        all.extend(plan.key_files(&directory));
        // Otherwise the directory is a backup, which never learns that the cluster exists.
        let permit = no_context.then(BootstrapPermit::default);
        all.extend(plan.context((&directory, &directory), endpoints, None, permit)?);
        let mut added = None;
        if !no_context {
            let (context, permit) = (store.unused_directory(name)?, BootstrapPermit::default());
            all.extend(plan.context((&context, &directory), endpoints, None, Some(permit))?);
            added = Some(context);
        }
        plan.create_files(&all, &directory, added.as_deref().map(|context| (store, context)))?;
        let previous = if added.is_some() { store.set_current(name)? } else { None };
        if no_mdns && control_planes > 1 && plan.peers().is_ok_and(|peers| peers.is_empty()) {
            print_notice(&format!(
                "with --no-mdns and without --static, the nodes cannot find each other\n\
                 try: add addresses or DNS names to machine.discovery in {} before you copy it",
                config.display()
            ));
        }
        Ok(InitView {
            cluster_name: plan.template.cluster_name,
            control_planes,
            bootstrap_window_end: plan
                .template
                .bootstrap_window
                .map(|window| window.end.to_rfc3339()),
            config,
            context: added.as_ref().map(|_| name.to_owned()),
            files: all.into_iter().map(|(path, _)| path).collect(),
            has_kubernetes: plan.template.kubernetes.is_some(),
            settings: (!plan.settings.is_empty()).then(|| directory.join(SETTINGS)),
            rebuild: None,
            previous,
            directory,
        })
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct InitView {
    cluster_name: String,
    control_planes: u8,
    /// None if the machines never found the cluster by themselves.
    bootstrap_window_end: Option<String>,
    pub(crate) directory: PathBuf,
    config: PathBuf,
    /// Name of the context. None if it was not added to the user's contexts.
    context: Option<String>,
    files: Vec<PathBuf>,
    /// The directory with the cluster's first settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    settings: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rebuild: Option<RebuildView>,
    #[serde(skip)]
    has_kubernetes: bool,
    /// Previous current context. None if it did not change.
    #[serde(skip)]
    previous: Option<String>,
}

impl InitView {
    pub(crate) fn report_switch(&self) {
        if let Some(name) = &self.context {
            report_context_switch(name, self.previous.as_deref());
        }
    }
}

impl Render for InitView {
    fn prose(&self) -> String {
        let config = self.config.display();
        let directory = self.directory.display();
        let nodes = match self.control_planes {
            1 => "1 control-plane node".to_owned(),
            n => format!("{n} control-plane nodes"),
        };
        let import = self.context.as_ref().map_or_else(
            || format!("\n\nFirst, to use the key written here: musterctl context add {directory} -e ADDRESS"),
            |_| String::new(),
        );
        let (last, keep) = match &self.rebuild {
            Some(rebuild) => ("restore", rebuild.lines()),
            None if self.has_kubernetes => ("kubeconfig", KEEP_BACKUP_KEY.to_owned()),
            None => ("health --wait", KEEP_BACKUP_KEY.to_owned()),
        };
        let settings = self.settings.as_ref().map_or_else(String::new, |path| {
            format!("\n`musterctl {last}` gives the cluster the settings in {}; `config apply -f` changes them later.", path.display())
        });
        let window = match &self.bootstrap_window_end {
            Some(end) => format!(
                "Until {end} the machines found the cluster by themselves. Later
they wait"
            ),
            None => "The machines wait".to_owned(),
        };
        let wrote = format!(
            "Wrote the cluster {} to {directory}: node.yaml holds the token, keep the .key files \
             private.\n{keep}{settings}{import}",
            self.cluster_name
        );
        let steps = format!(
            "Next:\n  \
             1. musterctl os image --config {config} -o {}.iso\n  \
             2. Boot the machines from that image: {nodes}, and any number of workers.\n  \
             3. musterctl {last}",
            self.context.as_ref().unwrap_or(&self.cluster_name)
        );
        let other = format!(
            "To keep your own Linux instead, see docs/guide/install.md.\n\
             {window} until the first contact of musterctl permits the bootstrap."
        );
        let parts =
            if self.rebuild.is_some() { [wrote, other, steps] } else { [wrote, steps, other] };
        parts.join("\n\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::BACKUP_KEY;
    use crate::context::RebuildSource;
    use muster_config::ConfigDocument;
    use muster_config::merge_patch;

    fn init(name: &str, out: PathBuf) -> Init {
        Init {
            name: name.parse().ok(),
            control_planes: None,
            backup: FromBackupOptions::default(),
            encrypt: false,
            floating_address: None,
            settings: FirstSettingsOptions::default(),
            options: InitOptions {
                founders: Vec::new(),
                bootstrap_window: None,
                out: Some(out),
                operator: "admin".to_owned(),
                fixed: Vec::new(),
                kubernetes: None,
                release_keys: Vec::new(),
                no_mdns: false,
                no_context: false,
            },
        }
    }

    fn entries(path: &Path) -> Vec<String> {
        let Ok(entries) = std::fs::read_dir(path) else { return Vec::new() };
        let mut names: Vec<String> =
            entries.map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn the_files_agree_with_each_other_and_the_context_is_chosen() {
        let dir = tempfile::tempdir().unwrap();
        let store = ContextStore::at(&dir.path().join("config"));
        let out = dir.path().join("demo");
        init("demo", out.clone()).write(&store, &[]).unwrap();
        assert_eq!(
            entries(&out),
            ["backup.key", "context.yaml", "node.yaml", "operator.key", "release.key", "token"]
        );
        let context = store.open(None).unwrap();
        let config = ConfigDocument::parse(
            &std::fs::read_to_string(out.join("node.yaml")).unwrap(),
            &|_| Ok(()),
        )
        .unwrap()
        .effective(&"cp-1".parse().unwrap())
        .unwrap();
        assert_eq!(config.cluster.operators[0].key, context.identity().unwrap().public_key());
        assert_eq!(config.token.expose(), *context.token().unwrap().unwrap().expose());
    }

    #[test]
    fn the_window_lasts_a_day_unless_the_machines_could_found_two_clusters() {
        let dir = tempfile::tempdir().unwrap();
        let store = ContextStore::at(&dir.path().join("config"));
        let hours = |name: &str, machines: u8, length: Option<&str>| {
            let mut init = init(name, dir.path().join(name));
            init.options.fixed = (1..=machines).map(|n| format!("192.0.2.{n}")).collect();
            init.options.bootstrap_window = length.map(|text| window_length(text).unwrap());
            let text = std::fs::read_to_string(init.write(&store, &[]).unwrap().config).unwrap();
            let config = ConfigDocument::parse(&text, &|_| Ok(())).unwrap();
            let window =
                config.effective(&"cp-1".parse().unwrap()).unwrap().cluster.bootstrap_window?;
            Some(window.end.abs_diff(window.start).as_secs() / 3600)
        };
        assert_eq!(hours("five", 5, None), Some(24));
        assert_eq!(hours("six", 6, None), None);
        assert_eq!(hours("chosen", 6, Some("3d")), Some(72));
        assert_eq!(hours("never", 3, Some("0")), None);
    }

    #[test]
    fn exactly_one_context_of_a_cluster_may_permit_its_bootstrap() {
        let dir = tempfile::tempdir().unwrap();
        let store = ContextStore::at(&dir.path().join("config"));
        for (name, no_context) in [("added", false), ("apart", true)] {
            let mut init = init(name, dir.path().join(name));
            init.options.no_context = no_context;
            let path = init.write(&store, &[]).unwrap().directory.display().to_string();
            let may = |context: &str| {
                store.open(Some(context)).is_ok_and(|one| one.description.bootstrap.is_some())
            };
            assert_eq!((may(name), may(&path)), (!no_context, no_context));
            let copies = ["first", "second"].map(|copy| format!("{name}-{copy}"));
            for copy in &copies {
                store.add(&store.open(Some(&path)).unwrap(), copy, &[], None).unwrap();
            }
            assert_eq!([may(&path), may(&copies[0]), may(&copies[1])], [false, no_context, false]);
        }
    }

    #[test]
    fn the_floating_address_is_among_the_first_settings_unless_it_cannot_float() {
        let dir = tempfile::tempdir().unwrap();
        let store = ContextStore::at(&dir.path().join("config"));
        let write = |address: &str| {
            let mut init = init("demo", dir.path().join("demo"));
            init.options.fixed = ["192.0.2.1:7000", "[fd00::1]"].map(str::to_owned).into();
            init.floating_address = address.parse().ok();
            init.write(&store, &[])
        };
        for of_node in ["192.0.2.1", "fd00::1"] {
            assert!(matches!(write(of_node), Err(InitError::FloatingAddressOfNode(_))));
        }
        assert!(matches!(write("127.0.0.2"), Err(InitError::Settings(_))));
        assert!(!dir.path().join("demo").exists());
        write("192.0.2.9").unwrap();
        let kept = store.open(None).unwrap().directory.join(FIRST_SETTINGS);
        let files = crate::cli::config_files::read_changed(&kept, &[].into()).unwrap();
        let config = muster_config::ClusterConfig::parse(&files).unwrap();
        assert_eq!(config.api_access().server().unwrap(), "https://192.0.2.9:6443");
    }

    #[test]
    fn the_founders_are_named() {
        let dir = tempfile::tempdir().unwrap();
        let store = ContextStore::at(&dir.path().join("config"));
        let write = |name: &str, founders: &[&str]| {
            let mut init = init(name, dir.path().join(name));
            init.options.founders = founders.iter().map(|name| name.parse().unwrap()).collect();
            init.write(&store, &[])
        };
        let founders = ["cp-1", "cp-2", "cp-3"];
        let named = write("named", &founders).unwrap();
        let text = std::fs::read_to_string(named.config).unwrap();
        let config = ConfigDocument::parse(&text, &|_| Ok(())).unwrap();
        let config = config.effective(&"cp-1".parse().unwrap()).unwrap();
        assert_eq!(config.cluster.founders, founders.map(|name| name.parse().unwrap()));
        assert!(matches!(write("two", &founders[1..]), Err(InitError::Config(_))));
    }

    #[test]
    fn only_the_public_part_of_the_backup_key_leaves_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let store = ContextStore::at(&dir.path().join("config"));
        let view = init("demo", dir.path().join("demo")).write(&store, &[]).unwrap();
        let file = view.directory.join(BACKUP_KEY);
        let key = std::fs::read_to_string(&file).unwrap();
        let has_key =
            |path: &&PathBuf| std::fs::read_to_string(path).unwrap().contains("AGE-SECRET");
        assert_eq!(view.files.iter().filter(has_key).collect::<Vec<_>>(), [&file]);
        assert!(!std::fs::read_to_string(view.config).unwrap().contains("age1"));
        store.add(&store.open(view.directory.to_str()).unwrap(), "copy", &[], None).unwrap();
        for name in ["demo", "copy"] {
            let owed = store.open(Some(name)).unwrap().description.owed_backup_key;
            assert_eq!(owed, muster_age::public_key_of(&key));
        }
    }

    /// Returns the cluster `demo` of three machines, of which one had these further fields of `machine`.
    fn lost(store: &ContextStore, directory: &Path, fields: &serde_json::Value) -> LostCluster {
        use muster_messages::operator::{BackupDescription, BackupMember};
        let mut old = init("demo", directory.join("old"));
        (old.encrypt, old.options.kubernetes) = (true, Some("/opt/k8s".into()));
        let text = std::fs::read_to_string(old.write(store, &[]).unwrap().config).unwrap();
        let patch =
            json!({"machine": fields, "cluster": {"network": {"podSubnet": "10.8.0.0/16"}}});
        let text = merge_patch(&[(String::new(), text)].into(), &patch.to_string()).unwrap();
        let member = BackupMember { is_control_plane: true, ..BackupMember::default() };
        let description = BackupDescription {
            members: vec![member; 3],
            operator_names: vec!["admin".to_owned()],
            node_file: muster_config::without_secrets(&text[""]).unwrap(),
            secrets_keys: [("key".to_owned(), vec![0; 32])].into(),
            ..BackupDescription::default()
        };
        let cluster_id = Some(muster_types::ClusterId::from_bytes([7; 32]));
        let source = RebuildSource { backup: "/b".to_owned(), identity: "/k".into(), cluster_id };
        LostCluster { name: "demo".parse().unwrap(), source, description }
    }

    #[test]
    fn a_rebuild_inherits_the_old_file_unless_an_option_replaces_it() {
        let dir = tempfile::tempdir().unwrap();
        let store = ContextStore::at(&dir.path().join("config"));
        let network = json!({"hostname": "cp-1", "port": 7000});
        let fields = json!({"network": network, "discovery": {"static": ["192.0.2.1"]}});
        let lost = lost(&store, dir.path(), &fields);
        let rebuild = |out: &str, fixed: &[&str]| {
            let mut new = Init { name: None, ..init("any", dir.path().join(out)) };
            new.options.fixed = fixed.iter().map(ToString::to_string).collect();
            let view = new.write_rebuild(&lost, &store, &[]).unwrap();
            let text = std::fs::read_to_string(&view.config).unwrap();
            let config = ConfigDocument::parse(&text, &|_| Ok(())).unwrap();
            (view, text, config.effective(&"other".parse().unwrap()).unwrap())
        };

        let (view, text, config) = rebuild("new", &[]);
        let context = store.open(None).unwrap();
        assert_eq!((&*context.name, &*config.cluster.name), ("demo-2", "demo"));
        assert_eq!(context.description.endpoints, ["192.0.2.1:7000"]);
        assert_eq!(context.description.rebuild.as_ref(), Some(&lost.source));
        assert_eq!(config.cluster.rebuild_of, lost.source.cluster_id);
        assert_eq!((config.cluster.expect, &*config.cluster.operators[0].name), (3, "admin-2"));
        assert!(config.kubernetes.unwrap().encryption_key.is_none());
        assert!(text.contains("10.8.0.0/16") && text.contains("/opt/k8s"), "{text}");
        let recovery = std::fs::read_to_string(view.directory.join(RECOVERY_KEY)).unwrap();
        assert!(text.contains(&muster_age::public_key_of(&recovery).unwrap()));
        assert_eq!(text.matches("age1").count(), 1);
        assert!(!view.directory.join(BACKUP_KEY).exists());
        assert_eq!(context.description.owed_backup_key, None);

        let (_, _, config) = rebuild("moved", &["192.0.2.9:7000"]);
        assert_eq!(config.discovery.static_peers, ["192.0.2.9:7000"]);
        assert_eq!(store.open(Some("demo-3")).unwrap().description.endpoints, ["192.0.2.9:7000"]);
    }

    #[test]
    fn a_file_that_cannot_be_inherited_still_leads_to_kubernetes_and_encryption() {
        let dir = tempfile::tempdir().unwrap();
        let store = ContextStore::at(&dir.path().join("config"));
        let lost = lost(&store, dir.path(), &json!({"unknown": 1}));
        let view = init("new", dir.path().join("new")).write_rebuild(&lost, &store, &[]).unwrap();
        assert!(view.has_kubernetes && view.directory.join(RECOVERY_KEY).exists());
        assert!(std::fs::read_to_string(view.config).unwrap().contains("age1"));
    }

    #[test]
    fn an_existing_file_stops_it_before_anything_is_written() {
        let dir = tempfile::tempdir().unwrap();
        let store = ContextStore::at(&dir.path().join("config"));
        let out = dir.path().join("demo");
        init("demo", out.clone()).write(&store, &[]).unwrap();

        let elsewhere = dir.path().join("elsewhere");
        let error = init("demo", elsewhere.clone()).write(&store, &[]).unwrap_err();
        assert!(matches!(error, InitError::Context(ContextError::AlreadyExists(_))), "{error}");
        assert!(!elsewhere.exists());

        let before = std::fs::read(out.join("node.yaml")).unwrap();
        let error = init("other", out.clone()).write(&store, &[]).unwrap_err();
        assert!(matches!(error, InitError::File(FileError::Exists(_))), "{error}");
        assert_eq!(std::fs::read(out.join("node.yaml")).unwrap(), before);
        assert_eq!(store.names().unwrap(), ["demo"]);
    }
}

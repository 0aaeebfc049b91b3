//! `init`: writes the files of a new cluster.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use muster_config::{ConfigDocument, ConfigError, ConfigTemplate, OperatorConfig, SecretText};
use muster_pki::encryption_key::EncryptionKey;
use muster_pki::operator::OperatorIdentity;
use muster_pki::token::Token;
use muster_transport::hello::permit::BootstrapPermit;
use muster_types::{NodeName, OperatorRole, UnixMillis};
use serde::Serialize;
use zeroize::Zeroizing;

use super::context::report_context_switch;
use super::failure::{CommandError, CommandFailure, ExitCode};
use super::first_settings::{FirstSettings, FirstSettingsError, FirstSettingsOptions};
use super::os::add_encryption;
use super::parse;
use super::release_keys::{NewReleaseKeys, ReleaseKeyChoice, ReleaseKeysError};
use crate::clock;
use crate::context::{
    ContextError, ContextFile, ContextStore, FIRST_SETTINGS, RECOVERY_KEY, RELEASE_KEY, new_files,
};
use crate::files::{self, FileError};
use crate::output::{Printer, Render, print_notice};

pub(crate) const NODE_FILE: &str = "node.yaml";

/// Directory beside it with the settings, for later changes.
const SETTINGS: &str = "settings";

/// Default time in which machines found a cluster by themselves.
const BOOTSTRAP_WINDOW: Duration = Duration::from_hours(24);

/// Names and texts of files.
pub(crate) type GeneratedFiles = Vec<(&'static str, Zeroizing<String>)>;

/// Write the configuration of a new cluster and its first operator's key
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl init prod --static 10.0.0.11 --static 10.0.0.12 --static 10.0.0.13\n  \
    musterctl init lab --control-planes 1       nodes find each other by multicast DNS\n  \
    musterctl init home --kubernetes --addons metrics-server,local-path,metallb=10.0.0.240-10.0.0.250\n  \
    musterctl init again --kubernetes --from cluster/    with these settings, charts and manifests\n  \
    musterctl init big --founder cp-1 --founder cp-2 --founder cp-3")]
pub(crate) struct Init {
    /// Cluster name: lower-case letters, digits and '-'
    #[arg(value_name = "NAME", value_parser = parse::cluster_name)]
    name: NodeName,
    /// Number of control-plane nodes that found the cluster: 1, 3, 5 or 7
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = parse::founders,
        allow_negative_numbers = true)]
    control_planes: u8,
    /// Let Muster OS encrypt its disks, and write recovery.key; needs a TPM and a signed image
    #[arg(long)]
    encrypt: bool,
    #[command(flatten)]
    settings: FirstSettingsOptions,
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

fn window_from_now(length: Duration) -> Option<Range<UnixMillis>> {
    let now = UnixMillis::from(clock::now());
    (!length.is_zero()).then(|| now..now.saturating_add(length))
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
            Self::Config(_) | Self::ReleaseKeys(_) => ExitCode::Usage,
            Self::Settings(error) => error.exit_code(),
            Self::File(_) | Self::Context(_) => ExitCode::Failed,
        }
    }
}

/// New secrets and the configuration template of a cluster that does not exist yet.
pub(crate) struct NewCluster {
    pub(crate) template: ConfigTemplate,
    /// Further items of `patches`, with which the template ends.
    pub(crate) patches: String,
    pub(crate) settings: FirstSettings,
    identity: OperatorIdentity,
    token: Token,
    operator: String,
    release_keys: NewReleaseKeys,
}

impl NewCluster {
    /// Generates the secrets.
    pub(crate) fn new(cluster_name: &str, expect: u8, operator: &str) -> Self {
        Self::trusting(cluster_name, expect, operator, NewReleaseKeys::by_default())
    }

    fn trusting(
        cluster_name: &str,
        expect: u8,
        operator: &str,
        release_keys: NewReleaseKeys,
    ) -> Self {
        let (identity, token) = (OperatorIdentity::generate(), Token::generate());
        let first = OperatorConfig {
            name: operator.to_owned(),
            key: identity.public_key(),
            role: OperatorRole::Admin,
        };
        let template = ConfigTemplate {
            cluster_name: cluster_name.to_owned(),
            expect,
            founders: Vec::new(),
            bootstrap_window: window_from_now(BOOTSTRAP_WINDOW),
            token: SecretText::new(token.expose().to_string()),
            operators: vec![first],
            mdns: true,
            static_peers: Vec::new(),
            kubernetes: None,
            etcd_binary: None,
        };
        let (operator, patches) = (operator.to_owned(), String::new());
        Self {
            template,
            patches,
            settings: FirstSettings::default(),
            identity,
            token,
            operator,
            release_keys,
        }
    }

    /// Renders `node.yaml` and checks it with the parser that nodes use.
    pub(crate) fn document(&self) -> Result<Zeroizing<String>, ConfigError> {
        let text = Zeroizing::new([self.template.render().as_str(), &self.patches].concat());
        let text = self.settings.patch(text)?;
        let check = |text: &str| text.parse::<Token>().map(drop).map_err(|e| e.to_string());
        ConfigDocument::parse(&text, &check).map(|_| text)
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

    /// Returns the files of a context in `directory`. At most one of a cluster has `bootstrap`.
    pub(crate) fn context(
        &self,
        directory: &Path,
        endpoints: &[String],
        local: Option<PathBuf>,
        bootstrap: Option<BootstrapPermit>,
    ) -> Result<Vec<(PathBuf, Zeroizing<String>)>, ContextError> {
        let description = ContextFile {
            format: crate::context::FORMAT,
            cluster_name: self.template.cluster_name.clone(),
            operator: self.operator.clone(),
            endpoints: endpoints.to_vec(),
            learned: Vec::new(),
            cluster_id: None,
            local,
            bootstrap,
            release_keys: self.release_keys.trusted.clone(),
            owes_release_keys: true,
            rebuild: None,
            unknown: std::collections::BTreeMap::new(),
        };
        let mut files = new_files(directory, &description, &self.identity, &self.token)?;
        files.extend(
            self.release_keys.private.clone().map(|key| (directory.join(RELEASE_KEY), key)),
        );
        Ok(files)
    }
}

impl Init {
    pub(crate) fn run(
        self,
        store: &ContextStore,
        endpoints: &[String],
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let view = self.write(store, endpoints)?;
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
        let settings = self.settings.read(self.options.kubernetes.is_some())?;
        self.options.write((&self.name, self.control_planes, settings), store, endpoints, documents)
    }
}

impl InitOptions {
    /// Generates the cluster of these options. `machines` is the number of addresses that were given.
    fn plan(&self, name: &str, expect: u8, machines: usize) -> Result<NewCluster, InitError> {
        let release_keys = NewReleaseKeys::choose(&self.release_keys)?;
        let mut plan = NewCluster::trusting(name, expect, &self.operator, release_keys);
        plan.template.mdns = !self.no_mdns;
        let key = || SecretText::new(EncryptionKey::generate().expose().to_string());
        plan.template.kubernetes = self.kubernetes.clone().map(|binaries| (binaries, key()));
        // That many machines could found a cluster on each side of a partition.
        let is_large = self.founders.is_empty() && machines >= 2 * usize::from(expect);
        let default = if is_large { Duration::ZERO } else { BOOTSTRAP_WINDOW };
        plan.template.bootstrap_window = window_from_now(self.bootstrap_window.unwrap_or(default));
        plan.template.founders.clone_from(&self.founders);
        plan.template.static_peers.clone_from(&self.fixed);
        Ok(plan)
    }

    /// Writes the context of a new cluster, and the files that `documents` returns by their names.
    pub(crate) fn write(
        self,
        (name, control_planes, settings): (&NodeName, u8, FirstSettings),
        store: &ContextStore,
        endpoints: &[String],
        documents: impl FnOnce(&NewCluster) -> Result<GeneratedFiles, ConfigError>,
    ) -> Result<InitView, InitError> {
        let Self { ref out, ref fixed, no_mdns, no_context, .. } = self;
        let name = name.as_str();
        // They are addresses of nodes, so operators find the cluster there too.
        let mut endpoints = endpoints.to_vec();
        endpoints.extend(
            fixed
                .iter()
                .filter(|address| !endpoints.contains(address))
                .cloned()
                .collect::<Vec<_>>(),
        );
        let endpoints = endpoints.as_slice();
        let directory = out.clone().unwrap_or_else(|| PathBuf::from(name));
        let plan = NewCluster { settings, ..self.plan(name, control_planes, endpoints.len())? };
        let config = directory.join(NODE_FILE);
        let mut all: Vec<_> = documents(&plan)
            .map_err(InitError::Config)?
            .into_iter()
            .map(|(name, text)| (directory.join(name), text))
            .collect();
        // Otherwise the directory is a backup, which never learns that the cluster exists.
        all.extend(plan.context(
            &directory,
            endpoints,
            None,
            no_context.then(BootstrapPermit::default),
        )?);
        let mut added = None;
        if !no_context {
            let context = store.unused_directory(name)?;
            all.extend(plan.context(
                &context,
                endpoints,
                None,
                Some(BootstrapPermit::default()),
            )?);
            added = Some(context);
        }
        plan.create_files(&all, &directory, added.as_deref().map(|context| (store, context)))?;
        let previous = if added.is_some() { store.set_current(name)? } else { None };
        if no_mdns && control_planes > 1 && plan.template.static_peers.is_empty() {
            print_notice(&format!(
                "with --no-mdns and without --static, the nodes cannot find each other\n\
                 try: add addresses or DNS names to machine.discovery in {} before you copy it",
                config.display()
            ));
        }
        Ok(InitView {
            cluster_name: name.to_owned(),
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
        let (last, keep) = if self.has_kubernetes {
            (
                "kubeconfig",
                "\nKeep a copy of node.yaml: a snapshot of etcd needs its encryption key.",
            )
        } else {
            ("health --wait", "")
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
        format!(
            "Wrote the cluster {name} to {directory}: node.yaml holds the token, keep the .key files \
             private.{keep}{settings}{import}\n\n\
             Next:\n  \
             1. musterctl os image --config {config} -o {name}.iso\n  \
             2. Boot the machines from that image: {nodes}, and any number of workers.\n  \
             3. musterctl {last}\n\n\
             To keep your own Linux instead, see docs/guide/install.md.\n\
             {window} until the first contact of musterctl permits the bootstrap.",
            name = self.cluster_name,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn init(name: &str, out: PathBuf) -> Init {
        Init {
            name: name.parse().unwrap(),
            control_planes: 3,
            encrypt: false,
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
            ["context.yaml", "node.yaml", "operator.key", "release.key", "token"]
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

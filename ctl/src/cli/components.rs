//! `components`: the binaries of other projects that a node runs.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use muster_release::Architecture;
use muster_release::version_rules::KUBERNETES_MINORS;
use muster_types::text::{quoted, sanitize};
use serde::Serialize;

use super::failure::{CommandError, CommandFailure, ExitCode};
use super::parse;
use super::upgrade::Outdated;
use crate::client::ApiClient;
use crate::components::list::{self, BUNDLED_LIST, Component};
use crate::components::upstream::{KubernetesChoice, Upstream};
use crate::components::{self, ComponentError, FetchedComponent};
use crate::context::ContextError;
use crate::files;
use crate::output::{Printer, Render, print_notice, table};

/// Bytes of a list. The bundled one has 6 KiB.
const MAX_LIST: usize = 1 << 20;

/// Get Kubernetes, etcd, containerd, runc, the CNI plugins and Helm, and look for their patches
#[derive(Debug, Subcommand)]
pub(crate) enum ComponentsCommand {
    Fetch(Fetch),
    Outdated(Outdated),
}

/// Download the components into a directory, and verify their checksums
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl components fetch --kubernetes stable\n  \
    musterctl components fetch /opt/kubernetes --from components.lock\n  \
    musterctl components fetch --only etcd,etcdutl")]
pub(crate) struct Fetch {
    /// Directory to fill [default: ../lib/muster from musterctl]
    #[arg(value_name = "DIR", value_parser = parse::path)]
    directory: Option<PathBuf>,
    /// `x86_64` or `aarch64` [default: this machine's]
    #[arg(long, value_name = "NAME")]
    architecture: Option<Architecture>,
    /// Take upstream's builds for this Kubernetes: stable, 1.37 or 1.37.4 [default: the bundled set]
    #[arg(long, value_name = "VERSION", conflicts_with = "from")]
    kubernetes: Option<KubernetesChoice>,
    /// List of components whose binaries replace the bundled ones
    #[arg(long, value_name = "FILE", value_parser = parse::path)]
    from: Option<PathBuf>,
    /// Fetch only these binaries; kubeadm is fetched only if it is named here
    #[arg(long, value_name = "BINARY,…", value_delimiter = ',')]
    only: Vec<String>,
    #[command(flatten)]
    upstream: Upstream,
}

#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error("cannot use the list {}: {}", .0.display(), sanitize(.1))]
    List(PathBuf, String),
    #[error("no component has the binary {}\ntry: the command without --only, which lists them", quoted(.0))]
    UnknownBinary(String),
    #[error("no components are bundled for this machine\ntry: --architecture x86_64, or aarch64")]
    NoArchitecture,
    #[error("the default directory is only for this machine's binaries\ntry: name a directory")]
    NoDirectory,
    #[error("only upstream's builds come in other versions\ntry: add --kubernetes VERSION")]
    NoKubernetes,
}

impl CommandError for FetchError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::List(..) => ExitCode::Config,
            Self::UnknownBinary(_)
            | Self::NoArchitecture
            | Self::NoDirectory
            | Self::NoKubernetes => ExitCode::Usage,
        }
    }
}

impl CommandError for ComponentError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::NoCache | Self::Mirror(_) => ExitCode::Config,
            _ => ExitCode::Failed,
        }
    }
}

impl ComponentsCommand {
    pub(crate) async fn run(
        self,
        api: impl FnOnce() -> Result<ApiClient, ContextError>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let fetch = match self {
            Self::Fetch(fetch) => fetch,
            Self::Outdated(outdated) => return Box::pin(outdated.run(&mut api()?, out)).await,
        };
        let own = Architecture::of_this_build();
        let architecture = fetch.architecture.or(own).ok_or(FetchError::NoArchitecture)?;
        let list = fetch.list(architecture)?;
        let wanted = fetch.components(architecture, list.as_deref())?;
        let default = || components::bundled_directory().filter(|_| own == Some(architecture));
        let directory = fetch.directory.or_else(default).ok_or(FetchError::NoDirectory)?;
        let cache = components::cache_directory()?;
        let report = &mut |line: &str| out.note(line);
        let components = components::fetch((wanted, architecture), (&directory, &cache), report)?;
        if list.is_some() || fetch.only.is_empty() {
            components::write_lock(&directory, list.as_deref())?;
        }
        for warning in components::end_of_life_warnings(&components) {
            print_notice(&format!(
                "warning: {warning}; for real machines, use --kubernetes stable"
            ));
        }
        Ok(out.show(&Fetched { directory, architecture, components })?)
    }
}

impl Fetch {
    /// Returns the list whose binaries replace the bundled ones.
    fn list(&self, architecture: Architecture) -> Result<Option<String>, CommandFailure> {
        Ok(match (&self.kubernetes, &self.from) {
            (Some(choice), _) => {
                let kubernetes = self.upstream.resolve(choice, *KUBERNETES_MINORS.end())?;
                let others = self.upstream.fitting(&kubernetes, architecture)?;
                Some(self.upstream.list(&kubernetes, &others, architecture)?)
            }
            _ if self.upstream.names_versions() => return Err(FetchError::NoKubernetes.into()),
            (None, path) => path
                .as_ref()
                .map(|path| files::read(path, MAX_LIST))
                .transpose()?
                .map(|text| text.to_string()),
        })
    }

    fn components(
        &self,
        architecture: Architecture,
        list: Option<&str>,
    ) -> Result<Vec<Component>, CommandFailure> {
        let parse = |text: &str| list::parse(text, architecture, &self.only);
        let mut all = parse(BUNDLED_LIST).expect("a test parses the bundled list");
        if let Some(list) = list {
            let wrong = |why| FetchError::List(self.from.clone().unwrap_or_default(), why);
            all = list::substitute(all, parse(list).map_err(wrong)?);
        }
        match self.only.iter().find(|name| !list::supplies(&all, name)) {
            Some(name) => Err(FetchError::UnknownBinary(name.clone()).into()),
            None => Ok(all),
        }
    }
}

#[derive(Debug, Serialize)]
struct Fetched {
    directory: PathBuf,
    architecture: Architecture,
    components: Vec<FetchedComponent>,
}

impl Render for Fetched {
    fn text(&self) -> String {
        let rows = self.components.iter().map(|one| {
            let files: Vec<_> = one.files.iter().map(String::as_str).collect();
            [one.name.to_string(), one.version.clone(), one.license.clone(), files.join(" ")]
        });
        table(["COMPONENT", "VERSION", "LICENSE", "FILES"], rows)
    }

    fn prose(&self) -> String {
        format!("The components are in {}.", self.directory.display())
    }
}

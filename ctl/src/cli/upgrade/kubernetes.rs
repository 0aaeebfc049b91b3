//! `upgrade-k8s`: downloads upstream's builds, makes Kubernetes-only releases of them, and rolls those out.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::Args;
use muster_messages::operator::disruption::Upgrade as ToRelease;
use muster_messages::operator::{EtcdStatusRequest, KubernetesNode, Release};
use muster_release::version_rules::end_of_life;
use muster_release::{Architecture, ProgramVersion, Version, is_kubernetes_only};
use muster_types::kubernetes::{API_SERVER, CONTAINERD, KUBELET};

use super::image::{ImageOptions, ask_nodes};
use super::steps::{Running, Steps, Wanted};
use super::{UpgradeOptions, plan, preflight};
use crate::cli::confirm::confirm;
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::cli::parse;
use crate::cli::release::{Build, list_releases};
use crate::cli::rollout::Start;
use crate::client::ApiClient;
use crate::components::upstream::{KubernetesChoice, Upstream};
use crate::components::{self, ComponentError, list};
use crate::output::{OutputFormat, Printer, print_notice};

/// Upgrade Kubernetes, with a fitting etcd and runtime: download, verify, sign, and roll out
#[derive(Debug, Args)]
#[command(
    mut_arg("settle", |settle| settle.default_value("1m")),
    after_help = "Examples:\n  \
    musterctl upgrade-k8s --to 1.35 --dry-run          the steps and what they change\n  \
    musterctl upgrade-k8s --to 1.35                    the newest patch version of 1.35\n  \
    musterctl upgrade-k8s --to 1.35.2 --upgrade-etcd   also a newer minor version of etcd\n\n\
    If the cluster keeps a release with that version already, the command downloads nothing."
)]
pub(crate) struct UpgradeKubernetes {
    /// Version of Kubernetes: stable, a minor version such as 1.35, or a version such as v1.35.2
    #[arg(long, value_name = "VERSION")]
    to: KubernetesChoice,
    /// Sign with the private key in this file [default: the release key of the context]
    #[arg(long, value_name = "KEY", value_parser = parse::path)]
    sign_with: Option<PathBuf>,
    #[command(flatten)]
    options: UpgradeOptions,
    #[command(flatten)]
    upstream: Upstream,
}

#[derive(Debug, thiserror::Error)]
enum KubernetesError {
    #[error(
        "no API server or no member of etcd reports its version\ntry: musterctl kubernetes status"
    )]
    UnknownVersions,
    #[error(
        "{0} runs Muster {1}, which takes Kubernetes only together with Muster\ntry: upgrade Muster first"
    )]
    OldNode(String, String),
}

impl CommandError for KubernetesError {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Failed
    }
}

impl UpgradeKubernetes {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let Self { to, sign_with, options, upstream } = self;
        let asks_for_etcd = options.upgrade_etcd;
        let (upgrade, start) = options.split();
        let (nodes, mut kept) =
            (plan::kubernetes_nodes(api).await?, list_releases(api).await?.releases);
        // For a release of the owner, --upgrade-etcd is only the consent. One of this command may have the former etcd.
        let is_own = |release: &Release| {
            release.version.parse().is_ok_and(|version| is_kubernetes_only(&version))
        };
        kept.retain(|release| !(upstream.names_versions() || asks_for_etcd && is_own(release)));
        let imported = newest_imported(&kept, &to);
        // A minor version that the nodes have already may have a newer patch version upstream.
        let is_new = |kept: &Version| versions(&nodes, KUBELET).any(|own| own < kept.into());
        let resolved = (!imported.as_ref().is_some_and(is_new)).then(|| upstream.resolve(&to));
        let version = match (&imported, resolved) {
            (_, Some(Ok(version))) if Some(&version) != imported.as_ref() => version,
            (None, Some(Err(error))) => return Err(error.into()),
            (kept, _) => {
                let kubernetes = kept.as_ref().map_or_default(Version::to_string);
                let upgrade = ToRelease { kubernetes, ..upgrade };
                return Box::pin(plan::run_kept((upgrade, start.watching()), api, out)).await;
            }
        };
        let running = running(&nodes, api).await?;
        let (kubernetes, upgrades_etcd) = ((&version).into(), asks_for_etcd);
        let steps = Steps::plan(
            running,
            Wanted {
                kubernetes,
                etcd: upstream.etcd,
                containerd: upstream.containerd,
                upgrades_etcd,
            },
        )?;
        out.note(&steps.describe(&version.to_string(), running));
        if let Some(warning) = end_of_life(KUBELET, kubernetes, crate::clock::now().into()) {
            print_notice(&format!("warning: {warning}"));
        }
        let key = sign_with.map_or_else(|| api.context().release_key(), Ok)?;
        let upgrader = Upgrader { version, steps, upstream, key };
        Box::pin(upgrader.run((upgrade, start), running, api, out)).await
    }
}

fn newest_imported(kept: &[Release], choice: &KubernetesChoice) -> Option<Version> {
    kept.iter()
        .filter_map(|release| release.kubernetes.parse().ok())
        .filter(|version| choice.admits(version))
        .max()
}

fn versions<'a>(
    nodes: &'a [KubernetesNode],
    unit: &'a str,
) -> impl Iterator<Item = ProgramVersion> + 'a {
    let units = nodes.iter().flat_map(|node| &node.units);
    units.filter(move |one| one.name == unit).filter_map(|one| one.version.parse().ok())
}

async fn running(nodes: &[KubernetesNode], api: &mut ApiClient) -> Result<Running, CommandFailure> {
    let reply = api.etcd_status("plan the upgrade", EtcdStatusRequest {}).await?;
    let etcd: BTreeSet<ProgramVersion> =
        reply.members.iter().filter_map(|one| one.version.parse().ok()).collect();
    let found = versions(nodes, API_SERVER).min().zip(etcd.first().zip(etcd.last()));
    let (kubernetes, (oldest, newest)) = found.ok_or(KubernetesError::UnknownVersions)?;
    Ok(Running {
        kubernetes,
        etcd: [*oldest, *newest],
        containerd: versions(nodes, CONTAINERD).max(),
    })
}

/// Carries out the steps.
struct Upgrader {
    version: Version,
    steps: Steps,
    upstream: Upstream,
    key: PathBuf,
}

impl Upgrader {
    async fn run(
        self,
        (mut upgrade, start): (ToRelease, Start),
        running: Running,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let (nodes, _) = ask_nodes(api).await?;
        if let Some(old) = nodes.iter().find(|node| node.version.starts_with("0.1.")) {
            return Err(KubernetesError::OldNode(old.name.clone(), old.version.clone()).into());
        }
        let architecture = preflight::architecture(&nodes, upgrade.architecture.parse().ok())?;
        let architecture = architecture.unwrap_or(Architecture::X86_64);
        if !start.dry_run {
            start.check_options(api).await?;
            if self.steps.etcd.iter().any(|etcd| etcd.series() > running.etcd[0].series()) {
                let reason = "`musterctl rollback` cannot undo a newer minor version of etcd";
                confirm(
                    upgrade.upgrades_etcd,
                    reason,
                    "Upgrade etcd for good? Take a snapshot first.",
                )?;
                upgrade.upgrades_etcd = true;
            }
        }
        // Every step is downloaded and verified before the first one changes anything.
        let cache = components::cache_directory()?;
        let unwritten = |error| ComponentError::Write(cache.clone(), error);
        std::fs::create_dir_all(&cache).map_err(unwritten)?;
        let work = tempfile::tempdir_in(&cache).map_err(unwritten)?;
        let mut files = Vec::new();
        for etcd in &self.steps.etcd {
            files.push(self.build((*etcd, architecture), (work.path(), &cache), out).await?);
        }
        // The later steps need the first on all nodes.
        let is_partial = start.dry_run
            || start.has_canaries()
            || api.selected_nodes("plan the upgrade").await?.is_some();
        let (last, earlier) =
            files.split_last().filter(|_| !is_partial).unwrap_or((&files[0], &[]));
        for file in earlier {
            let step = (upgrade.clone(), start.clone());
            if out.is_table() {
                self.roll_out(file, step, api, out).await?;
            } else {
                // A program reads one document, that of the last rollout.
                self.roll_out(
                    file,
                    step,
                    api,
                    &mut Printer::new(OutputFormat::Json, &mut std::io::sink()),
                )
                .await?;
            }
        }
        self.roll_out(last, (upgrade, start), api, out).await?;
        if is_partial && files.len() > 1 {
            out.note(
                "That was the first step. The others follow when the command runs for all nodes.",
            );
        }
        Ok(())
    }

    /// Returns the file of one step.
    async fn build(
        &self,
        (etcd, architecture): (ProgramVersion, Architecture),
        (work, cache): (&Path, &Path),
        out: &mut Printer<'_>,
    ) -> Result<PathBuf, CommandFailure> {
        let mut upstream = self.upstream.clone();
        (upstream.etcd, upstream.containerd) = (Some(etcd), Some(self.steps.containerd));
        let text = upstream.list(&self.version, architecture)?;
        let mut wanted =
            list::parse(&text, architecture, &[]).expect("it has checked URLs and checksums");
        wanted.retain(|component| !list::supplies(std::slice::from_ref(component), "kubectl"));
        let (directory, file) = (work.join("programs"), work.join(format!("etcd-{etcd}.release")));
        components::fetch((wanted, architecture), (&directory, cache), &mut |line| out.note(line))?;
        Build::kubernetes_only(&directory, &file, &self.version).await?;
        Ok(file)
    }

    async fn roll_out(
        &self,
        file: &Path,
        (upgrade, start): (ToRelease, Start),
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        Box::pin(ImageOptions::signed_with(self.key.clone()).run(file, upgrade, start, api, out))
            .await
    }
}

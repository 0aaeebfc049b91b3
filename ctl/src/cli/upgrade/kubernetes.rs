//! `upgrade-k8s`: downloads upstream's builds, makes Kubernetes-only releases of them, and rolls those out.

use std::path::{Path, PathBuf};

use clap::Args;
use muster_messages::operator::disruption::Upgrade as ToRelease;
use muster_messages::operator::{Member, Release};
use muster_release::version_rules::end_of_life;
use muster_release::{Architecture, ProgramVersion, Version, is_kubernetes_only};
use muster_types::kubernetes::KUBELET;

use super::image::{ImageOptions, ask_nodes};
use super::inventory::Inventory;
use super::target::{Target, TargetError};
use super::{UpgradeOptions, plan, preflight};
use crate::cli::confirm::confirm;
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::cli::parse;
use crate::cli::release::{Build, list_releases};
use crate::cli::rollout::Start;
use crate::client::ApiClient;
use crate::components::layout::Project;
use crate::components::upstream::{KubernetesChoice, Upstream};
use crate::components::{self, ComponentError, list};
use crate::output::{OutputFormat, Printer, print_notice};

/// Upgrade Kubernetes, etcd, the runtime and Helm: download, verify, sign, and roll out
#[derive(Debug, Args)]
#[command(
    mut_arg("settle", |settle| settle.default_value("1m")),
    after_help = "Examples:\n  \
    musterctl upgrade-k8s                              the newest patches of all components\n  \
    musterctl upgrade-k8s --to 1.35 --dry-run          the steps and what they change\n  \
    musterctl upgrade-k8s --to 1.35                    the newest patch version of 1.35\n  \
    musterctl upgrade-k8s --to 1.35.2 --upgrade-etcd   also a newer minor version of etcd\n\n\
    If the cluster keeps a release with the version of --to that its nodes do not run yet, the command downloads nothing."
)]
pub(crate) struct UpgradeKubernetes {
    /// Version of Kubernetes: stable, a minor version such as 1.35, or a version such as v1.35.2 [default: the minor version that runs]
    #[arg(long, value_name = "VERSION")]
    to: Option<KubernetesChoice>,
    /// Sign with the private key in this file [default: the release key of the context]
    #[arg(long, value_name = "KEY", value_parser = parse::path)]
    sign_with: Option<PathBuf>,
    #[command(flatten)]
    options: UpgradeOptions,
    #[command(flatten)]
    upstream: Upstream,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "only a part of the cluster runs Kubernetes 1.{0}, so patches alone are not possible; nothing was changed\n\
     try: musterctl upgrade-k8s --to 1.{0}"
)]
struct MixedMinors(u32);

impl CommandError for MixedMinors {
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
        let inventory = Inventory::of(&plan::kubernetes_nodes(api).await?);
        let imported = self.imported(&inventory, api).await?;
        let Self { to, sign_with, options, upstream } = self;
        let upgrades_etcd = options.upgrade_etcd;
        let (upgrade, start) = options.split();
        let run_kept = async |version: &Version, api: &mut ApiClient, out: &mut Printer<'_>| {
            out.note(&format!(
                "The cluster keeps a release with Kubernetes {version}, so nothing is downloaded."
            ));
            let upgrade = ToRelease { kubernetes: version.to_string(), ..upgrade.clone() };
            Box::pin(plan::run_kept((upgrade, start.clone().watching()), api, out)).await
        };
        if let Some(ImportedKubernetes { version, is_pending: true, .. }) = &imported {
            return run_kept(version, api, out).await;
        }
        let inventory = inventory.with_etcd(api).await?;
        let running = inventory.running()?;
        let minor = inventory.minor()?;
        if to.is_none() && inventory.versions(KUBELET).any(|own| own.minor != minor) {
            return Err(MixedMinors(minor).into());
        }
        let choice = to.unwrap_or(KubernetesChoice::Minor(minor));
        let (nodes, _) = ask_nodes(api).await?;
        let architecture = preflight::architecture(&nodes, upgrade.architecture.parse().ok())?;
        let architecture = architecture.unwrap_or(Architecture::X86_64);
        let found = Target::find(&choice, upgrades_etcd, &inventory, &upstream, architecture);
        let target = match (found, imported) {
            // A cluster without internet gets all its versions as releases.
            (Err(TargetError::Upstream(ComponentError::Unreachable { url, why })), Some(kept)) => {
                print_notice(&format!(
                    "warning: cannot ask upstream for newer patches: {url}: {why}"
                ));
                if kept.is_unfinished {
                    return run_kept(&kept.version, api, out).await;
                }
                out.note("The cluster keeps no newer release, so nothing was changed.");
                return Start::show_only(None, out);
            }
            (found, _) => found?,
        };
        if target.is_reached_by(&inventory) {
            out.note("Nothing to do: the nodes run the newest patches.");
            return Start::show_only(None, out);
        }
        out.note(&target.describe_steps(running));
        let now = crate::clock::now().into();
        if let Some(warning) = end_of_life(KUBELET, (&target.kubernetes).into(), now) {
            print_notice(&format!("warning: {warning}"));
        }
        let key = sign_with.map_or_else(|| api.context().release_key(), Ok)?;
        let upgrader = Upgrader { target, architecture, upstream, key };
        Box::pin(upgrader.run((upgrade, start), running.etcd[0], api, out)).await
    }

    /// Returns the newest version that `--to` can mean among the releases of the cluster.
    async fn imported(
        &self,
        inventory: &Inventory,
        api: &mut ApiClient,
    ) -> Result<Option<ImportedKubernetes>, CommandFailure> {
        let Some(choice) = self.to.as_ref().filter(|_| !self.upstream.names_versions()) else {
            return Ok(None);
        };
        let mut kept = list_releases(api).await?.releases;
        let latest = kept.last().map(|release| release.version.clone());
        // For a release of the owner, --upgrade-etcd is only the consent. One of this command may have the former etcd.
        let is_own = |release: &Release| {
            release.version.parse().is_ok_and(|version| is_kubernetes_only(&version))
        };
        kept.retain(|release| !(self.options.upgrade_etcd && is_own(release)));
        let versions =
            kept.iter().filter_map(|release| Some((release.kubernetes.parse().ok()?, release)));
        let admitted = versions.filter(|(version, _)| choice.admits(version));
        let Some((version, release)) = admitted.max_by_key(|(version, _)| version.clone()) else {
            return Ok(None);
        };
        let members = api.list_members_with_releases().await?.members;
        let lacks_it =
            |member: &Member| !member.release.is_empty() && member.release != release.version;
        let kubernetes = ProgramVersion::from(&version);
        let is_unfinished = Some(&release.version) == latest.as_ref()
            && members.iter().any(lacks_it)
            && inventory.versions(KUBELET).all(|own| own <= kubernetes);
        let is_exact = matches!(choice, KubernetesChoice::Exact(_));
        let changes = |own: ProgramVersion| own < kubernetes || is_exact && own != kubernetes;
        // One of this command may have been rolled back, and upstream may have the fix.
        let is_pending =
            inventory.versions(KUBELET).any(changes) || is_unfinished && !is_own(release);
        Ok(Some(ImportedKubernetes { version, is_pending, is_unfinished }))
    }
}

/// A version of Kubernetes in a release that the cluster keeps.
struct ImportedKubernetes {
    version: Version,
    /// That release is rolled out without a question to upstream.
    is_pending: bool,
    /// It is the last one that was imported, and some nodes do not run it.
    is_unfinished: bool,
}

/// Carries out the steps.
struct Upgrader {
    target: Target,
    architecture: Architecture,
    upstream: Upstream,
    key: PathBuf,
}

impl Upgrader {
    async fn run(
        self,
        (mut upgrade, start): (ToRelease, Start),
        oldest_etcd: ProgramVersion,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        preflight::check_versions(&api.list_members().await?.members)?;
        if !start.dry_run {
            start.check_options(api).await?;
            if self.target.steps.etcd.iter().any(|etcd| etcd.series() > oldest_etcd.series()) {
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
        for etcd in &self.target.steps.etcd {
            files.push(self.build(*etcd, (work.path(), &cache), out).await?);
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
        etcd: ProgramVersion,
        (work, cache): (&Path, &Path),
        out: &mut Printer<'_>,
    ) -> Result<PathBuf, CommandFailure> {
        let architecture = self.architecture;
        let mut versions = self.target.versions.clone();
        versions.insert(Project::Etcd, etcd);
        let text = self.upstream.list(&self.target.kubernetes, &versions, architecture)?;
        let mut wanted =
            list::parse(&text, architecture, &[]).expect("it has checked URLs and checksums");
        wanted.retain(|component| !list::supplies(std::slice::from_ref(component), "kubectl"));
        let (directory, file) = (work.join("programs"), work.join(format!("etcd-{etcd}.release")));
        components::fetch((wanted, architecture), (&directory, cache), &mut |line| out.note(line))?;
        Build::kubernetes_only(&directory, &file, &self.target.kubernetes).await?;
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

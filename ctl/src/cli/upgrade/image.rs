//! `upgrade --image`: verifies a release, imports it, and follows its rollout. Every step can be repeated.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use muster_messages::operator::disruption::Upgrade as ToRelease;
use muster_messages::operator::{IncompleteRelease, NodeStatusReply};
use muster_poll::Poller;
use muster_release::ReleaseManifest;
use muster_types::text::counted;

use super::plan;
use super::preflight::{self, PreflightError, UpgradeProgress};
use crate::cli::failure::CommandFailure;
use crate::cli::parse;
use crate::cli::release::{ReleaseSource, VerifiedRelease, list_releases};
use crate::cli::rollout::{Start, list_rollouts};
use crate::client::ApiClient;
use crate::output::{Printer, ProgressDisplay, format_size};

/// Interval between two looks at the nodes that fetch the release.
const INTERVAL: Duration = Duration::from_millis(250);

/// Time without a new byte on any node after which their problem is reported. Nodes retry more often.
const STALL: Duration = Duration::from_secs(30);

/// Options that only `--image` has.
#[derive(Debug, Args)]
pub(super) struct ImageOptions {
    /// With --image FILE: sign the release with the release key of the context; the file stays as it is
    #[arg(long, conflicts_with_all = ["release", "kubernetes", "os"])]
    sign: bool,
    /// Sign it with the private key in this file instead
    #[arg(long, value_name = "KEY", value_parser = parse::path, conflicts_with_all = ["release", "kubernetes", "os"])]
    sign_with: Option<PathBuf>,
    /// With --image: use HTTP without TLS for the registry
    #[arg(long, conflicts_with_all = ["release", "kubernetes", "os"])]
    plain_http: bool,
}

impl ImageOptions {
    pub(super) const fn signed_with(key: PathBuf) -> Self {
        Self { sign: false, sign_with: Some(key), plain_http: false }
    }

    /// `upgrade` lacks the version, which the release has.
    pub(super) async fn run(
        self,
        image: &Path,
        upgrade: ToRelease,
        start: Start,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        preflight::check_versions(&api.list_members().await?.members)?;
        let key = match self.sign_with {
            None if self.sign => Some(api.context().release_key()?),
            key => key,
        };
        let (nodes, are_all) = ask_nodes(api).await?;
        let architecture = preflight::architecture(&nodes, upgrade.architecture.parse().ok())?;
        let source = ReleaseSource { location: image, architecture, plain_http: self.plain_http };
        let release = VerifiedRelease::fetch(source, key.as_deref(), api).await?;
        let (manifest, digest) = (release.signed.manifest(), release.signed.digest());
        preflight::check_architecture(architecture, release.architecture())?;
        let version = manifest.version.to_string();
        out.note(&describe(manifest));

        let kept = list_releases(api).await?.releases;
        let is_kept = kept.iter().any(|kept| kept.digest == digest.to_string());
        let rollouts = list_rollouts(api).await?.rollouts;
        match preflight::progress(&version, &nodes, &rollouts).filter(|_| is_kept) {
            Some(UpgradeProgress::Done(rollout)) if are_all => {
                out.note(&format!("Nothing to do: the nodes run {version}."));
                return Start::show_only(rollout.cloned(), out);
            }
            Some(UpgradeProgress::Open(rollout)) => {
                out.note(&format!(
                    "Rollout {} is that upgrade, and keeps its options.",
                    rollout.id
                ));
                return start.attach(rollout.clone(), api, out).await;
            }
            _ => {}
        }
        preflight::check_nodes(&nodes, &digest, manifest.size())?;
        let architecture = release.architecture().to_string();
        let upgrade = ToRelease { version: version.clone(), architecture, ..upgrade };
        if !is_kept && !start.dry_run {
            start.check_options(api).await?;
        }
        let selected = api.selected_nodes("plan the upgrade").await?;
        let planned = (&manifest.program_versions(), selected.as_deref());
        let reviewed = plan::review((upgrade, &start), planned, api, out).await?;
        if !is_kept && start.dry_run {
            start.preview(reviewed, api, out).await?;
            out.note(
                "The release is not imported, so its version and its flags are not checked yet.",
            );
            return Ok(());
        }
        if !start.dry_run {
            if !is_kept && manifest.is_kubernetes_only() {
                super::room::make_room(&kept, api).await?;
            }
            release.import(api).await?;
            until_fetched(&digest.to_string(), &nodes, api).await?;
        }
        let result = start.watching().run_upgrade(reviewed, api, out).await;
        if result.is_err() && !is_kept {
            out.note(&format!(
                "The cluster keeps the release {version}: see `musterctl release list`."
            ));
        }
        result
    }
}

fn describe(release: &ReleaseManifest) -> String {
    let ReleaseManifest { version, architecture, .. } = release;
    let name = if release.is_kubernetes_only() { "Kubernetes" } else { "Muster" };
    format!("Verified {name} {version} for {architecture} ({}).", format_size(release.size()))
}

/// Returns the status of the selected nodes that answer, and whether all do. The rollout waits for the others.
pub(super) async fn ask_nodes(
    api: &ApiClient,
) -> Result<(Vec<NodeStatusReply>, bool), CommandFailure> {
    let mut api = api.clone();
    api.select_all_by_default();
    let asked = api.status_of_selected("check the nodes").await?;
    let nodes = asked.answers.into_iter().map(|(name, status)| NodeStatusReply { name, ..status });
    Ok((nodes.collect(), asked.failures.is_empty()))
}

/// Waits until the nodes have the release. Only then can they refuse the plan, before a rollout exists.
async fn until_fetched(
    digest: &str,
    nodes: &[NodeStatusReply],
    api: &mut ApiClient,
) -> Result<(), CommandFailure> {
    let mut progress = ProgressDisplay::new();
    let mut last = None;
    let mut poller = Poller::new(INTERVAL, STALL);
    loop {
        let releases = list_releases(api).await?.releases.into_iter();
        let mut lacking: Vec<IncompleteRelease> =
            releases.filter(|one| one.digest == digest).flat_map(|one| one.incomplete).collect();
        lacking.retain(|lacks| nodes.iter().any(|node| node.name == lacks.node));
        if lacking.is_empty() {
            progress.finish();
            return Ok(());
        }
        let state = Some((lacking.len(), lacking.iter().map(|node| node.held).sum::<u64>()));
        if state != last {
            // The time limit begins again with each byte.
            last = state;
            poller = Poller::new(INTERVAL, STALL);
        }
        progress.update("release", &format!("{} to fetch it", counted(lacking.len(), "node")));
        if !poller.next_attempt().await {
            progress.finish();
            // Without a known problem, the rollout can wait as well.
            return match lacking.into_iter().find(|node| !node.problem.is_empty()) {
                Some(IncompleteRelease { node, problem, .. }) => {
                    Err(PreflightError::NotFetched { node, problem }.into())
                }
                None => Ok(()),
            };
        }
    }
}

//! `upgrade`: a rollout of a release, and the last step afterwards.

mod finish;
mod image;
mod inventory;
mod kubernetes;
mod outdated;
mod plan;
mod preflight;
mod room;
mod steps;
mod target;

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args, Subcommand};
use muster_messages::operator::disruption::{Kind, Reboot, Upgrade as ToRelease};

use self::finish::Finish;
use self::image::ImageOptions;
pub(crate) use self::kubernetes::UpgradeKubernetes;
pub(crate) use self::outdated::Outdated;
use super::failure::CommandFailure;
use super::parse;
use super::rollout::{DrainPolicy, Start};
use crate::client::ApiClient;
use crate::output::Printer;

/// Upgrade nodes to a release, one after the other; a node on which it fails returns to the last good one
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    group(ArgGroup::new("upgrade_to").required(true).args(["image", "release", "kubernetes", "os"])),
    // A new release needs a longer proof than a restart.
    mut_arg("settle", |settle| settle.default_value("1m")),
    after_help = "Examples:\n  \
    musterctl upgrade --image muster-0.2.0.release         verify, import, start and watch\n  \
    musterctl upgrade --image registry.example.com/muster:0.2.0 -n cp-1\n  \
    musterctl upgrade --release 0.2.0 --dry-run            the order, and what it would wait for\n  \
    musterctl upgrade --release 0.2.0 --canary 1 --watch   the first node, until `rollout resume`\n  \
    musterctl upgrade --kubernetes 1.35 --watch            the release that has this version of Kubernetes\n  \
    musterctl upgrade finish                               enable what is new, once all nodes are upgraded"
)]
pub(crate) struct Upgrade {
    #[command(subcommand)]
    command: Option<UpgradeCommand>,
    /// Release to verify, import and roll out, as a file, a URL or a reference in an OCI registry; implies --watch
    #[arg(long, short, value_name = "FILE|URL|REFERENCE", value_parser = parse::path)]
    image: Option<PathBuf>,
    #[command(flatten)]
    image_options: ImageOptions,
    /// Instead, the version of a release that the cluster keeps, as `musterctl release list` shows it
    #[arg(long, value_name = "VERSION")]
    release: Option<String>,
    /// Instead, the newest release that has this version of Kubernetes, such as 1.35 or 1.35.2
    #[arg(long, value_name = "VERSION", conflicts_with_all = ["release", "os"], value_parser = NonEmptyStringValueParser::new())]
    kubernetes: Option<String>,
    /// Instead, reboot the machines into this version or image of their operating system, as their driver names it
    #[arg(long, value_name = "TARGET", value_parser = NonEmptyStringValueParser::new(),
        conflicts_with_all = ["release", "architecture", "retry_failed", "allow_downgrade", "no_drain"])]
    os: Option<String>,
    #[command(flatten)]
    options: UpgradeOptions,
}

/// Options of every upgrade.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "flags of the command line")]
struct UpgradeOptions {
    /// Architecture of the release and of the selected nodes [default: that of the control plane]
    #[arg(long, value_name = "NAME", value_parser = ["x86_64", "aarch64"])]
    architecture: Option<String>,
    /// Also try the release on nodes where it has failed before
    #[arg(long)]
    retry_failed: bool,
    /// Accept a release that is older than the version of a node
    #[arg(long)]
    allow_downgrade: bool,
    /// Accept a step without a way back, such as a newer minor version of etcd, without a question
    #[arg(long, short = 'y')]
    yes: bool,
    /// Accept a newer minor version of etcd; afterwards no node can go back
    #[arg(long)]
    upgrade_etcd: bool,
    /// Keep the pods on a node whose kubelet gets another minor version, or that reboots into an image
    #[arg(long, conflicts_with = "drain_policy")]
    no_drain: bool,
    /// Treatment of a node that is not drained after half of the deadline
    #[arg(long, value_enum, value_name = "POLICY", default_value_t)]
    drain_policy: DrainPolicy,
    #[command(flatten)]
    start: Start,
}

impl UpgradeOptions {
    /// Returns the upgrade without its version, and the options of the rollout.
    fn split(mut self) -> (ToRelease, Start) {
        self.start.drain_policy = self.drain_policy;
        let upgrade = ToRelease {
            architecture: self.architecture.unwrap_or_default(),
            retries_failed: self.retry_failed,
            allows_downgrade: self.allow_downgrade,
            skips_drain: self.no_drain,
            upgrades_etcd: self.upgrade_etcd || self.yes,
            ..ToRelease::default()
        };
        (upgrade, self.start)
    }
}

#[derive(Debug, Subcommand)]
enum UpgradeCommand {
    Finish(Finish),
}

impl Upgrade {
    /// Returns true if `--node` applies: it selects the nodes to upgrade.
    pub(crate) fn takes_node(&self) -> bool {
        self.command.is_none()
    }

    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let (upgrade, start) = self.options.split();
        match self.command {
            Some(UpgradeCommand::Finish(finish)) => finish.run(api, out).await,
            None if let Some(image) = &self.image => {
                Box::pin(self.image_options.run(image, upgrade, start, api, out)).await
            }
            None if let Some(os) = self.os.clone() => {
                start.run(Kind::Reboot(Reboot { os }), api, out).await
            }
            None => {
                // clap requires one of the two versions.
                let version = self.release.unwrap_or_default();
                let kubernetes = self.kubernetes.unwrap_or_default();
                let upgrade = ToRelease { version, kubernetes, ..upgrade };
                Box::pin(plan::run_kept((upgrade, start), api, out)).await
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bug: the error named only `--release`.
    #[test]
    fn an_upgrade_without_a_target_names_every_way_to_give_one() {
        let command = || Upgrade::augment_args(clap::Command::new("upgrade"));
        let error = command().try_get_matches_from(["upgrade"]).unwrap_err().to_string();
        for option in ["--image", "--release", "--kubernetes", "--os"] {
            assert!(error.contains(option), "{error}");
            assert!(command().try_get_matches_from(["upgrade", option, "1"]).is_ok(), "{option}");
        }
        assert!(command().try_get_matches_from(["upgrade", "finish"]).is_ok());
    }
}

//! Finds out what an upgrade changes, shows it, and asks before a step without a way back. The nodes still run the
//! version before, so `musterctl` does this itself.

use std::collections::BTreeSet;

use muster_messages::hello::NodeRole;
use muster_messages::operator::disruption::{Kind, Upgrade as ToRelease};
use muster_messages::operator::{
    EtcdStatusRequest, KubernetesNode, KubernetesStatusRequest, Member, StartRolloutReply,
};
use muster_release::is_kubernetes_only;
use muster_types::kubernetes::KUBELET;

use super::{inventory, preflight};
use crate::cli::confirm::confirm;
use crate::cli::failure::CommandFailure;
use crate::cli::rollout::Start;
use crate::cli::rollout::components::{ComponentChange, ETCD, ReleasedVersions, RunningVersions};
use crate::client::{ApiClient, CallError};
use crate::output::{Printer, non_empty};

const WHAT: &str = "plan the upgrade";

/// Upgrades to a release that the cluster keeps.
pub(super) async fn run_kept(
    (upgrade, start): (ToRelease, Start),
    api: &mut ApiClient,
    out: &mut Printer<'_>,
) -> Result<(), CommandFailure> {
    preflight::check_versions(&api.list_members().await?.members)?;
    let asked = Kind::Upgrade(ToRelease { upgrades_etcd: true, ..upgrade.clone() });
    let StartRolloutReply { rollout, programs, .. } = start.plan(asked, api).await?;
    let rollout = rollout.unwrap_or_default();
    let released =
        programs.into_iter().map(|program| (program.name, program.version.parse().ok())).collect();
    let nodes: Vec<_> = rollout.nodes.into_iter().map(|node| node.name).collect();
    let reviewed = review((upgrade, &start), (&released, Some(&nodes)), api, out).await?;
    start.run_upgrade(reviewed, api, out).await
}

/// Shows the changes on these nodes, or on all, and gets the consent. A dry run shows them with its plan, and needs none.
pub(super) async fn review(
    (mut upgrade, start): (ToRelease, &Start),
    (released, nodes): (&ReleasedVersions, Option<&[String]>),
    api: &mut ApiClient,
    out: &mut Printer<'_>,
) -> Result<(Kind, Vec<ComponentChange>), CommandFailure> {
    let mut members = api.list_members_with_releases().await?.members;
    members.retain(|member| nodes.is_none_or(|nodes| nodes.contains(&member.name)));
    let mut released = released.clone();
    let running = running_versions(&members, &mut released, api).await;
    let changes = ComponentChange::all(&released, &running);
    if start.dry_run {
        upgrade.upgrades_etcd = true;
        return Ok((Kind::Upgrade(upgrade), changes));
    }
    out.note(&ComponentChange::list(&changes));
    if let Some(change) = changes.iter().find(|change| change.irreversible) {
        let reason = format!(
            "the upgrade takes {}, and `musterctl rollback` cannot undo a newer minor version",
            change.describe()
        );
        let question = format!("Upgrade {} for good? Take a snapshot first.", change.describe());
        confirm(upgrade.upgrades_etcd, &reason, &question)?;
        upgrade.upgrades_etcd = true;
    }
    Ok((Kind::Upgrade(upgrade), changes))
}

/// Asks for the versions on these members. An upgrade may be the repair of what does not answer. Takes the programs
/// out of `released` that stay, because all nodes have a newer one from a Kubernetes-only release.
async fn running_versions(
    members: &[Member],
    released: &mut ReleasedVersions,
    api: &mut ApiClient,
) -> RunningVersions {
    let has_muster =
        |release: &String| !release.parse().is_ok_and(|version| is_kubernetes_only(&version));
    let of_muster = |one: &Member| {
        non_empty(one.release.clone()).filter(has_muster).or(non_empty(one.version.clone()))
    };
    let muster: BTreeSet<_> = members.iter().filter_map(of_muster).collect();
    let mut running = RunningVersions::from([("musterd", muster.clone()), ("os", muster)]);
    if released.contains_key(ETCD) && members.iter().any(|one| one.role() == NodeRole::ControlPlane)
    {
        let etcd = api.etcd_status(WHAT, EtcdStatusRequest {}).await.unwrap_or_default().members;
        running.insert(ETCD, etcd.into_iter().filter_map(|one| non_empty(one.version)).collect());
    }
    if released.keys().all(|name| ["musterd", "os", ETCD].contains(&name.as_str())) {
        return running;
    }
    let mut nodes = match kubernetes_nodes(api).await {
        // The cluster runs no Kubernetes.
        Err(CallError::Failed { .. }) => return running,
        reply => reply.unwrap_or_default(),
    };
    nodes.retain(|node| members.iter().any(|member| member.name == node.name));
    if !nodes.is_empty() && ["musterd", "os"].iter().any(|name| released.contains_key(*name)) {
        released.retain(|name, version| {
            let kept = |node: &KubernetesNode| node.kept_programs.get(name)?.parse().ok();
            let mut users =
                nodes.iter().filter(|node| name != ETCD || node.role() == NodeRole::ControlPlane);
            version.is_none() || !users.all(|node| kept(node) > *version)
        });
    }
    running.entry(KUBELET).or_default();
    for (program, version) in nodes.iter().flat_map(inventory::programs_of) {
        running.entry(program).or_default().extend(version.map(String::from));
    }
    running
}

pub(super) async fn kubernetes_nodes(
    api: &mut ApiClient,
) -> Result<Vec<KubernetesNode>, CallError> {
    let request = KubernetesStatusRequest {
        with_program_versions: true,
        ..KubernetesStatusRequest::default()
    };
    let reply = api.kubernetes_status(WHAT, request).await?;
    Ok(reply.nodes)
}

//! `musterctl cordon`, `uncordon` and `drain`, in the cluster of one control-plane node and a worker.

use anyhow::{Result, ensure};
use muster_messages::operator::DrainNodeRequest;
use muster_tests::lab::inside;
use muster_tests::operator::OperatorCredentials;
use muster_tests::{LabCluster, eventually};
use muster_types::wire::{NODE_METADATA, REQUEST_ID_METADATA};

use super::kubectl::{Kubectl, audited, until_shown};
use super::status;

const IS_CORDONED: &str = "get node worker-1 -o jsonpath={.spec.unschedulable}";

fn owner(cluster: &LabCluster) -> Result<String> {
    let node = status::of_node(cluster, "worker-1")?;
    Ok(node["cordon"]["by"].as_str().unwrap_or("none").to_owned())
}

/// The budget `both` allows no disruption.
pub(super) fn a_budget_ends_a_drain_at_its_deadline(
    cluster: &LabCluster,
    kubectl: &Kubectl,
) -> Result<()> {
    kubectl.until("get poddisruptionbudget both -o jsonpath={.status.currentHealthy}", "2")?;
    let pod = kubectl.run("get pods --field-selector=spec.nodeName=worker-1 -o name")?.success()?;
    let pod = pod.trim().replace("pod/", "pod default/");
    let printed = cluster.run("drain worker-1 --deadline 1s")?.failure(1)?;
    for text in [format!("worker-1: 1 left; {pod}"), format!("not drained after 1s: {pod}")] {
        ensure!(
            printed.lines().any(|line| line.contains(&text) && line.contains("budget both")),
            "{printed}"
        );
    }
    kubectl.until(IS_CORDONED, "true")?;
    ensure!(owner(cluster)? == "operator");
    eventually("the failure in the audit log", || {
        let outcomes = audited(cluster, "drain-node", "node worker-1")?;
        ensure!(matches!(&outcomes[..], [one] if one.contains("budget both")), "{outcomes:?}");
        Ok(())
    })?;
    a_repeated_drain_does_not_undo_an_uncordon(cluster)?;
    kubectl.until(IS_CORDONED, "")
}

fn a_repeated_drain_does_not_undo_an_uncordon(cluster: &LabCluster) -> Result<()> {
    let credentials = OperatorCredentials::of(cluster)?;
    let drain = || {
        inside(&cluster.operator, async || {
            let address = cluster.node("cp-1").host.ip();
            let mut request = tonic::Request::new(DrainNodeRequest { deadline_ms: 1_000 });
            request.metadata_mut().insert(REQUEST_ID_METADATA, 1.into());
            request.metadata_mut().insert(NODE_METADATA, "worker-1".parse()?);
            let mut replies = credentials.connect(address).await?.drain_node(request).await?;
            Ok(replies.get_mut().message().await)
        })
    };
    drain()??;
    cluster.run("uncordon worker-1")?.success()?;
    let again = drain()?;
    ensure!(again.as_ref().is_err_and(|end| end.message().contains("uncordoned")), "{again:?}");
    Ok(())
}

/// A rollout holds the worker, and has cordoned it. The cordon is the operator's afterwards.
pub(super) fn a_rollout_keeps_its_cordon(cluster: &LabCluster, kubectl: &Kubectl) -> Result<()> {
    ensure!(owner(cluster)? == "rollout");
    let refused = cluster.run("uncordon worker-1")?.failure(1)?;
    ensure!(refused.contains("has cordoned worker-1"), "{refused}");
    cluster.run("cordon worker-1")?.success()?;
    ensure!(owner(cluster)? == "operator");
    let withdrawn = cluster.run("uncordon worker-1")?;
    ensure!(withdrawn.code == Some(0) && withdrawn.err.contains("stays cordoned"), "{withdrawn:?}");
    ensure!(owner(cluster)? == "rollout" && kubectl.run(IS_CORDONED)?.success()? == "true");
    cluster.run("cordon worker-1")?.success().map(drop)
}

/// That rollout has ended, and has removed its conditions from the Node.
pub(super) fn an_operators_cordon_outlasts_the_rollout(
    cluster: &LabCluster,
    kubectl: &Kubectl,
) -> Result<()> {
    ensure!(owner(cluster)? == "operator" && kubectl.run(IS_CORDONED)?.success()? == "true");
    cluster.run("uncordon worker-1")?.success()?;
    ensure!(owner(cluster)? == "none");
    Ok(())
}

/// The worker runs one pod of the workload, and no budget exists.
pub(super) fn a_drain_moves_the_pods_that_have_a_controller(
    cluster: &LabCluster,
    kubectl: &Kubectl,
) -> Result<()> {
    let bare = r#"run bare --image=muster.internal/busybox:1 --overrides={"spec":{"nodeName":"worker-1"}}"#;
    kubectl.run(&format!("{bare} --command -- httpd -f"))?.success()?;
    let plan = || cluster.run("node remove worker-1 --dry-run");
    until_shown("`musterctl drain worker-1`", plan)?;
    let drained = cluster.run("drain worker-1 -o json")?.json()?;
    ensure!(drained["staying"][0] == "pod default/bare has no controller", "{drained}");
    let left =
        kubectl.run("get pods --field-selector=spec.nodeName=worker-1 -o name")?.success()?;
    ensure!(left.trim() == "pod/bare", "{left}");
    let plan = plan()?;
    ensure!(plan.code == Some(0) && !plan.err.contains("musterctl drain"), "{plan:?}");
    kubectl.until("get pod bare -o jsonpath={.status.phase}", "Running")?;

    // Either pod may stop, but not both.
    kubectl.run(&format!("{} --command -- sleep 600", bare.replace("bare", "twin")))?.success()?;
    kubectl.run("create poddisruptionbudget one --selector=run --min-available=1")?.success()?;
    kubectl.until("get poddisruptionbudget one -o jsonpath={.status.disruptionsAllowed}", "1")?;
    let printed = cluster.run("drain worker-1 --deadline 1s")?.failure(1)?;
    ensure!(printed.contains("2 pods of the disruption budget one"), "{printed}");
    kubectl.run("delete poddisruptionbudget/one pod/twin --force")?.success().map(drop)
}

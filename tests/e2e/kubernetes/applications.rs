//! Rollouts that wait for the pods of their nodes, and leave each Service a ready pod.

use std::fs;

use anyhow::{Result, ensure};
use muster_tests::{ClusterPlan, LabCluster, eventually, exclusive_scenario};
use serde_json::{Value, json};

use super::kubectl::{Kubectl, until_ready};

const READY: &str = r#"jsonpath={..conditions[?(@.type=="Ready")].status}"#;
const READY_SINCE: &str = r#"jsonpath={..conditions[?(@.type=="Ready")].lastTransitionTime}"#;

/// Returns the spec of a pod whose probe fails while it has the file `/dev/shm/hold`. It stays ready then, until the
/// bundled kubelet restarts. Its first success comes some seconds after its start.
fn pod_spec() -> Value {
    let probe = json!({
        "exec": {"command": ["test", "!", "-e", "/dev/shm/hold"]},
        "initialDelaySeconds": 8, "periodSeconds": 2, "timeoutSeconds": 10, "failureThreshold": 100_000,
    });
    let script = "trap exit TERM; until [ -e /dev/shm/end ]; do sleep 1; done";
    let container = json!({
        "name": "a", "image": "muster.internal/busybox:1", "command": ["sh", "-c", script], "readinessProbe": probe,
    });
    json!({"terminationGracePeriodSeconds": 1, "containers": [container]})
}

/// Returns a workload with one pod, which fits only on this node.
fn workload(kind: &str, name: &str, app: &str, node: &str) -> Value {
    let (labels, mut pod) = (json!({"app": app, "name": name}), pod_spec());
    pod["nodeSelector"] = json!({"kubernetes.io/hostname": node});
    let mut spec = json!({"template": {"metadata": {"labels": labels}, "spec": pod}});
    let group = if kind == "Job" { "batch" } else { "apps" };
    if kind == "Job" {
        spec["template"]["spec"]["restartPolicy"] = "Never".into();
    } else {
        spec["selector"] = json!({"matchLabels": labels});
    }
    json!({"apiVersion": format!("{group}/v1"), "kind": kind, "metadata": {"name": name}, "spec": spec})
}

fn deploy(cluster: &LabCluster, kubectl: &Kubectl) -> Result<()> {
    let mut never = workload("Deployment", "never", "never", "worker-1");
    never["spec"]["template"]["spec"]["containers"][0]["readinessProbe"]["exec"] =
        json!({"command": ["false"]});
    let spec = json!({"selector": {"app": "db"}, "ports": [{"port": 80}]});
    let items = [
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "db"}, "spec": spec}),
        workload("StatefulSet", "one", "db", "worker-1"),
        workload("StatefulSet", "two", "db", "worker-2"),
        workload("Deployment", "web", "web", "worker-1"),
        workload("Deployment", "scaled", "scaled", "worker-1"),
        workload("DaemonSet", "agent", "agent", "worker-1"),
        workload("Job", "job", "job", "worker-1"),
        never,
    ];
    let file = cluster.operator.dir().join("applications.json");
    fs::write(&file, json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string())?;
    eventually("the workloads", || {
        kubectl.run(&format!("apply -f {}", file.display()))?.success()
    })?;
    kubectl.until(&format!("get pods -l app!=never -o {READY}"), &["True"; 6].join(" "))
}

fn exec(kubectl: &Kubectl, pod: &str, command: &str) -> Result<()> {
    eventually(command, || kubectl.run(&format!("exec {pod} -- {command}"))?.success()).map(drop)
}

/// Waits until the nodes of the last rollout have this progress. Returns the status.
fn until_progress(cluster: &LabCluster, expected: &[&str]) -> Result<Value> {
    eventually(&format!("the progress {expected:?}"), || {
        let status = cluster.run("rollout status -o json")?.json()?;
        let nodes = status["rollout"]["nodes"].as_array().into_iter().flatten();
        ensure!(nodes.map(|node| &node["progress"]).eq(expected), "{status}");
        Ok(status)
    })
}

/// Resumes the rollout until its status has this text. A busy machine may miss a short deadline.
fn resume_until(cluster: &LabCluster, pointer: &str, text: &str) -> Result<()> {
    eventually(text, || {
        let status = cluster.run("rollout status -o json")?.json()?;
        let is_there =
            status.pointer(pointer).and_then(Value::as_str).is_some_and(|it| it.contains(text));
        if !is_there && status["rollout"]["phase"] == "paused" {
            cluster.run("rollout resume")?.success()?;
        }
        ensure!(is_there, "{status}");
        Ok(())
    })
}

#[test]
fn a_rollout_waits_for_the_pods_that_were_ready_and_leaves_a_service_its_last_one() {
    exclusive_scenario("applications", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(2).kubernetes())?;
        cluster.start_all()?;
        let kubectl = until_ready(&cluster)?;
        deploy(&cluster, &kubectl)?;
        a_late_pod_holds_the_next_node_back_under_any_leader(&mut cluster, &kubectl)?;
        the_last_node_waits_until_its_pod_is_skipped(&cluster, &kubectl)?;
        drained_pods_return_to_their_uncordoned_node(&mut cluster, &kubectl)
    });
}

fn a_late_pod_holds_the_next_node_back_under_any_leader(
    cluster: &mut LabCluster,
    kubectl: &Kubectl,
) -> Result<()> {
    let last_pod = format!("get pod two-0 -o {READY_SINCE}");
    let ready_since = kubectl.run(&last_pod)?.success()?;
    for pod in ["one-0", "job/job", "deployment/scaled"] {
        exec(kubectl, pod, "touch /dev/shm/hold")?;
    }
    // Only the Service keeps both workers from going at once.
    let restart = "restart kubelet -n worker-1,worker-2 --max-unavailable 2";
    cluster.run(&format!("{restart} --settle 100ms --deadline 30s"))?.success()?;
    until_progress(cluster, &["returning", "waiting"])?;
    cluster.kill("cp-1")?;
    cluster.start("cp-1")?;
    resume_until(cluster, "/rollout/reason", "pod default/one-0 is not ready")?;
    until_progress(cluster, &["returning", "waiting"])?;
    kubectl.until(&last_pod, &ready_since)?;

    // Neither of these is wanted any longer, and `never` was not ready before.
    exec(kubectl, "job/job", "touch /dev/shm/end")?;
    kubectl.run("scale deployment/scaled --replicas=0")?.success()?;
    exec(kubectl, "one-0", "rm -f /dev/shm/hold")?;
    until_progress(cluster, &["done", "waiting"])?;
    resume_until(cluster, "/rollout/phase", "finished")
}

fn the_last_node_waits_until_its_pod_is_skipped(
    cluster: &LabCluster,
    kubectl: &Kubectl,
) -> Result<()> {
    exec(kubectl, "two-0", "touch /dev/shm/hold")?;
    cluster.run("restart -n worker-2 --settle 1s")?.success()?;
    until_progress(cluster, &["returning"])?;
    cluster.until_shown("rollout status", "pod default/two-0 is not ready")?;
    cluster.run("rollout skip default/one-0")?.failure(1)?;
    cluster.run("rollout skip default/two-0")?.success()?;
    ensure!(until_progress(cluster, &["done"])?["rollout"]["phase"] == "finished");
    Ok(())
}

/// `two-0` is still unready, since a moment ago.
fn drained_pods_return_to_their_uncordoned_node(
    cluster: &mut LabCluster,
    kubectl: &Kubectl,
) -> Result<()> {
    cluster.write_hook("driver", "touch rebooted")?;
    let rebooted = cluster.operator.dir().join("rebooted");
    kubectl.until(&format!("get pod two-0 -o {READY}"), "False")?;
    cluster.run("reboot -n worker-1 --settle 1s --deadline 1h")?.success()?;
    cluster.until_shown("rollout status", "last ready pod of the Service default/db")?;
    until_progress(cluster, &["waiting"])?;
    exec(kubectl, "two-0", "rm -f /dev/shm/hold")?;
    eventually("the driver", || Ok(rebooted.metadata()?))?;
    cluster.reboot("worker-1")?;
    cluster.run("rollout status --watch")?.success()?;
    let ready = kubectl.run(&format!("get pods -l app!=never,app!=job -o {READY}"))?.success()?;
    ensure!(ready == ["True"; 4].join(" "), "{:?}", kubectl.run("get pods -o wide"));
    Ok(())
}

//! The settings of containerd, kubelet, the API server and the Node, and an uploaded manifest.

use std::fs;

use anyhow::{Result, ensure};
use muster_tests::{ClusterPlan, LabCluster, eventually, exclusive_scenario};

use super::kubectl::{Kubectl, configure, until_ready};
use super::machine::{minor, shell};
use super::manifests::config_map;

const RUNTIMES: &str = r#"plugins."io.containerd.grpc.v1.cri".containerd.runtimes"#;

/// The drop-ins have the keys of containerd 2.0 and 2.3.
const SETTINGS: &str = r#"
machine:
  containerd:
    dropIns:
      third: |
        version = 3
        [plugins."io.containerd.cri.v1.runtime".containerd.runtimes.third]
        runtime_type = "io.containerd.runc.v2"
      servers: |
        version = 4
        [plugins."io.containerd.server.v1.grpc"]
        max_recv_message_size = 33554432
        [plugins."io.containerd.server.v1.debug"]
        address = "/run/muster/containerd/debug.sock"
  kubelet:
    extraConfig: {maxPods: 77, shutdownGracePeriod: 30s, kubeReserved: {cpu: 10m}, logging: {format: json}}
  nodeTaints: {dedicated: 'gpu:PreferNoSchedule'}
  nodeAnnotations: {example.com/rack: r 13}
cluster:
  apiServer:
    auditPolicy:
      apiVersion: audit.k8s.io/v1
      kind: Policy
      rules: [{level: Request, verbs: [create], resources: [{resources: [configmaps]}]}]
    admissionControl:
      - name: PodSecurity
        configuration:
          apiVersion: pod-security.admission.config.k8s.io/v1beta1
          kind: PodSecurityConfiguration
          defaults: {enforce: baseline}
          exemptions: {namespaces: [kube-system]}
"#;

#[test]
fn an_operator_configures_the_components() {
    exclusive_scenario("kubernetes-settings", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).kubernetes())?;
        cluster.start_all()?;
        let kubectl = until_ready(&cluster)?;
        what_a_program_rejects_is_refused(&cluster)?;

        // An installer adds a runtime, next to two files that containerd would not start with. It must import neither.
        let script = format!(
            "mkdir -p /etc/containerd/conf.d && cd /etc/containerd/conf.d && echo '[' >broken.toml &&
             echo 'oom_score = \"a\"' >wrong.toml &&
             echo 'Imports = [\"/etc/containerd/conf.d/broken.toml\"]' >second.toml &&
             echo 'root = \"/elsewhere\"\n[{RUNTIMES}.second]\nruntime_type = \"io.containerd.runc.v2\"' >>second.toml"
        );
        shell(&cluster.node("cp-1").host, &script)?.success()?;
        configure(&cluster, SETTINGS)?;
        let node = r"get node cp-1 -o jsonpath={.spec.taints[*].value}/{.metadata.annotations.example\.com/rack}";
        kubectl.until(node, "gpu/r 13")?;
        for text in ["containerd", "kubelet", "kube-apiserver", "needs systemd-logind"] {
            cluster.until_shown("config status", text)?;
        }
        for unit in ["containerd", "kubelet", "kube-apiserver"] {
            eventually("a restart", || {
                cluster.run(&format!("service restart {unit} -n cp-1"))?.success()
            })?;
        }
        eventually("no pending restart", || {
            let status = cluster.run("config status -o json")?.json()?;
            ensure!(status["nodes"][0]["pendingRestarts"] == serde_json::json!([]), "{status}");
            Ok(())
        })?;
        kubectl.until("get node cp-1 -o jsonpath={.status.capacity.pods}", "77")?;
        shell(&cluster.node("cp-1").host, "test -S containerd/debug.sock")?.success()?;
        an_uploaded_manifest_runs_pods_with_further_runtimes(&cluster, &kubectl)?;
        the_api_server_has_its_policies(&cluster, &kubectl)?;

        configure(&cluster, "machine: {}")?;
        kubectl.until(node, "/")?;
        kubectl.until("get runtimeclasses -o name", "")
    });
}

fn what_a_program_rejects_is_refused(cluster: &LabCluster) -> Result<()> {
    let kubelet = |fields: &str| format!("machine: {{kubelet: {{extraConfig: {{{fields}}}}}}}");
    let drop_in = |text: &str| format!("machine: {{containerd: {{dropIns: {{a: '{text}'}}}}}}");
    for (patch, cause) in [
        (kubelet("maxPots: 7"), "maxPots"),
        (kubelet("maxPods: many"), "int32"),
        (kubelet("maxPods: -7"), "must not be a negative number"),
        (kubelet("featureGates: {Bogus: true}"), "Bogus"),
        (drop_in("[plugins"), "is not TOML at its line 1"),
        (drop_in("root = \"/a\""), "root is managed by Muster"),
        (drop_in("imports = [\"/a\"]"), "imports is managed by Muster"),
        (drop_in("oom_score = \"a\""), "int"),
        (drop_in(&format!("{RUNTIMES}.a.options.BinaryName = \"a\"")), "has no runtime_type"),
    ] {
        // A node that answers late refuses nothing, so a wrong version may have to be replaced.
        eventually(cause, || {
            let output = cluster.ctl(&["config", "patch", "--no-preview", "-p", &patch])?;
            if output.code == Some(0) {
                configure(cluster, "machine: {}")?;
            }
            ensure!(
                output.err.contains("rejects the configuration") && output.err.contains(cause),
                "{output:?}"
            );
            Ok(())
        })?;
    }
    Ok(())
}

/// The bug: containerd took no further runtime, and a pod got `no runtime for "second" is configured`.
fn an_uploaded_manifest_runs_pods_with_further_runtimes(
    cluster: &LabCluster,
    kubectl: &Kubectl,
) -> Result<()> {
    let of_runtime = |name: &str| {
        format!(
            "{{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {{name: {name}}}, handler: {name}}}\n---\n\
             {{apiVersion: v1, kind: Pod, metadata: {{name: {name}}}, spec: {{runtimeClassName: {name}, \
             terminationGracePeriodSeconds: 0, \
             containers: [{{name: c, image: 'muster.internal/busybox:1', command: [sleep, '9999']}}]}}}}\n---\n"
        )
    };
    // It has two chunks, and is larger than any configuration.
    let maps =
        ["a", "b", "c"].map(|name| config_map(&format!("name: {name}"), &"x".repeat(400_000)));
    let file = cluster.operator.dir().join("large.yaml");
    fs::write(&file, maps.concat() + &of_runtime("second") + &of_runtime("third"))?;
    eventually("the upload", || {
        cluster.run(&format!("config upload {}", file.display()))?.success()
    })?;
    kubectl.until("get pod second third -o jsonpath={..status.phase}", "Running Running")?;
    ensure!(
        kubectl.run("get configmap c -o jsonpath={.data.a}")?.success()?.trim().len() == 400_000
    );
    Ok(())
}

fn the_api_server_has_its_policies(cluster: &LabCluster, kubectl: &Kubectl) -> Result<()> {
    kubectl.run("create configmap audited --from-literal=a=recorded-body")?.success()?;
    let host = &cluster.node("cp-1").host;
    eventually("the audit log", || {
        shell(host, "grep -q recorded-body /var/log/kube-apiserver/audit.log")?.success()
    })?;
    if minor()? >= 23 {
        let run = "run root --image=muster.internal/busybox:1 --privileged --dry-run=server";
        let refused = kubectl.run(run)?;
        ensure!(refused.err.contains("violates PodSecurity \"baseline"), "{refused:?}");
        kubectl.run(&format!("{run} -n kube-system"))?.success()?;
    }
    Ok(())
}

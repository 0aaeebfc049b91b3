//! Files that units read: they change in a unit's turn, and a bad one is repaired by the configuration.

use anyhow::{Result, ensure};
use muster_tests::ctl::{CommandOutput, output_of};
use muster_tests::{ClusterPlan, LabCluster, eventually, exclusive_scenario};
use serde_json::{Value, json};

use super::kubectl::{Kubectl, configure, until_ready};
use super::machine::{minor, pid, shell};

const TOKENS: &str = "/etc/kubernetes/tokens.csv";
const AUTHENTICATION: &str = "/etc/kubernetes/authentication.yaml";
const RESOLVER: &str = "/etc/kubernetes/resolv.conf";
const DROP_IN: &str = "/etc/containerd/conf.d/a.toml";

const ISSUER: &str = "apiVersion: apiserver.config.k8s.io/v1beta1
kind: AuthenticationConfiguration
jwt:
  - issuer: {url: 'https://127.0.0.1:9', audiences: [a]}
    claimMappings: {username: {claim: sub, prefix: 'oidc:'}}
";

#[test]
fn a_node_keeps_its_files_and_flags_until_its_turn() {
    exclusive_scenario("kubernetes-unit-files", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1).kubernetes())?;
        cluster.start_all()?;
        let kubectl = until_ready(&cluster)?;
        configure(&cluster, &generation(1).to_string())?;
        cluster.run("config rollout --allow-outage --settle 1s --watch")?.success()?;
        until_pending(&cluster, &[&[], &[]])?;

        let mut second = generation(2);
        second["machine"]["files"][3] = json!({"path": DROP_IN, "content": "oom_score = 1"});
        let planned = apply(&cluster, &second, "--dry-run")?.success()?;
        for (file, unit) in [(TOKENS, "kube-apiserver"), (DROP_IN, "containerd")] {
            let restart = format!("needs a restart of {unit}");
            let is_it = |line: &str| line.contains(file) && line.contains(&restart);
            ensure!(planned.lines().any(is_it), "{planned}");
        }
        configure(&cluster, &second.to_string())?;
        let all: [&[&str]; 2] =
            [&["containerd", "kube-apiserver", "kubelet"], &["containerd", "kubelet"]];
        until_pending(&cluster, &all)?;
        for name in ["cp-1", "worker-1"] {
            cluster.reboot(name)?;
        }
        cluster.until_complete()?;
        until_pending(&cluster, &all)?;
        has_generation(&cluster, &kubectl, "cp-1", 1)?;
        has_generation(&cluster, &kubectl, "worker-1", 1)?;
        ensure!(status_of(&cluster, "/api", Some("token-1"))? == "200");
        ensure!(status_of(&cluster, "/api", Some("token-2"))? == "401");

        cluster.run("config rollout -n worker-1 --settle 1s --watch")?.success()?;
        has_generation(&cluster, &kubectl, "worker-1", 2)?;
        let kubelet = pid(&cluster.node("cp-1").host, "kubelet")?;
        output_of(std::process::Command::new("kill").args(["-KILL", &kubelet.to_string()]))?;
        eventually("another kubelet", || {
            ensure!(pid(&cluster.node("cp-1").host, "kubelet")? != kubelet);
            Ok(())
        })?;
        until_pending(&cluster, &[all[0], &[]])?;
        has_generation(&cluster, &kubectl, "cp-1", 1)?;

        what_would_stop_a_unit_is_refused(&cluster, &second)?;
        cluster.run("config rollout --allow-outage --settle 1s --watch")?.success()?;
        has_generation(&cluster, &kubectl, "cp-1", 2)?;
        ensure!(status_of(&cluster, "/api", Some("token-2"))? == "200");
        Ok(())
    });
}

/// Returns settings in which each file and a flag have this number.
fn generation(number: u8) -> Value {
    json!({
        "machine": {
            "files": [
                {"path": TOKENS, "content": format!("token-{number},tester,1\n")},
                {"path": RESOLVER, "content": format!("search generation-{number}\n")},
                {"path": "/etc/motd", "content": number.to_string()},
                {"path": "/etc/containerd/conf.d/first.toml", "content": "version = 2"},
            ],
            "kubelet": {"extraArgs": {"resolv-conf": RESOLVER, "max-pods": 70 + number}},
        },
        "cluster": {"apiServer": {"extraArgs": {"token-auth-file": TOKENS}}},
    })
}

fn has_generation(cluster: &LabCluster, kubectl: &Kubectl, node: &str, number: u8) -> Result<()> {
    let host = &cluster.node(node).host;
    let files = shell(host, &format!("cat {RESOLVER} /etc/motd"))?.success()?;
    ensure!(files == format!("search generation-{number}\n2"), "{node}: {files}");
    let has_drop_in =
        shell(host, "cat containerd/config.toml")?.success()?.contains("oom_score = 1");
    ensure!(has_drop_in == (number == 2), "{node}");
    let arguments = std::fs::read_to_string(format!("/proc/{}/cmdline", pid(host, "kubelet")?))?;
    ensure!(arguments.contains(&format!("--max-pods=7{number}")), "{node}: {arguments}");
    kubectl
        .until(&format!("get node {node} -o jsonpath={{..capacity.pods}}"), &format!("7{number}"))
}

fn what_would_stop_a_unit_is_refused(cluster: &LabCluster, current: &Value) -> Result<()> {
    let version = || anyhow::Ok(config_status(cluster)?["version"].take());
    let before = version()?;
    let mut without_file = current.clone();
    without_file["machine"]["files"][0]["path"] = json!("/etc/kubernetes/other.csv");
    let refused = apply(cluster, &without_file, "--yes")?;
    ensure!(refused.code != Some(0) && refused.err.contains("token-auth-file"), "{refused:?}");
    let mut wrong_drop_in = current.clone();
    wrong_drop_in["machine"]["files"][3]["content"] = json!("oom_score = 'a'");
    eventually("the refusal of a drop-in", || {
        let refused = apply(cluster, &wrong_drop_in, "--dry-run")?;
        ensure!(refused.code != Some(0) && (refused.out + &refused.err).contains("int"));
        Ok(())
    })?;
    ensure!(version()? == before);
    Ok(())
}

#[test]
fn the_only_api_server_serves_its_health_with_oidc_and_recovers_from_a_bad_file() {
    exclusive_scenario("kubernetes-oidc", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).kubernetes())?;
        cluster.start_all()?;
        until_ready(&cluster)?;
        let has_paths = minor()? >= 32;
        let health = if has_paths { "200" } else { "401" };
        let until_anonymous = |expected: [&str; 3]| {
            until_pending(&cluster, &[&[]])?;
            cluster.until_healthy()?;
            eventually("anonymous requests", || {
                for (path, expected) in ["/readyz", "/livez", "/version"].iter().zip(expected) {
                    let status = status_of(&cluster, path, None)?;
                    ensure!(status == expected, "{path}: {status}");
                }
                Ok(())
            })
        };
        let roll_out = |settings: &Value| {
            configure(&cluster, &settings.to_string())?;
            cluster.run("config rollout --allow-outage --settle 1s")?.success()
        };
        let flags = json!({"oidc-issuer-url": "https://127.0.0.1:9", "oidc-client-id": "a"});
        roll_out(&json!({"cluster": {"apiServer": {"extraArgs": flags}}}))?;
        until_anonymous([health, health, "401"])?;
        // Older versions lack the list of paths, and those before 1.30 the file.
        if !has_paths {
            return Ok(());
        }
        let with_file = |content: &str| {
            json!({
                "machine": {"files": [{"path": AUTHENTICATION, "content": content}]},
                "cluster": {"apiServer": {"extraArgs": {"authentication-config": AUTHENTICATION}}},
            })
        };
        let until_rollout_is_over = || {
            eventually("the end of the rollout", || {
                cluster.run("restart kube-apiserver --allow-outage --dry-run")?.success()
            })
        };
        until_rollout_is_over()?;
        let own = "anonymous: {enabled: true, conditions: [{path: /livez}]}";
        roll_out(&with_file(&format!("{ISSUER}{own}")))?;
        until_anonymous(["401", "200", "401"])?;

        until_rollout_is_over()?;
        // The error of a CEL expression has several lines.
        let rule = "    claimValidationRules: [{expression: 'claims.a ==', message: a}]\n";
        roll_out(&with_file(&format!("{ISSUER}{rule}")))?;
        eventually("the cause in the health", || {
            let health = cluster.run("health")?;
            ensure!(health.out.contains("Syntax error"), "{health:?}");
            Ok(())
        })?;
        configure(&cluster, &with_file(ISSUER).to_string())?;
        until_anonymous(["200", "200", "401"])
    });
}

fn apply(cluster: &LabCluster, settings: &Value, option: &str) -> Result<CommandOutput> {
    let file = cluster.operator.dir().join("tried.yaml");
    std::fs::write(&file, settings.to_string())?;
    cluster.run(&format!("config apply {option} -f {}", file.display()))
}

/// Its exit code is not 0 while a restart is pending.
fn config_status(cluster: &LabCluster) -> Result<Value> {
    Ok(serde_json::from_str(&cluster.run("config status -o json")?.out)?)
}

/// Waits until the nodes have the current version, and these units wait for their turn.
fn until_pending(cluster: &LabCluster, expected: &[&[&str]]) -> Result<()> {
    eventually("the pending restarts", || {
        let status = config_status(cluster)?;
        for (at, units) in expected.iter().enumerate() {
            let node = &status["nodes"][at];
            ensure!(node["version"] == status["version"], "{status}");
            ensure!(node["pendingRestarts"] == json!(units), "{status}");
        }
        Ok(())
    })
}

/// Returns the status code with which the API server answers.
fn status_of(cluster: &LabCluster, path: &str, token: Option<&str>) -> Result<String> {
    let mut curl = cluster.operator.command("curl");
    curl.args([
        "-sk",
        "--noproxy",
        "*",
        "--max-time",
        "20",
        "-o",
        "/dev/null",
        "-w",
        "%{http_code}",
    ]);
    curl.args(token.map(|token| format!("-HAuthorization: Bearer {token}")));
    let url = format!("https://{}:6443{path}", cluster.node("cp-1").host.address());
    output_of(curl.arg(url))?.success()
}

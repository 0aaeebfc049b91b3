//! What a worker keeps of `node.yaml`, and what it gets of the cluster's configuration.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_messages::operator::ReplaceNodeFileRequest;
use muster_tests::cluster::HEALTHY;
use muster_tests::ctl::output_of;
use muster_tests::lab::inside;
use muster_tests::old_states::{self, RELEASE_0_1};
use muster_tests::operator::OperatorCredentials;
use muster_tests::wait::always;
use muster_tests::{ClusterPlan, DaemonVersion, LabCluster, eventually, scenario};
use muster_types::wire::NODE_METADATA;
use serde_json::json;

use super::removed_keys::warning;

const KEY: &str = "a2V5LW9mLXRoZS1zZWNyZXRzLTAxMjM0NTY3ODlhYmM=";

const CONFIG: &str = "
patches:
  - {match: {role: control-plane}, patch: {machine: {nodeLabels: {a: not-for-workers}}}}
  - {match: {role: worker}, patch: {machine: {nodeLabels: {a: only-for-workers}}}}
";

/// Gives worker-1 the cluster's file with a key for Secrets.
fn install_file(cluster: &LabCluster) -> Result<PathBuf> {
    let mut document = cluster.document()?;
    let common = &document["cluster"];
    document["cluster"] = json!({"clusterName": common["clusterName"], "expect": 1, "operators": common["operators"], "secretboxEncryptionSecret": KEY});
    let directory = cluster.node("worker-1").host.dir().join("etc/muster");
    fs::create_dir_all(&directory)?;
    cluster.write_config(&directory.join("node.yaml"), &document)?;
    Ok(directory.join("node.yaml"))
}

/// Lists the files of worker-1 that have the founding token or the key for Secrets.
fn files_with_secrets(cluster: &LabCluster) -> Result<String> {
    let (document, mut grep) = (cluster.document()?, std::process::Command::new("grep"));
    let token = document["machine"]["token"].as_str().context("no token")?;
    grep.args(["-rlF", "-e", token, "-e", KEY]).arg(cluster.node("worker-1").host.dir());
    Ok(output_of(&mut grep)?.out)
}

/// Starts worker-1 with an `/etc` of its own, whose changes are in its directory.
fn start_installed(cluster: &mut LabCluster, version: DaemonVersion) -> Result<()> {
    let dir = cluster.node("worker-1").host.dir().display().to_string();
    let script = format!(
        "mkdir -p {dir}/work && mount -t overlay -o lowerdir=/etc,upperdir={dir}/etc,workdir={dir}/work overlay /etc &&
         exec {} \"$@\"",
        version.musterd()?.display()
    );
    cluster.write_hook("boot", &script)?;
    cluster.node_mut("worker-1").installed = Some(cluster.config.with_file_name("boot"));
    cluster.start_with("worker-1", Path::new("/etc/muster/node.yaml"), &[])
}

fn has_in_memory(cluster: &LabCluster, node: &str, text: &str) -> Result<bool> {
    let is_daemon = |pid: &u32| {
        fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|exe| exe.ends_with("musterd"))
    };
    let pid = cluster.node(node).host.pids()?.into_iter().find(is_daemon).context("no musterd")?;
    let (memory, maps) = (
        fs::File::open(format!("/proc/{pid}/mem"))?,
        fs::read_to_string(format!("/proc/{pid}/maps"))?,
    );
    for line in maps.lines().filter(|line| line.contains(" rw")) {
        let mut bounds = line.split(['-', ' ']).filter_map(|hex| u64::from_str_radix(hex, 16).ok());
        let (start, end) = bounds.next().zip(bounds.next()).context("no range")?;
        let mut bytes = vec![0; usize::try_from(end - start)?];
        if memory.read_exact_at(&mut bytes, start).is_ok()
            && String::from_utf8_lossy(&bytes).contains(text)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The workers get a dry run, a trial and its fallback. One of them runs the previous release.
fn workers_get_only_their_settings(cluster: &LabCluster) -> Result<()> {
    let file = cluster.operator.dir().join("config.yaml");
    for (text, options) in [
        (CONFIG.to_owned(), ""),
        (format!("{CONFIG}machine: {{nodeLabels: {{b: c}}}}"), " --try 10m"),
    ] {
        fs::write(&file, text)?;
        let apply = format!("config apply -f {}", file.display());
        cluster.run(&format!("{apply} --dry-run"))?.success()?;
        cluster.run(&format!("{apply}{options}"))?.success()?;
    }
    eventually("the trial on both workers", || {
        let check = warning(cluster, "config-applied")?.unwrap_or_default();
        ensure!(!check["nodes"].to_string().contains("worker"), "{check}");
        Ok(())
    })?;
    for node in ["worker-1", "worker-2"] {
        ensure!(has_in_memory(cluster, node, "only-for-workers")?, "{node} lacks its settings");
        ensure!(!has_in_memory(cluster, node, "not-for-workers")?, "{node} has those of others");
    }
    cluster.run("config confirm")?.success().map(drop)
}

#[test]
fn a_worker_keeps_no_secret_of_the_control_plane_and_still_does_its_work() {
    scenario("worker-secrets", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(3))?;
        let (document, own_file) = (cluster.document()?, install_file(&cluster)?);
        cluster.start("cp-1")?;
        cluster.start("worker-2")?;
        start_installed(&mut cluster, DaemonVersion::Current)?;
        cluster.until_members("two workers", |members| members["members"][2].is_object())?;
        eventually("the secrets to go, and a warning about the shared file", || {
            let (left, check) = (
                files_with_secrets(&cluster)?,
                warning(&cluster, "worker-secrets")?.unwrap_or_default(),
            );
            ensure!(left.is_empty() && check["nodes"] == json!(["worker-2"]), "{left} {check}");
            Ok(())
        })?;
        ensure!(cluster.document()? == document, "the shared file was changed");

        cluster.stop("worker-1")?;
        start_installed(&mut cluster, DaemonVersion::Previous)?;
        workers_get_only_their_settings(&cluster)?;
        cluster.stop("worker-1")?;
        start_installed(&mut cluster, DaemonVersion::Current)?;

        // A new machine that knows only this worker.
        let (mut hinted, file) = (document.clone(), cluster.operator.dir().join("hinted.yaml"));
        hinted["machine"]["discovery"]["static"] = json!([cluster.node("worker-1").host.ip()]);
        cluster.write_config(&file, &hinted)?;
        cluster.start_with("worker-3", &file, &[])?;
        cluster.until_complete()?;

        cluster.stop("worker-1")?;
        cluster.run("node remove worker-1 --yes")?.success()?;
        fs::remove_dir_all(cluster.node("worker-1").host.dir().join("state"))?;
        start_installed(&mut cluster, DaemonVersion::Current)?;
        let mut wiped = cluster.node_mut("worker-1").process.take().context("no process")?;
        ensure!(
            wiped.wait_exit(HEALTHY)?.code() == Some(78),
            "a wiped worker has started without a token"
        );
        fs::remove_file(&own_file)?;
        cluster
            .run(&format!("token create --role worker --node-config {}", own_file.display()))?
            .success()?;
        start_installed(&mut cluster, DaemonVersion::Current)?;
        cluster.until_complete()
    });
}

/// The client is a stock one, which sends the whole file. The worker refuses it only after it has arrived.
#[test]
fn the_control_plane_passes_no_secret_of_a_new_node_file_to_a_worker() {
    scenario("worker-node-file", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let token = cluster.run("token create --role control-plane")?.success()?;
        let mut document = cluster.document()?;
        document["machine"]["token"] = token.trim().into();
        document["cluster"]["secretboxEncryptionSecret"] = KEY.into();
        // It shows that the search finds what has arrived.
        document["machine"]["env"] = json!({"no_proxy": "for-the-worker-".repeat(20)});
        let text = format!("{document:#}\n# {}", "a-former-secret ".repeat(20));
        let credentials = OperatorCredentials::of(&cluster)?;
        let address = (cluster.node("cp-1").host.ip(), muster_types::DEFAULT_PORT).into();
        inside(&cluster.operator, || async {
            let mut client = credentials.reconnecting(move || address, HEALTHY);
            for dry_run in [true, false] {
                let message = ReplaceNodeFileRequest { text: text.clone(), dry_run };
                let mut request = tonic::Request::new(message);
                request.metadata_mut().insert(NODE_METADATA, "worker-1".parse()?);
                let status = client.replace_node_file(request).await.err().context("no refusal")?;
                ensure!(status.message().starts_with("worker-1: it does not run"), "{status}");
            }
            Ok(())
        })?;
        ensure!(
            has_in_memory(&cluster, "worker-1", "for-the-worker-")?,
            "the file has not arrived"
        );
        for secret in [token.trim(), KEY, "a-former-secret"] {
            ensure!(!has_in_memory(&cluster, "worker-1", secret)?, "the worker has got {secret}");
        }
        Ok(())
    });
}

#[test]
fn the_worker_of_a_cluster_of_level_5_keeps_its_secrets_until_the_upgrade_is_finished() {
    scenario("upgraded-worker", |lab| {
        let mut cluster = old_states::unpack(lab, &old_states::plan(), RELEASE_0_1)?;
        install_file(&cluster)?;
        cluster.start("cp-1")?;
        start_installed(&mut cluster, DaemonVersion::Current)?;
        cluster.until_complete()?;
        ensure!(!files_with_secrets(&cluster)?.is_empty(), "they went before the finish");
        eventually("the finish", || cluster.run("upgrade finish --yes")?.success())?;
        eventually("the secrets to go", || {
            let left = files_with_secrets(&cluster)?;
            ensure!(left.is_empty(), "{left}");
            Ok(())
        })
    });
}

#[test]
fn a_worker_without_its_token_keeps_a_wiped_control_plane_from_founding_again() {
    scenario("worker-witness", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1))?;
        let mut document = cluster.document()?;
        let addresses: Vec<_> = cluster.nodes.values().map(|node| node.host.ip()).collect();
        document["machine"]["discovery"]["static"] = json!(addresses);
        cluster.write_config(&cluster.config, &document)?;
        install_file(&cluster)?;
        cluster.start("cp-1")?;
        start_installed(&mut cluster, DaemonVersion::Current)?;
        cluster.until_complete()?;
        eventually("the worker to delete its secrets", || {
            ensure!(files_with_secrets(&cluster)?.is_empty());
            Ok(())
        })?;
        cluster.stop("worker-1")?;
        start_installed(&mut cluster, DaemonVersion::Current)?;
        cluster.until_complete()?;

        cluster.stop("cp-1")?;
        let machine = cluster.node("cp-1").host.dir().to_owned();
        fs::remove_dir_all(machine.join("state"))?;
        cluster.start("cp-1")?;
        always("no second cluster", Duration::from_secs(8), || {
            if machine.join("state/membership.json").exists() {
                Err("founded".to_owned())
            } else {
                Ok(())
            }
        })?;
        cluster.run("bootstrap --again")?.success().map(drop)
    });
}

//! An installed member does not start as a new machine, and takes no file of another cluster.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use muster_pki::token::Token;
use muster_tests::ctl::{CommandOutput, output_of};
use muster_tests::lab::run;
use muster_tests::{ClusterPlan, LabCluster, eventually, installed, scenario};
use serde_json::{Value, json};

/// The disk of the state directory, which no fstab has.
const MOUNT: &str = "mount --bind $0/disk $0/state";

/// What `ReadWritePaths` of systemd does.
const SANDBOX: &str = "mount --bind $0/state $0/state";

fn is_empty(directory: &Path) -> Result<bool> {
    Ok(fs::read_dir(directory)?.next().is_none())
}

/// Returns true if cp-1 waits for a mount, and false once it has started without.
fn waits(cluster: &LabCluster) -> Result<bool> {
    let dir = cluster.node("cp-1").host.dir();
    eventually("a start or a wait", || {
        let waits = fs::read_to_string(dir.join("musterd.log"))?.contains("the mount of");
        ensure!(waits || !is_empty(&dir.join("state"))?);
        Ok(waits)
    })
}

/// The bug: the machine started as a new node below the mount point, and founded another cluster.
#[test]
fn a_member_waits_for_the_disk_of_its_last_start_and_a_new_machine_for_that_of_fstab() {
    scenario("awaited-mount", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        let dir = cluster.node("cp-1").host.dir().to_owned();
        installed::write_config(&cluster, "cp-1", &cluster.document()?)?;
        let (disk, state) =
            (dir.join("disk").display().to_string(), dir.join("state").display().to_string());
        run("mkdir", &["-m", "0700", &disk, &state])?;
        installed::start(&mut cluster, "cp-1", MOUNT)?;
        cluster.until_healthy()?;
        cluster.etcd_put("key", "kept")?;
        cluster.stop("cp-1")?;

        installed::start(&mut cluster, "cp-1", SANDBOX)?;
        ensure!(waits(&cluster)?, "it has started without its disk");
        let pid = cluster.node("cp-1").process.as_ref().context("not started")?.pid().to_string();
        run("nsenter", &["--mount", "--target", &pid, "mount", "--bind", &disk, &state])?;
        cluster.until_healthy()?;
        ensure!(cluster.etcd_get("key")? == "kept" && is_empty(state.as_ref())?);
        cluster.stop("cp-1")?;

        fs::remove_file(dir.join("etc/muster/last-start.json"))?;
        for (options, setup) in [("bind,noauto", ""), ("bind", SANDBOX)] {
            fs::write(dir.join("etc/fstab"), format!("{disk} {state} none {options} 0 0\n"))?;
            fs::remove_file(dir.join("musterd.log"))?;
            installed::start(&mut cluster, "cp-1", setup)?;
            ensure!(waits(&cluster)?, "it has started with {options:?} {setup:?}");
            cluster.kill("cp-1")?;
        }
        Ok(())
    });
}

/// The bug: under another host name the patch no longer matched, and the machine was a new node.
#[test]
fn a_member_keeps_the_state_directory_of_its_name_when_the_host_name_changes() {
    scenario("renamed-host", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        let (host, mut document) = (cluster.node("cp-1").host.clone(), cluster.document()?);
        let other = host.dir().join("other");
        document["machine"]["stateDir"] = json!(other);
        let machine = json!({"stateDir": host.dir().join("state")});
        document["patches"] = json!([{"match": {"name": "cp-1"}, "patch": {"machine": machine}}]);
        installed::write_config(&cluster, "cp-1", &document)?;
        for name in ["cp-1", "renamed"] {
            let command = installed::musterd(&host, &format!("hostname {name}"))?;
            cluster.node_mut("cp-1").process = Some(host.spawn(command, "musterd")?);
            eventually("a start", || {
                ensure!(other.exists() || cluster.run("health")?.code == Some(0));
                Ok(())
            })?;
            ensure!(!other.exists(), "{name} has started as a new node");
            cluster.stop("cp-1")?;
        }
        Ok(())
    });
}

/// Runs `musterd install --check` on worker-1, whose service is stopped.
fn check_install(cluster: &LabCluster, document: &Value) -> Result<CommandOutput> {
    let host = &cluster.node("worker-1").host;
    let file = host.dir().join("new.yaml");
    cluster.write_config(&file, document)?;
    let systemd = "mount -t tmpfs tmpfs /run; mkdir -p /run/systemd/system /run/bin; \
                   ln -s /bin/true /run/bin/systemctl; PATH=/run/bin:$PATH";
    let mut command = installed::musterd(host, systemd)?;
    command.args(["--check", "install", "--config"]).arg(file);
    output_of(command.arg("--state-dir").arg(host.dir().join("state")))
}

/// The bug: one shared operator made the file of another cluster pass for this one's.
#[test]
fn install_refuses_another_cluster_with_the_same_name_and_admin() {
    scenario("namesake", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1))?;
        let own = cluster.document()?;
        installed::write_config(&cluster, "worker-1", &own)?;
        cluster.start("cp-1")?;
        installed::start(&mut cluster, "worker-1", "")?;
        cluster.until_complete()?;
        cluster.stop("worker-1")?;
        let with_token = |token: &str| {
            let mut document = own.clone();
            document["machine"]["token"] = token.into();
            document
        };
        let created = cluster.run("token create --role worker -o json")?.json()?;
        let renewed = with_token(created["token"].as_str().context("no token")?);
        let namesake = with_token(&Token::generate().expose());
        for is_running in [true, false] {
            check_install(&cluster, &own)?.success()?;
            check_install(&cluster, &renewed)?.success()?;
            let refusal = check_install(&cluster, &namesake)?.failure(78)?;
            ensure!(refusal.contains("belongs to another cluster"), "{refusal}");
            if is_running {
                // Only the cluster can tell that a created token is not its own.
                let foreign = with_token(&Token::generate_join_only().expose());
                check_install(&cluster, &foreign)?.failure(78)?;
                cluster.stop("cp-1")?;
            }
        }
        Ok(())
    });
}

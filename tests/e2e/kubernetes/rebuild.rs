//! A lost cluster is rebuilt from its backup and its key, on a blank machine with the old name and address.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::{CommandOutput, binary, output_of};
use muster_tests::machines::{PROGRAMS, in_workspace};
use muster_tests::{
    ClusterPlan, Lab, LabCluster, LabHost, eventually, exclusive_scenario, report, s3, until,
};
use serde_json::{Value, json};

use super::charts::helm;
use super::kubectl::{Kubectl, until_ready};
use super::machine::{minor, pid, shell};
use super::manifests::{config_map, until_applied};
use super::revocation::{of_worker, statuses};
use super::rotation::READ_SECRET;

const NODES: &str = "get nodes -o jsonpath={.items[*].metadata.name}";
const RELEASE_RECORDS: &str = "get secrets -A -l owner=helm -o jsonpath={..uid}";
const GITOPS_REASON: &str = "get musterconfig cluster -o jsonpath={.status.conditions[0].reason}";

/// The machines that return with their disks.
const OLD_MACHINES: [&str; 2] = ["cp-2", "worker-1"];

/// Runs `musterctl` in a host's directory, with the credentials of the bucket on `server`.
fn ctl(host: &LabHost, server: Option<&LabHost>, line: &str) -> Result<CommandOutput> {
    let mut command = host.client(binary("musterctl")?);
    command.args(line.split(' ')).current_dir(host.dir()).env("HOME", host.dir());
    command.env("MUSTER_CONFIG", host.dir().join("contexts"));
    output_of(command.envs(server.into_iter().flat_map(s3::environment)))
}

fn patch(cluster: &LabCluster, values: &Value) -> Result<()> {
    let arguments = ["config", "patch", "-p", &values.to_string(), "--yes"];
    eventually("the patch", || cluster.ctl(&arguments)?.success().map(drop))
}

fn apply(cluster: &LabCluster, kubectl: &Kubectl, object: &Value) -> Result<()> {
    let file = cluster.operator.dir().join("object.json");
    fs::write(&file, object.to_string())?;
    let line = format!("apply --validate=false -f {}", file.display());
    eventually("the object", || kubectl.run(&line)?.success()).map(drop)
}

/// Asks for a label of the Nodes through the object `MusterConfig`.
fn request_label(cluster: &LabCluster, kubectl: &Kubectl, value: &str) -> Result<()> {
    let settings = json!({"machine": {"nodeLabels": {"from-git": value}}});
    let object = json!({
        "apiVersion": "muster.internal/v1alpha1", "kind": "MusterConfig", "metadata": {"name": "cluster"},
        "spec": {"settings": settings, "rollout": {"settle": "1s"}},
    });
    apply(cluster, kubectl, &object)
}

fn until_labelled(kubectl: &Kubectl, value: &str) -> Result<()> {
    kubectl.until("get node cp-1 -o jsonpath={.metadata.labels.from-git}", value)?;
    kubectl.until(GITOPS_REASON, "Applied")
}

/// Waits until a process runs in the pod. The restored status of a pod says that it does.
fn until_running(kubectl: &Kubectl, pod: &str) -> Result<()> {
    eventually(pod, || kubectl.run(&format!("exec {pod} -- true"))?.success().map(drop))
}

/// Ends all machines and blanks `cp-1`. The operator moves to a machine that has only the key.
fn destroy(lab: &Lab, cluster: &mut LabCluster) -> Result<()> {
    for name in cluster.names() {
        if cluster.node(&name).process.is_some() {
            cluster.kill(&name)?;
        }
    }
    let disk = cluster.node("cp-1").host.dir();
    fs::rename(disk.join("musterd.log"), lab.dir().join("lost-cp-1.log"))?;
    fs::remove_dir_all(disk)?;
    fs::create_dir(disk)?;
    let old = std::mem::replace(&mut cluster.operator, lab.host("owner")?);
    fs::copy(old.dir().join("init/backup.key"), cluster.operator.dir().join("backup.key"))?;
    Ok(fs::remove_dir_all(old.dir().join("init"))?)
}

/// Waits until a machine says what it waits for, and checks that it runs nothing of Kubernetes.
fn ensure_held(cluster: &LabCluster, name: &str) -> Result<()> {
    eventually("the wait for the backup", || {
        let status = cluster.run(&format!("status -n {name} -o json"))?;
        let status: Value = serde_json::from_str(&status.out).context(status.err)?;
        let reason = status["nodes"][0]["waitingFor"].as_str().unwrap_or_default();
        ensure!(reason.ends_with("run `musterctl restore`"), "{status}");
        Ok(())
    })?;
    for unit in ["kube-apiserver", "kubelet", "kube-proxy", "containerd-shim-runc-v2"] {
        ensure!(pid(&cluster.node(name).host, unit).is_err(), "{unit} runs before the restore");
    }
    Ok(())
}

/// What outlasts the cluster, apart from the bucket and the key.
struct Kept {
    /// The kubeconfig with the credential plugin, and the embedded one.
    kubectl: Kubectl,
    embedded: Kubectl,
    /// The machines with the contexts of the old admin and of a second operator.
    operators: [LabHost; 2],
    token: String,
    release_records: String,
    worker_certificates: Vec<String>,
}

fn write_settings(server: &LabHost, directory: &Path) -> Result<()> {
    let chart = in_workspace("tests/e2e/kubernetes/charts/app").display().to_string();
    helm(server, &["package", &chart, "-d", &directory.join("uploads").display().to_string()])?;
    let settings = json!({"cluster": {
        "helmCharts": {"app": {"namespace": "default", "chart": "app", "values": {"tag": "1"}}},
        "inlineManifests": [{"name": "test", "contents": config_map("name: add-on", "a")}],
        "gitOps": {"enabled": true},
        "etcd": {"snapshots": {"s3": s3::settings(server)}},
    }});
    Ok(fs::write(directory.join("settings.yaml"), settings.to_string())?)
}

/// Adds a `StatefulSet` on the worker, attachments of volumes, and a Node that is not Muster's.
fn add_objects(cluster: &LabCluster, kubectl: &Kubectl) -> Result<()> {
    let term = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["worker-1"]});
    let preferred = json!([{"weight": 100, "preference": {"matchExpressions": [term]}}]);
    let pod = json!({
        "affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": preferred}},
        "containers": [{"name": "db", "image": "muster.internal/busybox:1", "command": ["sleep", "1d"]}],
    });
    let labels = json!({"app": "db"});
    let set = json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}},
    });
    let attachment = |node: &str| {
        json!({
            "apiVersion": "storage.k8s.io/v1", "kind": "VolumeAttachment", "metadata": {"name": node},
            "spec": {"attacher": "lab.example", "nodeName": node, "source": {"persistentVolumeName": node}},
        })
    };
    let other = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "other"}});
    let items = [set, other, attachment("cp-1"), attachment("worker-1"), attachment("other")];
    apply(cluster, kubectl, &json!({"apiVersion": "v1", "kind": "List", "items": items}))?;
    kubectl
        .until("get pod db-0 -o jsonpath={.spec.nodeName}/{.status.phase}", "worker-1/Running")?;
    kubectl.run("label node cp-1 rack=7")?.success()?;
    kubectl.run("cordon cp-1")?.success().map(drop)
}

fn add_operator(lab: &Lab, cluster: &LabCluster) -> Result<LabHost> {
    let host = lab.host("bob")?;
    let (key, out) = (ctl(&host, None, "operator keygen key")?.success()?, host.dir().join("new"));
    let add =
        format!("operator add bob --key {} --role reader --out {}", key.trim(), out.display());
    cluster.run(&add)?.success()?;
    let add = format!("context add new --key key -e {}", cluster.node("cp-1").host.ip());
    ctl(&host, None, &add)?.success()?;
    ctl(&host, None, "members")?.success()?;
    Ok(host)
}

/// Fills a cluster of one running node, lets the others join, and takes the backup.
fn back_up(lab: &Lab, cluster: &mut LabCluster, kubectl: Kubectl) -> Result<Kept> {
    let home = cluster.operator.dir().to_owned();
    kubectl.run("create secret generic kept --from-literal=word=hunter2")?.success()?;
    let rotate = "pki rotate secrets --key-file secrets.key --settle 1s --allow-outage --watch";
    eventually("the rotation", || ctl(&cluster.operator, None, rotate)?.success())?;
    fs::remove_file(home.join("secrets.key"))?;
    ensure!(!cluster.etcd_get("/registry/secrets/default/kept")?.contains(":key1:"));
    request_label(cluster, &kubectl, "before")?;
    until_labelled(&kubectl, "before")?;
    OLD_MACHINES.into_iter().try_for_each(|name| cluster.start(name))?;
    cluster.until_complete()?;
    add_objects(cluster, &kubectl)?;
    // `create token` needs kubectl 1.24.
    fs::write(home.join("request.json"), r#"{"spec": {}}"#)?;
    let path = "/api/v1/namespaces/default/serviceaccounts/default/token";
    let reply = kubectl.run(&format!("create --raw {path} -f {}/request.json", home.display()))?;
    let kept = Kept {
        token: reply.json()?["status"]["token"].as_str().context("no token")?.to_owned(),
        embedded: Kubectl::new(cluster, &["--embed"])?,
        operators: [cluster.operator.clone(), add_operator(lab, cluster)?],
        release_records: kubectl.run(RELEASE_RECORDS)?.success()?,
        worker_certificates: of_worker(cluster)?,
        kubectl,
    };
    ensure!(!kept.release_records.is_empty(), "Helm has no records");
    cluster.run("backup")?.success()?;
    Ok(kept)
}

#[test]
fn a_bucket_and_a_key_rebuild_a_lost_cluster_and_its_old_machines_stay_out() {
    exclusive_scenario("kubernetes-rebuild", |lab| {
        let (server, settings) = (lab.host("bucket")?, lab.dir().join("settings"));
        let _bucket = s3::start(&server)?;
        write_settings(&server, &settings)?;
        let plan = ClusterPlan::of(2).expect(1).workers(1).kubernetes();
        let options = ["--from", &settings.display().to_string()];
        let mut cluster = LabCluster::plan_with(lab, &plan, &options)?;
        let begun = Instant::now();
        cluster.start("cp-1")?;
        eventually("the first contact", || cluster.run("kubeconfig")?.success())?;
        let kubectl = Kubectl::new(&cluster, &[])?;
        until_running(&kubectl, "deployment/app")?;
        let first_start = begun.elapsed();
        let kept = back_up(lab, &mut cluster, kubectl)?;
        destroy(lab, &mut cluster)?;
        fs::remove_dir_all(settings)?;

        let (owner, begun) = (cluster.operator.clone(), Instant::now());
        let init = "init --from-backup s3://backups/etcd --identity backup.key --out new";
        ctl(&owner, Some(&server), init)?.success()?;
        cluster.start_with("cp-1", &owner.dir().join("new/node.yaml"), &[])?;
        ensure_held(&cluster, "cp-1")?;
        ctl(&owner, Some(&server), "restore --yes --gitops continue")?.success()?;
        until_running(&kept.embedded, "deployment/app")?;
        let rebuild = begun.elapsed();
        report(format_args!("first start: {first_start:.1?}; rebuild: {rebuild:.1?}"));

        nothing_waits_for_the_lost_machines(&cluster, &kept.embedded)?;
        all_credentials_work(&cluster, &kept)?;
        the_add_ons_are_taken_over(&cluster, &kept)?;
        the_old_machines_stay_out(&mut cluster, &kept)
    });
}

fn nothing_waits_for_the_lost_machines(cluster: &LabCluster, kubectl: &Kubectl) -> Result<()> {
    let shown = |line: &str| kubectl.run(line)?.success();
    let servers = shown("get endpointslice kubernetes -o jsonpath={..addresses[*]}")?;
    ensure!(servers == cluster.node("cp-1").host.ip().to_string(), "{servers}");
    let leases = "get leases -n kube-system kube-scheduler kube-controller-manager";
    kubectl.until(&format!("{leases} -o jsonpath={{..leaseTransitions}}"), "0 0")?;
    // Kubernetes needs at least 40 s to collect the pod of a deleted Node.
    until("the replacement of the pod", Duration::from_secs(30), || {
        match shown("get pod db-0 -o jsonpath={.spec.nodeName}") {
            Ok(node) if node == "cp-1" => Ok(()),
            other => Err(other),
        }
    })?;
    until_running(kubectl, "db-0")?;
    kubectl.until(NODES, "cp-1 other")?;
    kubectl.until("get volumeattachments -o jsonpath={..nodeName}", "other")?;
    let node = kubectl.run("get node cp-1 -o json")?.json()?;
    let mark = &node["metadata"]["annotations"]["muster.internal/member"];
    ensure!(*mark == cluster.members()?["members"][0]["id"], "{mark}");
    ensure!(node["metadata"]["labels"]["rack"] == "7", "{node}");
    Ok(())
}

fn all_credentials_work(cluster: &LabCluster, kept: &Kept) -> Result<()> {
    // The plugin must get a certificate with the old context.
    fs::remove_dir_all(kept.operators[0].dir().join(".kube/cache/muster"))?;
    for kubectl in [&kept.kubectl, &kept.embedded] {
        ensure!(kubectl.run(READ_SECRET)?.success()? == "hunter2");
    }
    let (server, token) = (cluster.node("cp-1").host.ip(), &kept.token);
    let options = format!("--kubeconfig=/dev/null --insecure-skip-tls-verify --token={token}");
    kept.embedded.run(&format!("{options} -s https://{server}:6443 get --raw /api"))?.success()?;
    for host in &kept.operators {
        ctl(host, None, "members")?.success()?;
    }
    Ok(())
}

fn the_add_ons_are_taken_over(cluster: &LabCluster, kept: &Kept) -> Result<()> {
    let kubectl = &kept.kubectl;
    until_applied(cluster)?;
    ensure!(kubectl.run(RELEASE_RECORDS)?.success()? == kept.release_records, "Helm has run");
    kubectl.run("get configmap add-on")?.success()?;
    let successor = [json!({"name": "test", "contents": config_map("name: successor", "a")})];
    patch(cluster, &json!({"cluster": {"inlineManifests": successor}}))?;
    kubectl.until("get configmap add-on --ignore-not-found", "")?;
    request_label(cluster, kubectl, "after")?;
    until_labelled(kubectl, "after")?;
    cluster.until_healthy()?;
    cluster.run("backup")?.success().map(drop)
}

fn the_old_machines_stay_out(cluster: &mut LabCluster, kept: &Kept) -> Result<()> {
    // An older API server has no file of authorizers.
    let denied = statuses(cluster, &kept.worker_certificates)?;
    ensure!(minor()? < 30 || denied == "500 500", "the old worker's certificates get {denied}");
    let reaches_new_cluster = |host: &LabHost| {
        let answer = kept.embedded.on(host).run("--request-timeout=1s get configmap successor")?;
        anyhow::Ok(answer.code == Some(0))
    };
    ensure!(reaches_new_cluster(&cluster.node("cp-1").host)?);
    OLD_MACHINES.into_iter().try_for_each(|name| cluster.start(name))?;
    let hosts = OLD_MACHINES.map(|name| &cluster.node(name).host);
    // This covers the time without keys, and that with the saved or self-issued ones.
    let mut rounds_with_kubelets = 0;
    let intruder = eventually("the old kubelets", || {
        for host in hosts {
            if reaches_new_cluster(host)? {
                return Ok(Some(host.name()));
            }
        }
        rounds_with_kubelets += u8::from(hosts.iter().all(|host| pid(host, "kubelet").is_ok()));
        ensure!(rounds_with_kubelets > 1, "they have not started");
        Ok(None)
    })?;
    ensure!(intruder.is_none(), "the API endpoint of {intruder:?} leads to the new cluster");
    ensure!(kept.kubectl.run(NODES)?.success()? == "cp-1 other");
    ensure!(cluster.members()?["members"].as_array().map(Vec::len) == Some(1));
    cluster.until_healthy()
}

const ROTATE: &str = "pki rotate secrets kubernetes service-account --settle 1s --allow-outage";

/// Leaves a backup from the pause after the second phase, with a Secret of each key.
fn back_up_during_a_rotation(lab: &Lab, cluster: &LabCluster) -> Result<Kubectl> {
    cluster.until_healthy()?;
    let kubectl = Kubectl::new(cluster, &[])?;
    kubectl.run("create secret generic kept --from-literal=word=hunter2")?.success()?;
    patch(cluster, &json!({"cluster": {"gitOps": {"enabled": true}}}))?;
    request_label(cluster, &kubectl, "before")?;
    until_labelled(&kubectl, "before")?;
    cluster.run(&format!("{ROTATE} --key-file {}/secrets.key", lab.dir().display()))?.success()?;
    cluster.run("rollout status --watch")?.failure(1)?;
    cluster.run("rollout resume")?.success()?;
    cluster.run("rollout status --watch")?.failure(1)?;
    let kubectl = Kubectl::new(cluster, &["--embed"])?;
    kubectl.run("create secret generic new --from-literal=word=hunter3")?.success()?;
    let has_first_key = |name: &str| {
        anyhow::Ok(
            cluster.etcd_get(&format!("/registry/secrets/default/{name}"))?.contains(":key1:"),
        )
    };
    ensure!(has_first_key("kept")? && !has_first_key("new")?, "both Secrets have the same key");
    cluster.run(&format!("backup {}/lab.backup", lab.dir().display()))?.success()?;
    Ok(kubectl)
}

/// Also has the refusal of a node without Kubernetes, a held worker, `--no-start`, and `--gitops wait`.
#[test]
fn a_backup_from_the_middle_of_a_rotation_has_both_keys_and_the_rotation_continues() {
    exclusive_scenario("kubernetes-rebuild-rotation", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1).kubernetes())?;
        cluster.start("cp-1")?;
        let kubectl = back_up_during_a_rotation(lab, &cluster)?;
        destroy(lab, &mut cluster)?;

        let owner = cluster.operator.clone();
        let init = "init --from-backup ../lab.backup --identity backup.key --out new";
        ctl(&owner, None, init)?.success()?;
        cluster.config = owner.dir().join("new/node.yaml");
        let mut document: Value = serde_saphyr::from_str(&fs::read_to_string(&cluster.config)?)?;
        document["machine"].as_object_mut().context("no machine")?.remove("kubernetes");
        document["machine"]["etcd"] = json!({"binary": format!("{PROGRAMS}/etcd")});
        let without_kubernetes = owner.dir().join("without.yaml");
        cluster.write_config(&without_kubernetes, &document)?;
        cluster.start_with("cp-1", &without_kubernetes, &[])?;
        cluster.until_shown("restore --yes", "cp-1 has no API server")?;
        cluster.kill("cp-1")?;
        cluster.start_all()?;
        let plan = eventually("a plan", || cluster.run("restore --dry-run -o json")?.json())?;
        ensure!(plan["stage"] == "waiting", "the refusal has changed something: {plan}");
        cluster.run("restore --yes --no-start")?.success()?;
        cluster.names().iter().try_for_each(|name| ensure_held(&cluster, name))?;
        cluster.run("restore --yes")?.success()?;

        let secrets_are_read = |kubectl: &Kubectl| {
            kubectl.until(READ_SECRET, "hunter2")?;
            kubectl.until(&READ_SECRET.replace("kept", "new"), "hunter3")
        };
        secrets_are_read(&kubectl)?;
        request_label(&cluster, &kubectl, "after")?;
        kubectl.until(GITOPS_REASON, "Suspended")?;
        cluster.until_complete()?;
        cluster.run(ROTATE)?.success()?;
        eventually("the end of the rotation", || {
            let watched = cluster.run("rollout status --watch")?.success();
            watched.inspect_err(|_| drop(cluster.run("rollout resume")))
        })?;
        let listed = "jq -r '..|.secret?|strings' kube-apiserver/encryption.json";
        let keys = shell(&cluster.node("cp-1").host, listed)?.success()?;
        ensure!(keys == fs::read_to_string(lab.dir().join("secrets.key"))?, "another key is left");
        let kubectl = until_ready(&cluster)?;
        secrets_are_read(&kubectl)?;
        kubectl.until("get node cp-1 -o jsonpath={.metadata.labels.from-git}", "before")
    });
}

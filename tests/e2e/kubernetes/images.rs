//! `musterctl image`, in the clusters of the other tests. The registry is the one of the Distribution project.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::output_of;
use muster_tests::lab::{Lab, LabProcess};
use muster_tests::machines::{PROGRAMS, prepared};
use muster_tests::{LabCluster, LabHost, eventually};
use serde_json::{Value, json};

use super::debug;
use super::kubectl::{Kubectl, configure, until_audited};
use super::machine::{pid, shell};

/// Unpacks the image of the workload, and gives it the name in `$1`.
const UNPACK: &str = r#"
    rm -rf image && mkdir -p image/blobs/sha256 && cd image && tar -xf "$0"
    blob() {
      digest=$(sha256sum "$1" | cut -d' ' -f1) && cp "$1" "blobs/sha256/$digest"
      printf '"mediaType": "application/vnd.oci.image.%s", "digest": "sha256:%s", "size": %s' "$2" "$digest" "$(wc -c <"$1")"
    }
    sed -i "s|muster.internal/busybox:1|$1|" manifest.json
"#;

/// Adds the same image in the layout of OCI.
const MANIFEST: &str = r#"
    echo "{\"schemaVersion\": 2, \"config\": {$(blob config.json config.v1+json)}, \"layers\": [{$(blob layer.tar layer.v1.tar)}]}" >oci.json
    echo "{\"schemaVersion\": 2, \"manifests\": [{$(blob oci.json manifest.v1+json),
      \"annotations\": {\"org.opencontainers.image.ref.name\": \"$1\"}}]}" >index.json
    echo '{"imageLayoutVersion": "1.0.0"}' >oci-layout
"#;

pub(super) const AS_DOCKER: &str = "tar -cf ../image.tar layer.tar config.json manifest.json";
const AS_OCI: &str = "tar -cf ../image.tar oci-layout index.json blobs";

/// Runs a script in the directory of an image of this name. Returns the path of the archive that it may write.
pub(super) fn with_image(host: &LabHost, name: &str, script: &str) -> Result<String> {
    let mut command = host.command("sh");
    command.arg("-ec").arg(format!("cd {}\n{UNPACK}\n{MANIFEST}\n{script}", host.dir().display()));
    output_of(command.arg(prepared().join("images/busybox.tar")).arg(name))?.success()?;
    Ok(host.dir().join("image.tar").display().to_string())
}

/// Returns a field of each image of this name in the output of a command.
fn field(printed: &Value, name: &str, field: &str) -> Value {
    let images = printed["images"].as_array().into_iter().flatten();
    images.filter(|image| image["name"] == name).map(|image| image[field].clone()).collect()
}

fn listed(cluster: &LabCluster, name: &str, which: &str) -> Result<Value> {
    Ok(field(&cluster.run("image list -o json")?.json()?, name, which))
}

/// Waits until a pod of this image has run on a node. `pull`: its policy for pulls.
pub(super) fn run_pod(
    kubectl: &Kubectl,
    pod: &str,
    image: &str,
    node: &str,
    pull: &str,
) -> Result<()> {
    let place = format!(r#"--overrides={{"spec":{{"nodeName":"{node}"}}}}"#);
    let options = format!("--image-pull-policy={pull} --restart=Never --command -- true");
    kubectl.run(&format!("run {pod} --image={image} {place} {options}"))?.success()?;
    kubectl.until(&format!("get pod {pod} -o jsonpath={{.status.phase}}"), "Succeeded")
}

/// For three control-plane nodes and a worker.
pub(super) fn one_upload_reaches_all_nodes(cluster: &LabCluster, kubectl: &Kubectl) -> Result<()> {
    let (host, name) = (&cluster.operator, "docker.io/library/imported:1");
    let archive = with_image(host, "imported:1", AS_DOCKER)?;
    let sent = || -> Result<u64> {
        let links = output_of(host.command("ip").args(["-json", "-stats", "link"]))?.json()?;
        let links = links.as_array().context("no links")?.iter();
        Ok(links.filter_map(|link| link["stats64"]["tx"]["bytes"].as_u64()).sum())
    };
    let (before, size) = (sent()?, fs::metadata(&archive)?.len());
    let imported = cluster.run(&format!("image import {archive} -o json"))?.json()?;
    let sent = sent()? - before;
    ensure!((size..2 * size).contains(&sent), "{sent} bytes were sent for {size}");
    let all = json!(["cp-1", "cp-2", "cp-3", "worker-1"]);
    ensure!(
        field(&imported, name, "node") == all && listed(cluster, name, "node")? == all,
        "{imported}"
    );
    run_pod(kubectl, "imported", "imported:1", "worker-1", "Never")?;
    kubectl.run("delete pod imported --wait=false")?.success()?;
    let digest = output_of(host.command("sha256sum").arg(&archive))?.success()?;
    until_audited(cluster, "import-images", &format!("{} of worker-1", &digest[..64]))?;

    let name = "lab.example/oci:1";
    let archive = with_image(host, name, AS_OCI)?;
    cluster.run(&format!("image import {archive} -n cp-2,worker-1"))?.success()?;
    ensure!(listed(cluster, name, "node")? == json!(["cp-2", "worker-1"]));
    Ok(())
}

const OF_RELEASE: &str = "lab.example/released:1";

/// Adds an image to the operator's directory of a release.
pub(super) fn add_to_release(cluster: &LabCluster, release: &str) -> Result<()> {
    let script =
        format!("{AS_DOCKER}; mkdir -p ../{release}; mv ../image.tar ../{release}/images.tar");
    with_image(&cluster.operator, OF_RELEASE, &script).map(drop)
}

/// Waits until every node has that image.
pub(super) fn until_released(cluster: &LabCluster) -> Result<()> {
    eventually("the image of the release", || {
        let nodes = listed(cluster, OF_RELEASE, "node")?;
        ensure!(nodes == json!(cluster.names()), "{nodes}");
        Ok(())
    })
}

const LATE: &str = "lab.example/late:1";

/// The same cluster, while cp-3 is off.
pub(super) fn a_lost_node_does_not_stop_an_import(cluster: &LabCluster) -> Result<()> {
    let name = LATE;
    let archive = with_image(&cluster.operator, name, AS_DOCKER)?;
    let output = cluster.run(&format!("image import {archive} -o json"))?;
    ensure!(
        field(&serde_json::from_str(&output.out)?, name, "node")
            == json!(["cp-1", "cp-2", "worker-1"]),
        "{output:?}"
    );
    let error = output.failure(4)?;
    ensure!(error.contains("1 of 4 nodes failed") && error.contains("cp-3"), "{error}");
    Ok(())
}

/// The same cluster, once cp-3 is back.
pub(super) fn a_node_fetches_the_archive_that_it_missed(cluster: &LabCluster) -> Result<()> {
    eventually("the image on cp-3", || {
        let nodes = listed(cluster, LATE, "node")?;
        ensure!(nodes == json!(["cp-1", "cp-2", "cp-3", "worker-1"]), "{nodes}");
        let all = cluster.run("image list -o json")?.json()?;
        ensure!(all["missingArchives"] == json!([]), "{all}");
        Ok(())
    })?;
    // The import for two nodes is not among them.
    let kept = cluster.run("image archives -o json")?.json()?;
    ensure!(kept["archives"][1]["images"] == json!([LATE]), "{kept}");
    let digest = kept["archives"][1]["digest"].as_str().context("no digest")?;
    let left =
        cluster.run(&format!("image archives --remove {} -o json", &digest[..12]))?.json()?;
    ensure!(left["archives"] == json!([kept["archives"][0]]), "{left}");
    Ok(())
}

/// For one node.
pub(super) fn a_damaged_archive_changes_no_image(cluster: &LabCluster) -> Result<()> {
    let (host, name) = (&cluster.operator, "muster.internal/busybox:1");
    let before = listed(cluster, name, "digest")?;
    ensure!(before[0].is_string(), "{before}");
    for (name, script, reason) in [
        // containerd notices this one only after it has given the name to the new image.
        (name, format!("sed -i 's/BusyBox/Damaged/' layer.tar; {AS_DOCKER}"), "diff id"),
        (name, format!("{AS_DOCKER}; truncate -s 1000000 ../image.tar"), "EOF"),
        ("latest", AS_OCI.to_owned(), "full name"),
    ] {
        let archive = with_image(host, name, &script)?;
        let error = cluster.run(&format!("image import {archive}"))?.failure(1)?;
        ensure!(error.contains(reason) && error.contains("no image was changed"), "{error}");
    }
    ensure!(listed(cluster, name, "digest")? == before);
    let trial =
        "ctr --address containerd/containerd.sock --namespace muster-import content list --quiet";
    let left = shell(&cluster.node("cp-1").host, trial)?.success()?;
    ensure!(left.is_empty(), "{left}");
    a_damaged_archive_next_to_the_programs_changes_no_image(cluster, name)
}

/// The bug: such an archive was imported without a trial.
fn a_damaged_archive_next_to_the_programs_changes_no_image(
    cluster: &LabCluster,
    name: &str,
) -> Result<()> {
    let (host, before) = (&cluster.node("cp-1").host, listed(cluster, name, "digest")?);
    let damage = format!("sed -i 's/BusyBox/Damaged/' layer.tar; {AS_DOCKER}");
    let archive = with_image(&cluster.operator, name, &damage)?;
    // All machines share the real directory.
    shell(host, &format!("mount -t tmpfs images {PROGRAMS}/images"))?.success()?;
    let path = format!("{PROGRAMS}/images/damaged.tar");
    shell(host, &format!("cp {archive} {path}.new && mv {path}.new {path}"))?.success()?;
    eventually("the import to fail", || {
        let log = fs::read_to_string(host.dir().join("musterd.log"))?;
        ensure!(log.lines().any(|line| line.contains("cannot import") && line.contains(&path)));
        Ok(())
    })?;
    cluster.until_shown("health", "damaged.tar")?;
    shell(host, &format!("rm {path}"))?.success()?;
    eventually("the warning to end", || {
        let health = cluster.run("health")?;
        ensure!(!health.out.contains("damaged.tar"), "{health:?}");
        Ok(())
    })?;
    ensure!(listed(cluster, name, "digest")? == before, "{path} has replaced {name}");
    Ok(())
}

/// Starts a registry with these sections of its configuration. Those of a host have the same images.
pub(super) fn serve_registry(host: &LabHost, name: &str, mut config: Value) -> Result<LabProcess> {
    config["version"] = "0.1".into();
    config["storage"] = json!({"filesystem": {"rootdirectory": host.dir().join("registry-data")}});
    let path = host.dir().join(format!("{name}.yaml"));
    fs::write(&path, config.to_string())?;
    let mut serve = host.command("docker-registry");
    serve.arg("serve").arg(&path);
    host.spawn(serve, name)
}

/// Pushes `web:1` and `by-digest:1` with these options of curl. Returns their digest.
pub(super) fn push(host: &LabHost, url: &str, options: &str) -> Result<String> {
    let push = push_script(url, options, "web by-digest");
    eventually("the push", || with_image(host, "web", &push))?;
    let sum = output_of(host.command("sha256sum").arg(host.dir().join("image/oci.json")))?;
    Ok(format!("sha256:{}", &sum.success()?[..64]))
}

/// Pushes `NAME:1`, after a script has changed its layer and its configuration.
pub(super) fn push_changed(host: &LabHost, url: &str, name: &str, change: &str) -> Result<()> {
    let script = format!("{change}\n{MANIFEST}\n{}", push_script(url, "", name));
    eventually("the push", || with_image(host, name, &script)).map(drop)
}

fn push_script(url: &str, options: &str, names: &str) -> String {
    format!(
        r#"send() {{ curl -fsS --noproxy '*' {options} "$@"; }}
        for name in {names}; do
          for file in layer.tar config.json; do
            upload=$(send -X POST -w '%header{{location}}' {url}/v2/$name/blobs/uploads/)
            send -T $file "$upload&digest=sha256:$(sha256sum $file | cut -d' ' -f1)"
          done
          send -T oci.json -H 'Content-Type: application/vnd.oci.image.manifest.v1+json' {url}/v2/$name/manifests/1
        done"#
    )
}

/// For one node. It finds the registry by a hand-written file, and then by the setting.
pub(super) fn an_image_is_pulled_from_a_registry(
    lab: &Lab,
    cluster: &LabCluster,
    kubectl: &Kubectl,
) -> Result<()> {
    let host = lab.host("registry")?;
    let url = format!("http://{}:5000", host.address());
    let _registry = serve_registry(&host, "registry", json!({"http": {"addr": ":5000"}}))?;
    let digest = push(&host, &url, "")?;

    let mirror = "/etc/containerd/certs.d/lab.example";
    let hosts = format!("server = \"{url}\"\n[host.\"{url}\"]");
    let write = format!("mkdir -p {mirror} && echo '{hosts}' >{mirror}/hosts.toml");
    shell(&cluster.node("cp-1").host, &write)?.success()?;
    let name = "lab.example/web:1";
    let pulled = cluster.run(&format!("image pull {name} -o json"))?.json()?;
    ensure!(field(&pulled, name, "digest") == json!([digest]), "{pulled}");
    run_pod(kubectl, "pulled", name, "cp-1", "Never")?;
    let error = cluster.run("image pull lab.example/web:2")?.failure(1)?;
    ensure!(
        error.contains("cannot pull lab.example/web:2") && error.contains("not found"),
        "{error}"
    );
    until_audited(cluster, "pull-image", "web:1 of cp-1")?;
    debug::a_missing_image_is_pulled(cluster, &format!("lab.example/by-digest@{digest}"))?;
    the_setting_names_a_mirror(cluster, kubectl, &url)
}

/// The names of these registries do not resolve, and the first mirror refuses connections.
fn the_setting_names_a_mirror(cluster: &LabCluster, kubectl: &Kubectl, url: &str) -> Result<()> {
    let host = &cluster.node("cp-1").host;
    let before = pid(host, "containerd")?;
    let set = |registry: &str| {
        let mirrors = json!({registry: {"endpoints": ["http://127.0.0.1:1", url]}});
        configure(cluster, &json!({"machine": {"registries": {"mirrors": mirrors}}}).to_string())
    };
    let pull = |name: &str| cluster.run(&format!("image pull {name}"))?.success();
    set("mirrored.example:5000")?;
    eventually("a pull through the mirror", || pull("mirrored.example:5000/web:1"))?;
    set("*")?;
    eventually("the mirror of all registries", || pull("other.example/web:1"))?;
    // The directory of the earlier setting must not hide that mirror. kubelet pulls this time.
    run_pod(kubectl, "mirrored", "mirrored.example:5000/web:1", "cp-1", "Always")?;
    let only = |endpoint: String| {
        let mirror = json!({"endpoints": [endpoint], "overridePath": true, "skipFallback": true});
        let mirrors = json!({"harbor.example": mirror});
        configure(cluster, &json!({"machine": {"registries": {"mirrors": mirrors}}}).to_string())
    };
    only(format!("{url}/v2"))?;
    eventually("a mirror with its whole path", || pull("harbor.example/web:1"))?;
    only(format!("{url}/v2/project"))?;
    eventually("no request to the registry itself", || {
        let error = cluster.run("image pull harbor.example/web:1")?.failure(1)?;
        ensure!(error.contains("not found"), "{error}");
        let file =
            shell(host, "cat /etc/containerd/certs.d/harbor.example/hosts.toml")?.success()?;
        ensure!(file.starts_with(&format!("server = \"{url}/v2/project\"")), "{file}");
        Ok(())
    })?;
    shell(host, "grep -q ^server /etc/containerd/certs.d/lab.example/hosts.toml")?.success()?;
    ensure!(pid(host, "containerd")? == before, "containerd was restarted");
    Ok(())
}

//! `upgrade --image` from a file, a URL and Debian's docker-registry. The servers are on the operator's loopback.

use std::fs;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::{CommandOutput, binary, output_of};
use muster_tests::lab::{Lab, LabProcess};
use muster_tests::{ClusterPlan, DaemonVersion, LabCluster, eventually, scenario};
use muster_types::VERSION;
use serde_json::{Value, json};

pub(super) const REGISTRY: &str = "127.0.0.1:5000";
pub(super) const PASSWORD: &str = "correct-horse";
const OPTIONS: &str = "--settle 1s --allow-outage";

pub(super) fn ctl(cluster: &LabCluster, line: &str) -> Result<CommandOutput> {
    output_of(&mut ctl_command(cluster, line)?)
}

/// Returns `musterctl` in the operator's directory, which is also its home.
pub(super) fn ctl_command(cluster: &LabCluster, line: &str) -> Result<Command> {
    let home = cluster.operator.dir();
    let mut command = cluster.operator.client(binary("musterctl")?);
    command.args(line.split(' ')).arg("-e").arg(cluster.node("cp-1").host.ip().to_string());
    command.current_dir(home).env_clear().env("HOME", home).env("TMPDIR", home.join("tmp"));
    command.env("MUSTER_CONFIG", home.join("contexts")).env("SSL_CERT_FILE", home.join("ca.pem"));
    command.env("PATH", format!("{}:/usr/bin:/bin", home.display()));
    Ok(command)
}

/// Builds `NAME.release`, whose `musterd` is a script that starts the present one.
pub(super) fn build_own(cluster: &LabCluster, name: &str, version: &str) -> Result<()> {
    let musterd = DaemonVersion::Current.musterd()?;
    // It must not compress to a file that still fits on a full disk.
    let noise = |number: u32| BuildHasherDefault::<DefaultHasher>::default().hash_one(number);
    let padding: String = (0..5_000).map(|number| noise(number).to_string()).collect();
    let script = format!("exec {} \"$@\"\n#{padding}", musterd.display());
    cluster.write_hook(&format!("{name}/musterd"), &script)?;
    build(cluster, name, version)
}

/// Builds `other.release`, whose `musterd` has the ELF header of another architecture. Returns its name.
pub(super) fn build_other(cluster: &LabCluster) -> Result<&'static str> {
    let (name, machine) =
        if cfg!(target_arch = "x86_64") { ("aarch64", 183) } else { ("x86_64", 62) };
    let directory = cluster.operator.dir().join("other");
    fs::create_dir(&directory)?;
    fs::write(directory.join("musterd"), [&b"\x7fELF"[..], &[0; 14], &[machine, 0]].concat())?;
    build(cluster, "other", "9.3.0").map(|()| name)
}

fn build(cluster: &LabCluster, name: &str, version: &str) -> Result<()> {
    let level = muster_state::feature_level::SUPPORTED;
    let of = format!("--release-version {version} --feature-level {level} --upgrade-from 0.0.1");
    ctl(cluster, &format!("release build {name} {name}.release {of}"))?.success().map(drop)
}

fn start(lab: &Lab) -> Result<LabCluster> {
    let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1))?;
    cluster.nodes.values_mut().for_each(|node| node.is_under_init = true);
    fs::create_dir(cluster.operator.dir().join("tmp"))?;
    cluster.start_all()?;
    cluster.until_complete()?;
    Ok(cluster)
}

/// Expects an error with these words, and that the cluster is as before.
fn refused(cluster: &LabCluster, line: &str, words: &str) -> Result<()> {
    let state = || {
        let lists = ["release list", "rollout list", "config history"];
        lists.map(|list| ctl(cluster, &format!("{list} -o json"))?.success()).into_iter().collect()
    };
    let before: Result<Vec<String>> = state();
    let output = ctl(cluster, line)?;
    ensure!(output.code != Some(0) && output.err.contains(words), "{line}: {output:?}");
    ensure!(!output.err.contains(PASSWORD), "{output:?}");
    ensure!(before? == state()?, "{line} has changed the cluster");
    Ok(())
}

fn releases_of_nodes(cluster: &LabCluster, expected: [&str; 2]) -> Result<()> {
    eventually("the releases of the nodes", || {
        let members = cluster.members()?;
        ensure!([0, 1].map(|at| &members["members"][at]["release"]) == expected, "{members}");
        Ok(())
    })
}

#[test]
fn a_new_cluster_is_upgraded_by_one_command_and_bad_input_changes_nothing() {
    scenario("upgrade-file", |lab| {
        let cluster = start(lab)?;
        let path = |name: &str| cluster.operator.dir().join(name);
        build_own(&cluster, "next", "9.3.0+1")?;
        let other = build_other(&cluster)?;
        ctl(&cluster, "release keygen stranger.key")?.success()?;
        let whole = fs::read(path("next.release"))?;
        fs::write(path("cut.release"), &whole[..whole.len() / 2])?;
        for (image, words) in [
            ("next.release", "the release is not signed"),
            ("next.release --sign-with stranger.key", "0 valid signatures"),
            ("other.release --sign", &format!("the release is for {other}")),
            ("cut.release --sign", "is truncated"),
            ("stranger.key", "not a release of Muster"),
            ("nxet.release", "no such file"),
            ("http://127.0.0.1:1/next.release --sign", "a download is not signed"),
            ("http://127.0.0.1:1/next.release", "cannot download"),
            ("next.release --sign --deadline 1s", "raise --deadline"),
        ] {
            refused(&cluster, &format!("upgrade --image {image} {OPTIONS}"), words)?;
        }
        refused(&cluster, "upgrade --image next.release --sign", "--allow-outage")?;
        refused(&cluster, "restart", "could never proceed")?;
        refused(&cluster, "upgrade-k8s --to v1.35.0", "runs no Kubernetes")?;

        let upgrade = format!("upgrade --image next.release --sign {OPTIONS}");
        let plan = ctl(&cluster, &format!("{upgrade} --dry-run"))?;
        ensure!(plan.code == Some(0) && plan.out.contains("worker-1"), "{plan:?}");
        ensure!(ctl(&cluster, "release list -o json")?.json()?["releases"] == json!([]));

        let first = ctl(&cluster, &format!("{upgrade} -n cp-1"))?;
        ensure!(first.code == Some(0) && first.err.contains("cluster.releases.keys"), "{first:?}");
        releases_of_nodes(&cluster, ["9.3.0+1", VERSION])?;
        ensure!(fs::read(path("next.release"))? == whole, "--sign has changed the file");
        // The next command follows the rollout that runs.
        ctl(&cluster, &format!("upgrade --release v9.3.0 -n worker-1 {OPTIONS}"))?.success()?;
        ctl(&cluster, &format!("{upgrade} -n worker-1"))?.success()?;
        releases_of_nodes(&cluster, ["9.3.0+1"; 2])?;
        ensure!(ctl(&cluster, &upgrade)?.err.contains("Nothing to do"));
        let rollouts = ctl(&cluster, "rollout list -o json")?.json()?;
        ensure!(rollouts["rollouts"].as_array().map(Vec::len) == Some(2), "{rollouts}");

        // Keys that an admin has removed do not come back.
        ctl(&cluster, r#"config patch --yes -p {"cluster":{"releases":null}}"#)?.success()?;
        refused(&cluster, &upgrade, "trusts no release key")
    });
}

/// Starts a registry that asks for a password. Both registries have the same storage.
pub(super) fn start_registry(
    cluster: &LabCluster,
    address: &str,
    has_tls: bool,
) -> Result<LabProcess> {
    let passwords = cluster.operator.dir().join("htpasswd");
    let auth = json!({ "htpasswd": { "realm": "lab", "path": passwords } });
    start_registry_with(cluster, address, has_tls, &auth)
}

pub(super) fn start_registry_with(
    cluster: &LabCluster,
    address: &str,
    has_tls: bool,
    auth: &Value,
) -> Result<LabProcess> {
    let path = |name: &str| cluster.operator.dir().join(name);
    let mut config = json!({
        "version": "0.1",
        "storage": { "filesystem": { "rootdirectory": path("registry") } },
        "auth": auth,
        "http": { "addr": address },
    });
    if has_tls {
        config["http"]["tls"] = json!({ "certificate": path("tls.pem"), "key": path("tls.key") });
    }
    let file = path(&format!("registry-{has_tls}.yaml"));
    fs::write(&file, config.to_string())?;
    let mut command = cluster.operator.command("docker-registry");
    command.arg("serve").arg(file);
    let registry = cluster.operator.spawn(command, &format!("registry-{has_tls}"))?;
    eventually("the registry to listen", || {
        let log = fs::read_to_string(registry.log())?;
        ensure!(log.contains("listening on"), "{log}");
        Ok(())
    })?;
    Ok(registry)
}

/// Runs a shell script on the operator's machine.
pub(super) fn shell(cluster: &LabCluster, script: &str) -> Result<String> {
    let mut command = cluster.operator.client("sh");
    output_of(command.args(["-ec", script]).current_dir(cluster.operator.dir()))?.success()
}

/// Returns the file in which the registry keeps a file's bytes.
fn blob(cluster: &LabCluster, file: &str) -> Result<PathBuf> {
    let sum = shell(cluster, &format!("sha256sum {file}"))?;
    let digest = sum.get(..64).context("no digest")?;
    let below = format!("registry/docker/registry/v2/blobs/sha256/{}/{digest}/data", &digest[..2]);
    Ok(cluster.operator.dir().join(below))
}

/// Pushes `muster:image`, a container image with one layer, as an installer of Talos is one.
const PUSH_IMAGE: &str = r#"
call() { curl -fsS --noproxy '*' -u "ops:$(cat password)" "$@"; }
base=http://127.0.0.1:5000/v2/muster
push() {
  digest=sha256:$(sha256sum <"$1" | cut -c1-64)
  call -T "$1" "$(call -X POST -w '%header{location}' $base/blobs/uploads/)&digest=$digest"
  printf '{"mediaType":"application/vnd.oci.image.%s","digest":"%s","size":%s}' "$2" "$digest" "$(wc -c <"$1")"
}
echo '{"os":"linux"}' >config.json
tar -cf layer.tar config.json
call -X PUT -H 'Content-Type: application/vnd.oci.image.manifest.v1+json' $base/manifests/image -d \
  "{\"schemaVersion\":2,\"config\":$(push config.json config.v1+json),\"layers\":[$(push layer.tar layer.v1.tar)]}""#;

pub(super) const CERTIFICATES: &str = "
new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
$new -subj /CN=other -keyout other.key -out ca.pem
$new -subj /CN=lab -keyout lab.key -out lab.pem
$new -subj /CN=registry -CA lab.pem -CAkey lab.key -keyout tls.key -out tls.pem \
  -addext basicConstraints=CA:false -addext subjectAltName=IP:127.0.0.1";

#[test]
fn a_release_comes_from_a_registry_with_dockers_credentials() {
    scenario("upgrade-registry", |lab| {
        let mut cluster = start(lab)?;
        let home = cluster.operator.dir().to_owned();
        fs::write(home.join("password"), PASSWORD)?;
        shell(
            &cluster,
            &format!("htpasswd -Bic htpasswd ops <password; mkdir .docker{CERTIFICATES}"),
        )?;
        let tls = "127.0.0.1:5443";
        let _registries =
            [start_registry(&cluster, REGISTRY, false)?, start_registry(&cluster, tls, true)?];
        build_own(&cluster, "own", "9.3.0")?;
        build_other(&cluster)?;
        let push = format!("release push other.release own.release --to {REGISTRY}/muster:9.3.0");
        refused(&cluster, &push, "is not signed")?;
        for name in ["own", "other"] {
            ctl(&cluster, &format!("release sign {name}.release --key init/release.key"))?
                .success()?;
        }
        refused(&cluster, &push, "without credentials")?;
        let login = |password: &str| {
            let auth = shell(&cluster, &format!("printf ops:{password} | base64"))?;
            let config = json!({
                "auths": { REGISTRY: { "auth": auth.trim() } },
                "credHelpers": { tls: "lab" },
            });
            Ok::<_, anyhow::Error>(fs::write(home.join(".docker/config.json"), config.to_string())?)
        };
        login(PASSWORD)?;
        let digest = ctl(&cluster, &push)?.success()?;
        ctl(&cluster, &format!("release push other.release --to {REGISTRY}/muster:other"))?
            .success()?;
        shell(&cluster, PUSH_IMAGE)?;

        let upgrade = |reference: &str| format!("upgrade --image {reference} {OPTIONS}");
        let tagged = |tag: &str| upgrade(&format!("{REGISTRY}/muster:{tag}"));
        refused(&cluster, &tagged("0.9.0"), "the registry has no")?;
        refused(&cluster, &tagged("image"), "is not a release of Muster")?;
        refused(&cluster, &tagged("other"), "has no release for")?;
        refused(&cluster, &upgrade("127.0.0.1:1/muster:9.3.0"), "cannot reach the registry")?;
        let layer = blob(&cluster, "own.release")?;
        let whole = fs::read(&layer)?;
        fs::write(&layer, &whole[..whole.len() / 2])?;
        refused(&cluster, &tagged("9.3.0"), "the transfer of")?;
        fs::write(&layer, whole)?;
        login("wrong")?;
        refused(&cluster, &tagged("9.3.0"), "docker login")?;
        login(PASSWORD)?;

        let helper =
            r#"cat >/dev/null; printf '{"Username":"ops","Secret":"%s"}' "$(cat password)""#;
        cluster.write_hook("docker-credential-lab", helper)?;
        let pinned = upgrade(&format!("{tls}/muster@{}", digest.trim()));
        refused(&cluster, &pinned, "invalid peer certificate")?;
        fs::copy(home.join("lab.pem"), home.join("ca.pem"))?;
        ctl(&cluster, &pinned)?.success()?;
        releases_of_nodes(&cluster, ["9.3.0"; 2])?;

        let disk = cluster.operator.disk(&home.join("tmp"), 8)?;
        disk.fill()?;
        refused(&cluster, &tagged("9.3.0"), "set TMPDIR")
    });
}

//! Releases for a cluster in the lab. Tests call theirs 9.x.y, which stays newer than the programs under test.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use crate::cluster::{HEALTHY, LabCluster};
use crate::{DaemonVersion, Lab, lab, until};

/// Builds, signs and imports a release of this program, without its debug information. The other files
/// in the operator's directory `version` are part of it.
pub fn import(cluster: &LabCluster, version: &str, musterd: &Path) -> Result<()> {
    let directory = cluster.operator.dir().join(version);
    fs::create_dir_all(&directory)?;
    let stripped = directory.join("musterd").display().to_string();
    lab::run("strip", &["-o", &stripped, &musterd.display().to_string()])?;
    import_directory(cluster, version)
}

/// Builds, signs and imports a release of the files in the operator's directory `version`.
fn import_directory(cluster: &LabCluster, version: &str) -> Result<()> {
    let release = build(cluster, version)?;
    cluster.ctl(&["release", "import", &release.display().to_string()])?.success().map(drop)
}

/// Builds and signs a release of the files in the operator's directory `version`. Returns its path.
pub fn build(cluster: &LabCluster, version: &str) -> Result<PathBuf> {
    let path = |name: &str| cluster.operator.dir().join(name).display().to_string();
    let (release, key) = (path(&format!("{version}.release")), path("release.key"));
    let directory = path(version);
    let build = ["release", "build", &directory, &release, "--release-version", version];
    let level = (muster_state::feature_level::SUPPORTED.0 + 1).to_string();
    let more = ["--feature-level", &level, "--upgrade-from", "0.0.1"];
    cluster.ctl(&[&build[..], &more].concat())?.success()?;
    cluster.ctl(&["release", "sign", &release, "--key", &key])?.success()?;
    Ok(release.into())
}

/// Imports a release, and waits until all nodes have it. Returns the bytes that each has received meanwhile, with all
/// headers and all other traffic, in the order of their names.
pub fn spread(lab: &Lab, cluster: &LabCluster, release: &Path) -> Result<Vec<u64>> {
    let hosts: Vec<_> = cluster.nodes.values().map(|node| &node.host).collect();
    let before = lab.received(&hosts)?;
    cluster.ctl(&["release", "import", &release.display().to_string()])?.success()?;
    until("all nodes to have the release", 2 * HEALTHY, || {
        all_are_complete(cluster).map_err(|error| format!("{error:#}"))
    })?;
    Ok(lab.received(&hosts)?.into_iter().zip(before).map(|(now, then)| now - then).collect())
}

/// Checks that all nodes have all releases.
pub fn all_are_complete(cluster: &LabCluster) -> Result<()> {
    let list = cluster.run("release list -o json")?.json()?;
    let is_complete =
        |one: &serde_json::Value| one["incomplete"].as_array().is_some_and(Vec::is_empty);
    ensure!(list["releases"].as_array().is_some_and(|all| all.iter().all(is_complete)), "{list}");
    Ok(())
}

/// Writes a file of the release `version` with new bytes, which compress to half their size.
pub fn write_program(cluster: &LabCluster, version: &str, name: &str, len: usize) -> Result<()> {
    let (directory, mut bytes) = (cluster.operator.dir().join(version), vec![0; len]);
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    for byte in &mut bytes {
        *byte &= 15;
    }
    fs::create_dir_all(&directory)?;
    Ok(fs::write(directory.join(name), bytes)?)
}

/// Lets the cluster trust the release key of its operator.
pub fn trust_releases(cluster: &LabCluster) -> Result<()> {
    let key = cluster.operator.dir().join("release.key").display().to_string();
    let public = cluster.ctl(&["release", "keygen", &key])?.success()?;
    let config = cluster.operator.dir().join("releases.yaml");
    fs::write(&config, format!("cluster: {{releases: {{keys: [{}]}}}}\n", public.trim()))?;
    cluster
        .ctl(&["config", "apply", "-f", &config.display().to_string(), "--yes"])?
        .success()
        .map(drop)
}

/// Imports a release whose `musterd` is a script: these lines, and then the program of `then`.
pub fn import_script(
    cluster: &LabCluster,
    version: &str,
    lines: &str,
    then: DaemonVersion,
) -> Result<()> {
    let script = format!("{lines}\nexec {} \"$@\"", then.musterd()?.display());
    cluster.write_hook(&format!("{version}/musterd"), &script)?;
    import_directory(cluster, version)
}

/// Starts every node under `muster-init`, and lets the cluster trust its operator's releases.
pub fn start_with_slots(cluster: &mut LabCluster) -> Result<()> {
    cluster.nodes.values_mut().for_each(|node| node.is_under_init = true);
    cluster.start_all()?;
    cluster.until_complete()?;
    trust_releases(cluster)
}

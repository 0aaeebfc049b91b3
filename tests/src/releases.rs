//! Releases for a cluster in the lab.

use std::fs;
use std::path::Path;

use anyhow::Result;

use crate::cluster::LabCluster;
use crate::{DaemonVersion, lab};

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
    let path = |name: &str| cluster.operator.dir().join(name).display().to_string();
    let (release, key) = (path(&format!("{version}.release")), path("release.key"));
    let directory = path(version);
    let build = ["release", "build", &directory, &release, "--release-version", version];
    let level = (muster_state::feature_level::SUPPORTED.0 + 1).to_string();
    let more = ["--feature-level", &level, "--upgrade-from", "0.0.1"];
    cluster.ctl(&[&build[..], &more].concat())?.success()?;
    cluster.ctl(&["release", "sign", &release, "--key", &key])?.success()?;
    cluster.ctl(&["release", "import", &release])?.success()?;
    Ok(())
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

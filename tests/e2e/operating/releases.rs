//! Releases in a cluster: given to one node, held by all.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use muster_tests::cluster::HEALTHY;
use muster_tests::ctl::output_of;
use muster_tests::{ClusterPlan, LabCluster, scenario, until};
use serde_json::Value;

/// Bytes of the program in the release.
const SIZE: usize = 24 << 20;

/// Speed of the slow worker's network, in KiB per second.
const SLOW: u32 = 1000;

/// Builds and signs a release. Returns its path, its public key and its program.
fn build(cluster: &LabCluster) -> Result<(String, String, Vec<u8>)> {
    let directory = cluster.operator.dir().join("dist");
    fs::create_dir(&directory)?;
    let program: Vec<u8> =
        (0_u32..).flat_map(|n| n.wrapping_mul(2_654_435_761).to_le_bytes()).take(SIZE).collect();
    fs::write(directory.join("musterd"), &program)?;
    let path = |name: &str| cluster.operator.dir().join(name).display().to_string();
    let (release, key) = (path("muster.release"), path("release.key"));
    let public = cluster.ctl(&["release", "keygen", &key])?.success()?.trim().to_owned();
    let of = ["--release-version", "0.2.0", "--feature-level", "2"];
    let build = ["release", "build", &directory.display().to_string(), &release];
    cluster.ctl(&[&build[..], &of].concat())?.success()?;
    cluster.ctl(&["release", "sign", &release, "--key", &key])?.success()?;
    Ok((release, public, program))
}

fn releases(cluster: &LabCluster) -> Result<Vec<Value>> {
    let list = cluster.ctl(&["release", "list", "-o", "json"])?.json()?;
    list["releases"].as_array().cloned().context("no list")
}

/// Waits until exactly these nodes lack a part of the only release. Returns its digest.
fn until_incomplete(cluster: &LabCluster, expected: &[&str]) -> Result<String> {
    until(&format!("{expected:?} to lack the release"), 2 * HEALTHY, || {
        let releases = releases(cluster).map_err(|error| format!("{error:#}"))?;
        let [release] = &releases[..] else { return Err(format!("{releases:?}")) };
        let incomplete = release["incomplete"].as_array().cloned().unwrap_or_default();
        let nodes: Vec<_> = incomplete.iter().filter_map(|node| node["node"].as_str()).collect();
        let digest = release["digest"].as_str().unwrap_or_default().to_owned();
        if nodes == expected { Ok(digest) } else { Err(release.to_string()) }
    })
}

/// Bytes that a node has sent.
fn sent(cluster: &LabCluster, node: &str) -> Result<usize> {
    let devices = output_of(cluster.node(node).host.command("cat").arg("/proc/net/dev"))?.out;
    let device = devices.lines().find_map(|line| line.trim().strip_prefix("eth0:"));
    Ok(device.and_then(|line| line.split_whitespace().nth(8)).context("no eth0")?.parse()?)
}

#[test]
fn every_node_gets_a_release_from_the_others_also_after_a_restart_half_way() {
    scenario("releases", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(2))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let (release, public, program) = build(&cluster)?;
        let import = ["release", "import", &release];
        let refused = cluster.ctl(&import)?;
        ensure!(
            refused.code == Some(1) && refused.err.contains("cluster.releases.keys"),
            "{refused:?}"
        );
        let config = cluster.operator.dir().join("releases.yaml");
        fs::write(&config, format!("cluster: {{releases: {{keys: [{public}]}}}}\n"))?;
        cluster.ctl(&["config", "apply", "-f", &config.display().to_string()])?.success()?;

        lab.limit_rate(&cluster.node("worker-2").host, SLOW)?;
        let before = sent(&cluster, "cp-1")?;
        cluster.ctl_at("cp-1", &import)?.success()?;
        let digest = until_incomplete(&cluster, &["worker-2"])?;
        // One copy for all, what the slow worker has got so far, and everything else that the node sends.
        let bytes = sent(&cluster, "cp-1")? - before;
        ensure!(bytes < 2 * SIZE, "the first holder has sent {bytes} bytes to four nodes");
        let held = |cluster: &LabCluster| {
            let release = releases(cluster)?.into_iter().next().context("no release")?;
            Ok::<_, anyhow::Error>(release["incomplete"][0]["held"].as_u64().unwrap_or_default())
        };
        until("the slow worker to have a part", HEALTHY, || match held(&cluster) {
            Ok(0) => Err("nothing".to_owned()),
            Ok(bytes) => Ok(bytes),
            Err(error) => Err(format!("{error:#}")),
        })?;
        cluster.kill("worker-2")?;
        lab.heal()?;
        cluster.start("worker-2")?;
        until_incomplete(&cluster, &[])?;

        let stored = |node: &str| -> PathBuf {
            cluster.node(node).host.dir().join("state/releases").join(&digest)
        };
        for node in cluster.names() {
            ensure!(fs::read(stored(&node).join("musterd"))? == program, "{node} has other bytes");
        }
        // A repetition changes nothing.
        cluster.ctl_at("cp-2", &import)?.success()?;
        // The bug: the nodes kept the signature of a key that was no longer trusted.
        let key = cluster.operator.dir().join("next.key").display().to_string();
        let public = cluster.ctl(&["release", "keygen", &key])?.success()?;
        let keys = format!("cluster: {{releases: {{keys: [{}]}}}}", public.trim());
        cluster.ctl(&["config", "patch", "-p", &keys, "--yes"])?.success()?;
        cluster.ctl(&["release", "sign", &release, "--key", &key])?.success()?;
        let signatures = |node: &str| fs::read(stored(node).join("head.tar")).unwrap_or_default();
        let former = signatures("cp-1");
        cluster.ctl_at("cp-1", &import)?.success()?;
        until("every node to have the new signature", HEALTHY, || {
            let old = cluster.names().into_iter().find(|node| signatures(node) == former);
            old.map_or(Ok(()), |node| Err(format!("{node} lacks it")))
        })?;
        cluster.ctl(&["release", "remove", "0.2.0"])?.success()?;
        for node in cluster.names() {
            until(&format!("{node} to delete the release"), HEALTHY, || {
                if stored(&node).exists() { Err("it is there".to_owned()) } else { Ok(()) }
            })?;
        }
        ensure!(releases(&cluster)?.is_empty());
        cluster.until_healthy()
    });
}

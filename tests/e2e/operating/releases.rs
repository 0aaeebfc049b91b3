//! Releases in a cluster: given to one node, held by all.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use muster_tests::cluster::HEALTHY;
use muster_tests::ctl::output_of;
use muster_tests::releases::{self, spread, trust_releases, write_program};
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario, until};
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

#[test]
fn a_node_receives_only_what_it_lacks_and_that_compressed() {
    const MIB: usize = 1 << 20;
    scenario("release-reuse", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(2))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        trust_releases(&cluster)?;
        let path = |name: &str| cluster.operator.dir().join(name);
        write_program(&cluster, "next", "helm", 16 * MIB)?;
        // Every node has it installed. Compressed it has some 8 MiB.
        fs::copy("/usr/bin/etcd", path("next/etcd"))?;
        // The new programs of each release, and the MiB that a node may receive. A new runc moves helm in their archive.
        let mut last = "next";
        for (version, programs, expected) in [
            ("9.3.0", &[("musterd", 8 * MIB), ("runc", MIB)][..], 12..17),
            ("9.3.1", &[("musterd", 8 * MIB)], 4..6),
            ("9.3.2", &[("runc", MIB + 5000)], 1..2),
            ("9.3.3", &[], 0..1),
        ] {
            fs::rename(path(last), path(version))?;
            last = version;
            for (name, len) in programs {
                write_program(&cluster, version, name, *len)?;
            }
            // cp-1 receives it from musterctl, and the workers from cp-1 and from each other.
            let received = spread(lab, &cluster, &releases::build(&cluster, version)?)?;
            let are_expected = received.iter().all(|bytes| expected.contains(&(bytes >> 20)));
            ensure!(are_expected, "{version}: the nodes have received {received:?} bytes");
        }
        // The last release has the right bytes, also without those from which it has them.
        for version in ["9.3.0", "9.3.1", "9.3.2"] {
            cluster.ctl(&["release", "remove", version])?.success()?;
        }
        let digest = until_incomplete(&cluster, &[])?;
        cluster.operator.script(&format!("tar -C {0} -xf {0}.release", path(last).display()))?;
        for node in cluster.nodes.values() {
            let store = node.host.dir().join("state/releases");
            eventually("the deletion of the others", || {
                ensure!(fs::read_dir(&store)?.count() == 1);
                Ok(())
            })?;
            for name in ["musterd", "etcd", "runtime"] {
                let stored = fs::read(store.join(&digest).join(name))?;
                ensure!(stored == fs::read(path(last).join(name))?, "{name} has other bytes");
            }
        }
        Ok(())
    });
}

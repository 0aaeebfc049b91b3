//! Two clusters from one file become one, unless an operator has claimed both.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aho_corasick::AhoCorasick;
use anyhow::{Context as _, Result, ensure};
use data_encoding::BASE64;
use muster_pki::bundle::TrustBundle;
use muster_pki::token::Token;
use muster_tests::cluster::HEALTHY;
use muster_tests::ctl::{binary, output_of};
use muster_tests::wait::always;
use muster_tests::{
    ClusterPlan, DaemonVersion, Lab, LabCluster, eventually, scenario, state_disks,
};
use serde_json::Value;

const LEFT: [&str; 3] = ["cp-1", "cp-2", "cp-3"];
const RIGHT: [&str; 3] = ["cp-4", "cp-5", "cp-6"];

/// Machines with `machine.type: auto`, as `musterctl init` writes it. No operator admits anything.
fn machines(lab: &Lab, plan: &ClusterPlan) -> Result<LabCluster> {
    let mut cluster = LabCluster::plan(lab, &ClusterPlan { takes_any_role: true, ..*plan })?;
    cluster.admits = false;
    Ok(cluster)
}

/// Returns the subjects of the audit entries with this action.
fn audited(cluster: &LabCluster, action: &str) -> Result<Vec<String>> {
    let audit = cluster.run(&format!("audit --action {action} -o json"))?.json()?;
    let entries = audit["entries"].as_array().context("no entries")?;
    Ok(entries.iter().filter_map(|entry| Some(entry["subject"].as_str()?.to_owned())).collect())
}

/// Returns the files below a directory that have the founding token, its verifier or a private key in PEM.
fn files_with_secrets(cluster: &LabCluster, directory: &Path) -> Result<Vec<PathBuf>> {
    let document = cluster.document()?;
    let token = document["machine"]["token"].as_str().context("no token")?;
    let verifier = token.parse::<Token>()?.verifier().to_bytes();
    let secrets = AhoCorasick::new([token.as_bytes(), &verifier[..32], b"PRIVATE KEY".as_slice()])?;
    let (mut found, mut open) = (Vec::new(), vec![directory.to_owned()]);
    while let Some(path) = open.pop() {
        if path.is_dir() {
            for entry in fs::read_dir(&path)? {
                open.push(entry?.path());
            }
        } else if path.is_file() && secrets.is_match(&fs::read(&path)?) {
            found.push(path);
        }
    }
    Ok(found)
}

/// Waits until a worker has no secret in its state directory.
fn until_without_secrets(cluster: &LabCluster, name: &str) -> Result<()> {
    eventually(&format!("{name} to have no secret"), || {
        let found = files_with_secrets(cluster, &cluster.node(name).host.dir().join("state"))?;
        ensure!(found.is_empty(), "{found:?}");
        Ok(())
    })
}

fn until_token_is_deleted(cluster: &LabCluster, file: &Path) -> Result<()> {
    eventually("the token to be deleted", || {
        ensure!(files_with_secrets(cluster, file)?.is_empty());
        Ok(())
    })
}

/// Starts a worker with a `node.yaml` of its own in `/etc`, from which it deletes the token. Returns that file.
fn start_installed(cluster: &mut LabCluster, name: &str) -> Result<PathBuf> {
    let dir = cluster.node(name).host.dir().to_owned();
    let file = dir.join("etc/muster/node.yaml");
    if !file.exists() {
        fs::create_dir_all(dir.join("etc/muster"))?;
        cluster.write_config(&file, &cluster.document()?)?;
    }
    let script = format!(
        "mkdir -p {dir}/work && mount -t overlay -o lowerdir=/etc,upperdir={dir}/etc,workdir={dir}/work overlay /etc &&
         exec {} \"$@\"",
        binary("musterd")?.display(),
        dir = dir.display(),
    );
    cluster.write_hook(name, &script)?;
    cluster.node_mut(name).installed = Some(cluster.config.with_file_name(name));
    cluster.start_with(name, Path::new("/etc/muster/node.yaml"), &[])?;
    Ok(file)
}

#[test]
fn six_machines_that_start_on_a_partitioned_network_end_as_one_cluster() {
    scenario("six-become-one", |lab| {
        let mut cluster = machines(lab, &ClusterPlan::of(6).expect(3))?;
        cluster.split(lab, &[&LEFT, &RIGHT])?;
        cluster.start_all()?;
        let mut halves =
            [(cluster.until_founded(&LEFT)?, LEFT), (cluster.until_founded(&RIGHT)?, RIGHT)];
        halves.sort();
        let [(lower, staying), (higher, leaving)] = halves;
        ensure!(lower != higher, "the halves could reach each other");
        for name in leaving {
            eventually("the token's verifier in Raft's store", || {
                let raft = cluster.node(name).host.dir().join("state/raft");
                ensure!(
                    !files_with_secrets(&cluster, &raft)?.is_empty(),
                    "the search finds nothing"
                );
                Ok(())
            })?;
        }
        lab.heal()?;

        ensure!(cluster.until_one_cluster(&[LEFT, RIGHT].concat())? == lower);
        cluster.until_complete()?;
        for member in cluster.members()?["members"].as_array().context("no members")? {
            let is_founder = staying.iter().any(|name| member["name"] == *name);
            ensure!((member["role"] == "worker") != is_founder, "{member}");
        }
        ensure!(audited(&cluster, "absorb-cluster")? == [format!("cluster {higher}")]);
        ensure!(audited(&cluster, "claim-cluster")?.len() == 1);
        for name in leaving {
            let aside = format!("former-clusters/{}", higher.short());
            cluster.in_state(
                name,
                &format!("ls {aside}/membership.json {aside}/etcd/g0/member/snap/db"),
            )?;
            until_without_secrets(&cluster, name)?;
        }
        Ok(())
    });
}

/// The operator has only read, and only through a worker. The others may give way to each other first.
#[test]
fn a_claimed_cluster_stays_although_its_id_is_the_highest() {
    scenario("claimed-stays", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).expect(1).workers(1))?;
        cluster.admits = false;
        cluster.split(lab, &[&["cp-1"], &["cp-2"], &["cp-3"]])?;
        LEFT.iter().try_for_each(|name| cluster.start(name))?;
        let founded = LEFT.iter().map(|name| Ok((cluster.until_founded(&[name])?, *name)));
        let mut founded = founded.collect::<Result<Vec<_>>>()?;
        founded.sort();
        let (highest, claimed) = founded.pop().context("no cluster")?;
        let others: Vec<_> = founded.iter().map(|(_, name)| *name).collect();
        cluster.split(lab, &[&["worker-1"], &others])?;
        cluster.start("worker-1")?;
        cluster.until_one_cluster(&["worker-1", claimed])?;
        eventually("a read", || cluster.ctl_at("worker-1", &["members"])?.success())?;
        lab.heal()?;

        // The token admits only workers, as if the network had never been split.
        for name in &others {
            cluster.until_logged(name, "musterctl node admit")?;
            eventually("the admission", || {
                cluster.ctl_at(claimed, &["node", "admit", name])?.success()
            })?;
        }
        ensure!(cluster.until_one_cluster(&LEFT)? == highest);
        cluster.until_complete()?;
        ensure!(audited(&cluster, "claim-cluster")?.len() == 1);
        Ok(())
    });
}

#[test]
fn a_first_contact_with_two_clusters_claims_one_and_a_name_of_both_stays_with_it() {
    scenario("first-contact", |lab| {
        let mut cluster = machines(lab, &ClusterPlan::of(2).expect(1).workers(2))?;
        let halves = [["cp-1", "worker-1"], ["cp-2", "worker-2"]];
        cluster.split(lab, &[&halves[0], &halves[1]])?;
        for [founder, worker] in halves {
            cluster.start(founder)?;
            cluster.start_with(worker, &cluster.config.clone(), &["--name", "worker-twin"])?;
            cluster.until_founded(&[founder])?;
        }
        let ids = [cluster.until_one_cluster(&halves[0])?, cluster.until_one_cluster(&halves[1])?];
        let status = eventually("a first contact", || cluster.run("status -o json")?.success())?;
        let stays = ids.iter().position(|id| status.contains(&id.to_string())).context(status)?;
        lab.heal()?;

        let ([_, holder], [_, other]) = (halves[stays], halves[1 - stays]);
        ensure!(cluster.until_one_cluster(&["cp-1", "cp-2", holder])? == ids[stays]);
        cluster.until_shown("status", "the name worker-twin is taken")?;
        cluster.stop(other)?;
        cluster.start(other)?;
        cluster.until_complete()
    });
}

#[test]
fn workers_without_a_token_and_machines_that_were_off_follow() {
    scenario("all-follow", |lab| {
        let mut cluster = machines(lab, &ClusterPlan::of(6).expect(3).workers(2))?;
        let workers = ["worker-1", "worker-2"];
        cluster.split(lab, &[&LEFT, &[&RIGHT[..], &workers].concat()])?;
        [LEFT, RIGHT].concat().iter().try_for_each(|name| cluster.start(name))?;
        let staying = cluster.until_founded(&LEFT)?;
        cluster.until_founded(&RIGHT)?;
        for name in workers {
            let file = start_installed(&mut cluster, name)?;
            until_token_is_deleted(&cluster, &file)?;
        }
        eventually("a read", || cluster.ctl_at("cp-1", &["members"])?.success())?;
        cluster.kill("cp-6")?;
        cluster.kill("worker-2")?;
        lab.heal()?;
        ensure!(cluster.until_one_cluster(&["cp-1", "cp-4", "cp-5", "worker-1"])? == staying);

        // Nothing is left of their cluster.
        cluster.start("cp-6")?;
        start_installed(&mut cluster, "worker-2")?;
        ensure!(cluster.until_one_cluster(&["cp-1", "cp-6", "worker-2"])? == staying);
        cluster.until_complete()?;
        workers.iter().try_for_each(|name| until_without_secrets(&cluster, name))
    });
}

/// No operator has called either. The older cluster cannot record the members, so they ask their own control plane.
#[test]
fn a_cluster_gives_way_to_one_of_the_last_release() {
    scenario("to-last-release", |lab| {
        let mut cluster = machines(lab, &ClusterPlan::of(2).expect(1).workers(1))?;
        cluster.split(lab, &[&["cp-1"], &["cp-2", "worker-1"]])?;
        cluster.node_mut("cp-1").version = DaemonVersion::Previous;
        cluster.start("cp-1")?;
        cluster.start("cp-2")?;
        let staying = cluster.until_one_cluster(&["cp-1"])?;
        let file = start_installed(&mut cluster, "worker-1")?;
        until_token_is_deleted(&cluster, &file)?;
        lab.heal()?;
        ensure!(cluster.until_one_cluster(&["cp-1", "cp-2", "worker-1"])? == staying);
        until_without_secrets(&cluster, "worker-1")
    });
}

#[test]
fn power_cuts_while_the_state_is_set_aside_lose_nothing() {
    scenario("set-aside-cuts", |lab| {
        let mut cluster = machines(lab, &ClusterPlan::of(2).expect(1))?;
        let disk = state_disks::mount(&mut cluster)?.pop().context("no disk")?;
        cluster.split(lab, &[&["cp-1"], &["cp-2"]])?;
        cluster.start_all()?;
        let (staying, former) =
            (cluster.until_founded(&["cp-1"])?, cluster.until_founded(&["cp-2"])?);
        eventually("a read", || cluster.ctl_at("cp-1", &["members"])?.success())?;
        eventually("etcd's data", || cluster.in_state("cp-2", "ls etcd/g0/member/snap/db"))?;
        cluster.stop("cp-2")?;
        lab.heal()?;

        // Each start is killed at one system call with one path, later than the start before.
        let state = cluster.node("cp-2").host.dir().join("state");
        cluster.node_mut("cp-2").installed = Some(cluster.config.with_file_name("dies"));
        for (call, path) in
            [("/^rename", "birth"), ("syncfs", "raft"), ("syncfs", ""), ("/^rename", "give-way")]
        {
            let (path, musterd) = (state.join(path), binary("musterd")?);
            let script = format!(
                "exec strace -fqq -o /dev/null -P {} -e trace={call} -e inject={call}:signal=KILL {} \"$@\"",
                path.components().as_path().display(),
                musterd.display()
            );
            cluster.write_hook("dies", &script)?;
            cluster.start("cp-2")?;
            cluster.node_mut("cp-2").process.as_mut().context("not started")?.wait_exit(HEALTHY)?;
            disk.write_back_some()?;
            disk.cut_power()?;
            cluster.power_off("cp-2")?;
            disk.check_and_mount()?;
            cluster.in_state("cp-2", "ls give-way")?;
        }
        cluster.node_mut("cp-2").installed = None;
        cluster.start("cp-2")?;
        ensure!(cluster.until_one_cluster(&["cp-1", "cp-2"])? == staying);
        cluster.until_complete()?;
        let aside = format!("former-clusters/{}", former.short());
        let script = format!(
            "ls {aside}/birth {aside}/membership.json {aside}/etcd/g0/member/snap/db; ls -A raft etcd"
        );
        let left = cluster.in_state("cp-2", &script)?;
        ensure!(!left.contains("data") && !left.contains("tls"), "{left}");
        Ok(())
    });
}

#[test]
fn a_cluster_from_a_snapshot_and_one_with_data_never_give_way() {
    scenario("data-stays", |lab| {
        let mut cluster = machines(lab, &ClusterPlan::of(3).expect(1))?;
        cluster.split(lab, &[&["cp-1"], &["cp-2"], &["cp-3"]])?;
        cluster.start("cp-1")?;
        cluster.start("cp-3")?;
        let snapshot = cluster.operator.dir().join("empty.db").display().to_string();
        eventually("a snapshot", || {
            cluster.ctl_at("cp-1", &["etcd", "snapshot", &snapshot])?.success()
        })?;
        cluster.start_with("cp-2", &cluster.config.clone(), &["--restore-etcd", &snapshot])?;
        // As the owner of an imported CA could.
        let host = &cluster.node("cp-3").host;
        eventually("a key", || {
            let mut put = host.client("etcdctl");
            put.args(["--cacert=ca.crt", "--cert=peer.pem", "--key=peer.pem", "put", "mine", "1"]);
            put.arg(format!("--endpoints=https://{}:2379", host.address()));
            output_of(put.current_dir(host.dir().join("state/etcd/tls")))?.success()
        })?;
        let founded = LEFT.iter().map(|name| cluster.until_founded(&[name]));
        let founded = founded.collect::<Result<Vec<_>>>()?;
        lab.heal()?;

        cluster.until_logged("cp-3", "this cluster does not give way")?;
        cluster.until_logged("cp-2", &founded[0].to_string())?;
        always("three clusters", Duration::from_secs(10), || {
            let found: Vec<_> =
                LEFT.iter().filter_map(|name| cluster.cluster_of(name).ok()).collect();
            if found == founded { Ok(()) } else { Err(format!("{found:?}")) }
        })?;
        let health = cluster.ctl_at("cp-1", &["health"])?;
        let names_all = founded.iter().all(|id| health.out.contains(&id.short()));
        ensure!(health.code == Some(3) && names_all, "{health:?}");
        Ok(())
    });
}

/// The context has its trust anchor from a machine's disk, so no first contact has claimed the cluster.
#[test]
fn a_first_call_without_a_quorum_is_answered_and_claims_the_cluster_later() {
    scenario("claim-later", |lab| {
        let mut cluster = machines(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        let id = cluster.until_founded(&LEFT)?;
        let authority = eventually("the authority", || {
            let membership: Value =
                serde_json::from_str(&cluster.in_state("cp-1", "cat membership.json")?)?;
            Ok(BASE64
                .decode(membership["authorities"][0].as_str().context("none yet")?.as_bytes())?)
        })?;
        let pem = TrustBundle::from_der(vec![authority])?.to_pem();
        fs::write(cluster.context().join("authorities.pem"), pem)?;
        let description = cluster.context().join("context.yaml");
        fs::write(
            &description,
            format!("{}clusterId: '{id}'\n", fs::read_to_string(&description)?),
        )?;
        cluster.kill("cp-2")?;
        cluster.kill("cp-3")?;

        let status = cluster.ctl_at("cp-1", &["status", "-o", "json"])?;
        ensure!(status.out.contains(&id.to_string()), "{status:?}");
        cluster.in_state("cp-1", "grep -q claim-cluster deferred-audit/*.json")?;
        cluster.start("cp-2")?;
        eventually("the claim to be committed", || {
            cluster.in_state("cp-1", "[ -z \"$(ls deferred-audit)\" ]")
        })?;
        let claims = eventually("the audit log", || audited(&cluster, "claim-cluster"))?;
        ensure!(claims.len() == 1, "{claims:?}");
        Ok(())
    });
}

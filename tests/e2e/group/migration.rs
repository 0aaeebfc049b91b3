//! `musterd migrate`, on state that the first release has written. `tests/other-versions.sh first` builds that.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use muster_messages::operator::RevokeTokenRequest;
use muster_state::ClusterState;
use muster_storage::{RaftStorage, SLED, StoreIdentity, TypeConfig};
use muster_tests::ctl::{CommandOutput, binary, output_of};
use muster_tests::lab::inside;
use muster_tests::old_states::rows;
use muster_tests::operator::OperatorCredentials;
use muster_tests::{ClusterPlan, DaemonVersion, Lab, LabCluster, eventually, scenario};
use openraft::RaftLogReader as _;
use serde_json::Value;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic_prost::ProstCodec;

use super::versions::{ctl_of, last_agreement};

const FOUNDERS: [&str; 3] = ["cp-1", "cp-2", "cp-3"];

/// Repeats a line of the first `musterctl` until it succeeds, and returns its JSON.
fn old(cluster: &LabCluster, line: &str) -> Result<Value> {
    let line = format!("{line} -o json");
    let (node, _) =
        cluster.nodes.iter().find(|(_, node)| node.process.is_some()).context("none runs")?;
    eventually(&line, || ctl_of(cluster, DaemonVersion::First, node, &line)?.json())
}

fn new(cluster: &LabCluster, line: &str) -> Result<Value> {
    eventually(line, || cluster.run(&format!("{line} -o json"))?.json())
}

/// Founds a cluster of the first release, with the configuration, context and etcd client of its `musterctl`.
fn found(lab: &Lab, plan: &ClusterPlan, founders: &[&str]) -> Result<LabCluster> {
    let mut cluster = LabCluster::plan(lab, plan)?;
    let (home, planned) = (cluster.operator.dir().to_owned(), cluster.document()?);
    fs::remove_dir_all(home.join("contexts"))?;
    let init = format!("init lab --control-planes {} --out {}/first", plan.expect, home.display());
    ctl_of(&cluster, DaemonVersion::First, "cp-1", &init)?.success()?;
    let mut document: Value =
        serde_saphyr::from_str(&fs::read_to_string(home.join("first/node.yaml"))?)?;
    document["machine"]["discovery"] = planned["machine"]["discovery"].clone();
    document["patches"] = planned["patches"].clone();
    cluster.write_config(&cluster.config, &document)?;
    cluster.nodes.values_mut().for_each(|node| node.version = DaemonVersion::First);
    founders.iter().try_for_each(|name| cluster.start(name))?;
    until_old_has(&cluster, founders.len())?;
    old(&cluster, &format!("etcd client-config --out {}/etcd-client", home.display()))?;
    Ok(cluster)
}

fn until_old_has(cluster: &LabCluster, members: usize) -> Result<()> {
    eventually("the members", || {
        let found = rows(&old(cluster, "members")?["members"], &["name"])?;
        ensure!(found.len() == members, "{found:?}");
        Ok(())
    })?;
    old(cluster, "health").map(drop)
}

fn state_dir(cluster: &LabCluster, name: &str) -> PathBuf {
    cluster.node(name).host.dir().join("state")
}

/// Runs the present `musterd` on a node until it exits.
fn musterd(cluster: &LabCluster, name: &str, args: &[&str]) -> Result<CommandOutput> {
    let mut command = cluster.node(name).host.command(binary("musterd")?);
    command.args(args).arg("--config").arg(&cluster.config);
    output_of(command.arg("--state-dir").arg(state_dir(cluster, name)))
}

fn migrate(cluster: &mut LabCluster, name: &str) -> Result<()> {
    cluster.node_mut(name).version = DaemonVersion::Current;
    musterd(cluster, name, &["migrate"])?.success().map(drop)
}

/// Returns a checksum of each file in a directory, except for its lock.
fn files(dir: &Path) -> Result<BTreeMap<String, String>> {
    let args = ["-L", ".", "-type", "f", "!", "-path", "./lock", "-exec", "cksum", "{}", "+"];
    let listed = output_of(Command::new("find").args(args).current_dir(dir))?.success()?;
    let sums = listed.lines().filter_map(|line| line.split_once(" ./"));
    Ok(sums.map(|(sum, name)| (name.to_owned(), sum.to_owned())).collect())
}

/// Returns the rows that a migration must keep, as one of the two `musterctl` shows them.
fn records(ask: impl Fn(&str) -> Result<Value>) -> Result<Vec<Vec<Value>>> {
    let lists: [(&str, &str, &[&str]); 5] = [
        ("members", "members", &["name", "id", "role", "address"]),
        ("token list", "tokens", &["id", "roles", "state", "uses", "description"]),
        ("pki show", "authorities", &["name", "fingerprint"]),
        ("etcd members", "members", &["name", "id"]),
        ("audit", "entries", &["index", "subject", "outcome"]),
    ];
    let mut all = Vec::new();
    for (line, list, fields) in lists {
        all.extend(rows(&ask(line)?[list], fields).context(line)?);
    }
    Ok(all)
}

fn until_replicas_agree(cluster: &LabCluster) -> Result<()> {
    eventually("equal states", || {
        ensure!(last_agreement(cluster)? > 0, "no node has logged it");
        Ok(())
    })
}

/// Checks the refusal before a migration, the copy, and a repetition.
fn assert_migrates(cluster: &mut LabCluster, name: &str) -> Result<()> {
    let dir = state_dir(cluster, name);
    let original = files(&dir)?;
    for args in [&[][..], &["--check"]] {
        let refusal = musterd(cluster, name, args)?.failure(78)?;
        ensure!(refusal.contains("older") && refusal.contains("musterd migrate"), "{refusal}");
    }
    migrate(cluster, name)?;
    ensure!(files(&dir.join("before-migration"))? == original, "the copy of {name} differs");
    let migrated = files(&dir)?;
    migrate(cluster, name)?;
    ensure!(files(&dir)? == migrated, "a repetition has changed {name}");
    Ok(())
}

/// Revokes a token on the first release. Its reply has other types than the present one.
async fn revoke(channel: tonic::transport::Channel, id: &str) -> Result<()> {
    let request = tonic::Request::new(RevokeTokenRequest { id: id.to_owned() });
    let path = PathAndQuery::from_static("/muster.operator.v1.Operator/RevokeToken");
    let mut client = Grpc::new(channel);
    client.ready().await?;
    client.unary::<_, (), _>(request, path, ProstCodec::default()).await?;
    Ok(())
}

/// Cuts the leader off and kills it. Unless its lease ends first, its log ends with a revocation that no other node
/// has. Returns the founders, that one first.
fn depose_leader(lab: &Lab, cluster: &mut LabCluster) -> Result<[&'static str; 3]> {
    let token = old(cluster, "token create --role worker")?;
    let id = token["details"]["id"].as_str().context("no id")?;
    let (mut names, members) = (FOUNDERS, old(cluster, "members")?);
    names.sort_by_key(|name| members["leader"] != *name);
    let [leader, others @ ..] = names.map(|name| &cluster.node(name).host);
    let credentials = OperatorCredentials::read(&cluster.context())?;
    lab.partition(&[leader], &others)?;
    inside(&cluster.operator, || async {
        let call = revoke(credentials.channel(leader.address()).await?, id);
        let reply = tokio::time::timeout(std::time::Duration::from_secs(1), call).await;
        ensure!(!matches!(reply, Ok(Ok(()))), "acknowledged without a majority");
        Ok(())
    })?;
    cluster.kill(names[0])?;
    lab.heal()?;
    Ok(names)
}

#[test]
fn a_cluster_whose_logs_differ_keeps_everything_and_grows() {
    scenario("migration", |lab| {
        let members = ["cp-1", "cp-2", "cp-3", "worker-1"];
        let mut cluster = found(lab, &ClusterPlan::of(4).expect(3).workers(1), &members)?;
        cluster.etcd_put("early", "1")?;
        let [deposed, second, forgotten] = depose_leader(lab, &mut cluster)?;
        // Only two nodes have these.
        let token = old(&cluster, "token create --role control-plane --description late")?;
        eventually("a write", || cluster.etcd_put("late", "2"))?;
        let mut before = records(|line| old(&cluster, line))?;
        cluster.kill(second)?;

        // This majority includes the node with the shortest log. The nodes that still run cannot harm it.
        for name in [deposed, second] {
            assert_migrates(&mut cluster, name)?;
            let has_tail =
                replayed(&cluster, name)?.0.tokens().any(|(_, one)| one.revoked_at.is_some());
            muster_tests::report(format_args!("{name} has an uncommitted entry: {has_tail}"));
            cluster.start(name)?;
        }
        cluster.until_shown("token list -o json", "\"late\"")?;
        ensure!(eventually("a read", || cluster.etcd_get("late"))? == "2");
        for name in [forgotten, "worker-1"] {
            cluster.stop(name)?;
            assert_migrates(&mut cluster, name)?;
            cluster.start(name)?;
        }
        cluster.until_healthy()?;
        until_replicas_agree(&cluster)?;
        // At feature level 6, the founding token of a complete control plane admits only workers.
        let founding = before.iter_mut().find(|row| row.contains(&"founding token".into()));
        founding.context("no founding token")?[1] = vec!["worker"].into();
        eventually("all records", || {
            let after = records(|line| new(&cluster, line))?;
            let lost: Vec<_> = before.iter().filter(|row| !after.contains(row)).collect();
            ensure!(lost.is_empty(), "{lost:?} are not in {after:?}");
            Ok(())
        })?;
        ensure!(cluster.etcd_get("early")? == "1");
        eventually("the worker's relay", || cluster.ctl_at("worker-1", &["members"])?.success())?;

        // A member of etcd can join only once all peer URLs are the present ones.
        let (mut document, file) =
            (cluster.document()?, cluster.config.with_file_name("join.yaml"));
        document["machine"]["token"] = token["token"].clone();
        cluster.write_config(&file, &document)?;
        cluster.node_mut("cp-4").version = DaemonVersion::Current;
        cluster.start_with("cp-4", &file, &[])?;
        cluster.until_complete()?;
        let urls = new(&cluster, "etcd members")?.to_string();
        ensure!(urls.matches("https://[100:").count() == 4, "{urls}");
        let level = &new(&cluster, "version")?["featureLevels"]["current"];
        ensure!(*level == muster_state::feature_level::SUPPORTED.0, "level {level}");
        let patch = ["config", "patch", "-p", "machine: {nodeLabels: {a: b}}"];
        eventually("a new configuration", || cluster.ctl(&patch)?.success()).map(drop)
    });
}

/// Returns a stopped node's state after its whole log, and true if that begins with a snapshot.
fn replayed(cluster: &LabCluster, name: &str) -> Result<(Arc<ClusterState>, bool)> {
    let dir = state_dir(cluster, name).join("raft");
    let mut header: Value = serde_json::from_slice(&fs::read(dir.join("store.json"))?)?;
    let identity = StoreIdentity {
        node: serde_json::from_value(header["node"].take())?,
        cluster: serde_json::from_value(header["cluster"].take())?,
    };
    inside(&cluster.operator, || async {
        let RaftStorage::<TypeConfig, ClusterState> { log, mut machine, state } =
            muster_storage::open(&dir, &identity, SLED)?;
        let has_snapshot = state.borrow().birth().is_some();
        machine.apply_entries(log.reader().try_get_log_entries(..).await?).await?;
        Ok((Arc::clone(&state.borrow()), has_snapshot))
    })
}

/// Revokes a revoked token until cp-1 has a snapshot. Each call is a log entry without an effect.
fn fill_log(cluster: &LabCluster, id: &str) -> Result<()> {
    let credentials = OperatorCredentials::read(&cluster.context())?;
    let (address, dir) = (cluster.node("cp-1").host.address(), state_dir(cluster, "cp-1"));
    eventually("a snapshot", || {
        inside(&cluster.operator, || async {
            let channel = credentials.channel(address).await?;
            for _ in 0..16 {
                let calls = (0..16).map(|_| revoke(channel.clone(), id));
                futures::future::try_join_all(calls).await?;
            }
            Ok(())
        })?;
        let names = files(&dir.join("raft/snapshots"))?;
        ensure!(names.keys().any(|name| !name.contains(".new")), "none yet");
        Ok(())
    })
}

#[test]
fn a_converted_snapshot_equals_the_converted_log() {
    scenario("migration-snapshot", |lab| {
        let mut cluster = found(lab, &ClusterPlan::of(4).expect(3).workers(1), &FOUNDERS)?;
        cluster.start("cp-4")?;
        cluster.start("worker-1")?;
        until_old_has(&cluster, 5)?;
        old(&cluster, "node remove cp-2")?;
        cluster.kill("cp-2")?;
        until_old_has(&cluster, 4)?;
        cluster.stop("cp-4")?;
        cluster.node_mut("cp-4").host.change_address(Ipv4Addr::new(10, 77, 0, 99))?;
        cluster.start("cp-4")?;
        eventually("the new peer URL", || {
            let audit = old(&cluster, "audit")?.to_string();
            ensure!(audit.contains("etcd-moved") && audit.contains("etcd-removed"), "{audit}");
            Ok(())
        })?;
        old(&cluster, "health")?;
        let token = old(&cluster, "token create --role worker --uses 2")?;
        let id = token["details"]["id"].as_str().context("no id")?;
        // The node that answers has applied it, and everything before it.
        let revoke = format!("token revoke {id}");
        eventually(&revoke, || ctl_of(&cluster, DaemonVersion::First, "cp-3", &revoke)?.success())?;
        cluster.kill("cp-3")?;
        fill_log(&cluster, id)?;
        ["cp-1", "cp-4", "worker-1"].iter().try_for_each(|name| cluster.kill(name))?;

        let members = ["cp-1", "cp-3", "cp-4", "worker-1"];
        members.iter().try_for_each(|name| migrate(&mut cluster, name))?;
        let ((one, true), (other, false)) =
            (replayed(&cluster, "cp-1")?, replayed(&cluster, "cp-3")?)
        else {
            anyhow::bail!("cp-1 must have a snapshot, and cp-3 none");
        };
        let is_equal = one.digest() == other.digest() && one.audit().eq(other.audit());
        ensure!(is_equal && one.rejections().eq(other.rejections()), "{one:#?}\n{other:#?}");
        members.iter().try_for_each(|name| cluster.start(name))?;
        cluster.until_healthy()?;
        until_replicas_agree(&cluster)
    });
}

/// Migrates cp-1 while strace injects a fault into its `nth` rename.
fn migrate_with(cluster: &LabCluster, fault: &str, nth: u32) -> Result<CommandOutput> {
    let mut command = Command::new("strace");
    command.args(["-o", "/dev/null", "-e", "trace=/^rename", "-e"]);
    command.arg(format!("inject=/^rename:{fault}:when={nth}")).arg(binary("musterd")?);
    output_of(command.args(["migrate", "--state-dir"]).arg(state_dir(cluster, "cp-1")))
}

/// Returns to the state of the first release, as the guide describes it.
fn return_to_original(dir: &Path) -> Result<()> {
    let migrated = dir.with_extension("migrated");
    fs::rename(dir, &migrated)?;
    fs::rename(migrated.join("before-migration"), dir)?;
    Ok(fs::remove_dir_all(migrated)?)
}

fn assert_damage_is_refused(cluster: &LabCluster, dir: &Path) -> Result<()> {
    for name in ["birth", "membership.json", "raft/mark", "raft/data/db", "etcd/g0.started"] {
        let intact = fs::read(dir.join(name))?;
        fs::write(dir.join(name), &intact[..60])?;
        let damaged = files(dir)?;
        let refusal = musterd(cluster, "cp-1", &["migrate"])?.failure(78).context(name)?;
        ensure!(refusal.contains("cannot convert") && files(dir)? == damaged, "{name}: {refusal}");
        fs::write(dir.join(name), intact)?;
    }
    Ok(())
}

#[test]
fn a_failed_migration_changes_nothing_and_an_interrupted_one_continues() {
    scenario("migration-faults", |lab| {
        let mut cluster = found(lab, &ClusterPlan::of(1), &["cp-1"])?;
        let dir = state_dir(&cluster, "cp-1");
        let running = musterd(&cluster, "cp-1", &["migrate"])?.failure(75)?;
        ensure!(running.contains("another musterd is using it"), "{running}");
        cluster.stop("cp-1")?;
        assert_damage_is_refused(&cluster, &dir)?;

        // As on a disk of its own.
        fs::rename(dir.join("raft"), dir.with_file_name("raft"))?;
        std::os::unix::fs::symlink(dir.with_file_name("raft"), dir.join("raft"))?;
        let (original, mut renames) = (files(&dir)?, 0);
        while migrate_with(&cluster, "error=ENOSPC", renames + 1)?.code != Some(0) {
            renames += 1;
            ensure!(renames < 50 && files(&dir)? == original, "after an error in rename {renames}");
        }
        ensure!(renames > 10 && dir.join("raft").is_symlink(), "{renames} renames");
        let expected = replayed(&cluster, "cp-1")?;
        // The last ones change the directory itself.
        for nth in renames - 8..=renames {
            return_to_original(&dir)?;
            let killed = migrate_with(&cluster, "signal=KILL", nth)?;
            ensure!(killed.code.is_none(), "{killed:?}");
            let refusal = musterd(&cluster, "cp-1", &[])?.failure(78)?;
            ensure!(refusal.contains("musterd migrate"), "{refusal}");
            musterd(&cluster, "cp-1", &["migrate"])?.success()?;
            ensure!(files(&dir.join("before-migration"))? == original, "killed in rename {nth}");
            ensure!(replayed(&cluster, "cp-1")? == expected, "killed in rename {nth}");
        }

        // The first release refuses the new state, and runs on the copy. A second migration has its later writes.
        cluster.start("cp-1")?;
        let mut process = cluster.node_mut("cp-1").process.take().context("it was started")?;
        ensure!(process.wait_exit(muster_tests::cluster::HEALTHY)?.code() == Some(78));
        return_to_original(&dir)?;
        migrate_with(&cluster, "signal=KILL", 5)?;
        cluster.start("cp-1")?;
        old(&cluster, "token create --role worker --description later")?;
        cluster.stop("cp-1")?;
        migrate_with(&cluster, "signal=KILL", renames - 2)?;
        migrate(&mut cluster, "cp-1")?;
        cluster.start("cp-1")?;
        cluster.until_healthy()?;
        cluster.until_shown("token list -o json", "\"later\"")?;

        // The machine CA of the first release is Ed25519.
        let before = new(&cluster, "pki show")?["authorities"][0]["fingerprint"].clone();
        cluster.run("pki rotate machine --settle 1s --allow-outage --watch")?.success()?;
        ensure!(new(&cluster, "pki show")?["authorities"][0]["fingerprint"] != before);
        cluster.until_healthy()
    });
}

#[test]
fn a_node_that_waited_for_its_cluster_keeps_its_identity() {
    scenario("migration-candidate", |lab| {
        let mut cluster = found(lab, &ClusterPlan::of(1).workers(1), &["cp-1"])?;
        cluster.stop("cp-1")?;
        cluster.start("worker-1")?;
        let path = state_dir(&cluster, "worker-1").join("identity.key");
        let key = eventually("its key", || Ok(fs::read(&path)?))?;
        cluster.kill("worker-1")?;
        let refusal = musterd(&cluster, "worker-1", &[])?.failure(78)?;
        ensure!(refusal.contains("musterd migrate"), "{refusal}");
        cluster.names().iter().try_for_each(|name| migrate(&mut cluster, name))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        ensure!(fs::read(path)? == key, "it has another key");
        assert_field_disarms(&cluster)
    });
}

/// Checks the field `disarm` of `EtcdAlarms`: it needs the role of `EtcdDisarm`, and is audited.
fn assert_field_disarms(cluster: &LabCluster) -> Result<()> {
    cluster.raise_etcd_alarm("cp-1", "NOSPACE")?;
    let file = cluster.operator.dir().join("reader.key");
    let key = cluster.run(&format!("operator keygen {}", file.display()))?.success()?;
    new(cluster, &format!("operator add guest --role reader --key {}", key.trim()))?;
    let reader = muster_pki::operator::OperatorIdentity::from_pem(&fs::read_to_string(file)?)?;
    let reader = OperatorCredentials::of(cluster)?.with_key(reader);
    let admin = OperatorCredentials::of(cluster)?;
    let address = cluster.node("cp-1").host.address();
    inside(&cluster.operator, || async {
        let request = |disarm| muster_messages::operator::EtcdAlarmsRequest { disarm };
        let mut client = reader.connect(address).await?;
        let denied = client.etcd_alarms(request(true)).await.err().map(|status| status.code());
        ensure!(denied == Some(tonic::Code::PermissionDenied), "{denied:?}");
        ensure!(client.etcd_alarms(request(false)).await?.get_ref().alarms.len() == 1);
        admin.connect(address).await?.etcd_alarms(request(true)).await?;
        Ok(())
    })?;
    ensure!(rows(&new(cluster, "etcd alarms")?["alarms"], &[])?.is_empty(), "still armed");
    cluster.until_shown("audit", "etcd-disarm-alarm")?;
    cluster.until_shown("audit", "deny-call")
}

//! Today's programs open the state of every release, and show what that release has shown.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use muster_messages::operator::disruption::{Kind, Upgrade};
use muster_messages::operator::{Disruption, RolloutOptions, StartRolloutRequest};
use muster_pki::operator::OperatorIdentity;
use muster_state::feature_level::SUPPORTED;
use muster_tests::ctl::{binary, output_of};
use muster_tests::lab::inside;
use muster_tests::old_states::{self, recorded, rows};
use muster_tests::operator::OperatorCredentials;
use muster_tests::{LabCluster, eventually, scenario};
use muster_types::VERSION;
use serde_json::Value;

/// Commands, each with the list in its JSON and the fields that the state holds. The first release has the first five.
/// A token's state is not among them, because it depends on today's date.
const LISTS: [(&str, &str, &[&str]); 8] = [
    ("members", "members", &["name", "id", "role", "address"]),
    ("token list", "tokens", &["id", "uses", "description"]),
    ("pki show", "authorities", &["name", "fingerprint"]),
    ("etcd members", "members", &["name", "id"]),
    ("audit", "entries", &["index", "subject", "outcome"]),
    ("operator list", "operators", &["name", "role", "publicKey"]),
    ("config history", "versions", &["version", "message"]),
    ("release list", "releases", &["version", "digest", "incomplete"]),
];

/// Returns what the release's `musterctl` has printed.
fn shown(cluster: &LabCluster, line: &str) -> Result<Value> {
    let path = recorded(cluster).join(format!("shown/{}.json", line.replace(' ', "-")));
    Ok(serde_json::from_slice(&fs::read(path).with_context(|| line.to_owned())?)?)
}

fn migrate(cluster: &LabCluster) -> Result<()> {
    for node in cluster.nodes.values() {
        let mut command = node.host.command(binary("musterd")?);
        command.args(["migrate", "--state-dir"]).arg(node.host.dir().join("state"));
        output_of(&mut command)?.success()?;
    }
    Ok(())
}

fn assert_content_is_whole(cluster: &LabCluster, lists: &[(&str, &str, &[&str])]) -> Result<()> {
    for &(line, list, fields) in lists {
        let before = rows(&shown(cluster, line)?[list], fields).with_context(|| line.to_owned())?;
        ensure!(!before.is_empty(), "the record of `{line}` is empty");
        let now = eventually(line, || cluster.run(&format!("{line} -o json"))?.json())?;
        let after = rows(&now[list], fields)?;
        let lost: Vec<_> = before.iter().filter(|row| !after.contains(row)).collect();
        ensure!(lost.is_empty(), "`{line}` lacks {lost:?}: {after:?}");
    }
    if lists.len() == LISTS.len() {
        let config = cluster.run("config get -o json")?.json()?;
        let before = shown(cluster, "config get")?;
        ensure!(config["files"] == before["files"], "{before} became {config}");
        assert_reader_has_its_role(cluster)?;
    }
    let members = cluster.members()?.to_string();
    ensure!(!members.contains("worker-2"), "the removed node is back: {members}");
    let tokens = cluster.run("token list -o json")?.json()?;
    let tokens = rows(&tokens["tokens"], &["description", "state"])?;
    ensure!(tokens.contains(&vec!["revoked".into(), "revoked".into()]), "{tokens:?}");

    // With their revisions.
    let keys =
        eventually("etcd", || cluster.etcdctl(&["get", "", "--prefix", "-w", "json"])?.json())?;
    let before = shown(cluster, "etcd")?;
    ensure!(before["count"] == 2 && keys["kvs"] == before["kvs"], "{before} became {keys}");
    Ok(())
}

fn assert_reader_has_its_role(cluster: &LabCluster) -> Result<()> {
    let key = fs::read_to_string(recorded(cluster).join("reader.key"))?;
    let reader = OperatorCredentials::of(cluster)?.with_key(OperatorIdentity::from_pem(&key)?);
    let address = cluster.node("cp-1").host.address();
    inside(&cluster.operator, || async {
        let mut client = reader.connect(address).await?;
        client.members(muster_messages::operator::MembersRequest::default()).await?;
        let resume = muster_messages::operator::ResumeGitOpsRequest {};
        let denied = client.resume_git_ops(resume).await.err().map(|status| status.code());
        ensure!(denied == Some(tonic::Code::PermissionDenied), "{denied:?}");
        Ok(())
    })
}

#[test]
fn the_state_of_every_release_opens_whole_and_stays_so_at_the_newest_level() -> Result<()> {
    for (at, release) in old_states::releases()?.iter().enumerate() {
        scenario(&format!("state-of-{release}"), |lab| {
            let mut cluster = old_states::unpack(lab, &old_states::plan(), release)?;
            let is_first = at == 0;
            let lists = if is_first { &LISTS[..5] } else { &LISTS };
            if is_first {
                migrate(&cluster)?;
            }
            cluster.start_all()?;
            cluster.until_complete()?;
            assert_content_is_whole(&cluster, lists)?;

            eventually("the finish", || cluster.run("upgrade finish --yes")?.success())?;
            cluster.names().iter().try_for_each(|name| cluster.stop(name))?;
            cluster.start_all()?;
            cluster.until_complete()?;
            let level = &cluster.run("version -o json")?.json()?["featureLevels"]["current"];
            ensure!(*level == SUPPORTED.0, "level {level}");
            assert_content_is_whole(&cluster, lists)?;
            cluster.etcd_put("written", "today")
        });
    }
    Ok(())
}

/// The worker stays stopped, so the cluster has its last report: that of the real 0.1.0.
#[test]
fn an_upgrade_beside_a_node_of_0_1_0_is_refused_before_it_changes_anything() {
    scenario("skipped-version", |lab| {
        let mut cluster = old_states::unpack(lab, &old_states::plan(), old_states::RELEASE_0_1)?;
        cluster.start("cp-1")?;
        let list = |cluster: &LabCluster, name: &str, fields: &[&str]| {
            let line = format!("{name} list -o json");
            let reply = eventually(&line, || cluster.run(&line)?.json())?;
            rows(&reply[format!("{name}s")], fields)
        };
        let releases = list(&cluster, "release", &["digest"])?;

        let key = cluster.operator.dir().join("next.key").display().to_string();
        let directory = cluster.operator.dir().join("next").display().to_string();
        let public = cluster.run(&format!("release keygen {key}"))?.success()?;
        let patch = format!(r#"{{"cluster":{{"releases":{{"keys":["{}"]}}}}}}"#, public.trim());
        eventually("the key", || {
            cluster.run(&format!("config patch --yes -p {patch}"))?.success()
        })?;
        cluster
            .write_hook("next/musterd", &format!("exec {} \"$@\"", binary("musterd")?.display()))?;
        let built = cluster
            .run(&format!("release build {directory} {directory}.release -o json"))?
            .json()?;
        // The nodes of 0.1.0 refuse a rollout by this field, whichever client asks.
        ensure!(built["upgradeFrom"] == "0.2.0", "{built}");

        let upgrade =
            format!("upgrade --image {directory}.release --sign-with {key} -n cp-1 --allow-outage");
        let refused = cluster.run(&upgrade)?;
        let names_way = refused.err.contains("worker-1 (0.1.0") && refused.err.contains("0.2.0");
        ensure!(refused.code == Some(1) && names_way, "{refused:?}");
        ensure!(list(&cluster, "release", &["digest"])? == releases, "the release was imported");

        // A client without that check can import the release, and the cluster then refuses the rollout.
        cluster.run(&format!("release sign {directory}.release --key {key}"))?.success()?;
        cluster.run(&format!("release import {directory}.release"))?.success()?;
        let admin = OperatorCredentials::of(&cluster)?;
        let address = cluster.node("cp-1").host.address();
        inside(&cluster.operator, || async {
            let upgrade = Upgrade { version: VERSION.to_owned(), ..Upgrade::default() };
            let disruption = Some(Disruption { kind: Some(Kind::Upgrade(upgrade)) });
            let options = Some(RolloutOptions {
                deadline_ms: 60_000,
                allow_outage: true,
                ..Default::default()
            });
            let request =
                StartRolloutRequest { nonce: 1, disruption, options, ..Default::default() };
            let refusal = admin.connect(address).await?.start_rollout(request).await.err();
            let refusal = refusal.context("the rollout has started")?;
            ensure!(refusal.message().contains("at least 0.2.0"), "{refusal:?}");
            Ok(())
        })?;
        ensure!(list(&cluster, "rollout", &["id"])?.is_empty(), "a rollout exists");
        Ok(())
    });
}

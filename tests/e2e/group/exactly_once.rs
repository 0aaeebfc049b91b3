//! Changes whose reply is lost: each takes effect once, and its repetition gets the first result.

use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use muster_messages::operator::disruption::{Kind, RestartUnit};
use muster_messages::operator::{Disruption, EtcdDefragRequest, StartRolloutRequest};
use muster_tests::checker::invariants;
use muster_tests::checker::lost_replies::LostReplies;
use muster_tests::cluster::eventually;
use muster_tests::ctl::output_of;
use muster_tests::lab::inside;
use muster_tests::operator::OperatorCredentials;
use muster_tests::{ClusterPlan, LabCluster, scenario};
use muster_types::wire::{NODE_METADATA, REQUEST_ID_METADATA};

#[test]
fn a_repeated_request_gets_its_first_reply_from_another_node_after_a_restart() {
    scenario("lost-replies", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let clients = LostReplies::begin(&cluster, "cp-1")?;
        for name in cluster.names() {
            cluster.kill(&name)?;
        }
        cluster.start_all()?;
        cluster.until_healthy()?;
        let violations = invariants::check(&clients.repeat(&cluster, "cp-2")?);
        ensure!(violations.is_empty(), "{violations:#?}");
        Ok(())
    });
}

#[test]
fn a_rollout_without_a_nonce_starts_once_for_a_request_id() {
    scenario("repeated-rollout", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let credentials = OperatorCredentials::of(&cluster)?;
        let start = |node: &str| {
            inside(&cluster.operator, async || {
                let kind = Some(Kind::RestartUnit(RestartUnit { unit: "etcd".into() }));
                let mut request = tonic::Request::new(StartRolloutRequest {
                    disruption: Some(Disruption { kind }),
                    ..Default::default()
                });
                request.metadata_mut().insert(REQUEST_ID_METADATA, 1.into());
                let mut client = credentials.connect(cluster.node(node).host.address()).await?;
                Ok(client.start_rollout(request).await?.into_inner().rollout.context("none")?.id)
            })
        };
        let first = start("cp-1")?;
        cluster.run("rollout abort --force")?.success()?;
        ensure!(start("cp-2")? == first, "a second rollout has started");
        Ok(())
    });
}

/// The bug: a node that had the claim of an attempt, and not yet its result, said that the outcome is unknown.
#[test]
fn attempts_that_follow_each_other_closely_get_the_result_of_the_first() {
    scenario("close-attempts", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let credentials = OperatorCredentials::of(&cluster)?;
        let defragment = |target: &str| {
            inside(&cluster.operator, async || {
                let mut attempts = Vec::new();
                for node in cluster.nodes.values() {
                    let mut client = credentials.connect(node.host.address()).await?;
                    let mut request = tonic::Request::new(EtcdDefragRequest {});
                    request.metadata_mut().insert(REQUEST_ID_METADATA, 1.into());
                    request.metadata_mut().insert(NODE_METADATA, target.parse()?);
                    attempts.push(async move { client.etcd_defrag(request).await });
                }
                Ok(futures::future::join_all(attempts).await)
            })
        };
        for refused in defragment("nobody")? {
            let code = refused.as_ref().err().map(tonic::Status::code);
            ensure!(code == Some(tonic::Code::NotFound), "{refused:?}");
        }
        let replies = defragment("cp-1")?.into_iter().map(|reply| Ok(reply?.into_inner()));
        let replies = replies.collect::<Result<Vec<_>>>()?;
        ensure!(replies.iter().all(|reply| *reply == replies[0]), "{replies:?}");
        Ok(())
    });
}

/// Applies a configuration through a follower that receives nothing once it has sent the proposal. Another operator
/// changes it, and then `fault` gets the follower's name.
fn apply_without_reply(
    cluster: &LabCluster,
    round: &str,
    fault: impl FnOnce(&str) -> Result<()>,
) -> Result<()> {
    let members = cluster.until_members("a leader", |members| members["leader"].is_string())?;
    let leader = members["leader"].as_str().context("a leader")?;
    let follower = if leader == "cp-1" { "cp-2" } else { "cp-1" };
    let address = |name| cluster.node(name).host.address();
    let file = cluster.operator.dir().join("a.yaml");
    let padding = "# fills a whole packet\n".repeat(70);
    std::fs::write(&file, format!("machine: {{nodeLabels: {{owner: {round}}}}}\n{padding}"))?;
    let file = file.display().to_string();
    let endpoints = format!("{},{}", address(follower), address(leader));
    let rules = format!(
        "table ip loss {{ set armed {{ type ipv4_addr; flags dynamic; }}; \
         chain o {{ type filter hook output priority 0; ip daddr {} udp length > 1100 add @armed {{ ip saddr }}; }}; \
         chain i {{ type filter hook input priority 0; ip daddr @armed ip protocol udp drop; }}; }}",
        address(leader)
    );
    nft(cluster, follower, &rules)?;
    // A dry run would send the large packet before the proposal does.
    let reply = thread::scope(|scope| {
        let apply = scope.spawn(|| {
            cluster.run(&format!(
                "config apply --no-preview --yes -e {endpoints} --timeout 60s -f {file} --message {round} -o json"
            ))
        });
        eventually("the first change", || {
            let config = cluster.ctl_at(leader, &["config", "get"])?.success()?;
            ensure!(config.contains(round) || apply.is_finished(), "{config}");
            Ok(())
        })?;
        let patch = "machine: {nodeLabels: {later: kept}}";
        cluster.ctl_at(leader, &["config", "patch", "--no-preview", "-p", patch])?.success()?;
        fault(follower)?;
        apply.join().map_err(|_| anyhow!("the client panicked"))??.json()
    })?;
    let history = cluster.ctl_at(leader, &["config", "history"])?.success()?;
    ensure!(history.matches(round).count() == 1, "{history}");
    ensure!(cluster.ctl_at(leader, &["config", "get"])?.success()?.contains("kept"), "{history}");
    ensure!(reply["changed"] == true, "{reply}");
    Ok(())
}

fn nft(cluster: &LabCluster, node: &str, rules: &str) -> Result<()> {
    output_of(cluster.node(node).host.command("nft").arg(rules))?.success().map(drop)
}

#[test]
fn a_config_apply_without_a_reply_does_not_undo_a_later_change() {
    scenario("repeated-apply", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        apply_without_reply(&cluster, "proposer-repeats", |follower| {
            // Longer than one attempt of a proposal.
            thread::sleep(Duration::from_millis(3_200));
            nft(&cluster, follower, "delete table ip loss")
        })?;
        cluster.until_healthy()?;
        apply_without_reply(&cluster, "client-repeats", |follower| {
            cluster.node(follower).host.kill_all()
        })
    });
}

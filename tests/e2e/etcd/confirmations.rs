//! Commands that can cost etcd its majority or a node its data, answered on a terminal.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use muster_messages::operator::control_unit_request::Action;
use muster_messages::operator::{ControlUnitRequest, RemoveNodeRequest};
use muster_tests::cluster::HEALTHY;
use muster_tests::ctl::{CommandOutput, binary};
use muster_tests::lab::{inside, run};
use muster_tests::operator::OperatorCredentials;
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario};

/// A `musterctl` that waits for an answer.
struct Question {
    terminal: Child,
    output: PathBuf,
}

impl Question {
    /// Returns a question that states the end of the majority, or does not. Declines others: a slow member counts as silent.
    fn with(cluster: &LabCluster, line: &str, ends_majority: bool) -> Result<Self> {
        eventually(&format!("the expected question of `{line}`"), || {
            let question = Self::of(cluster, line)?;
            let shown = fs::read_to_string(&question.output)?;
            if shown.contains("[y/N]") && shown.contains("will have no majority") == ends_majority {
                return Ok(question);
            }
            bail!(question.answer("n", 1)?)
        })
    }

    fn of(cluster: &LabCluster, line: &str) -> Result<Self> {
        let (home, endpoint) = (cluster.operator.dir(), cluster.node("cp-1").host.ip());
        let output = home.join(format!("{}.log", line.replace(' ', "_")));
        let mut command = cluster.operator.command("script");
        command.args(["-qec", &format!("\"$CTL\" {line} --endpoint {endpoint}"), "/dev/null"]);
        command.env("CTL", binary("musterctl")?).env("SHELL", "/bin/sh");
        command.env("MUSTER_CONFIG", home.join("contexts"));
        let mut terminal = command.stdin(Stdio::piped()).stdout(File::create(&output)?).spawn()?;
        eventually(&format!("the question of `{line}`"), || {
            let shown = fs::read_to_string(&output)?;
            ensure!(shown.contains("[y/N]") || terminal.try_wait()?.is_some(), "{shown}");
            Ok(())
        })?;
        Ok(Self { terminal, output })
    }

    /// Types a line, and checks the exit code. Returns all that was shown.
    fn answer(mut self, line: &str, code: i32) -> Result<String> {
        let mut keyboard = self.terminal.stdin.take().context("no input")?;
        writeln!(keyboard, "{line}")?;
        let status = self.terminal.wait()?;
        let shown = fs::read_to_string(self.output)?;
        ensure!(status.code() == Some(code), "{status}: {shown}");
        Ok(shown)
    }
}

/// The bug: a member that failed while the question was open made a harmless command end the majority.
#[test]
fn etcd_loses_its_majority_only_if_that_was_stated() {
    scenario("confirmations", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        cluster.etcd_put("kept", "yes")?;
        let removal = Question::with(&cluster, "node remove cp-3 --force", false)?;
        let stop = Question::with(&cluster, "service stop etcd -n cp-3", false)?;
        eventually("the stop", || {
            Question::of(&cluster, "service stop etcd -n cp-2")?.answer("y", 0)
        })?;
        let loss = "etcd will have no majority until the return of cp-2;";
        cluster.until_shown("node remove cp-3 --force --dry-run -o json", loss)?;
        for question in [removal, stop] {
            let shown = question.answer("y", 1)?;
            ensure!(shown.contains("the cluster has changed since the question"), "{shown}");
        }
        another_loss_is_refused(&cluster)?;
        a_stop_that_expects_a_majority_is_refused(&cluster)?;

        Question::with(&cluster, "node remove cp-3 --force", true)?.answer("y", 0)?;
        eventually("the start", || cluster.run("service start etcd -n cp-2")?.success())?;
        cluster.until_healthy()?;
        let members = cluster.run("etcd members")?.success()?;
        ensure!(!members.contains("cp-3"), "{members}");
        // The bug: a call that ended after the change of etcd left no entry.
        let audit = cluster.run("audit --action remove-node")?.success()?;
        let outcomes: Vec<_> = audit
            .lines()
            .filter_map(|line| line.split("node cp-3").nth(1))
            .map(str::trim)
            .collect();
        let [.., begun, "ok"] = outcomes[..] else { bail!("{audit}") };
        ensure!(begun.contains(loss) && begun.ends_with("begun"), "{audit}");
        ensure!(cluster.etcd_get("kept")? == "yes", "a write is lost");
        Ok(())
    });
}

/// The bug: once it had begun, the command accepted any loss.
#[test]
fn a_forced_removal_stops_if_another_member_fails_meanwhile() {
    scenario("growing-loss", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        for name in ["cp-2", "cp-3"] {
            eventually("a stop", || {
                cluster.run(&format!("service stop etcd -n {name} --yes"))?.success()
            })?;
        }
        let loss = "until the return of cp-2;";
        cluster.until_shown("node remove cp-3 --force --dry-run -o json", loss)?;
        let host = &cluster.node("cp-1").host;
        let is_etcd =
            |pid: &u32| fs::read(format!("/proc/{pid}/comm")).is_ok_and(|it| it == b"etcd\n");
        let etcd = host.pids()?.into_iter().find(is_etcd).context("no etcd")?.to_string();
        let mut follow = cluster.operator.client(binary("musterctl")?);
        follow.args(["audit", "-f", "--endpoint", &host.ip().to_string()]);
        follow.env("MUSTER_CONFIG", cluster.operator.dir().join("contexts"));
        let audit = cluster.operator.spawn(follow, "audit")?;
        let shows = |text: &str| {
            let deadline = Instant::now() + HEALTHY;
            while !fs::read_to_string(audit.log())?.contains(text) {
                ensure!(Instant::now() < deadline, "the audit log lacks {text}");
                std::thread::sleep(Duration::from_millis(10));
            }
            Ok(())
        };
        shows("stop-unit")?;
        // etcd has no leader, so the first step takes seconds.
        let removal = std::thread::scope(|scope| {
            let failure =
                scope.spawn(|| shows("remove-node").and_then(|()| run("kill", &["-STOP", &etcd])));
            let removal = cluster.run("node remove cp-3 --force --yes --timeout 1m");
            failure.join().expect("it does not panic").and(removal)
        })?;
        run("kill", &["-CONT", &etcd])?;
        let members = cluster.members()?;
        ensure!(members["members"][2]["name"] == "cp-3", "{removal:?} {members}");
        ensure!(removal.failure(1)?.contains("now has another cost"));

        // The bug: without a quorum, the restart of a stopped member needed a confirmation.
        for name in ["cp-2", "cp-3"] {
            eventually("a restart", || {
                cluster.run(&format!("service restart etcd -n {name}"))?.success()
            })?;
        }
        cluster.until_healthy()
    });
}

/// The bug: the preview left out the member of a removed node, and promised a majority.
#[test]
fn the_preview_of_a_stop_counts_a_lost_member() {
    scenario("lost-voter", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        // Without a quorum, etcd cannot remove the lost member.
        eventually("the stop", || cluster.run("service stop etcd -n cp-2 --yes")?.success())?;
        cluster.kill("cp-3")?;
        fs::remove_dir_all(cluster.node("cp-3").host.dir().join("state/etcd/g0"))?;
        cluster.start("cp-3")?;
        cluster.until_members("the loss", |listed| listed["members"][2]["etcd"] == "lost")?;
        let refused = cluster.run("service stop etcd -n cp-2")?.failure(2)?;
        ensure!(refused.contains("of 3 members"), "{refused}");
        Ok(())
    });
}

/// The bug: etcd had no leader until the others had noticed that.
#[test]
fn the_leader_of_etcd_hands_over_before_its_removal() {
    scenario("removed-leader", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        let leader = crate::operators::etcd_leader(&cluster)?;
        eventually("the removal", || {
            cluster.run(&format!("node remove {leader} --yes"))?.success()
        })?;
        let mut logs = String::new();
        for name in cluster.names().iter().filter(|name| **name != leader) {
            let line = ["logs", "etcd", "-n", name, "--tail", "2000"];
            logs += &eventually("etcd's log", || cluster.ctl_at(name, &line)?.success())?;
        }
        ensure!(logs.contains("received MsgTimeoutNow"), "no member was told to take over");
        Ok(())
    });
}

/// The bug: it answered, so it counted. But the other members reach it only through its `musterd`.
#[test]
fn a_member_behind_a_frozen_musterd_is_no_part_of_the_majority() {
    scenario("frozen-musterd", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        cluster.node("cp-3").process.as_ref().context("cp-3 is off")?.pause()?;
        eventually("the loss of the majority to be stated", || {
            let refused =
                cluster.ctl_at("cp-1", &["service", "stop", "etcd", "-n", "cp-2"])?.failure(2)?;
            ensure!(refused.contains("no majority (1 of 3 members)"), "{refused}");
            Ok(())
        })
    });
}

/// The bug: a voter that had died before the restart of the others counted as up. After the forced removal
/// of a healthy one, Raft had no leader until the dead one returned.
#[test]
fn force_removes_no_voter_that_raft_needs_next_to_an_unknown_one() {
    scenario("unknown-voter", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        cluster.etcd_put("kept", "yes")?;
        ["cp-3", "cp-2", "cp-1"].into_iter().try_for_each(|name| cluster.kill(name))?;
        ["cp-1", "cp-2"].into_iter().try_for_each(|name| cluster.start(name))?;
        for line in ["node remove cp-2 --yes", "node remove cp-2 --force --yes"] {
            // Nodes that are still starting refuse for other reasons. A fatal answer is not repeated.
            let is_fatal =
                |output: &CommandOutput| output.code == Some(0) || output.err.contains("--force");
            let output = eventually(&format!("Raft's refusal of `{line}`"), || {
                let output = cluster.run(line)?;
                let words = ["Raft would have 2 voters", "start cp-3 again"];
                let is_expected = words.iter().all(|words| output.err.contains(words));
                ensure!(is_expected || is_fatal(&output), "{output:?}");
                Ok(output)
            })?;
            ensure!(!is_fatal(&output), "{output:?}");
        }
        eventually("the removal of the dead one", || {
            let removal = cluster.run("node remove cp-3 --yes")?;
            let members = cluster.members()?;
            ensure!(members["members"].as_array().map(Vec::len) == Some(2), "{removal:?}");
            Ok(())
        })?;
        cluster.until_healthy()?;
        ensure!(cluster.etcd_get("kept")? == "yes", "a write is lost");
        Ok(())
    });
}

/// The bug: a member that failed after the last look of `musterctl` changed the cost of `--force`.
fn another_loss_is_refused(cluster: &LabCluster) -> Result<()> {
    let (operator, node) = (OperatorCredentials::of(cluster)?, cluster.node("cp-1").host.address());
    let confirmed_loss = "etcd will have no majority until the return of cp-4".to_owned();
    let request = RemoveNodeRequest {
        node: "cp-3".to_owned(),
        force: true,
        confirmed_loss,
        accepted_cost: None,
    };
    eventually("the refusal of another loss", || {
        let reply = inside(&cluster.operator, || async {
            Ok(operator.connect(node).await?.remove_node(request.clone()).await)
        })?;
        let refusal = reply.err().context("it is removed")?;
        ensure!(refusal.message().contains("now has another cost"), "{refusal}");
        Ok(())
    })
}

/// The bug: the request had the name, so it deleted the data of the node that had taken that name.
#[test]
fn a_reset_spares_a_node_that_takes_the_name_during_the_question() {
    scenario("reset-question", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        cluster.write_hook("driver", "true")?;
        let reset = Question::of(&cluster, "reset worker-1")?;
        cluster.kill("worker-1")?;
        cluster.run("node remove worker-1 --yes")?.success()?;
        fs::remove_dir_all(cluster.node("worker-1").host.dir().join("state"))?;
        cluster.start("worker-1")?;
        cluster.until_complete()?;
        let shown = reset.answer("y", 1)?;
        ensure!(shown.contains("it was removed"), "{shown}");
        Ok(())
    });
}

/// The bug: a member that failed after the last look of `musterctl` made a stop end the majority.
fn a_stop_that_expects_a_majority_is_refused(cluster: &LabCluster) -> Result<()> {
    let (operator, node) = (OperatorCredentials::of(cluster)?, cluster.node("cp-1").host.address());
    eventually("the refusal of the stop", || {
        let reply = inside(&cluster.operator, || async {
            Ok(operator.connect(node).await?.control_unit(stop_of("cp-1")).await)
        })?;
        let refusal = reply.err().context("it is stopped")?;
        ensure!(
            refusal.message().contains("no majority; the etcd of cp-2 does not answer"),
            "{refusal}"
        );
        Ok(())
    })
}

/// The bug: each call found the other member up, and both acted.
#[test]
fn a_stop_waits_for_the_result_of_an_earlier_one() {
    scenario("two-stops", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        let operator = OperatorCredentials::of(&cluster)?;
        let call = |name: &str, request: ControlUnitRequest| {
            let node = cluster.node(name).host.address();
            inside(&cluster.operator, || async {
                Ok(operator.connect(node).await?.control_unit(request).await)
            })
        };
        let outcomes = || {
            let audit = cluster.run("audit --action stop-unit")?.success()?;
            let lines = audit.lines().filter_map(|line| line.split_once("etcd of "));
            let words = lines
                .map(|(_, rest)| rest.split_whitespace().take(2).collect::<Vec<_>>().join(" "));
            anyhow::Ok(words.collect::<Vec<_>>())
        };
        // It waits in vain for a majority without two members. Its own answers meanwhile.
        let mut earlier = stop_of("cp-1");
        earlier.keep_majority_without.push("cp-3".to_owned());
        std::thread::scope(|scope| {
            scope.spawn(|| {
                eventually("the refusal of the earlier stop", || {
                    let refusal = call("cp-1", earlier.clone())?.err().context("it is stopped")?;
                    ensure!(refusal.message().contains("would have no majority"), "{refusal}");
                    Ok(())
                })
            });
            cluster.until_shown("audit --action stop-unit", "etcd of cp-1")?;
            eventually("the later stop", || Ok(call("cp-2", stop_of("cp-2"))??))
        })?;
        let outcomes = eventually("the result of the later stop", || {
            let outcomes = outcomes()?;
            let end = outcomes.iter().position(|outcome| outcome == "cp-2 ok").context("none")?;
            Ok(outcomes[..end].to_vec())
        })?;
        let is_over = |outcome: &String| outcome.starts_with("cp-1") && outcome != "cp-1 begun";
        ensure!(outcomes.iter().any(is_over), "{outcomes:?}");
        Ok(())
    });
}

/// Returns the request to stop a node's etcd if a majority remains.
fn stop_of(node: &str) -> ControlUnitRequest {
    ControlUnitRequest {
        unit: "etcd".to_owned(),
        action: Action::Stop.into(),
        keep_majority_without: vec![node.to_owned()],
        log_index: 0,
    }
}

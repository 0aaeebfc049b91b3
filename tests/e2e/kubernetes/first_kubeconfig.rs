//! `musterctl kubeconfig`, typed right after `os image`.

use anyhow::{Context as _, ensure};
use muster_tests::ctl::output_of;
use muster_tests::machines::prepared;
use muster_tests::os_machine::{Announcer, write_medium};
use muster_tests::terminal::Tmux;
use muster_tests::{ClusterPlan, LabCluster, exclusive_scenario};

#[test]
fn it_waits_for_the_machines_permits_the_bootstrap_and_ends_when_kubectl_works() {
    exclusive_scenario("first-kubeconfig", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).kubernetes())?;
        let (host, mut document) = (cluster.node("cp-1").host.clone(), cluster.document()?);
        document["cluster"].as_object_mut().context("no cluster")?.remove("bootstrapWindow");
        // Only the medium needs the bundled programs.
        let mut bundled = document.clone();
        bundled["machine"]["kubernetes"]["binaries"] = "bundled".into();
        cluster.write_config(&cluster.config, &bundled)?;
        write_medium(&cluster, &[])?;
        cluster.write_config(&cluster.config, &document)?;

        let terminal = Tmux::start(&cluster, 160, 30)?;
        terminal.press(&["HOME=$PWD musterctl kubeconfig first; echo ended $?.", "Enter"])?;
        terminal.until_shown(&["no node answers yet"])?;
        let _announcer = Announcer::start(&host, "lab")?;
        terminal.until_shown(&[&format!("{} cp-1 runs its node", host.address())])?;
        cluster.start("cp-1")?;
        terminal.until_shown(&["permitted cp-1", "cp-1 waits for"])?;
        terminal.until_shown(&["ended 0."])?;
        let home = cluster.operator.dir();
        let mut kubectl = cluster.operator.client(prepared().join("kubectl"));
        kubectl.args(["get", "nodes", "--kubeconfig"]).arg(home.join("first")).env("HOME", home);
        ensure!(output_of(&mut kubectl)?.success()?.contains("cp-1"));

        let second = home.join("second").display().to_string();
        cluster.operator.script(
            "nft 'add table ip test; add chain ip test out { type filter hook output priority 0; }; \
             add rule ip test out tcp dport 6443 reject with tcp reset'",
        )?;
        cluster.ctl_bare(&["kubeconfig", &second, "--timeout", "5s"])?.failure(3)?;
        ensure!(!home.join("second").exists(), "a kubeconfig that does not work was written");
        for option in ["--no-wait", "--embed"] {
            cluster.ctl_bare(&["kubeconfig", &second, option])?.success()?;
        }
        Ok(())
    });
}

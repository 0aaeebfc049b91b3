//! Large input: `musterctl` refuses it within a cap on its memory, and a node's memory does not follow the history.

use std::fmt::Write as _;
use std::fs;

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::binary;
use muster_tests::resource_usage::ResourceUsage;
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario};

/// Runs `musterctl` in the operator's directory with 1 GiB of address space. Returns its exit code and its output.
fn capped(cluster: &LabCluster, arguments: &str) -> Result<(u8, String)> {
    let (directory, program) = (cluster.operator.dir(), binary("musterctl")?);
    let code = cluster.operator.script(&format!(
        "cd {}; ulimit -v 1048576; code=0; {} --context {} {arguments} >output 2>&1 || code=$?; echo $code",
        directory.display(),
        program.display(),
        cluster.context().display()
    ))?;
    Ok((code.trim().parse()?, fs::read_to_string(directory.join("output"))?))
}

#[test]
fn input_past_a_limit_is_refused_in_little_memory_and_few_words() {
    scenario("limits-input", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        let directory = cluster.operator.dir();
        let head = r#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"a"},"items":["#;
        let numbers = format!("{head}{}1]}}", "1,".repeat(8_000_000));
        fs::write(directory.join("numbers.json"), numbers)?;
        fs::write(directory.join("documents.yaml"), "a: 1\n---\n".repeat(1_500_000))?;
        let fields = |count| {
            (0..count).fold("machine:\n".to_owned(), |mut text, number: u32| {
                writeln!(text, "  f{number}: 1").ok();
                text
            })
        };
        fs::write(directory.join("fields.yaml"), fields(1_000_000))?;
        fs::write(directory.join("few-fields.yaml"), fields(10_000))?;
        fs::create_dir(directory.join("many"))?;
        for number in 0..2_000 {
            fs::File::create(directory.join(format!("many/{number}.yaml")))?.set_len(230_000)?;
        }
        fs::File::create(directory.join("huge.yaml"))?.set_len(8 << 30)?;

        let version = || cluster.run("config history -o json")?.success();
        let before = version()?;
        for (arguments, named) in [
            ("config upload numbers.json --name a", "3145728"),
            ("config upload documents.yaml --name a", ""),
            ("config import numbers.json", ""),
            ("config import documents.yaml", ""),
            ("config import fields.yaml", ""),
            ("patch mc --patch @numbers.json", ""),
            ("patch mc --patch @fields.yaml", ""),
            ("patch mc --patch @few-fields.yaml", ""),
            ("config apply -f few-fields.yaml", ""),
            ("config apply -f many", "2000"),
            ("config apply -f huge.yaml", "8589934592"),
        ] {
            let (code, output) = capped(&cluster, arguments)?;
            let start: String = output.chars().take(600).collect();
            ensure!([1, 78].contains(&code), "{arguments}: exit code {code}: {start}");
            ensure!(output.len() < 10_000, "{arguments}: {} bytes: {start}", output.len());
            ensure!(output.contains(named), "{arguments}: {start}");
        }
        ensure!(version()? == before);
        Ok(())
    });
}

#[test]
fn large_versions_of_the_configuration_do_not_pile_up_in_the_log() {
    scenario("limits-history", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        let node = cluster.node("cp-1");
        let pid = node.process.as_ref().context("no process")?.pid();
        let idle = ResourceUsage::of(pid)?.resident;
        let padding = format!("# {}\n", "x".repeat(98)).repeat(2_000);
        let file = lab.dir().join("large.yaml");
        // Far fewer entries than those after which Raft takes a snapshot.
        for version in 0..100 {
            fs::write(&file, format!("machine: {{nodeLabels: {{n: v{version}}}}}\n{padding}"))?;
            cluster.run(&format!("config apply -f {} --no-preview", file.display()))?.success()?;
        }
        eventually("a snapshot, and the memory to return", || {
            let snapshots = fs::read_dir(node.host.dir().join("state/raft/snapshots"))?.count();
            let now = ResourceUsage::of(pid)?.resident;
            ensure!(
                snapshots > 0 && now < 2 * idle,
                "{snapshots} snapshots; {idle}, now {now} KiB"
            );
            Ok(())
        })
    });
}

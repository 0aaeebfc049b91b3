//! The guide's recipes for add-ons with node agents, under the default of Pod Security. The lab has no internet,
//! so the chart `charts/agent` takes the place of upstream's.

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::output_of;
use muster_tests::machines::{in_workspace, prepared};
use muster_tests::{ClusterPlan, LabCluster, exclusive_scenario};
use serde_json::{Value, json};

use super::kubectl::{Kubectl, until_ready};
use super::machine::minor;

const ADDONS: &str = include_str!("../../../docs/guide/addons.md");
const MONITORING: &str = include_str!("../../../docs/guide/monitoring.md");

const MONITORING_CHART: &str = "oci://ghcr.io/prometheus-community/charts/kube-prometheus-stack";

/// Returns the first block of code on a page that has this text.
fn block_with<'a>(page: &'a str, text: &str) -> Result<&'a str> {
    let blocks = page.split("```").skip(1).step_by(2);
    let mut code = blocks.filter_map(|block| Some(block.split_once('\n')?.1));
    code.find(|code| code.contains(text)).with_context(|| format!("the guide lacks {text:?}"))
}

/// Runs a script on the operator's machine, in the directory of the files for monitoring.
fn run_script(cluster: &LabCluster, script: &str) -> Result<()> {
    let home = cluster.operator.dir();
    let mut shell = cluster.operator.client("sh");
    shell.args(["-ec", script]).current_dir(in_workspace("deploy/monitoring"));
    shell.env("HOME", home).env("KUBECONFIG", home.join("kubeconfig"));
    shell.env("PATH", format!("{}:/usr/bin:/bin", prepared().display()));
    output_of(&mut shell)?.success().map(drop)
}

/// Returns the guide's entry of a chart, with the uploaded stand-in as its source.
fn entry_of(name: &str) -> Result<Value> {
    let config: Value = serde_saphyr::from_str(block_with(ADDONS, &format!("\n    {name}:\n"))?)?;
    let entry = config["cluster"]["helmCharts"][name].as_object();
    let mut entry = entry.with_context(|| format!("the guide has no chart {name}"))?.clone();
    entry.remove("repository");
    entry.remove("version");
    entry.insert("chart".to_owned(), "agent".into());
    Ok(entry.into())
}

fn until_agent_runs(kubectl: &Kubectl, namespace: &str) -> Result<()> {
    let line = format!("get daemonset agent -n {namespace} -o jsonpath={{.status.numberReady}}");
    kubectl.until(&line, "1")
}

#[test]
fn the_guides_recipes_let_node_agents_run() {
    exclusive_scenario("kubernetes-recipes", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).kubernetes())?;
        cluster.start_all()?;
        let kubectl = until_ready(&cluster)?;
        let home = cluster.operator.dir().display().to_string();
        let source = in_workspace("tests/e2e/kubernetes/charts/agent");
        run_script(&cluster, &format!("helm package {} -d {home}", source.display()))?;
        let archive = format!("{home}/agent-1.0.0.tgz");
        cluster.run(&format!("config upload {archive}"))?.success()?;

        let mut charts = json!({});
        let names = ["cilium", "spegel", "gpu-operator"];
        for name in names {
            charts[name] = entry_of(name)?;
        }
        let patch = json!({"cluster": {"helmCharts": charts}}).to_string();
        cluster.ctl(&["config", "patch", "--wait", "-p", &patch])?.success()?;
        for name in names {
            let namespace = charts[name]["namespace"].as_str().context("no namespace")?;
            until_agent_runs(&kubectl, namespace)?;
        }

        let steps = block_with(MONITORING, MONITORING_CHART)?;
        let steps = steps.replace("/tmp/", &format!("{home}/"));
        run_script(&cluster, &steps.replace(MONITORING_CHART, &archive))?;
        until_agent_runs(&kubectl, "monitoring")?;

        // Without a remedy the same chart gets no pod. Pod Security needs 1.23.
        if minor()? >= 23 {
            let plain =
                "cluster: {helmCharts: {plain: {namespace: plain, chart: agent, timeout: 10s}}}";
            let error = cluster.ctl(&["config", "patch", "--wait", "-p", plain])?.failure(1)?;
            ensure!(error.contains("violates PodSecurity"), "{error}");
            let pods = kubectl.run("get pods -n plain -o name")?.success()?;
            ensure!(pods.is_empty(), "{pods}");
        }
        Ok(())
    });
}

//! Metrics, with Debian's Prometheus and the files of deploy/monitoring.

use std::fs;
use std::net::TcpListener;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use muster_tests::ctl::output_of;
use muster_tests::lab::{LabProcess, inside};
use muster_tests::metrics::METRICS_PORT;
use muster_tests::{ClusterPlan, LabCluster, eventually, scenario};
use serde_json::{Value, json};

const ALERTS: &str = include_str!("../../../deploy/monitoring/alerts.yaml");
const DASHBOARD: &str = include_str!("../../../deploy/monitoring/grafana-dashboard.json");
const VALUES: &str = include_str!("../../../deploy/monitoring/kube-prometheus-values.yaml");
const GUIDE: &str = include_str!("../../../docs/guide/monitoring.md");

/// Address of Prometheus on the operator's machine.
const PROMETHEUS: &str = "127.0.0.1:9090";

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns one field of every alert rule.
fn of_alerts(field: &str) -> Result<Vec<String>> {
    let file: Value = serde_saphyr::from_str(ALERTS)?;
    let rules = items(&file["groups"]).flat_map(|group| items(&group["rules"]));
    Ok(rules.filter_map(|rule| Some(rule[field].as_str()?.to_owned())).collect())
}

/// Returns the selectors of Muster's metrics in a query.
fn selectors(query: &str) -> Vec<String> {
    let selector = |(start, _)| {
        let rest: &str = &query[start..];
        let name = rest.find(|c: char| !c.is_ascii_lowercase() && c != '_').unwrap_or(rest.len());
        let end =
            rest.find('}').filter(|_| rest[name..].starts_with('{')).map_or(name, |at| at + 1);
        rest[..end].to_owned()
    };
    query.match_indices("muster_").map(selector).collect()
}

#[test]
fn every_alert_fires_for_its_fault() -> Result<()> {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/e2e/operating/alerts.test.yaml");
    let (cases, alerts) = (fs::read_to_string(path)?, of_alerts("alert")?);
    ensure!(!alerts.is_empty() && alerts.iter().all(|alert| cases.contains(alert.as_str())));
    output_of(Command::new("promtool").args(["test", "rules", path]))?.success().map(drop)
}

#[test]
fn prometheus_scrapes_a_cluster_every_query_has_data_and_a_killed_node_raises_an_alert() {
    scenario("prometheus", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(3).workers(1))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        ensure!(cluster.scrape("cp-1", "/metrics").is_err(), "metrics are on by default");
        // It reads nothing, but its socket takes the few lines of this test.
        let _logs = inside(&cluster.operator, async || Ok(TcpListener::bind("0.0.0.0:5170")?))?;
        let logs = format!("{{endpoint: 'tcp://{}:5170'}}", cluster.operator.address());
        cluster.apply_config(&format!(
            "machine: {{metrics: {{listen: {METRICS_PORT}, components: true}}, logging: {{destinations: [{logs}]}}}}\n\
             cluster: {{etcd: {{snapshots: {{interval: 30s}}}}}}"
        ))?;
        for node in ["cp-1", "worker-1"] {
            promtool_accepts_and_the_guide_lists_the_metrics(&cluster, node)?;
        }
        let _prometheus = start_prometheus(&cluster)?;
        eventually("all targets, and no alert", || {
            for (job, targets) in [("muster", 4), ("kube-etcd", 3)] {
                let all = format!(
                    "count(up{{job='{job}'}}) == {targets} and min(up{{job='{job}'}}) == 1"
                );
                has_data(&cluster, &all)?;
            }
            has_data(&cluster, "sum(etcd_server_is_leader{job='kube-etcd'}) == 1")?;
            has_data(&cluster, "sum(muster_raft_is_leader) == 1 and sum(muster_node_ready) == 4")?;
            has_data(&cluster, "sum(muster_api_calls_total{method='ApplyConfig',code='Ok'}) > 0")?;
            // The disks of a busy test machine may be slow, or full.
            has_data(&cluster, "absent(ALERTS{alertname!~'MusterSlowDisk|MusterSpaceLow'})")
        })?;

        cluster.raise_etcd_alarm("cp-2", "NOSPACE")?;
        cluster.kill("worker-1")?;
        let dashboard: Value = serde_json::from_str(DASHBOARD)?;
        let targets = items(&dashboard["panels"]).flat_map(|panel| items(&panel["targets"]));
        let mut queries: Vec<_> =
            targets.filter_map(|target| target["expr"].as_str()).map(str::to_owned).collect();
        ensure!(queries.len() > 20, "the dashboard was not understood: {queries:?}");
        queries.extend(of_alerts("expr")?.iter().flat_map(|expr| selectors(expr)));
        for query in queries {
            let query = query.replace("$node", ".*").replace("$__rate_interval", "1m");
            eventually(&query, || has_data(&cluster, &query))?;
        }
        let alert = "ALERTS{alertname='MusterMemberDown',member='worker-1',alertstate='firing'}";
        eventually("the alert", || has_data(&cluster, alert))?;
        let alert = "ALERTS{alertname='MusterEtcdAlarm',alertstate='firing'}";
        eventually("the alert of etcd", || has_data(&cluster, alert))?;

        // A scrape needs no other node.
        cluster.kill("cp-2")?;
        cluster.kill("cp-3")?;
        let quorum =
            "muster_condition{instance='cp-1',condition='raft-quorum',state='failed'} == 1";
        eventually("the loss of the quorum", || has_data(&cluster, quorum))
    });
}

fn promtool_accepts_and_the_guide_lists_the_metrics(
    cluster: &LabCluster,
    node: &str,
) -> Result<()> {
    let text = eventually("the metrics", || cluster.scrape(node, "/metrics"))?;
    for name in text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()) {
        ensure!(GUIDE.contains(&format!("`{name}`")), "the guide lacks {name}");
    }
    let path = cluster.operator.dir().join("metrics.txt");
    fs::write(&path, text)?;
    let mut check = Command::new("sh");
    output_of(check.args(["-c", "promtool check metrics <\"$0\""]).arg(path))?.success().map(drop)
}

/// Starts Prometheus with the shipped rules and scrape jobs. The nodes are listed as Kubernetes would list them.
fn start_prometheus(cluster: &LabCluster) -> Result<LabProcess> {
    let values: Value = serde_saphyr::from_str(VALUES)?;
    let mut jobs: Vec<_> =
        items(&values["prometheus"]["prometheusSpec"]["additionalScrapeConfigs"])
            .cloned()
            .collect();
    let target = |name: &String| {
        let is_control_plane = if name.starts_with("cp-") { "true" } else { "" };
        json!({
            "targets": [format!("{}:10250", cluster.node(name).host.address())],
            "labels": {
                "instance": name,
                "__meta_kubernetes_node_labelpresent_node_role_kubernetes_io_control_plane": is_control_plane,
            },
        })
    };
    for job in &mut jobs {
        job.as_object_mut()
            .and_then(|job| job.remove("kubernetes_sd_configs"))
            .context("no discovery")?;
        job["static_configs"] = cluster.names().iter().map(target).collect();
    }
    let dir = cluster.operator.dir();
    let config = json!({
        "global": {"scrape_interval": "3s", "evaluation_interval": "3s"},
        "rule_files": ["alerts.yaml"],
        "scrape_configs": jobs,
    });
    fs::write(dir.join("prometheus.yaml"), config.to_string())?;
    fs::write(dir.join("alerts.yaml"), ALERTS)?;
    let mut check = Command::new("promtool");
    output_of(check.args(["check", "config"]).arg(dir.join("prometheus.yaml")))?.success()?;
    let mut prometheus = cluster.operator.command("prometheus");
    prometheus.arg("--config.file").arg(dir.join("prometheus.yaml"));
    prometheus
        .arg("--storage.tsdb.path")
        .arg(dir.join("tsdb"))
        .args(["--web.listen-address", PROMETHEUS]);
    cluster.operator.spawn(prometheus, "prometheus")
}

fn has_data(cluster: &LabCluster, query: &str) -> Result<()> {
    let mut curl = cluster.operator.command("curl");
    curl.args(["-sS", "--noproxy", "*", "--data-urlencode", &format!("query={query}")]);
    let reply = output_of(curl.arg(format!("http://{PROMETHEUS}/api/v1/query")))?.json()?;
    ensure!(items(&reply["data"]["result"]).next().is_some(), "no data for {query}: {reply}");
    Ok(())
}

#[test]
fn a_busy_metrics_port_is_a_warning_until_it_is_free_and_the_setting_is_live() {
    scenario("metrics-port", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1))?;
        let host = cluster.node("cp-1").host.clone();
        let holder = inside(&host, async || Ok(TcpListener::bind(("0.0.0.0", METRICS_PORT))?))?;
        cluster.start_all()?;
        cluster.until_healthy()?;
        cluster.apply_config(&format!("machine: {{metrics: {{listen: ':{METRICS_PORT}'}}}}"))?;
        cluster.until_shown("health", "cannot listen: Address already in use")?;
        cluster.until_healthy()?;
        drop(holder);
        eventually("the metrics", || cluster.scrape("cp-1", "/metrics"))?;
        ensure!(!cluster.run("health")?.success()?.contains("cannot listen"));
        let refusal = cluster.scrape("cp-1", "/metrics/etcd").err().context("etcd is served")?;
        ensure!(refusal.to_string().contains("machine.metrics.components"), "{refusal}");

        cluster.apply_config(&format!(
            "machine: {{metrics: {{listen: {METRICS_PORT}, components: true}}}}"
        ))?;
        eventually("the metrics of etcd", || cluster.scrape("cp-1", "/metrics/etcd"))?;
        ensure!(cluster.scrape("cp-1", "/metrics/etcd/../../v3/kv/range").is_err());
        cluster.apply_config("machine: {nodeLabels: {metrics: none}}")?;
        eventually("the port to close", || {
            cluster.scrape("cp-1", "/metrics").err().map(drop).context("it is open")
        })
    });
}

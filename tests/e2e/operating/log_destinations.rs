//! Logs that leave a node: JSON lines to socat, and syslog to rsyslog.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use muster_tests::lab::LabProcess;
use muster_tests::metrics::METRICS_PORT;
use muster_tests::{ClusterPlan, LabCluster, LabHost, eventually, scenario};
use serde_json::Value;

/// Starts a server that writes the fields of each message to syslog.log.
fn start_rsyslog(host: &LabHost) -> Result<LabProcess> {
    let (config, output) = (host.dir().join("rsyslog.conf"), host.dir().join("syslog.log"));
    let text = format!(
        r#"module(load="imudp")
module(load="imtcp")
input(type="imudp" port="514")
input(type="imtcp" port="514")
template(name="fields" type="string" string="%inputname% %hostname% %app-name% %pri-text% %structured-data%\n")
action(type="omfile" file="{}" template="fields")
"#,
        output.display()
    );
    fs::write(&config, text)?;
    let mut rsyslog = host.command("rsyslogd");
    rsyslog.args(["-n", "-iNONE", "-f"]).arg(config);
    host.spawn(rsyslog, "rsyslog")
}

#[test]
fn logs_wait_for_destinations_that_are_down_and_then_arrive_as_json_and_as_syslog() {
    scenario("log-destinations", |lab| {
        let mut cluster = LabCluster::plan(lab, &ClusterPlan::of(1).workers(1))?;
        let host = lab.host("logs")?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let server = host.address();
        cluster.apply_config(&format!(
            "machine:
  metrics: {{listen: {METRICS_PORT}}}
  logging:
    destinations:
      - {{endpoint: 'tcp://{server}:5170/', format: json_lines, extraTags: {{site: lab}}}}
      - {{endpoint: 'udp://{server}:514', format: syslog}}
      - {{endpoint: 'tcp://{server}:514', format: syslog, extraTags: {{site: lab}}}}"
        ))?;
        for destination in [format!("tcp://{server}:5170"), format!("udp://{server}:514")] {
            cluster.until_shown("health", &format!("{destination}: Connection refused"))?;
        }
        cluster.until_healthy()?;

        let (mut socat, received) = (host.command("socat"), host.dir().join("lines.json"));
        socat.args([
            "-u",
            "TCP-LISTEN:5170,fork",
            &format!("OPEN:{},creat,append", received.display()),
        ]);
        let _servers = (host.spawn(socat, "socat")?, start_rsyslog(&host)?);
        // The first line of `musterd` is older than the configuration.
        for (node, unit, text) in [
            ("cp-1", "etcd", "serving client traffic"),
            ("worker-1", "musterd", "belongs to a cluster"),
        ] {
            let line = eventually("a line of JSON", || {
                let all = fs::read_to_string(&received)?;
                let mut lines = all.lines().filter_map(|line| line.parse::<Value>().ok());
                let is_it = |line: &Value| {
                    line["muster-node"] == node
                        && line["msg"].as_str().is_some_and(|msg| msg.contains(text))
                };
                lines.find(is_it).with_context(|| format!("no {text:?} from {node}"))
            })?;
            ensure!(line["talos-service"] == unit && line["talos-level"] == "info", "{line}");
            ensure!(line["site"] == "lab" && line["talos-time"].is_string(), "{line}");
        }
        for expected in [
            "imudp cp-1 musterd daemon.info -",
            r#"imtcp cp-1 etcd daemon.info [tags@32473 site="lab"]"#,
        ] {
            eventually(expected, || {
                let all = fs::read_to_string(host.dir().join("syslog.log"))?;
                all.lines().find(|line| *line == expected).map(drop).context(all.clone())
            })?;
        }
        eventually("the end of the warning", || {
            let health = cluster.run("health")?.success()?;
            ensure!(!health.contains("refused"), "{health}");
            Ok(())
        })?;
        let count = |name: &str| {
            cluster.metric(
                "cp-1",
                &format!("muster_log_lines_{name}_total{{destination=\"tcp://{server}:5170\"}}"),
            )
        };
        ensure!(count("sent")? > 10.0 && count("dropped")? < 1.0);
        a_forgotten_session_is_replaced(&cluster, &host, &received)
    });
}

/// The bug: a firewall dropped the packets of the session, and for 15 minutes no line arrived.
fn a_forgotten_session_is_replaced(
    cluster: &LabCluster,
    host: &LabHost,
    received: &Path,
) -> Result<()> {
    host.script(
            "ports=$(ss -Htn 'sport = 5170' | sed 's/.*://' | xargs | tr ' ' ,) &&
             nft \"table ip f { chain i { type filter hook input priority 0; tcp sport { $ports } drop; }; }\"",
        )?;
    let before = fs::metadata(received)?.len();
    eventually("lines through a new session", || {
        cluster.run("service restart etcd --yes")?;
        ensure!(fs::metadata(received)?.len() > before);
        Ok(())
    })
}

//! The dry run of charts, next to Helm's own against the same cluster.

use std::fs;
use std::time::Instant;

use anyhow::Result;
use muster_tests::ctl::output_of;
use muster_tests::machines::prepared;
use muster_tests::{ClusterPlan, Lab, LabCluster};
use serde_json::{Map, json};

use super::measurement::{Measurement, Samples};
use super::{BenchRun, say};

/// The objects of each release. The last one is large.
const SIZES: [usize; 10] = [4, 4, 4, 4, 4, 4, 4, 4, 4, 200];

const TEMPLATE: &str = r#"{{- range $at := until (int .Values.objects) }}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: "{{ $.Release.Name }}-{{ $at }}"}
data:
  mark: {{ quote $.Values.mark }}
  {{- range $key := until 30 }}
  key-{{ $key }}: {{ printf "%d-%d" $at $key | sha256sum | quote }}
  {{- end }}
{{- end }}
"#;

pub(super) fn run(bench: &mut BenchRun) -> Result<()> {
    let lab = Lab::new()?;
    let mut cluster = LabCluster::plan(&lab, &ClusterPlan::of(1).kubernetes())?;
    cluster.start_all()?;
    cluster.until_complete()?;
    let home = cluster.operator.dir().to_owned();
    cluster
        .ctl(&["kubeconfig", &home.join("kubeconfig").display().to_string(), "--embed"])?
        .success()?;
    fs::create_dir_all(home.join("app/templates"))?;
    fs::write(home.join("app/Chart.yaml"), "{apiVersion: v2, name: app, version: 1.0.0}")?;
    fs::write(home.join("app/templates/all.yaml"), TEMPLATE)?;
    helm(&cluster, "package app -d cluster/uploads")?;
    let apply = format!("config apply -f {}", home.join("cluster").display());
    let dry_run = || cluster.run(&format!("{apply} --dry-run"))?.success().map(drop);

    say("charts: installing ten");
    write_entries(&cluster, None)?;
    cluster.run(&format!("{apply} --wait"))?.success()?;
    let times = bench.amount(15, 3);
    let mut unchanged = Samples::default();
    for _ in 0..times {
        time(&mut unchanged, dry_run)?;
    }
    let what = ("dry run of an unchanged directory with ten charts", "musterctl");
    bench
        .report
        .add(Measurement::spread(what, "ms", &unchanged, 95).at_most(1000.0, "less than 1 s"));

    for changed in [0, SIZES.len() - 1] {
        let objects = SIZES[changed];
        say(&format!("charts: dry runs of {objects} objects"));
        write_entries(&cluster, Some(changed))?;
        let line = format!(
            "upgrade app-{changed} cluster/uploads/app-1.0.0.tgz -n apps --kubeconfig=kubeconfig --dry-run=server \
             --set objects={objects},mark=new"
        );
        let [mut ours, mut theirs] = [(); 2].map(|()| Samples::default());
        for _ in 0..times {
            time(&mut ours, dry_run)?;
            time(&mut theirs, || helm(&cluster, &line))?;
        }
        let what = format!("dry run of one changed chart with {objects} objects");
        let of_helm = Measurement::spread((&what, "helm"), "ms", &theirs, 95);
        let own = Measurement::spread((&what, "musterctl"), "ms", &ours, 95);
        bench.report.add(own.at_most(of_helm.main() * 1.2, "at most 1.2 times Helm's"));
        bench.report.add(of_helm);
    }
    Ok(())
}

fn time(samples: &mut Samples, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let start = Instant::now();
    work()?;
    samples.push_millis(start.elapsed());
    Ok(())
}

fn write_entries(cluster: &LabCluster, changed: Option<usize>) -> Result<()> {
    let entry = |(at, objects): (usize, usize)| {
        let values =
            json!({"objects": objects, "mark": if changed == Some(at) { "new" } else { "old" }});
        (format!("app-{at}"), json!({"namespace": "apps", "chart": "app", "values": values}))
    };
    let entries: Map<_, _> = SIZES.into_iter().enumerate().map(entry).collect();
    let text = json!({"cluster": {"helmCharts": entries}}).to_string();
    Ok(fs::write(cluster.operator.dir().join("cluster/charts.yaml"), text)?)
}

/// It keeps its cache of the API's kinds between runs.
fn helm(cluster: &LabCluster, line: &str) -> Result<()> {
    let host = &cluster.operator;
    let mut helm = host.client(prepared().join("helm"));
    helm.args(line.split_whitespace()).current_dir(host.dir()).env("HOME", host.dir());
    output_of(&mut helm)?.success().map(drop)
}

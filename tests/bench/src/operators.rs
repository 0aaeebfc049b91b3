//! The operator API: convergence of a configuration, latency and rate of calls, logs, and the memory of a long life.

use std::net::Ipv4Addr;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures::future::try_join_all;
use muster_messages::operator as wire;
use muster_pki::leaf::KeyPair;
use muster_tests::lab::inside;
use muster_tests::operator::{OperatorCredentials, OperatorGrpcClient};
use muster_tests::{ClusterPlan, Lab, LabCluster};
use tokio::time::sleep;

use super::measurement::{Measurement, Samples};
use super::usage::{ResidentMemory, pid_of};
use super::{BenchRun, HEALTHY, say};

/// Output of the flood, in MB.
const FLOOD: u32 = 250;

pub(super) fn run(bench: &mut BenchRun) -> Result<()> {
    for (workers, target) in [(37, 1.5), (0, 0.5)] {
        let nodes = 3 + workers;
        say(&format!("operators: {nodes} nodes"));
        let lab = Lab::new()?;
        let mut cluster = LabCluster::plan(&lab, &ClusterPlan::of(3).workers(workers))?;
        cluster.start_all()?;
        cluster.until_complete()?;
        let follower = &cluster
            .node(if cluster.members()?["leader"] == "cp-1" { "cp-2" } else { "cp-1" })
            .host;
        let (credentials, bench) = (OperatorCredentials::of(&cluster)?, &mut *bench);
        inside(&cluster.operator, async move || {
            let mut client = credentials.connect(follower.address()).await?;
            let what = format!("{nodes} nodes: apply sent to converged");
            let samples = convergence(&mut client, bench.amount(9, 2)).await?;
            bench.report.add(
                Measurement::spread((what, "musterd"), "s", &samples, 95)
                    .at_most(target, format!("{target} s")),
            );
            if workers == 0 {
                latencies(bench, &mut client, "through a follower").await?;
                rate(bench, &credentials, follower.address()).await?;
                flood(bench, &mut client, pid_of(follower, "etcd")?).await?;
                let watcher = credentials.connect(follower.address()).await?;
                long_life(bench, client, watcher, pid_of(follower, "musterd")?).await?;
            }
            Ok(())
        })?;
    }
    Ok(())
}

/// Applies a configuration of 2 KiB. Returns its version.
async fn apply(client: &mut OperatorGrpcClient, number: u32) -> Result<u64> {
    let text =
        format!("machine: {{sysctls: {{net.core.somaxconn: {}}}}} # {:2000}", 1000 + number, "");
    let files = vec![wire::ConfigFile { name: "cluster.yaml".to_owned(), text }];
    Ok(client
        .apply_config(wire::ApplyConfigRequest { files, ..Default::default() })
        .await?
        .into_inner()
        .version)
}

async fn convergence(client: &mut OperatorGrpcClient, times: u32) -> Result<Samples> {
    let mut samples = Samples::default();
    for number in 0..times {
        sleep(Duration::from_secs(1)).await;
        let (start, version) = (Instant::now(), apply(client, number).await?);
        while client
            .config_status(wire::ConfigStatusRequest {})
            .await?
            .get_ref()
            .nodes
            .iter()
            .any(|node| node.version < version)
        {
            ensure!(start.elapsed() < HEALTHY, "a node does not converge");
            sleep(Duration::from_millis(10)).await;
        }
        samples.push_seconds(start.elapsed());
    }
    Ok(samples)
}

/// Returns the bytes of etcd's log.
async fn read_log(client: &mut OperatorGrpcClient, tail: Option<u32>) -> Result<u32> {
    let mut replies = client
        .logs(wire::LogsRequest { unit: "etcd".to_owned(), tail, ..Default::default() })
        .await?
        .into_inner();
    let mut bytes = 0;
    while let Some(reply) = replies.message().await? {
        bytes += reply.text.len();
    }
    Ok(bytes.try_into()?)
}

async fn latencies(
    bench: &mut BenchRun,
    client: &mut OperatorGrpcClient,
    condition: &str,
) -> Result<()> {
    for call in ["members", "status", "logs --tail 100"] {
        let mut samples = Samples::default();
        for _ in 0..200 {
            let start = Instant::now();
            match call {
                "members" => drop(client.members(wire::MembersRequest::default()).await?),
                "status" => drop(client.status(wire::StatusRequest {}).await?),
                _ => drop(read_log(client, Some(100)).await?),
            }
            samples.push_millis(start.elapsed());
            sleep(Duration::from_millis(2)).await;
        }
        bench.report.add(
            Measurement::spread((format!("{call} {condition}"), "musterd"), "ms", &samples, 99)
                .at_most(20.0, "20 ms"),
        );
    }
    Ok(())
}

/// Doubles the callers until the 99th percentile exceeds 50 ms.
async fn rate(
    bench: &mut BenchRun,
    credentials: &OperatorCredentials,
    node: Ipv4Addr,
) -> Result<()> {
    let clients = try_join_all((0..16).map(|_| credentials.connect(node))).await?;
    let mut last = None;
    for callers in (0..=10).map(|power| 1 << power) {
        let start = Instant::now();
        let calls = clients.iter().cycle().take(callers).map(async |client| {
            let mut client = client.clone();
            let mut times = Vec::new();
            while start.elapsed() < Duration::from_secs(2) {
                let sent = Instant::now();
                client.members(wire::MembersRequest::default()).await?;
                times.push(sent.elapsed());
            }
            anyhow::Ok(times)
        });
        let mut samples = Samples::default();
        for time in try_join_all(calls).await?.concat() {
            samples.push_millis(time);
        }
        if samples.percentile(99) > 50.0 {
            break;
        }
        let rate = f64::from(u32::try_from(samples.len())?) / start.elapsed().as_secs_f64();
        last = Some(
            Measurement::one(
                ("members at one node, p99 below 50 ms", "musterd"),
                "calls/s",
                rate,
                samples.len(),
            )
            .note(format!("{callers} callers")),
        );
    }
    bench.report.add(last.context("one caller waits for more than 50 ms")?);
    Ok(())
}

/// Writes 5 MB each tenth of a second into the pipe of a unit.
async fn flood(bench: &mut BenchRun, client: &mut OperatorGrpcClient, unit: u32) -> Result<()> {
    let script = format!(
        "for _ in $(seq {}); do sleep 0.095 & yes {:099} | head -c 5000000; wait; done >/proc/{unit}/fd/2",
        FLOOD / 5,
        7
    );
    let (start, mut writer) = (Instant::now(), Command::new("sh").args(["-c", &script]).spawn()?);
    let measured = latencies(bench, client, "during a flood of output").await;
    ensure!(writer.wait()?.success(), "the flood has failed");
    bench.report.add(Measurement::one(
        ("rate of that flood", "musterd"),
        "MB/s",
        f64::from(FLOOD) / start.elapsed().as_secs_f64(),
        1,
    ));
    let mut rates = Samples::default();
    for _ in 0..10 {
        let (start, bytes) = (Instant::now(), read_log(client, None).await?);
        rates.push(f64::from(bytes) / 1e6 / start.elapsed().as_secs_f64());
    }
    bench.report.add(Measurement::spread(("a whole log streamed", "musterd"), "MB/s", &rates, 95));
    measured
}

/// Each certificate for etcd is an event.
async fn long_life(
    bench: &mut BenchRun,
    mut client: OperatorGrpcClient,
    mut watcher: OperatorGrpcClient,
    pid: u32,
) -> Result<()> {
    let (versions, events, before) =
        (bench.amount(1_000, 50), bench.amount(100_000, 1_000), ResidentMemory::of(pid)?);
    let mut watchers = tokio::task::JoinSet::new();
    for _ in 0..40 {
        let mut events = watcher
            .watch_events(wire::WatchEventsRequest { after: 0, follow: true })
            .await?
            .into_inner();
        watchers.spawn(async move { while let Ok(Some(_)) = events.message().await {} });
    }
    for number in 0..versions {
        apply(&mut client, number).await?;
    }
    let request = wire::EtcdClientConfigRequest {
        certificate_request: KeyPair::generate().request(),
        ttl_ms: 0,
    };
    try_join_all(vec![client; 50].into_iter().map(async |mut client| {
        for _ in 0..events / 50 {
            client.etcd_client_config(request.clone()).await?;
        }
        anyhow::Ok(())
    }))
    .await?;
    ensure!(watchers.try_join_next().is_none(), "a watcher has ended");
    let what =
        format!("resident memory after {versions} versions and {events} events, with 40 watchers");
    bench.report.add(
        Measurement::one((what, "musterd"), "MiB", ResidentMemory::of(pid)?.resident, 1)
            .note(format!("{:.0} MiB before", before.resident)),
    );
    Ok(())
}

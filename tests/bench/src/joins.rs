//! Joins per second: real exchanges over QUIC (handshake, token proof, admission by the Raft group,
//! certificate). The clients are workers without a daemon.

use std::net::Ipv4Addr;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use futures::future::try_join_all;
use muster_pki::token::Token;
use tokio::time::timeout;

use super::measurement::{Measurement, Samples};
use super::usage::{ResidentMemory, pid_of};
use super::{BenchRun, say};
use muster_tests::lab::inside;
use muster_tests::lab::{Lab, LabHost};
use muster_tests::{ClusterPlan, LabCluster, absent_worker};

/// Number of client hosts, and of concurrent joins on each: fewer than a node's limit per source.
const HOSTS: usize = 4;
const AT_ONCE: u32 = 8;

/// Timeout of one join.
const LIMIT: Duration = Duration::from_secs(10);

/// Data of all clients.
struct Joining {
    token: Token,
    nodes: Vec<Ipv4Addr>,
    next: AtomicU32,
    end: Instant,
    most: u32,
}

pub(super) fn run(bench: &mut BenchRun) -> Result<()> {
    let lab = Lab::new()?;
    let mut cluster = LabCluster::plan(&lab, &ClusterPlan::of(3))?;
    let hosts = client_hosts(&lab)?;
    cluster.start_all()?;
    cluster.until_healthy()?;
    let span = Duration::from_secs(bench.amount(20, 3).into());
    say(&format!("joins: for {span:?}"));
    let start = Instant::now();
    let each = admit(&cluster, &hosts, 0..2000, start + span)?;
    let took = start.elapsed();
    let subject = "musterd, 3 control-plane nodes";
    let rate = |count: usize, span: Duration| {
        f64::from(u32::try_from(count).unwrap_or(u32::MAX)) / span.as_secs_f64()
    };
    let sum = Measurement::one(
        (format!("joins, {} at a time", HOSTS * AT_ONCE as usize), subject),
        "1/s",
        rate(each.len(), took),
        each.len(),
    );
    bench.report.add(sum.note("simulated members: the whole exchange, no daemon behind it"));
    bench.report.add(Measurement::spread(("one join among them", subject), "ms", &each, 99));
    let mut memory = Samples::default();
    for node in cluster.nodes.values() {
        memory.push(ResidentMemory::of(pid_of(&node.host, "musterd")?)?.resident);
    }
    let what = format!("resident memory after {} joins", each.len());
    bench.report.add(Measurement::spread((what, subject), "MiB", &memory, 95));
    Ok(())
}

/// Makes the hosts of the clients.
pub(super) fn client_hosts(lab: &Lab) -> Result<Vec<LabHost>> {
    (1..=HOSTS).map(|n| lab.host(&format!("joiners-{n}"))).collect()
}

/// Admits the workers with these numbers, until `end` at the latest. Returns the milliseconds of each join.
pub(super) fn admit(
    cluster: &LabCluster,
    hosts: &[LabHost],
    numbers: Range<u32>,
    end: Instant,
) -> Result<Samples> {
    let token = cluster.document()?["machine"]["token"].as_str().context("a token")?.parse()?;
    let control_plane = cluster.nodes.iter().filter(|(name, _)| name.starts_with("cp-"));
    let nodes = control_plane.map(|(_, node)| node.host.address()).collect();
    let (next, most) = (AtomicU32::new(numbers.start), numbers.end);
    all_hosts(hosts, &Joining { token, nodes, next, end, most })
}

fn all_hosts(hosts: &[LabHost], joining: &Joining) -> Result<Samples> {
    let mut each = Samples::default();
    std::thread::scope(|scope| {
        let threads: Vec<_> = hosts
            .iter()
            .map(|host| scope.spawn(|| inside(host, || clients(host, joining))))
            .collect();
        for thread in threads {
            let took = thread.join().unwrap_or_else(|_| bail!("a joining client panicked"))?;
            for took in took {
                each.push_millis(took);
            }
        }
        Ok(each)
    })
}

/// Joins members until the end, several at a time.
async fn clients(host: &LabHost, joining: &Joining) -> Result<Vec<Duration>> {
    let one_after_the_other = || async {
        let mut took = Vec::new();
        while Instant::now() < joining.end {
            let number = joining.next.fetch_add(1, Ordering::Relaxed);
            if number >= joining.most {
                break;
            }
            let start = Instant::now();
            let node = joining.nodes[number as usize % joining.nodes.len()];
            let joined =
                timeout(LIMIT, absent_worker::join(host, node, &joining.token, number)).await;
            joined.with_context(|| format!("join number {number} took more than {LIMIT:?}"))??;
            took.push(start.elapsed());
        }
        anyhow::Ok(took)
    };
    let all = try_join_all((0..AT_ONCE).map(|_| one_after_the_other())).await?;
    Ok(all.into_iter().flatten().collect())
}

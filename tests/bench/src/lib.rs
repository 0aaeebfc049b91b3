//! Benchmarks of Muster next to etcd, serf and kubeadm, taken in one run on one machine, with real processes
//! in the lab. They measure and report; they judge nothing and no test depends on them.
//!
//! A section is a file here with a `run`. Its measurements go into the [`BenchReport`]. Clients run in
//! the lab's network namespaces ([`muster_tests::lab::inside`]), and every load is bounded in
//! number and time.

pub mod machine;
pub mod measurement;
pub mod member_view;
pub mod peers;
pub mod usage;

mod backups;
mod births;
mod charts;
mod dashboard;
mod directory;
mod dns_zone;
mod failover;
mod floating;
mod growth;
mod idle;
mod images;
mod inputs;
mod joins;
mod kubernetes;
mod members;
mod metrics;
mod operators;
mod pod_network;
mod release_size;
mod rollouts;
mod scale;
mod spreading;
mod state;
mod writes;

use std::time::{Duration, Instant};

use anyhow::Result;
use measurement::BenchReport;

use muster_tests::LabCluster;
use muster_tests::wait::until;

/// Group of measurements, selected by its name.
#[derive(Debug, Clone, Copy)]
pub struct BenchSection {
    pub name: &'static str,
    pub about: &'static str,
    run: fn(&mut BenchRun) -> Result<()>,
}

/// All sections, in the order in which they run.
pub const SECTIONS: &[BenchSection] = &[
    BenchSection {
        name: "births",
        about: "from the last start to a healthy etcd",
        run: births::run,
    },
    BenchSection {
        name: "writes",
        about: "committed writes, one by one and from 64 clients",
        run: writes::run,
    },
    BenchSection {
        name: "failover",
        about: "leader killed to the next committed write",
        run: failover::run,
    },
    BenchSection {
        name: "idle",
        about: "memory and processor time of each daemon at rest",
        run: idle::run,
    },
    BenchSection {
        name: "members",
        about: "40 members: seen, missed, false alarms, traffic",
        run: members::run,
    },
    BenchSection { name: "growth", about: "cost by the number of nodes", run: growth::run },
    BenchSection {
        name: "kubernetes",
        about: "power-on to ready nodes next to kubeadm; memory, restarts of API servers",
        run: kubernetes::run,
    },
    BenchSection {
        name: "recovery",
        about: "power cuts under requests, a restart of the controller manager and of three nodes, next to kubeadm",
        run: kubernetes::recovery::run,
    },
    BenchSection {
        name: "serving",
        about: "a node's API endpoint next to a direct connection, and its DNS next to CoreDNS",
        run: kubernetes::serving,
    },
    BenchSection {
        name: "objects",
        about: "memory, processor time and delays with 1,000 Nodes, 10,000 Services and 30,000 pods",
        run: kubernetes::objects::run,
    },
    BenchSection {
        name: "dns-zone",
        about: "time and memory of the zone of 1,000 and 10,000 services",
        run: dns_zone::run,
    },
    BenchSection {
        name: "routes",
        about: "pod-to-pod throughput next to a hand-made VXLAN link; routes to 100 and 1,000 Nodes",
        run: pod_network::run,
    },
    BenchSection {
        name: "policies",
        about: "throughput of pods with 1,000 network policies; time until one is in force",
        run: kubernetes::policies::run,
    },
    BenchSection {
        name: "floating",
        about: "power cut to a floating address on another node",
        run: floating::run,
    },
    BenchSection {
        name: "images",
        about: "unpacking an image with and without syncs, and verifying it",
        run: images::run,
    },
    BenchSection {
        name: "charts",
        about: "the dry run of charts, next to Helm's",
        run: charts::run,
    },
    BenchSection {
        name: "backups",
        about: "a backup and its check, next to etcd's tools with zstd and age",
        run: backups::run,
    },
    BenchSection {
        name: "rebuilds",
        about: "a rebuild from a backup, next to a first start",
        run: backups::rebuilds,
    },
    BenchSection {
        name: "operators",
        about: "configuration, calls, logs and events",
        run: operators::run,
    },
    BenchSection {
        name: "inputs",
        about: "processor time and memory of commands, for an input and for ten times as much",
        run: inputs::run,
    },
    BenchSection { name: "metrics", about: "duration of a scrape", run: metrics::run },
    BenchSection {
        name: "dashboard",
        about: "first frame and processor time with 200 nodes",
        run: dashboard::run,
    },
    BenchSection { name: "rollouts", about: "duration, gaps in writes", run: rollouts::run },
    BenchSection {
        name: "spreading",
        about: "a release of 20 and of 500 MB to ten nodes, next to one HTTP server",
        run: spreading::run,
    },
    BenchSection {
        name: "release-size",
        about: "size of a complete release; bytes that a node receives of it, and when only musterd has changed",
        run: release_size::run,
    },
    BenchSection { name: "joins", about: "joins per second", run: joins::run },
    BenchSection {
        name: "directory",
        about: "memory of a worker among 1,000 and 10,000 members",
        run: directory::run,
    },
    BenchSection {
        name: "state",
        about: "size and snapshot of a state with 1,000 members",
        run: state::run,
    },
    BenchSection {
        name: "scale",
        about: "gossip of 1,000 and 10,000 members, simulated",
        run: scale::run,
    },
];

/// One benchmark run.
#[derive(Debug)]
pub struct BenchRun {
    /// Fewer repetitions and shorter times, to test the benchmarks themselves.
    pub quick: bool,
    pub report: BenchReport,
}

impl BenchRun {
    /// Runs one section. A failure goes into the report, and the next sections run.
    pub fn run(&mut self, section: BenchSection) {
        let start = Instant::now();
        self.report.begin(section.name);
        let outcome = (section.run)(self);
        let seconds = start.elapsed().as_secs();
        match outcome {
            Ok(()) => say(&format!("{}: done in {seconds} s", section.name)),
            Err(error) => {
                say(&format!("{}: FAILED after {seconds} s: {error:#}", section.name));
                self.report.fail(section.name, format!("{error:#}"));
            }
        }
    }

    /// Returns the number of repetitions or seconds.
    fn amount(&self, full: u32, quick: u32) -> u32 {
        if self.quick { quick } else { full }
    }
}

/// Timeout for many nodes on one machine to become healthy.
const HEALTHY: Duration = Duration::from_mins(4);

/// Waits until a cluster of many nodes is healthy. Retries when the call itself times out, as it
/// may while all of them start.
fn healthy(cluster: &LabCluster) -> Result<()> {
    until("`musterctl health` to succeed", HEALTHY, || match cluster.ctl(&["health"]) {
        Ok(output) if output.code == Some(0) => Ok(()),
        Ok(output) => Err(format!("{}{}", output.out, output.err)),
        Err(error) => Err(format!("{error:#}")),
    })
}

/// Prints progress. Measurements go to standard output.
#[expect(clippy::print_stderr, reason = "progress for the person who waits")]
pub fn say(what: &str) {
    eprintln!("bench: {what}");
}

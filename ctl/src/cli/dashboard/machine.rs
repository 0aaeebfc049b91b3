//! The node that is open: its last sample, and the series of its graphs.

use std::collections::VecDeque;

use muster_messages::operator::{Cpu, Disk, Interface, Memory, Process, Unit};
use tokio::time::Instant;

use super::polled::Polled;

/// Samples of a graph: more than a wide terminal shows.
const MAX_SAMPLES: usize = 400;

/// Block devices whose traffic is also that of another one, or stays in memory.
const VIRTUAL_DISKS: [&str; 5] = ["dm-", "loop", "md", "ram", "zram"];

/// One look at a machine. Parts that it could not describe are empty.
#[derive(Debug, Default)]
pub(super) struct MachineSample {
    pub(super) units: Vec<Unit>,
    pub(super) processes: Vec<Process>,
    pub(super) cpu: Option<Cpu>,
    pub(super) memory: Option<Memory>,
    pub(super) disks: Vec<Disk>,
    pub(super) interfaces: Vec<Interface>,
}

impl MachineSample {
    /// Returns the bytes read and written since the boot.
    fn disk_bytes(&self) -> Option<[u64; 2]> {
        let is_virtual = |disk: &Disk| VIRTUAL_DISKS.iter().any(|name| disk.name.starts_with(name));
        let whole = self.disks.iter().filter(|disk| disk.parent.is_empty() && !is_virtual(disk));
        whole.map(|disk| [disk.bytes_read, disk.bytes_written]).reduce(sum)
    }

    /// Returns the bytes received and sent by the interface with this address. A pod's traffic passes several
    /// interfaces, so all of them count only if none has it.
    fn network_bytes(&self, address: &str) -> Option<[u64; 2]> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let prefix = format!("{}/", host.trim_matches(['[', ']']));
        let has_it = |one: &&Interface| one.addresses.iter().any(|own| own.starts_with(&prefix));
        let bytes = |one: &Interface| [one.bytes_received, one.bytes_sent];
        let own = self.interfaces.iter().find(has_it).map(bytes);
        own.or_else(|| self.interfaces.iter().map(bytes).reduce(sum))
    }
}

fn sum(one: [u64; 2], other: [u64; 2]) -> [u64; 2] {
    [0, 1].map(|at| one[at].saturating_add(other[at]))
}

/// The values of all graphs at one time. `None` is a gap.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct GraphPoint {
    /// Thousandths of all CPUs.
    pub(super) cpu: Option<u64>,
    /// Bytes in use.
    pub(super) memory: Option<u64>,
    /// Bytes per second, read and written.
    pub(super) disk: Option<[u64; 2]>,
    /// Bytes per second, received and sent.
    pub(super) network: Option<[u64; 2]>,
}

#[derive(Debug)]
pub(super) struct OpenNode {
    pub(super) name: String,
    pub(super) sample: Polled<MachineSample>,
    /// Oldest first.
    pub(super) points: VecDeque<GraphPoint>,
}

impl OpenNode {
    pub(super) fn new(name: String, now: Instant) -> Self {
        Self { name, sample: Polled::new(now), points: VecDeque::new() }
    }

    pub(super) fn units(&self) -> &[Unit] {
        self.sample.value.as_ref().map_or(&[], |sample| sample.units.as_slice())
    }

    /// Adds a sample, or a gap. `address` is the node's, with its port.
    pub(super) fn add(
        &mut self,
        sample: Result<MachineSample, String>,
        address: &str,
        now: Instant,
    ) {
        let point = sample.as_ref().map(|sample| self.point(sample, address, now));
        if self.points.len() == MAX_SAMPLES {
            self.points.pop_front();
        }
        self.points.push_back(point.unwrap_or_default());
        self.sample.set(sample, now);
    }

    fn point(&self, sample: &MachineSample, address: &str, now: Instant) -> GraphPoint {
        let millis = u64::try_from(self.sample.age(now).as_millis()).unwrap_or(u64::MAX);
        // A counter that has fallen means a reboot.
        let rates = |bytes: &dyn Fn(&MachineSample) -> Option<[u64; 2]>| {
            let (before, after) = (bytes(self.sample.value.as_ref()?)?, bytes(sample)?);
            let rate = |at: usize| {
                after[at].checked_sub(before[at])?.saturating_mul(1000).checked_div(millis)
            };
            Some([rate(0)?, rate(1)?])
        };
        let all_cpus = sample.cpu.as_ref().and_then(|cpu| cpu.usage.first());
        GraphPoint {
            cpu: all_cpus.map(|usage| u64::from(usage.user) + u64::from(usage.system)),
            memory: sample
                .memory
                .as_ref()
                .map(|memory| memory.total.saturating_sub(memory.available)),
            disk: rates(&MachineSample::disk_bytes),
            network: rates(&|sample| sample.network_bytes(address)),
        }
    }
}

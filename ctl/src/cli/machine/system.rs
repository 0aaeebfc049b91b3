//! `memory`, `cpu` and `time`.

use clap::{Args, Subcommand};
use muster_messages::operator::describe_machine_request::Subject;
use muster_messages::operator::{Clock, Cpu as CpuReply, Memory as MemoryReply, TimeSource};
use serde::Serialize;

use super::processes::format_permille;
use super::set_time::SetTime;
use super::{MachineTableRow, show};
use crate::cli::failure::CommandFailure;
use crate::client::ApiClient;
use crate::clock::{format_span, rfc3339};
use crate::output::{Printer, format_size, or_dash};

/// Show the memory of nodes
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl memory -n all")]
pub(crate) struct Memory {}

/// Show the CPUs of nodes: usage, load and uptime
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl cpu -n all")]
pub(crate) struct Cpu {}

/// Show the clocks of nodes, their offset to the cluster's time, and what corrects them
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl time -n all\n  musterctl time set")]
pub(crate) struct Time {
    #[command(subcommand)]
    pub(crate) change: Option<TimeChange>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum TimeChange {
    Set(SetTime),
}

impl Memory {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let what = ("read the memory's usage", Subject::Memory);
        show(api, out, what, |reply| reply.memory.into_iter().map(MemoryRow::from).collect()).await
    }
}

impl Cpu {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let what = ("read the CPUs' usage", Subject::Cpu);
        show(api, out, what, |reply| reply.cpu.into_iter().map(CpuRow::from).collect()).await
    }
}

impl Time {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        if let Some(TimeChange::Set(set)) = self.change {
            return set.run(api, out).await;
        }
        let what = ("read the clock", Subject::Clock);
        show(api, out, what, |reply| reply.clock.into_iter().map(ClockRow::from).collect()).await
    }
}

/// Sizes in bytes.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct MemoryRow {
    total: u64,
    available: u64,
    free: u64,
    buffers: u64,
    cached: u64,
    shared: u64,
    swap_total: u64,
    swap_free: u64,
    dirty: u64,
}

impl From<MemoryReply> for MemoryRow {
    fn from(memory: MemoryReply) -> Self {
        let MemoryReply {
            total,
            available,
            free,
            buffers,
            cached,
            shared,
            swap_total,
            swap_free,
            dirty,
        } = memory;
        Self { total, available, free, buffers, cached, shared, swap_total, swap_free, dirty }
    }
}

impl MachineTableRow for MemoryRow {
    const LIST: &'static str = "memory";
    const HEADS: &'static [&'static str] =
        &["TOTAL", "AVAILABLE", "FREE", "CACHED", "SHARED", "DIRTY", "SWAP", "SWAP FREE"];

    fn cells(&self) -> Vec<String> {
        let cached = self.buffers.saturating_add(self.cached);
        [
            self.total,
            self.available,
            self.free,
            cached,
            self.shared,
            self.dirty,
            self.swap_total,
            self.swap_free,
        ]
        .map(format_size)
        .into()
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct CpuRow {
    model: String,
    uptime_ms: u64,
    /// Thousandths, over 1, 5 and 15 minutes.
    load_permille: Vec<u32>,
    /// All CPUs together.
    total: UsageView,
    cpus: Vec<UsageView>,
}

/// Thousandths of the time.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct UsageView {
    user: u32,
    system: u32,
    io_wait: u32,
    stolen: u32,
}

impl From<CpuReply> for CpuRow {
    fn from(cpu: CpuReply) -> Self {
        let mut usage = cpu.usage.into_iter().map(|usage| UsageView {
            user: usage.user,
            system: usage.system,
            io_wait: usage.io_wait,
            stolen: usage.stolen,
        });
        Self {
            model: cpu.model,
            uptime_ms: cpu.uptime_ms,
            load_permille: cpu.load_permille,
            total: usage.next().unwrap_or_default(),
            cpus: usage.collect(),
        }
    }
}

impl MachineTableRow for CpuRow {
    const LIST: &'static str = "cpu";
    const HEADS: &'static [&'static str] =
        &["CPUS", "USER", "SYSTEM", "IO WAIT", "STOLEN", "LOAD", "UP", "MODEL"];

    fn cells(&self) -> Vec<String> {
        let UsageView { user, system, io_wait, stolen } = self.total;
        let load = self.load_permille.iter().map(|load| {
            let hundredths = load / 10;
            format!("{}.{:02}", hundredths / 100, hundredths % 100)
        });
        let usage = [user, system, io_wait, stolen].map(format_permille);
        let rest = [
            load.collect::<Vec<_>>().join(" "),
            format_span(self.uptime_ms),
            or_dash(self.model.as_str()),
        ];
        [self.cpus.len().to_string()].into_iter().chain(usage).chain(rest).collect()
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ClockRow {
    time: Option<String>,
    offset_ms: i64,
    synchronized: bool,
    max_error_us: u64,
    source: Option<&'static str>,
}

impl From<Clock> for ClockRow {
    fn from(clock: Clock) -> Self {
        let source = match clock.source() {
            TimeSource::Unspecified => None,
            TimeSource::None => Some("none"),
            TimeSource::Ntp => Some("ntp"),
            TimeSource::Cluster => Some("cluster"),
        };
        let Clock { time_ms, offset_ms, synchronized, max_error_us, .. } = clock;
        Self { time: rfc3339(time_ms), offset_ms, synchronized, max_error_us, source }
    }
}

impl MachineTableRow for ClockRow {
    const LIST: &'static str = "clocks";
    const HEADS: &'static [&'static str] =
        &["TIME", "OFFSET", "SYNCHRONIZED", "LARGEST ERROR", "SOURCE"];

    fn cells(&self) -> Vec<String> {
        let (synchronized, error) = if self.synchronized {
            ("yes", format!("{} ms", self.max_error_us / 1000))
        } else {
            ("no", "-".to_owned())
        };
        vec![
            or_dash(self.time.clone().unwrap_or_default()),
            format!("{} ms", self.offset_ms),
            synchronized.to_owned(),
            error,
            self.source.unwrap_or("-").to_owned(),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usage_of_all_cpus_is_shown_and_that_of_each_is_data() {
        let usage = |user| muster_messages::operator::cpu::Usage { user, ..Default::default() };
        let row = CpuRow::from(CpuReply {
            usage: vec![usage(500), usage(1000), usage(0)],
            load_permille: vec![1_250, 90, 0],
            uptime_ms: 90_000,
            ..CpuReply::default()
        });
        let cells = row.cells();
        assert_eq!(cells[..2], ["2", "50.0%"]);
        assert_eq!(cells[5..], ["1.25 0.09 0.00", "1m 30s", "-"]);
        assert_eq!(row.cells().len(), CpuRow::HEADS.len());
    }
}

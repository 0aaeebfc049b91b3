//! `processes`.

use std::cmp::Reverse;

use clap::{Args, ValueEnum};
use muster_messages::operator::describe_machine_request::Subject;
use muster_messages::operator::{DescribeMachineReply, Process};
use serde::Serialize;

use super::{MachineTableRow, show};
use crate::cli::failure::CommandFailure;
use crate::cli::parse;
use crate::cli::watch::Watch;
use crate::client::ApiClient;
use crate::clock::{format_span, rfc3339};
use crate::output::{Printer, format_size};

/// Show the processes of nodes, the busiest first
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl processes -n worker-1 --limit 10\n  \
    musterctl processes -n all --sort memory --limit 5\n  \
    musterctl processes -n cp-1 --watch 5s")]
pub(crate) struct Processes {
    /// Order of the processes of a node
    #[arg(long, value_enum, default_value_t = Sort::Cpu)]
    sort: Sort,
    /// Most processes of a node to show [default: all]
    #[arg(long, value_name = "N", value_parser = |text: &str| parse::number(text, 1..=10_000, 20))]
    limit: Option<u32>,
    /// Leave out the arguments of the programs, which may have secrets
    #[arg(long)]
    no_arguments: bool,
    #[command(flatten)]
    watch: Watch,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Sort {
    Cpu,
    Memory,
    /// CPU time since the start
    Time,
    Pid,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ProcessRow {
    pid: u32,
    parent: u32,
    user: u32,
    state: String,
    cpu_permille: u32,
    cpu_time_ms: u64,
    memory_bytes: u64,
    threads: u32,
    started: Option<String>,
    command: String,
}

impl From<Process> for ProcessRow {
    fn from(process: Process) -> Self {
        Self {
            pid: process.pid,
            parent: process.parent,
            user: process.user,
            state: process.state,
            cpu_permille: process.cpu_permille,
            cpu_time_ms: process.cpu_time_ms,
            memory_bytes: process.memory,
            threads: process.threads,
            started: rfc3339(process.started_ms),
            command: process.command,
        }
    }
}

impl MachineTableRow for ProcessRow {
    const LIST: &'static str = "processes";
    const HEADS: &'static [&'static str] =
        &["PID", "USER", "STATE", "CPU", "TIME", "MEMORY", "THREADS", "COMMAND"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.pid.to_string(),
            self.user.to_string(),
            self.state.clone(),
            format_permille(self.cpu_permille),
            format_span(self.cpu_time_ms),
            format_size(self.memory_bytes),
            self.threads.to_string(),
            self.command.clone(),
        ]
    }
}

/// Formats thousandths as a percentage: `12.5%`.
pub(super) fn format_permille(permille: u32) -> String {
    format!("{}.{}%", permille / 10, permille % 10)
}

impl Processes {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let Self { sort, limit, no_arguments, watch } = self;
        let limit = limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        let rows = |reply: DescribeMachineReply| {
            let mut processes = reply.processes;
            sort.apply(&mut processes);
            let mut rows: Vec<_> =
                processes.into_iter().take(limit).map(ProcessRow::from).collect();
            if no_arguments {
                for row in &mut rows {
                    row.command = program(&row.command).to_owned();
                }
            }
            rows
        };
        let what = ("list the processes", Subject::Processes);
        watch.run(out, async |out| show(api, out, what, &rows).await).await
    }
}

/// Returns the program of a command line.
fn program(command: &str) -> &str {
    command.split(' ').next().unwrap_or_default()
}

impl Sort {
    fn apply(self, processes: &mut [Process]) {
        match self {
            Self::Cpu => processes.sort_by_key(|one| Reverse((one.cpu_permille, one.cpu_time_ms))),
            Self::Memory => processes.sort_by_key(|one| Reverse(one.memory)),
            Self::Time => processes.sort_by_key(|one| Reverse(one.cpu_time_ms)),
            Self::Pid => processes.sort_by_key(|one| one.pid),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_busiest_process_is_the_first() {
        let process = |pid, cpu_permille, cpu_time_ms, memory| Process {
            pid,
            cpu_permille,
            cpu_time_ms,
            memory,
            ..Process::default()
        };
        let sorted = |sort: Sort| {
            let mut all =
                vec![process(1, 0, 500, 10), process(2, 900, 100, 20), process(3, 0, 9, 30)];
            sort.apply(&mut all);
            all.into_iter().map(|process| process.pid).collect::<Vec<_>>()
        };
        assert_eq!(sorted(Sort::Cpu), [2, 1, 3]);
        assert_eq!(sorted(Sort::Memory), [3, 2, 1]);
        assert_eq!(sorted(Sort::Time), [1, 2, 3]);
        assert_eq!(sorted(Sort::Pid), [1, 2, 3]);
        assert_eq!(format_permille(1255), "125.5%");
    }
}

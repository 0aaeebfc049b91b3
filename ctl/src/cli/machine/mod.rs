//! Commands about the machines of nodes: one subject each, a table with a line for each entry.

mod disks;
mod dmesg;
mod network;
mod processes;
mod set_time;
mod system;

use clap::Subcommand;
use muster_messages::operator::describe_machine_request::Subject;
use muster_messages::operator::{DescribeMachineReply, DescribeMachineRequest};
use serde::ser::{Serialize, SerializeMap as _, Serializer};

use super::answers::failure_of;
use super::failure::{CommandFailure, ExitCode, Incomplete};
use crate::client::{ApiClient, CallError, NodeAnswers};
use crate::output::{Printer, Render, wide_table};

/// Commands about the machines of nodes.
#[derive(Debug, Subcommand)]
pub(crate) enum MachineCommand {
    Dmesg(dmesg::Dmesg),
    Processes(processes::Processes),
    Memory(system::Memory),
    Cpu(system::Cpu),
    Disks(disks::Disks),
    Df(disks::Df),
    Mounts(disks::Mounts),
    Interfaces(network::Interfaces),
    Routes(network::Routes),
    Netstat(network::Netstat),
    Time(system::Time),
}

impl MachineCommand {
    pub(crate) fn takes_node(&self) -> bool {
        !matches!(self, Self::Time(time) if time.change.is_some())
    }

    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        match self {
            Self::Dmesg(dmesg) => dmesg.run(api, out).await,
            Self::Processes(processes) => processes.run(api, out).await,
            Self::Memory(memory) => memory.run(api, out).await,
            Self::Cpu(cpu) => cpu.run(api, out).await,
            Self::Disks(disks) => disks.run(api, out).await,
            Self::Df(df) => df.run(api, out).await,
            Self::Mounts(mounts) => mounts.run(api, out).await,
            Self::Interfaces(interfaces) => interfaces.run(api, out).await,
            Self::Routes(routes) => routes.run(api, out).await,
            Self::Netstat(netstat) => netstat.run(api, out).await,
            Self::Time(time) => time.run(api, out).await,
        }
    }
}

/// One entry of a subject.
pub(crate) trait MachineTableRow: Serialize {
    /// Name of the list in JSON and YAML.
    const LIST: &'static str;
    /// Heads of the columns after the node's.
    const HEADS: &'static [&'static str];

    fn cells(&self) -> Vec<String>;
}

/// Entries of one subject, each with its node.
#[derive(Debug)]
pub(crate) struct MachineTable<R>(Vec<NodeRow<R>>);

#[derive(Debug, serde::Serialize)]
struct NodeRow<R> {
    node: String,
    #[serde(flatten)]
    row: R,
}

impl<R: MachineTableRow> Serialize for MachineTable<R> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(1))?;
        map.serialize_entry(R::LIST, &self.0)?;
        map.end()
    }
}

impl<R: MachineTableRow> Render for MachineTable<R> {
    fn text(&self) -> String {
        let heads = ["NODE"].into_iter().chain(R::HEADS.iter().copied());
        let rows = self
            .0
            .iter()
            .map(|NodeRow { node, row }| [node.clone()].into_iter().chain(row.cells()).collect());
        wide_table(heads.collect(), rows)
    }

    fn is_cut_to_terminal(&self) -> bool {
        true
    }
}

/// Asks each selected node for a subject.
async fn describe(
    api: &mut ApiClient,
    what: &'static str,
    subject: Subject,
) -> Result<NodeAnswers<DescribeMachineReply>, CallError> {
    let request = DescribeMachineRequest { subject: subject.into() };
    api.on_each_node(what, async |api| api.describe_machine(what, request).await).await
}

/// Asks each selected node for a subject, and shows the entries that `rows` makes of the replies.
async fn show<R: MachineTableRow>(
    api: &mut ApiClient,
    out: &mut Printer<'_>,
    (what, subject): (&'static str, Subject),
    rows: impl Fn(DescribeMachineReply) -> Vec<R>,
) -> Result<(), CommandFailure> {
    let NodeAnswers { answers, failures } = describe(api, what, subject).await?;
    let total = answers.len() + failures.len();
    let mut all = Vec::new();
    let mut left_out = Vec::new();
    for (node, reply) in answers {
        if reply.left_out > 0 {
            left_out.push(format!("{node} has {} more entries than a reply holds", reply.left_out));
        }
        let rows = rows(reply).into_iter();
        all.extend(rows.map(|row| NodeRow { node: node.clone(), row }));
    }
    let mut shown = Ok(());
    if failures.len() < total {
        shown = out.show(&MachineTable(all));
    }
    super::answers::verdict(shown, failure_of(failures, total), out)?;
    if out.is_repeating() {
        out.note(&left_out.join("\n"));
        return Ok(());
    }
    Incomplete::check(&left_out, ExitCode::Failed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::testing::all_formats;

    #[derive(Debug, serde::Serialize)]
    struct Thing {
        size: u64,
    }

    impl MachineTableRow for Thing {
        const LIST: &'static str = "things";
        const HEADS: &'static [&'static str] = &["SIZE"];

        fn cells(&self) -> Vec<String> {
            vec![self.size.to_string()]
        }
    }

    #[test]
    fn every_entry_names_its_node_in_every_form() {
        let row = |node: &str, size| NodeRow { node: node.to_owned(), row: Thing { size } };
        let text = all_formats(&MachineTable(vec![row("cp-1", 1), row("worker-1", 2)]));
        let expected = "NODE      SIZE\ncp-1      1\nworker-1  2\n---\n{\n  \"things\": [\n    {\n      \
                        \"node\": \"cp-1\",\n      \"size\": 1\n    },";
        assert!(text.starts_with(expected), "{text}");
        assert!(text.contains("things:\n- node: cp-1\n  size: 1\n"), "{text}");
    }
}

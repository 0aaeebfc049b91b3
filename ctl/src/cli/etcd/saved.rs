//! `etcd snapshots`: the snapshots that the nodes have saved by themselves.

use clap::Args;
use muster_messages::operator::{NodeStatusReply, StatusRequest};
use serde::Serialize;

use crate::cli::failure::CommandFailure;
use crate::client::ApiClient;
use crate::clock::rfc3339;
use crate::output::{Printer, Render, format_size, table};

/// List the scheduled snapshots on the disks of the control-plane nodes, the newest last
#[derive(Debug, Args)]
pub(crate) struct Snapshots {}

impl Snapshots {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let reply = api.status("list the snapshots", StatusRequest {}).await?;
        Ok(out.show(&SnapshotsView::of(reply.nodes))?)
    }
}

#[derive(Debug, Default, Serialize)]
struct SnapshotsView {
    snapshots: Vec<SnapshotView>,
    /// Failed snapshots and uploads, and nodes that did not answer.
    problems: Vec<String>,
}

#[derive(Debug, Serialize)]
struct SnapshotView {
    node: String,
    time: String,
    bytes: u64,
    uploaded: bool,
    path: String,
}

impl SnapshotsView {
    fn of(nodes: Vec<NodeStatusReply>) -> Self {
        let mut view = Self::default();
        for NodeStatusReply { name, unreachable, snapshots, .. } in nodes {
            let snapshots = snapshots.unwrap_or_default();
            let problems =
                [unreachable, snapshots.problem].into_iter().filter(|why| !why.is_empty());
            view.problems.extend(problems.map(|why| format!("{name}: {why}")));
            view.snapshots.extend(snapshots.saved.into_iter().map(|saved| SnapshotView {
                node: name.clone(),
                time: rfc3339(saved.time_ms).unwrap_or_default(),
                bytes: saved.bytes,
                uploaded: saved.uploaded,
                path: saved.path,
            }));
        }
        view.snapshots.sort_by(|a, b| a.time.cmp(&b.time));
        view
    }
}

impl Render for SnapshotsView {
    fn text(&self) -> String {
        let rows = self.snapshots.iter().map(|snapshot| {
            [
                snapshot.time.clone(),
                snapshot.node.clone(),
                format_size(snapshot.bytes),
                if snapshot.uploaded { "yes" } else { "no" }.to_owned(),
                snapshot.path.clone(),
            ]
        });
        table(["TIME", "NODE", "SIZE", "UPLOADED", "PATH"], rows)
    }

    fn prose(&self) -> String {
        let none = "None is saved yet. `musterctl config explain cluster.etcd.snapshots` has the schedule.";
        let lines = self.snapshots.is_empty().then_some(none).into_iter();
        lines.chain(self.problems.iter().map(String::as_str)).collect::<Vec<_>>().join("\n")
    }
}

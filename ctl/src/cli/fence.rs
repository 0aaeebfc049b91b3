//! `node fence`: releases the pods and volumes of a machine that is off.

use clap::Args;
use muster_messages::operator::{FenceNodeReply, FenceNodeRequest};
use muster_types::text::short_list;
use serde::Serialize;

use super::confirm::confirm;
use super::failure::CommandFailure;
use super::{candidates, parse};
use crate::client::ApiClient;
use crate::output::{Printer, Render, table};

/// Say that a machine is off, so that its pods and volumes move. It returns by itself after its next boot
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl node fence worker-2              after you have seen that it is off\n  \
    musterctl node fence worker-2 --dry-run    the pods that would move, and those that would stay")]
pub(crate) struct Fence {
    /// Name or node id of the member
    #[arg(value_name = "NAME", value_parser = parse::node, add = candidates::members())]
    name: String,
    /// Show the pods, or why the fence would be refused; change nothing
    #[arg(long)]
    dry_run: bool,
    /// Fence it without a question
    #[arg(long)]
    yes: bool,
}

impl Fence {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let what = "fence the node";
        let request = |dry_run| FenceNodeRequest { node: self.name.clone(), dry_run };
        if !self.yes && !self.dry_run {
            let FenceNodeReply { name, released, .. } = api.fence_node(what, request(true)).await?;
            let reason = format!("{name} may be running and only cut off");
            let pods =
                if released.is_empty() { "no pod".to_owned() } else { short_list(&released) };
            let question = format!(
                "A fence releases {pods}.\nIf {name} still runs, two pods may write to one volume and destroy its data.\n\
                 Is the machine of {name} switched off?"
            );
            confirm(false, &reason, &question)?;
        }
        let reply = api.fence_node(what, request(self.dry_run)).await?;
        let staying =
            reply.staying.into_iter().map(|pod| StayingPod { name: pod.name, reason: pod.reason });
        Ok(out.show(&FenceReport {
            name: reply.name,
            fenced: !self.dry_run,
            released: reply.released,
            staying: staying.collect(),
            pending: reply.is_pending,
        })?)
    }
}

#[derive(Debug, Serialize)]
struct FenceReport {
    name: String,
    fenced: bool,
    released: Vec<String>,
    staying: Vec<StayingPod>,
    /// The leader has not deleted all released pods yet.
    pending: bool,
}

#[derive(Debug, Serialize)]
struct StayingPod {
    name: String,
    reason: String,
}

impl Render for FenceReport {
    fn text(&self) -> String {
        let released = self.released.iter().map(|pod| [pod.clone(), "released".to_owned()]);
        let staying =
            self.staying.iter().map(|pod| [pod.name.clone(), format!("stays: {}", pod.reason)]);
        table(["POD", "EFFECT"], released.chain(staying))
    }

    fn prose(&self) -> String {
        let name = &self.name;
        if !self.fenced {
            return "Nothing was changed.".to_owned();
        }
        let pending = if self.pending {
            "\nThe leader is still deleting its pods; see `musterctl health`."
        } else {
            ""
        };
        format!(
            "Fenced {name}. It takes pods again after its next boot, without a command.{pending}"
        )
    }
}

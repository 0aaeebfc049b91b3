//! `node admit`, and the machines that wait for it in `status`.

use std::time::Duration;

use clap::Args;
use muster_messages::operator::{AdmitNodeReply, AdmitNodeRequest, Applicant};
use muster_poll::Poller;
use muster_types::NodeId;
use muster_types::text::sanitize;
use serde::Serialize;

use super::failure::{CommandError, CommandFailure, ExitCode};
use super::parse;
use crate::client::ApiClient;
use crate::output::{Printer, Render, table};

/// Time limit for the join. A waiting machine asks every few seconds.
const JOIN_TIMEOUT: Duration = Duration::from_mins(1);

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Admit waiting machines to the control plane, where they get the keys of the CAs
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl node admit cp-4 cp-5              `musterctl status` lists the machines that wait")]
pub(crate) struct Admit {
    /// Name or node id of a machine
    #[arg(value_name = "NAME", required = true, value_parser = parse::node)]
    names: Vec<String>,
    /// Do not wait until the machines have joined
    #[arg(long)]
    no_wait: bool,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "{0} may join during the next ten minutes, but has not joined yet\n\
     try: start the machine, then `musterctl members`"
)]
struct NotJoined(String);

impl CommandError for NotJoined {
    fn exit_code(&self) -> ExitCode {
        ExitCode::NotReady
    }
}

impl Admit {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let mut admitted = Vec::new();
        for node in self.names {
            let message = AdmitNodeRequest { node };
            let AdmitNodeReply { name, id } = api.admit_node("admit the machine", message).await?;
            admitted.push(AdmittedNode { name, id });
        }
        if !self.no_wait {
            until_members(api, &admitted).await?;
        }
        Ok(out.show(&Admitted { admitted })?)
    }
}

async fn until_members(api: &mut ApiClient, nodes: &[AdmittedNode]) -> Result<(), CommandFailure> {
    let poller = Poller::new(CHECK_INTERVAL, JOIN_TIMEOUT);
    loop {
        let members = api.list_members().await?.members;
        let missing = nodes.iter().find(|node| members.iter().all(|member| member.id != node.id));
        let Some(node) = missing else { return Ok(()) };
        if !poller.next_attempt().await {
            return Err(NotJoined(node.name.clone()).into());
        }
    }
}

#[derive(Debug, Serialize)]
struct Admitted {
    admitted: Vec<AdmittedNode>,
}

#[derive(Debug, Serialize)]
struct AdmittedNode {
    name: String,
    id: String,
}

impl Render for Admitted {
    fn prose(&self) -> String {
        let names: Vec<_> = self.admitted.iter().map(|node| node.name.as_str()).collect();
        format!("Admitted {} to the control plane. Next: musterctl health --wait", names.join(", "))
    }
}

/// A machine that waits for an admin.
#[derive(Debug, Serialize)]
pub(super) struct ApplicantView {
    name: String,
    id: String,
    address: String,
}

impl From<Applicant> for ApplicantView {
    fn from(Applicant { name, id, address }: Applicant) -> Self {
        Self { name, id, address }
    }
}

/// Returns a table of the machines, each with the command that admits it.
pub(super) fn applicant_table(applicants: &[ApplicantView]) -> String {
    let rows = applicants.iter().map(|ApplicantView { name, id, address }| {
        let id = id.parse::<NodeId>().map_or_else(|_| id.clone(), |id| id.short());
        let is_unique = applicants.iter().filter(|other| other.name == *name).count() == 1;
        let command = format!("musterctl node admit {}", if is_unique { name } else { &id });
        [name, &id, address, &command].map(|cell| sanitize(cell))
    });
    table(["ASKS FOR THE CONTROL PLANE", "ID", "ADDRESS", "TO ADMIT IT"], rows)
}

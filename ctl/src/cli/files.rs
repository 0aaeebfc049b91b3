//! `ls` and `read`: files of nodes.

use clap::{Args, Subcommand};
use muster_messages::operator::file::Kind;
use muster_messages::operator::{File, ListFilesReply, ListFilesRequest};
use muster_messages::operator::{ReadFileReply, ReadFileRequest};
use serde::Serialize;

use super::answers::show_answers;
use super::failure::{CommandFailure, ExitCode, Incomplete};
use super::streams::LinePrinter;
use crate::client::{ApiClient, CallError};
use crate::clock::rfc3339;
use crate::output::{Printer, Render, format_size, is_terminal, non_empty, table};

/// Commands about the files of nodes.
#[derive(Debug, Subcommand)]
pub(crate) enum FileCommand {
    Ls(Ls),
    Read(Read),
}

impl FileCommand {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        match self {
            Self::Ls(ls) => ls.run(api, out).await,
            Self::Read(read) => read.run(api, out).await,
        }
    }
}

/// List a directory of nodes
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl ls /var/lib/muster -n worker-1\n  \
    musterctl ls /sys/devices/system/cpu -n all")]
pub(crate) struct Ls {
    /// Absolute path on the node; links are shown, not followed
    #[arg(value_name = "PATH", default_value = "/")]
    path: String,
}

/// Write a file of one node to standard output
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl read /proc/meminfo -n worker-1\n  \
    musterctl read /var/log/syslog -n cp-1 > syslog")]
pub(crate) struct Read {
    /// Absolute path on the node, of a regular file; links are not followed
    #[arg(value_name = "PATH")]
    path: String,
}

impl Ls {
    async fn run(self, api: &mut ApiClient, out: &mut Printer<'_>) -> Result<(), CommandFailure> {
        let what = "list the directory";
        let request = ListFilesRequest { path: self.path };
        let answered =
            api.on_each_node(what, async |api| api.list_files(what, request.clone()).await).await?;
        let cut = answered.answers.iter().filter(|(_, reply)| reply.left_out > 0);
        let left_out: Vec<_> = cut
            .map(|(node, reply)| {
                format!("{node} has {} more files than a reply holds", reply.left_out)
            })
            .collect();
        show_answers(answered, out, FilesView::of)?;
        Incomplete::check(&left_out, ExitCode::Failed)
    }
}

impl Read {
    async fn run(self, api: &mut ApiClient, out: &mut Printer<'_>) -> Result<(), CommandFailure> {
        let what = "read the file";
        let node = api.fix_target_node(what).await?;
        let request = ReadFileRequest { path: self.path };
        let mut pieces = api.read_file(what, request).await?;
        // Only a terminal needs protection from the file's content.
        let mut printer = is_terminal().then(|| LinePrinter::new(false));
        loop {
            match pieces.message().await {
                Ok(Some(ReadFileReply { body })) => match &mut printer {
                    Some(printer) => printer.add(out, &node, &body)?,
                    None => out.raw(&body)?,
                },
                Ok(None) => return Ok(printer.map_or(Ok(()), |printer| printer.finish(out))?),
                Err(status) => {
                    let message = status.message().to_owned();
                    return Err(CallError::Interrupted { what, message }.into());
                }
            }
        }
    }
}

#[derive(Debug, Serialize)]
struct FilesView {
    files: Vec<FileView>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct FileView {
    node: String,
    name: String,
    kind: String,
    size: u64,
    /// Permission bits in octal.
    mode: String,
    user: u32,
    group: u32,
    modified: Option<String>,
    target: Option<String>,
}

impl FilesView {
    fn of(nodes: Vec<(String, ListFilesReply)>) -> Self {
        let mut files = Vec::new();
        for (node, reply) in nodes {
            files.extend(reply.files.into_iter().map(|file| FileView::of(node.clone(), file)));
        }
        Self { files }
    }
}

impl FileView {
    fn of(node: String, file: File) -> Self {
        let File { name, kind, size, mode, user, group, modified_ms, target } = file;
        let kind = Kind::word_of(kind);
        let (mode, modified) = (format!("{mode:04o}"), rfc3339(modified_ms));
        Self { node, name, kind, size, mode, user, group, modified, target: non_empty(target) }
    }
}

impl Render for FilesView {
    fn text(&self) -> String {
        let rows = self.files.iter().map(|file| {
            let target = file.target.iter().map(|target| format!(" -> {target}"));
            [
                file.node.clone(),
                file.kind.clone(),
                file.mode.clone(),
                file.user.to_string(),
                file.group.to_string(),
                format_size(file.size),
                file.modified.clone().unwrap_or_else(|| "-".to_owned()),
                [file.name.clone()].into_iter().chain(target).collect(),
            ]
        });
        table(["NODE", "KIND", "MODE", "USER", "GROUP", "SIZE", "MODIFIED", "NAME"], rows)
    }
}

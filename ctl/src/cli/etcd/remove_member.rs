//! `etcd remove-member`. The cluster would add a control-plane node to etcd again, so the node is removed.

use clap::Args;

use super::members;
use crate::cli::failure::{CommandError, CommandFailure, ExitCode};
use crate::cli::node::Remove;
use crate::client::ApiClient;
use crate::output::Printer;

#[derive(Debug, Args)]
#[command(mut_arg("name", |name| name.value_name("MEMBER").help("Id or name, as `etcd members` lists it")))]
pub(crate) struct RemoveMember {
    #[command(flatten)]
    node: Remove,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "no started member of etcd has the id or name {0}\n\
     try: `musterctl etcd members` lists them, and `musterctl members` the nodes"
)]
struct NoSuchMember(String);

impl CommandError for NoSuchMember {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Failed
    }
}

impl RemoveMember {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let Self { mut node } = self;
        let id = node.name.trim_start_matches('0');
        let found = members::fetch(api).await?.into_iter().find(|member| {
            let is_it = member.name == node.name || member.id.trim_start_matches('0') == id;
            is_it && !member.name.is_empty()
        });
        node.name = found.ok_or_else(|| NoSuchMember(node.name.clone()))?.name;
        out.note(&format!(
            "A member leaves etcd with its node: this is `musterctl node remove {}`.",
            node.name
        ));
        node.run(api, out).await
    }
}

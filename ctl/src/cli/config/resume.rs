//! `config resume`: lets the cluster follow its MusterConfig object again.

use clap::Args;
use muster_messages::operator::ResumeGitOpsRequest;
use serde::Serialize;

use crate::cli::failure::CommandFailure;
use crate::client::ApiClient;
use crate::output::{Printer, Render};

/// Follow the MusterConfig object as it is now: after a restore of etcd, or to try a failed change again
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    kubectl get musterconfig cluster -o yaml   first, see what it asks for\n  \
    musterctl config resume")]
pub(crate) struct Resume {}

impl Resume {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        api.resume_git_ops("resume the changes from the object", ResumeGitOpsRequest {}).await?;
        Ok(out.show(&Resumed { resumed: true })?)
    }
}

#[derive(Debug, Serialize)]
struct Resumed {
    resumed: bool,
}

impl Render for Resumed {
    fn prose(&self) -> String {
        "The cluster follows the object. Next: kubectl get musterconfig cluster".to_owned()
    }
}

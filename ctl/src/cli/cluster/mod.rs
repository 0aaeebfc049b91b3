//! `cluster`: clusters of processes, containers or virtual machines on this machine.

mod add;
mod create;
mod destroy;
mod error;
mod find;
mod list;
mod power_cut;
mod readiness;
mod run;
mod show;
mod start;
mod stop;
mod wipe;

use std::time::Duration;

use clap::Subcommand;

use super::failure::CommandFailure;
use crate::context::ContextStore;
use crate::output::Printer;

/// Run a whole cluster on this machine, as processes, in Docker or in QEMU
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    #[command(after_help = "Examples:\n  \
        musterctl cluster create --provider docker --image muster-node.tar    then: kubectl get nodes\n  \
        musterctl cluster create --provider qemu --image muster-os-amd64.raw    as root; boots Muster OS\n  \
        musterctl cluster create --control-planes 3 --workers 2\n  \
        musterctl cluster create --from-backup demo.backup --identity backup.key    then: musterctl restore\n  \
        musterctl cluster create --kubernetes /opt/kubernetes    as root; then: musterctl kubeconfig")]
    Create(Box<create::Create>),
    #[command(after_help = "Examples:\n  musterctl cluster list")]
    List(list::List),
    #[command(after_help = "Examples:\n  musterctl cluster show lab")]
    Show(show::Show),
    #[command(after_help = "Examples:\n  musterctl cluster start lab")]
    Start(start::Start),
    #[command(after_help = "Examples:\n  musterctl cluster stop lab")]
    Stop(stop::Stop),
    #[command(after_help = "Examples:\n  \
        musterctl cluster power-cut cp-2    then: musterctl cluster start\n  \
        musterctl cluster power-cut worker-1 lab")]
    PowerCut(power_cut::PowerCut),
    #[command(after_help = "Examples:\n  \
        musterctl cluster add\n  \
        musterctl cluster add lab --role control-plane    then: musterctl node promote cp-4")]
    Add(add::AddMachine),
    #[command(after_help = "Examples:\n  \
        musterctl cluster wipe cp-2    then: musterctl node remove cp-2\n  \
        musterctl cluster wipe worker-1 lab --yes")]
    Wipe(wipe::WipeMachine),
    #[command(after_help = "Examples:\n  musterctl cluster destroy lab")]
    Destroy(destroy::Destroy),
}

impl ClusterCommand {
    pub(crate) async fn run(
        self,
        store: &ContextStore,
        timeout: Option<Duration>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        match self {
            Self::Create(create) => Box::pin(create.run(store, timeout, out)).await,
            Self::List(list) => list.run(store, out),
            Self::Show(show) => show.run(store, out),
            Self::Start(start) => start.run(store, timeout, out).await,
            Self::Stop(stop) => stop.run(store, out).await,
            Self::PowerCut(power_cut) => power_cut.run(store, out).await,
            Self::Add(add) => Box::pin(add.run(store, timeout, out)).await,
            Self::Wipe(wipe) => wipe.run(store, out).await,
            Self::Destroy(destroy) => destroy.run(store, out).await,
        }
    }
}

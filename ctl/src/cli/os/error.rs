//! Errors of the commands for Muster OS.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use crate::cli::failure::{CommandError, ExitCode};

#[derive(Debug, thiserror::Error)]
pub(super) enum OsError {
    #[error(
        "there is no {0} in this directory, in dist or in /usr/share/muster\n\
         try: --from FILE; deploy/os/build.sh builds the images"
    )]
    NoImage(String),
    #[error("cannot use {}: {why}", path.display())]
    Image { path: PathBuf, why: String },
    #[error("invalid configuration:\n{0}")]
    Config(String),
    #[error(
        "the cluster {0} does not answer, so the machine's role is unknown; nothing was sent\n\
         try: the same once `musterctl members` works; if the cluster is gone for good, the same with --founder, which \
         sends all secrets of the file, and then `musterctl bootstrap --again`"
    )]
    SilentCluster(String),
    #[error(
        "the cluster {0} exists, so the machine needs no secret of a founder; nothing was sent\n\
         try: the same without --founder, then `musterctl node promote NAME`"
    )]
    ClusterExists(String),
    #[error("cannot search the network")]
    Search(#[source] io::Error),
    #[error(
        "{address} does not answer in maintenance mode: {why}\n\
         try: musterctl discover; a machine whose musterd serves is operated through its cluster"
    )]
    Unreachable { address: SocketAddr, why: String },
    #[error(
        "{0} cannot prove that it has an image of yours, so nothing was sent\n\
         try: --code, with the code on its console"
    )]
    Unproven(SocketAddr),
    #[error(
        "{0} has been a worker, and the file makes it a control-plane node, so nothing was sent\n\
         try: to give it that role, --code with the code on its console"
    )]
    WasWorker(SocketAddr),
    #[error(
        "{0} does not have this code, so nothing was sent\ntry: the code that its console shows now"
    )]
    WrongCode(SocketAddr),
    #[error(
        "{address} refuses: {why}\ntry: an admin's context, or --code with the code on its console"
    )]
    Refused { address: SocketAddr, why: String },
    #[error("{address} has no locked disk; it {state}")]
    NotLocked { address: SocketAddr, state: String },
    #[error("cannot use {}, so nothing was sent: {why}\ntry: the private key of one in machine.systemDiskEncryption.recoveryKeys", path.display())]
    RecoveryKey { path: PathBuf, why: String },
    #[error(
        "{address} has the disk of {node}, but not the TPM that it was sealed to, so nothing was sent; the disk may be stolen\n\
         try: only if you have put that disk into this machine, or replaced its TPM: --code --disk-of {node}"
    )]
    OtherTpm { address: SocketAddr, node: String },
    #[error("{address}: {why}")]
    Failed { address: SocketAddr, why: String },
    #[error(
        "{0} has not applied the file: it has cut the node off, or time ran out; keep any old recovery key\ntry: musterctl config status"
    )]
    NotStored(String),
}

impl CommandError for OsError {
    fn exit_code(&self) -> ExitCode {
        match self {
            Self::Config(_) => ExitCode::Config,
            Self::Unreachable { .. } | Self::SilentCluster(_) => ExitCode::Unreachable,
            Self::Unproven(_)
            | Self::WasWorker(_)
            | Self::ClusterExists(_)
            | Self::WrongCode(_)
            | Self::Refused { .. }
            | Self::RecoveryKey { .. }
            | Self::OtherTpm { .. } => ExitCode::Refused,
            Self::NoImage(_)
            | Self::Image { .. }
            | Self::Search(_)
            | Self::NotLocked { .. }
            | Self::Failed { .. }
            | Self::NotStored(_) => ExitCode::Failed,
        }
    }
}

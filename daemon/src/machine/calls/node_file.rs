//! Replaces `node.yaml` on Muster OS, where nobody can edit it. The settings controller applies and stores the file.

use muster_config::{HostConfig, InstallConfig, NodeConfig};
use muster_files::PRIVATE_MODE;
use muster_messages::operator as wire;
use muster_os::encryption;
use muster_os::paths::is_muster_os;
use muster_os::run::{remove_file, write_file};
use muster_os::stored::{self, MachineDefinition};
use tonic::Status;

use super::NodeCalls;
use super::reply::blocking;
use crate::config::host::pending_node_file;

impl NodeCalls {
    pub(super) async fn replace_node_file(
        &self,
        request: wire::ReplaceNodeFileRequest,
    ) -> Result<wire::ReplaceNodeFileReply, Status> {
        if !is_muster_os() {
            return Err(Status::failed_precondition(
                "it does not run Muster OS; edit its /etc/muster/node.yaml",
            ));
        }
        blocking(move || replace(request)).await?.map_err(Status::failed_precondition)
    }
}

fn replace(request: wire::ReplaceNodeFileRequest) -> Result<wire::ReplaceNodeFileReply, String> {
    // First: it goes only after the file is stored.
    let is_pending =
        std::fs::read_to_string(pending_node_file()).is_ok_and(|text| text == request.text);
    let stored = MachineDefinition::stored()?;
    let wanted = MachineDefinition { node_file: request.text, ..stored.clone() };
    let (before, after) = (stored.config()?, wanted.config()?);
    check_change(&before, &after)?;
    muster_os::host::network_problem(&after.host).map_or(Ok(()), Err)?;
    let is_stored = wanted == stored;
    if !is_stored {
        after.check_blanks().map_err(|error| error.in_file(stored::NODE_FILE))?;
    }
    if !request.dry_run && !is_stored {
        remove_file(stored::path(stored::REVERTED))?;
        write_file(pending_node_file(), &wanted.node_file, PRIVATE_MODE)?;
    }
    let of_musterd = |config: &NodeConfig| NodeConfig {
        host: HostConfig::default(),
        install: InstallConfig::default(),
        ..config.clone()
    };
    // The admin may delete the old key next.
    let awaits_keys = is_stored && !encryption::is_recoverable_with(&after.install.recovery_keys);
    Ok(wire::ReplaceNodeFileReply {
        is_stored: is_stored && !awaits_keys,
        is_pending: is_pending || awaits_keys || !request.dry_run && !is_stored,
        needs_restart: of_musterd(&before) != of_musterd(&after),
        needs_reboot: before.host.at_boot() != after.host.at_boot(),
        removals: stored.removals(&wanted)?,
        lists_removals: true,
    })
}

/// Refuses what would keep a member from starting.
fn check_change(before: &NodeConfig, after: &NodeConfig) -> Result<(), String> {
    if before.role != after.role {
        return Err(format!(
            "the file makes it a {}; to change its role, use `musterctl reset`",
            after.role
        ));
    }
    if before.cluster.name != after.cluster.name {
        return Err(format!("the file is for the cluster {}", after.cluster.name));
    }
    encryption::check(&after.install.recovery_keys)?;
    stored::check_image(after)
}

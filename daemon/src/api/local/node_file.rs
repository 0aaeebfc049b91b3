//! Replaces `node.yaml` on Muster OS, where nobody can edit it. The settings controller applies and stores the file.

use anyhow::{Result, anyhow};
use muster_config::{ConfigDocument, HostConfig, InstallConfig, NodeConfig, for_workers};
use muster_files::PRIVATE_MODE;
use muster_messages::operator as wire;
use muster_os::encryption;
use muster_os::paths::is_muster_os;
use muster_os::run::{reason, remove_file, write_file};
use muster_os::stored::{self, MachineDefinition};
use muster_pki::Zeroizing;
use muster_pki::token::Token;
use muster_types::Role;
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
        blocking(move || replace(request))
            .await?
            .map_err(|error| Status::failed_precondition(reason(&error)))
    }
}

fn replace(request: wire::ReplaceNodeFileRequest) -> Result<wire::ReplaceNodeFileReply> {
    // First: it goes only after the file is stored.
    let pending = std::fs::read_to_string(pending_node_file());
    let mut stored = MachineDefinition::stored()?;
    let mut wanted = MachineDefinition { node_file: request.text, ..stored.clone() };
    let own = stored.config()?;
    if own.role == Role::Worker {
        ConfigDocument::parse_without_token(&wanted.node_file)
            .map_err(|error| anyhow!(error.in_file(stored::NODE_FILE)))?;
        // Both, so that they differ only in what a worker uses.
        for definition in [&mut stored, &mut wanted] {
            definition.node_file = for_this_worker(&definition.node_file, &own).to_string();
        }
    }
    let is_pending = pending.is_ok_and(|text| text == wanted.node_file);
    let (before, after) = (stored.config()?, wanted.config()?);
    check_change(&before, &after)?;
    muster_os::host::network_problem(&after.host).map_or(Ok(()), |why| Err(anyhow!(why)))?;
    let is_stored = wanted == stored;
    if !is_stored {
        after.check_blanks().map_err(|error| anyhow!(error.in_file(stored::NODE_FILE)))?;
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

/// A worker keeps its token. With a token of its own it also keeps the peers that came with that, unless the file
/// names some: the cluster's file never had them.
fn for_this_worker(text: &str, own: &NodeConfig) -> Zeroizing<String> {
    let token = Some(own.token.expose().trim()).filter(|token| !token.is_empty());
    let parsed = token.and_then(|token| token.parse::<Token>().ok());
    let is_created = parsed.is_some_and(|token| token.id().is_join_only());
    for_workers(text, token, if is_created { &own.discovery.static_peers } else { &[] })
}

/// Refuses what would keep a member from starting.
fn check_change(before: &NodeConfig, after: &NodeConfig) -> Result<()> {
    stored::check_same_member(before, after)?;
    encryption::check(&after.install.recovery_keys)?;
    stored::check_image(after)
}

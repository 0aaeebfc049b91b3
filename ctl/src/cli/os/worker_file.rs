//! The `node.yaml` of a machine that is to be a worker: a token of its own, and no secret of the control plane.

use muster_config::{ConfigDocument, NodeConfig, for_workers};
use muster_messages::hello::NodeRole;
use muster_messages::operator::{Member, MembersReply};
use muster_os::stored::hardware_name;
use muster_pki::token::Token;
use muster_types::Role;

use super::error::OsError;
use super::image::for_new_machines;
use crate::cli::failure::CommandFailure;
use crate::client::search::allow_search;
use crate::client::{ApiClient, CALL_TIMEOUT, CallError};
use crate::output::print_notice;

/// Static peers of a worker. A control plane has no more founders.
const MAX_PEERS: usize = 7;

/// Returns the addresses of the control plane, for a worker that mDNS does not reach.
pub(super) fn control_plane_addresses(
    members: &MembersReply,
    document: &ConfigDocument,
) -> Result<Vec<String>, OsError> {
    let config = document.effective(&document.hostname().unwrap_or_else(|| hardware_name(&[])));
    check_cluster(
        &config.map_err(|error| OsError::Config(error.to_string()))?,
        &members.cluster_name,
    )?;
    let planes = members.members.iter().filter(|one| one.role() == NodeRole::ControlPlane);
    let addresses = planes.filter_map(|one| one.address.parse::<std::net::SocketAddr>().ok());
    Ok(addresses.take(MAX_PEERS).map(|address| address.to_string()).collect())
}

fn check_cluster(config: &NodeConfig, of_context: &str) -> Result<(), OsError> {
    if config.cluster.name == of_context {
        return Ok(());
    }
    Err(OsError::Config(format!(
        "cluster.clusterName is {}, but a worker needs a token from its cluster, and the context is that of \
         {of_context}\ntry: --context with that cluster, or the file of `musterctl token create --node-config`",
        config.cluster.name
    )))
}

/// Returns the `node.yaml` for a machine in maintenance mode that has proved itself. `document` is that of `text` on
/// this machine. `name` is the one that the machine reports; empty if it has none yet.
///
/// A machine is a worker if the file says so, or if the cluster has a worker of its name: the medium of `os image
/// --worker` makes workers of machines for which the cluster's file has another role.
pub(super) async fn for_adoption(
    (text, document): (&str, &ConfigDocument),
    (name, ids): (&str, &[String]),
    api: &mut ApiClient,
) -> Result<String, CommandFailure> {
    let effective = document.hostname().or_else(|| name.parse().ok());
    let config = document.effective(&effective.unwrap_or_else(|| hardware_name(ids)));
    let config = config.map_err(|error| OsError::Config(error.to_string()))?;
    let own = &api.context().description;
    let may_be_member =
        !name.is_empty() && own.cluster_id.is_some() && own.cluster_name == config.cluster.name;
    let token = config.token.expose().trim();
    let is_created = token.parse::<Token>().is_ok_and(|token| token.id().is_join_only());
    if config.role == Role::Worker && is_created {
        return Ok(for_workers(text, Some(token), &[]).to_string());
    }
    if config.role != Role::Worker && !may_be_member {
        return Ok(for_new_machines(text, document, Some(api.context())));
    }
    check_cluster(&config, &own.cluster_name)?;
    allow_search(api.context())?;
    // The cluster may be down, or not founded yet.
    api.set_timeout(api.timeout().min(CALL_TIMEOUT));
    let members = match api.list_members().await {
        Ok(members) => Some(members),
        Err(error) if error.is_transient() || config.role != Role::Worker => None,
        Err(CallError::NoEndpoint) => None,
        Err(error) => return Err(error.into()),
    };
    let is_this_worker = |one: &Member| one.name == name && one.role() == NodeRole::Worker;
    if config.role != Role::Worker
        && !members.iter().flat_map(|all| &all.members).any(is_this_worker)
    {
        return Ok(for_new_machines(text, document, Some(api.context())));
    }
    let peers = members.as_ref().map(|all| control_plane_addresses(all, document)).transpose()?;
    let token = Token::generate_join_only();
    if members.is_none() || !api.admit_one_worker(&token).await? {
        api.admit_one_worker_later(&token)?;
        print_notice(&format!(
            "{} is a worker, and gets a token of its own. The cluster does not answer yet, so the worker joins after \
             the next command of this context that reaches it, such as `musterctl health --wait`",
            config.name
        ));
    }
    Ok(for_workers(text, Some(&token.expose()), &peers.unwrap_or_default()).to_string())
}

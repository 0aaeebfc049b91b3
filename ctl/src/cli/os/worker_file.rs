//! The `node.yaml` of a machine that is to be a worker: a token of its own, and no secret of the control plane.

use muster_config::{ConfigDocument, NodeConfig, for_workers, without_window};
use muster_messages::hello::NodeRole;
use muster_messages::operator::{ListTokensRequest, Member, MembersReply};
use muster_os::maintenance::messages::MachineDescription;
use muster_os::stored::{NODE_FILE, hardware_name};
use muster_pki::token::Token;
use muster_types::Role;

use super::error::OsError;
use crate::cli::failure::CommandFailure;
use crate::client::search::allow_search;
use crate::client::{ApiClient, CALL_TIMEOUT, CallError};
use crate::context::ClusterContext;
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

/// Returns the text of a `node.yaml` for new machines. Once the context has met that cluster, they must only join it.
pub(super) fn for_new_machines(
    text: &str,
    document: &ConfigDocument,
    context: Option<&ClusterContext>,
) -> String {
    let has_met = |cluster: &str| {
        let known = context.map(|context| &context.description);
        known.is_some_and(|known| known.cluster_id.is_some() && known.cluster_name == cluster)
    };
    match document.effective(&document.hostname().unwrap_or_else(|| hardware_name(&[]))) {
        Ok(config)
            if config.cluster.bootstrap_window.is_some() && has_met(&config.cluster.name) =>
        {
            without_window(text).to_string()
        }
        _ => text.to_owned(),
    }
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

/// Returns the role and the `node.yaml` for a machine in maintenance mode that has proved itself. `document` is that of
/// `text` on this machine. `is_founder`: the admin is founding the cluster again.
///
/// A machine is a worker if the file or the machine says so, or if the cluster has a worker of its name: the medium of
/// `os image --worker` makes workers of machines for which the cluster's file has another role. A new machine with
/// `machine.type: auto` is a worker once the cluster exists.
pub(super) async fn for_adoption(
    (text, document): (&str, &ConfigDocument),
    machine: &MachineDescription,
    is_founder: bool,
    api: &mut ApiClient,
) -> Result<(Role, String), CommandFailure> {
    let (name, ids) = (machine.name.as_str(), &machine.hardware_ids());
    let effective = document.hostname().or_else(|| name.parse().ok());
    let config = document.effective(&effective.unwrap_or_else(|| hardware_name(ids)));
    let config = config.map_err(|error| OsError::Config(error.to_string()))?;
    let whole_file = |api: &ApiClient| -> Result<_, CommandFailure> {
        if !machine.is_member {
            let checked = config.check_devices_by_role();
            checked.map_err(|error| OsError::Config(error.in_file(NODE_FILE)))?;
        }
        Ok((config.role, for_new_machines(text, document, Some(api.context()))))
    };
    let token = config.token.expose().trim();
    let created = token.parse::<Token>().ok().filter(|token| token.id().is_join_only());
    let with_own_token = || (Role::Worker, for_workers(text, Some(token), &[]).to_string());
    if config.role == Role::Worker && created.is_some() {
        return Ok(with_own_token());
    }
    let own = api.context().description.clone();
    let is_own_cluster = own.cluster_name == config.cluster.name;
    let may_be_member = !name.is_empty() && own.cluster_id.is_some() && is_own_cluster;
    let is_worker = config.role == Role::Worker || machine.is_worker;
    let has_no_role = config.declared_role.is_none() && !machine.is_member;
    let comes_late = has_no_role && is_own_cluster && api.is_founded().await?;
    if !is_worker && !may_be_member && !comes_late {
        return whole_file(api);
    }
    check_cluster(&config, &own.cluster_name)?;
    allow_search(api.context())?;
    // The cluster may be down, or not founded yet.
    api.set_timeout(api.timeout().min(CALL_TIMEOUT));
    let members = match api.list_members().await {
        Ok(members) => Some(members),
        Err(error) if error.is_transient() || !(is_worker || comes_late) => None,
        Err(CallError::NoEndpoint) => None,
        Err(error) => return Err(error.into()),
    };
    if comes_late {
        let is_rebuild = is_founder || own.bootstrap.is_some_and(|permit| permit.is_rebuild);
        match (&members, &created) {
            (None, _) if is_rebuild => return whole_file(api),
            (None, _) => return Err(OsError::SilentCluster(own.cluster_name).into()),
            (Some(_), _) if is_founder => {
                return Err(OsError::ClusterExists(own.cluster_name).into());
            }
            (Some(_), Some(token)) if admits_control_plane(api, token).await? => {
                return whole_file(api);
            }
            (Some(_), Some(_)) => return Ok(with_own_token()),
            (Some(_), None) => {}
        }
    }
    let is_this_worker = |one: &Member| one.name == name && one.role() == NodeRole::Worker;
    let is_listed = members.iter().flat_map(|all| &all.members).any(is_this_worker);
    if !is_worker && !comes_late && !is_listed {
        return whole_file(api);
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
    let file = for_workers(text, Some(&token.expose()), &peers.unwrap_or_default());
    Ok((Role::Worker, file.to_string()))
}

/// Returns true if an admin has created this token for control-plane nodes.
async fn admits_control_plane(api: &mut ApiClient, token: &Token) -> Result<bool, CallError> {
    let listed = api.list_tokens("list the tokens", ListTokensRequest {}).await?;
    let own = listed.tokens.into_iter().find(|one| one.id == token.id().as_str());
    Ok(own.is_some_and(|own| own.roles().any(|role| role == NodeRole::ControlPlane)))
}

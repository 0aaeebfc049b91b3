//! Keeps the copy of a node from starting. This comes before the node's ports are open, so the cluster sees nothing of a
//! copy but its questions. A machine that is *held* waits here for `musterd identity`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use muster_os::paths::is_muster_os;
use muster_transport::endpoint::{Endpoint, EndpointOptions};
use muster_types::error::chain;
use muster_types::{NodeName, Role};
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{error, info, warn};

use super::prepare::PreparedNode;
use crate::machine::home::{self, HomeMachine, HomeVerdict};
use crate::machine::membership_file::NodeMembership;
use crate::membership::new_identity;
use crate::membership::twins::{self, TwinSearch};
use crate::process::fatal::FatalError;
use crate::process::service_status::ServiceStatus;
use crate::status::instances::{HOLD_INTERVAL, new_presence};

/// Interval at which a held machine looks for the result of `musterd identity`.
const COMMAND_INTERVAL: Duration = Duration::from_millis(300);

/// Returns true if the node may run on this machine, and false if `musterd` must start again. Cancel-safe.
pub async fn confirm(prepared: &PreparedNode) -> Result<bool, FatalError> {
    let PreparedNode { config, state, membership, promises, addresses, .. } = prepared;
    let is_bound = membership.is_some() || !promises.record.is_uncommitted();
    let machine = HomeMachine::observe(config.name.as_str(), addresses.first.local);
    let recorded = HomeMachine::load(state.path());
    // Without a record every machine would take itself for the original.
    let had_record = recorded.is_some();
    let (mut record, is_held) = match machine.judge(recorded, is_bound) {
        HomeVerdict::Template => return Err(new_identity::order_for_template(state.path())),
        HomeVerdict::Own(record) => (record, false),
        HomeVerdict::Held(record) => (record, true),
    };
    let (me, own) = (prepared.identity.node_id(), &addresses.first.announced);
    let directory = membership.as_ref().map_or_default(NodeMembership::directory);
    record.note_move(twins::other_addresses(&directory, &me, own), own);
    // A member with a full disk must still start.
    if let Err(error) = record.save(state.path()) {
        warn!(error = chain(&error), "cannot record this machine");
    }
    if membership.is_none() && !is_held {
        return Ok(true);
    }
    let (endpoint, instance) = (open_endpoint(prepared)?, new_presence().instance);
    let search = TwinSearch { endpoint: &endpoint, directory: &directory, me, instance };
    let mut twin = record.twin;
    if !is_held {
        let is_at_home = had_record && record.is_at_home(addresses.first.local);
        let found = search.before_start(own).await;
        let Some(found) = found.filter(|twin| twin.stops_start(config.role, is_at_home)) else {
            return Ok(true);
        };
        home::record_twin(state.path(), found.address);
        twin = Some(found.address);
    }
    tokio::select! {
        () = hold(prepared, &search, twin) => {}
        () = wait_for_command(prepared) => info!("`musterd identity` has run; starting again"),
    }
    Ok(false)
}

/// Opens an endpoint that only dials. At the node's own port, members would take it for the node.
fn open_endpoint(prepared: &PreparedNode) -> Result<Endpoint, FatalError> {
    let options = EndpointOptions {
        address: SocketAddr::new(prepared.addresses.bind.ip(), 0),
        identity: Arc::clone(&prepared.identity),
        trust: watch::channel(Arc::default()).1,
    };
    let opened = Endpoint::bind(options).map(|(endpoint, _)| endpoint);
    opened.map_err(|error| FatalError::start("look for copies of this node", error))
}

/// Tells this machine's operator and the cluster that it waits. Never returns.
async fn hold(prepared: &PreparedNode, search: &TwinSearch<'_>, mut twin: Option<SocketAddr>) {
    let PreparedNode { config, state, addresses, .. } = prepared;
    let suspects = twins::other_addresses(search.directory, &search.me, &addresses.first.announced);
    let mut shown = None;
    loop {
        let condition = describe(&config.name, config.role, twin);
        if shown.as_ref() != Some(&condition) {
            error!(waiting_for = condition, "this machine does not start its node");
            ServiceStatus::Rejected(condition.clone()).publish();
            shown = Some(condition);
        }
        search.announce_hold(twin).await;
        if twin.is_none()
            && let Some(found) = search.find(&suspects).await
        {
            home::record_twin(state.path(), found.address);
            twin = Some(found.address);
            continue;
        }
        sleep(HOLD_INTERVAL).await;
    }
}

async fn wait_for_command(prepared: &PreparedNode) {
    let state_dir = prepared.state.path();
    loop {
        sleep(COMMAND_INTERVAL).await;
        if new_identity::is_ordered(state_dir) || !home::path(state_dir).exists() {
            return;
        }
    }
}

/// Reads well after "waits for".
fn describe(name: &NodeName, role: Role, twin: Option<SocketAddr>) -> String {
    let command = |choice: &str| {
        if is_muster_os() {
            format!("`musterctl os identity {choice} ADDRESS --code`")
        } else {
            format!("`musterd identity {choice}`")
        }
    };
    let (new, keep) = (command("new"), command("keep"));
    match twin {
        Some(address) => format!(
            "an identity of its own: its disk is a copy of {name}, which has run at {} meanwhile; {new} \
             makes it a new machine; if it is to replace that machine, switch that off and run {keep}",
            address.ip()
        ),
        None => format!(
            "a decision: the disk of the {role} node {name} is in other hardware; after a new mainboard or a \
             move of the disk, run {keep}; on a clone, {new} makes it a new machine"
        ),
    }
}

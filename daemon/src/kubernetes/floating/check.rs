//! This node's check of the floating addresses of a new configuration. Changes nothing.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use futures::future::join_all;
use muster_config::{ApiAccess, FloatingAddresses};
use muster_kubernetes::floating::FloatingAddress;
use muster_state::ClusterState;
use muster_types::error::chain;
use tokio::task::spawn_blocking;

use crate::config::agreed;

/// Returns the reason for each address that this node could not hold, by the path of the problem.
pub(crate) async fn foresee_problems(
    wanted: FloatingAddresses,
    state: Arc<ClusterState>,
) -> BTreeMap<String, String> {
    let checks = wanted.into_iter().map(|(address, interface)| {
        let state = Arc::clone(&state);
        spawn_blocking(move || {
            let why = check(address, interface.as_deref(), &state).err()?;
            Some((format!("{} {address}", ApiAccess::FLOATING_PATH), why))
        })
    });
    join_all(checks).await.into_iter().filter_map(|checked| checked.ok()?).collect()
}

fn check(address: IpAddr, interface: Option<&str>, state: &ClusterState) -> Result<(), String> {
    // A member that is off does not answer on the link.
    if let Some(owner) =
        state.members().find(|one| one.addresses.iter().any(|own| own.ip() == address))
    {
        return Err(format!(
            "{address} is in use by the node {}; choose a free address",
            owner.name
        ));
    }
    let floating = FloatingAddress::locate(address, interface).map_err(|error| chain(&error))?;
    let nodes = state.members().map(|one| (&one.name, one.role));
    // Its holder would answer.
    if agreed::of_state(state)
        .is_ok_and(|config| config.api_access_of(nodes).floating.contains_key(&address))
    {
        return Ok(());
    }
    floating.check_unused().map_err(|error| chain(&error))
}

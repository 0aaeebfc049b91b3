//! Calls to the cluster by a process that runs no node.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use muster_pki::Zeroizing;
use muster_pki::identity::IdentityKey;
use muster_transport::endpoint::{Endpoint, EndpointOptions, MemberDirectory};
use tokio::sync::watch;

use crate::machine::state_dir::StateDir;

/// Reads the key of the node that has run from this directory.
pub(super) fn own_key(state_dir: &Path) -> Result<IdentityKey> {
    let key = Zeroizing::new(std::fs::read(StateDir::identity_in(state_dir))?);
    Ok(IdentityKey::from_pkcs8(&key)?)
}

/// Runs `call` with an endpoint that only dials, in the address family of these members. Blocks.
pub(crate) fn with_endpoint<T>(
    identity: IdentityKey,
    members: &MemberDirectory,
    call: impl AsyncFnOnce(&Endpoint) -> T,
) -> Result<T> {
    let member = members.get(&identity.node_id()).or_else(|| members.values().next());
    let is_ipv6 =
        member.and_then(|member| member.addresses.first()).is_some_and(SocketAddr::is_ipv6);
    let any: IpAddr =
        if is_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let (address, trust) = (SocketAddr::new(any, 0), watch::channel(Arc::default()).1);
        let identity = Arc::new(identity);
        let (endpoint, _) = Endpoint::bind(EndpointOptions { address, identity, trust })?;
        Ok(Box::pin(call(&endpoint)).await)
    })
}

//! Looks for the members of a cluster that is taken for lost. It needs no token: a handshake shows a node's key.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use muster_messages::operator::BackupMember;
use muster_pki::identity::IdentityKey;
use muster_types::address::parse_addresses;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::endpoint::{BindError, ClusterTrust, Endpoint, EndpointOptions};

/// Time for one address. It allows for one lost packet on a path around the world.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Addresses that are dialled at once. 10,000 silent ones take 40 s.
const MAX_DIALS: usize = 512;

/// Returns the names of the members that answer at the address of any member.
pub async fn answering(members: &[BackupMember]) -> Result<Vec<String>, BindError> {
    let addresses: BTreeSet<_> =
        members.iter().flat_map(|member| parse_addresses(&member.addresses)).collect();
    let (four, six): (Vec<_>, Vec<_>) = addresses.into_iter().partition(SocketAddr::is_ipv4);
    let (four, six) = tokio::try_join!(
        node_ids(Ipv4Addr::UNSPECIFIED.into(), four),
        node_ids(Ipv6Addr::UNSPECIFIED.into(), six)
    )?;
    let found = members.iter().filter(|one| four.contains(&one.id) || six.contains(&one.id));
    Ok(found.map(|member| member.name.clone()).collect())
}

async fn node_ids(
    from: IpAddr,
    addresses: Vec<SocketAddr>,
) -> Result<BTreeSet<Vec<u8>>, BindError> {
    if addresses.is_empty() {
        return Ok(BTreeSet::new());
    }
    let trust = watch::Sender::new(Arc::new(ClusterTrust::default()));
    let options = EndpointOptions {
        address: SocketAddr::new(from, 0),
        identity: Arc::new(IdentityKey::generate()),
        trust: trust.subscribe(),
    };
    // The listener is never run, so no connection is accepted.
    let (endpoint, _listener) = Endpoint::bind(options)?;
    let dial = |address| {
        let endpoint = endpoint.clone();
        async move {
            let session = timeout(DIAL_TIMEOUT, endpoint.dial_hello(address)).await.ok()?.ok()?;
            Some(session.node_id().to_vec())
        }
    };
    let answers = stream::iter(addresses).map(dial).buffer_unordered(MAX_DIALS);
    Ok(answers.filter_map(std::future::ready).collect().await)
}

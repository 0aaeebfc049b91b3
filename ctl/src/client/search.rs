//! The search for a context's nodes on the local networks. Anybody can answer it, so an address is kept only once the
//! node there has proved the token or the pinned authority.

use std::net::SocketAddr;
use std::time::Duration;

use muster_os::maintenance::discovery::{Announcement, local_links, search};
use rand::seq::SliceRandom as _;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::session::Session;
use super::stagger::first_success;
use crate::context::{ClusterContext, ContextError, MUSTER_OS, TrustAnchor};
use crate::files::{self, FileError};

pub(crate) const SEARCH_TIME: Duration = Duration::from_secs(2);

/// Addresses of one search that are dialled. Any node will do, and the next search takes others.
const MAX_DIALLED: usize = 32;

pub(crate) fn allow_search(context: &ClusterContext) -> Result<(), FileError> {
    files::replace(&context.directory.join(MUSTER_OS), b"")
}

pub(crate) fn is_for_muster_os(context: &ClusterContext) -> bool {
    context.directory.join(MUSTER_OS).exists()
}

/// Returns the endpoints of machines that claim to be of the context's cluster. Leaves half of the time for the proof.
pub(super) async fn claimed_endpoints(context: &ClusterContext, deadline: Instant) -> Vec<String> {
    let time = SEARCH_TIME.min(deadline.saturating_duration_since(Instant::now()) / 2);
    // `musterctl discover` reports a search that fails.
    let found = spawn_blocking(move || search(&local_links(), time).unwrap_or_default()).await;
    let cluster = &context.description.cluster_name;
    let mut endpoints: Vec<_> =
        found.iter().flatten().filter_map(|(at, one)| endpoint_of(*at, one, cluster)).collect();
    endpoints.shuffle(&mut rand::rng());
    endpoints.truncate(MAX_DIALLED);
    endpoints
}

fn endpoint_of(at: SocketAddr, machine: &Announcement, cluster: &str) -> Option<String> {
    // No node announces a link-local address, and its scope would be wrong after a reboot of this machine.
    let is_link_local = matches!(at, SocketAddr::V6(at) if at.ip().is_unicast_link_local());
    (machine.cluster == cluster && machine.port != 0 && !is_link_local)
        .then(|| SocketAddr::new(at.ip(), machine.port).to_string())
}

/// Saves the first of these endpoints that proves the pinned cluster. Returns false if none does.
pub(super) async fn keep_member(
    context: &mut ClusterContext,
    anchor: &TrustAnchor,
    mut claimed: Vec<String>,
    deadline: Instant,
) -> Result<bool, ContextError> {
    let identity = context.identity()?;
    // A member with a wrong clock is found too. The session of a call checks the dates, and names the remedy.
    let anchor = &TrustAnchor { ignores_dates: true, ..anchor.clone() };
    let open = async |endpoint: &String| Session::open(endpoint, &identity, anchor, deadline).await;
    let Some(session) = first_success(&mut claimed, &mut Vec::new(), deadline, open).await else {
        return Ok(false);
    };
    remember(context, vec![session.endpoint().to_owned()]);
    Ok(true)
}

/// Saves proven endpoints in place of the learned ones. A context that cannot be written has them for this command.
pub(super) fn remember(context: &mut ClusterContext, endpoints: Vec<String>) {
    if context.learn(endpoints.clone()).is_err() {
        context.description.learned = endpoints;
    }
}

//! Decides which pod has an address. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;

use muster_types::Subnet;

use super::leases::{Lease, LeaseHolder};
use super::objects::{Namespace, NetworkPolicy, Pod};
use crate::api::watch::WatchedObjects;

/// Everything that the table of one node follows from.
#[derive(Debug, Clone, Default)]
pub struct PolicyInputs {
    /// Name of this node.
    pub node: String,
    pub policies: WatchedObjects<NetworkPolicy>,
    pub pods: WatchedObjects<Pod>,
    pub namespaces: WatchedObjects<Namespace>,
    /// The subnets of each node's pods, by its name.
    pub subnets: BTreeMap<String, Vec<Subnet>>,
    /// The addresses of this node's pods.
    pub leases: BTreeMap<IpAddr, Lease>,
    /// The addresses at which the built-in DNS may answer.
    pub dns: Vec<IpAddr>,
}

/// An address with its pod.
#[derive(Debug, Clone, Copy)]
pub(super) struct Endpoint<'a> {
    pub(super) address: IpAddr,
    /// `None` for a pod of this node that the API has not shown yet, or no longer shows.
    pub(super) pod: Option<&'a Pod>,
    pub(super) is_local: bool,
}

/// A pod that has an address according to the API, with its namespace and name.
type Claim<'a> = (&'a (String, String), &'a Pod);

/// Returns the endpoints by their namespace. An address whose owner is in doubt has none.
pub(super) fn endpoints(inputs: &PolicyInputs) -> BTreeMap<&str, Vec<Endpoint<'_>>> {
    let claims = claims(inputs);
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for (&address, claims) in
        claims.iter().filter(|(address, _)| !inputs.leases.contains_key(address))
    {
        if let Some((key, pod)) = sole(claims).filter(|(_, pod)| pod.node != inputs.node) {
            let endpoint = Endpoint { address, pod: Some(pod), is_local: false };
            all.entry(key.0.as_str()).or_default().push(endpoint);
        }
    }
    for (&address, lease) in &inputs.leases {
        let claims = claims.get(&address).map_or(&[][..], Vec::as_slice);
        if let Some((namespace, pod)) = local_owner(inputs, lease, claims) {
            all.entry(namespace).or_default().push(Endpoint { address, pod, is_local: true });
        }
    }
    all
}

/// A kubelet can report any address, so only those in the subnets of its node count.
fn claims(inputs: &PolicyInputs) -> BTreeMap<IpAddr, Vec<Claim<'_>>> {
    let mut claims = BTreeMap::<_, Vec<_>>::new();
    for (key, pod) in &inputs.pods {
        let subnets = inputs.subnets.get(&pod.node).map_or(&[][..], Vec::as_slice);
        for &address in &pod.addresses {
            if subnets.iter().any(|subnet| subnet.contains(address)) {
                claims.entry(address).or_default().push((key, pod));
            }
        }
    }
    claims
}

/// Returns the only claim. A terminating pod may have given its address back, so it yields to another.
fn sole<'a>(claims: &[Claim<'a>]) -> Option<Claim<'a>> {
    let mut left = claims.iter().filter(|(_, pod)| claims.len() == 1 || !pod.is_terminating);
    left.next().copied().filter(|_| left.next().is_none())
}

fn local_owner<'a>(
    inputs: &'a PolicyInputs,
    lease: &'a Lease,
    claims: &[Claim<'a>],
) -> Option<(&'a str, Option<&'a Pod>)> {
    match &lease.holder {
        LeaseHolder::Pending => None,
        LeaseHolder::Unrecorded => sole(claims).map(|(key, pod)| (key.0.as_str(), Some(pod))),
        LeaseHolder::Pod { namespace, name, uid } => {
            let key = (namespace.clone(), name.clone());
            // Other nodes would take it for that pod, as after a reboot.
            let is_contested = claims.iter().any(|(other, pod)| {
                **other != key && pod.node == inputs.node && !pod.is_terminating
            });
            let pod =
                inputs.pods.get(&key).filter(|pod| uid.as_ref().is_none_or(|uid| *uid == pod.uid));
            (!is_contested).then_some((namespace.as_str(), pod))
        }
    }
}

//! The referral: what a member of a cluster that has given way needs to join the surviving one. A control-plane node of
//! the former cluster has signed it, so the member can accept it from any node.

use std::net::SocketAddr;

use muster_messages::hello as wire;
use muster_pki::identity::{self, IdentityKey};
use muster_pki::token::{TokenId, TokenVerifier};
use muster_state::command::GiveWayNotice;
use muster_transport::endpoint::ClusterTrust;
use muster_types::address::{address_strings, parse_addresses};
use muster_types::limits::MAX_HINTS;
use muster_types::{ClusterId, PublicKey};
use serde::{Deserialize, Serialize};

/// Keeps the signature from meaning anything else.
const LABEL: &[u8] = b"muster give way 1: ";

/// A referral that this node has checked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Referral {
    /// The cluster that has given way.
    pub(crate) cluster: ClusterId,
    /// The founding token, with which every member of an unclaimed cluster has joined. A worker has deleted it since.
    pub(crate) token: TokenId,
    pub(crate) verifier: TokenVerifier,
    /// Hints to the surviving cluster.
    pub(crate) addresses: Vec<SocketAddr>,
}

impl Referral {
    /// The signature covers the verifier: with a made-up one, a stranger could lead a worker into a cluster of its own.
    fn signed_bytes(&self) -> muster_pki::Zeroizing<Vec<u8>> {
        let (cluster, token) = (self.cluster.as_bytes(), self.token.as_str().as_bytes());
        let verifier = self.verifier.to_bytes();
        [LABEL, cluster.as_slice(), token, verifier.as_slice()].concat().into()
    }

    pub(crate) fn sign(&self, key: &IdentityKey) -> GiveWayNotice {
        let signature = key.sign(&self.signed_bytes()).to_vec();
        GiveWayNotice { cluster: self.cluster, signer: key.public_key(), signature }
    }

    pub(crate) fn to_wire(&self, notice: &GiveWayNotice) -> wire::Referral {
        wire::Referral {
            notice: Some(notice_to_wire(notice)),
            token_id: self.token.to_string(),
            verifier: self.verifier.to_bytes().to_vec(),
            addresses: address_strings(&self.addresses),
        }
    }

    /// Returns `None` unless a control-plane node in `trust` has signed that the cluster `own` has given way.
    pub(crate) fn check(
        message: &wire::Referral,
        own: ClusterId,
        trust: &ClusterTrust,
    ) -> Option<Self> {
        let GiveWayNotice { signer, signature, .. } = notice_from_wire(message.notice.as_ref()?)?;
        let mut addresses = parse_addresses(&message.addresses);
        addresses.truncate(MAX_HINTS);
        let referral = Self {
            cluster: own,
            token: message.token_id.parse().ok()?,
            verifier: TokenVerifier::from_bytes(&message.verifier).ok()?,
            addresses,
        };
        let is_signed = trust.control_plane().any(|(_, peer)| peer.public_key == signer)
            && identity::verify(&signer, &referral.signed_bytes(), &signature);
        is_signed.then_some(referral)
    }
}

pub(crate) fn notice_to_wire(notice: &GiveWayNotice) -> wire::GiveWayNotice {
    wire::GiveWayNotice {
        cluster_id: notice.cluster.to_vec(),
        signer: notice.signer.to_vec(),
        signature: notice.signature.clone(),
    }
}

pub(crate) fn notice_from_wire(message: &wire::GiveWayNotice) -> Option<GiveWayNotice> {
    Some(GiveWayNotice {
        cluster: ClusterId::try_from(message.cluster_id.as_slice()).ok()?,
        signer: PublicKey::try_from(message.signer.as_slice()).ok()?,
        signature: message.signature.clone(),
    })
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::Arc;

    use muster_state::fixtures::{address, founding_token, name, verifier};
    use muster_transport::endpoint::DirectoryEntry;
    use muster_types::Role;

    use super::*;

    pub(in crate::membership) fn referral() -> Referral {
        Referral {
            cluster: ClusterId::from_bytes([7; 32]),
            token: founding_token(),
            verifier: verifier(1),
            addresses: vec![address(9)],
        }
    }

    #[test]
    fn only_the_own_control_plane_can_send_a_node_away() {
        let [leader, worker, stranger] = [(); 3].map(|()| IdentityKey::generate());
        let entry = |key: &IdentityKey, role| {
            let (public_key, addresses) = (key.public_key(), Vec::new());
            (key.node_id(), Arc::new(DirectoryEntry { public_key, name: name(1), role, addresses }))
        };
        let members = [entry(&leader, Role::ControlPlane), entry(&worker, Role::Worker)];
        let trust =
            ClusterTrust { directory: members.into_iter().collect(), ..ClusterTrust::default() };
        let referral = referral();
        let signed_by = |key| referral.to_wire(&referral.sign(key));
        let check = |message: &wire::Referral| Referral::check(message, referral.cluster, &trust);

        assert_eq!(check(&signed_by(&leader)), Some(referral.clone()));
        assert_eq!([check(&signed_by(&worker)), check(&signed_by(&stranger))], [None, None]);
        let swapped = wire::Referral { verifier: vec![5; 64], ..signed_by(&leader) };
        assert_eq!(check(&swapped), None);
        let other_cluster = ClusterId::from_bytes([8; 32]);
        assert_eq!(Referral::check(&signed_by(&leader), other_cluster, &trust), None);
    }
}

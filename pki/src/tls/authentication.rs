//! Authentication of peers on `muster-node/1`: a member, by the key that it proves, with a
//! certificate of the machine authority as soon as this node has an authority to verify it.

use std::fmt;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use muster_types::{NodeId, PublicKey};
use rustls::RootCertStore;
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;

use super::PROVIDER;
use super::verifier::{PeerError, PresentedChain};
use crate::bundle::TrustBundle;
use crate::identity::{IdentityKey, ParseCertificateError, node_id, public_key_of};
use crate::leaf::{CONTROL_PLANE_NAME, node_dns_name};

/// Current membership and credentials of the node. Called within the handshake, so implementations
/// answer from memory without blocking.
pub trait TrustSource: Send + Sync {
    /// Returns whether the registry (at genesis: the birth certificate) contains this node.
    fn is_member(&self, node: &NodeId) -> bool;

    /// This node's certificate and authorities; `None` at genesis.
    fn credentials(&self) -> Option<Arc<NodeCredentials>>;
}

/// Error of building [`NodeCredentials`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CredentialsError {
    #[error("the certificate chain is empty")]
    Empty,
    #[error("the node certificate cannot be read")]
    Certificate(#[from] ParseCertificateError),
    #[error("the node certificate is not for this node's identity key")]
    KeyMismatch,
}

/// A node certificate with its key, and the authorities that verify peers, ready for handshakes.
/// Create one per certificate, not one per handshake.
pub struct NodeCredentials {
    certified: Arc<CertifiedKey>,
    bundle: TrustBundle,
    roots: Arc<RootCertStore>,
    clients: Arc<dyn ClientCertVerifier>,
}

impl fmt::Debug for NodeCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeCredentials({} authorities, key redacted)", self.bundle.certificates().len())
    }
}

impl NodeCredentials {
    /// Combines a chain (leaf first) issued for `identity` with the authorities of its cluster.
    pub fn new(
        identity: &IdentityKey,
        chain: Vec<CertificateDer<'static>>,
        bundle: TrustBundle,
    ) -> Result<Self, CredentialsError> {
        let leaf = chain.first().ok_or(CredentialsError::Empty)?;
        if public_key_of(leaf)? != identity.public_key() {
            return Err(CredentialsError::KeyMismatch);
        }
        let roots = bundle.roots();
        let provider = Arc::clone(&PROVIDER);
        let clients = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider)
            .build()
            .expect("a trust bundle is never empty");
        Ok(Self { certified: identity.certified(chain), bundle, roots, clients })
    }

    pub fn chain(&self) -> &[CertificateDer<'static>] {
        &self.certified.cert
    }

    pub fn bundle(&self) -> &TrustBundle {
        &self.bundle
    }

    /// Returns true during a rotation if the certificate is not from the first authority, which issues now.
    pub fn is_superseded(&self, now: SystemTime) -> bool {
        let [first, _, ..] = self.roots.roots.as_slice() else { return false };
        let presented = PresentedChain { leaf: &self.chain()[0], intermediates: &[] };
        let now = UnixTime::since_unix_epoch(now.duration_since(UNIX_EPOCH).unwrap_or_default());
        check_server(presented, &RootCertStore { roots: vec![first.clone()] }, now).is_err()
    }

    /// Checks that a chain (leaf first) makes the holder of this key a control-plane node of the cluster.
    /// The caller has checked that the peer holds the key.
    pub fn check_control_plane(
        &self,
        chain: &[CertificateDer<'_>],
        key: &PublicKey,
        now: SystemTime,
    ) -> Result<(), PeerError> {
        let (leaf, rest) = chain.split_first().ok_or(PeerError::ChainLength { found: 0 })?;
        let presented = PresentedChain::new(leaf, rest)?;
        let (expected, found) = (node_id(key), node_id(&public_key_of(leaf)?));
        if expected != found {
            return Err(PeerError::UnexpectedNode { expected, found });
        }
        let now = UnixTime::since_unix_epoch(now.duration_since(UNIX_EPOCH).unwrap_or_default());
        check_server(presented, &self.roots, now)?;
        if is_named(leaf, CONTROL_PLANE_NAME.to_owned())? {
            Ok(())
        } else {
            Err(PeerError::NotControlPlane)
        }
    }

    pub(super) fn certified(&self) -> Arc<CertifiedKey> {
        Arc::clone(&self.certified)
    }

    fn check(
        &self,
        presented: PresentedChain<'_>,
        side: PeerSide,
        now: UnixTime,
    ) -> Result<(), PeerError> {
        let PresentedChain { leaf, intermediates } = presented;
        match side {
            PeerSide::Client => self
                .clients
                .verify_client_cert(leaf, intermediates, now)
                .map(|_| ())
                .map_err(PeerError::Chain),
            PeerSide::Server => check_server(presented, &self.roots, now),
        }
    }
}

/// End of the connection at which the peer is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerSide {
    Client,
    Server,
}

/// Checks that the peer with this certificate chain (leaf first, as in rustls) is a member now.
/// For an existing session, the handshake has proved possession of the key.
pub fn authenticate(
    chain: &[CertificateDer<'_>],
    side: PeerSide,
    trust_source: &dyn TrustSource,
    now: UnixTime,
) -> Result<PublicKey, PeerError> {
    let (leaf, rest) = chain.split_first().ok_or(PeerError::ChainLength { found: 0 })?;
    authenticate_member(PresentedChain::new(leaf, rest)?, side, trust_source, now)
}

pub(super) fn authenticate_member(
    presented: PresentedChain<'_>,
    side: PeerSide,
    trust_source: &dyn TrustSource,
    now: UnixTime,
) -> Result<PublicKey, PeerError> {
    let key = public_key_of(presented.leaf)?;
    let id = node_id(&key);
    if !trust_source.is_member(&id) {
        return Err(PeerError::NotAMember { id });
    }
    // At genesis members have no certificates, so only the key can be checked.
    if let Some(credentials) = trust_source.credentials() {
        credentials.check(presented, side, now)?;
        if !is_named(presented.leaf, node_dns_name(&id))? {
            return Err(PeerError::NameMismatch { id });
        }
    }
    Ok(key)
}

/// Checks that a server's chain ends at one of `roots` and is valid at `now`.
pub(super) fn check_server(
    presented: PresentedChain<'_>,
    roots: &RootCertStore,
    now: UnixTime,
) -> Result<(), PeerError> {
    let leaf = ParsedCertificate::try_from(presented.leaf).map_err(PeerError::Chain)?;
    let algorithms = PROVIDER.signature_verification_algorithms.all;
    verify_server_cert_signed_by_trust_anchor(
        &leaf,
        roots,
        presented.intermediates,
        now,
        algorithms,
    )
    .map_err(PeerError::Chain)
}

pub(super) fn is_named(leaf: &CertificateDer<'_>, name: String) -> Result<bool, PeerError> {
    let leaf = ParsedCertificate::try_from(leaf).map_err(PeerError::Chain)?;
    let name = ServerName::try_from(name).expect("names of nodes are DNS names");
    Ok(verify_server_name(&leaf, &name).is_ok())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use muster_types::{ClusterId, Role};

    use super::*;
    use crate::authority::{Authority, AuthorityKind};
    use crate::leaf::{CertificateProfile, issue};

    #[test]
    fn only_a_control_plane_certificate_of_the_same_cluster_stands_for_a_key() {
        let now = UNIX_EPOCH + Duration::from_hours(500_000);
        let create = |id| {
            let cluster = ClusterId::from_bytes([id; 32]);
            Authority::create(AuthorityKind::Machine, "demo", &cluster, now)
        };
        let (ours, other) = (create(1), create(2));
        let chain = |identity: &IdentityKey, authority: &Authority, role| {
            let profile = CertificateProfile::Node { id: identity.node_id(), role };
            issue(authority, &profile, &identity.public_key().into(), now).unwrap().chain
        };
        let (me, peer) = (IdentityKey::generate(), IdentityKey::generate());
        let bundle = TrustBundle::new(vec![ours.certificate().clone()]).unwrap();
        let own = NodeCredentials::new(&me, chain(&me, &ours, Role::Worker), bundle).unwrap();
        let check = |chain: &[CertificateDer<'_>], key: &PublicKey| {
            own.check_control_plane(chain, key, now)
        };
        let (key, member) = (peer.public_key(), chain(&peer, &ours, Role::ControlPlane));
        check(&member, &key).unwrap();
        assert!(matches!(check(&member, &me.public_key()), Err(PeerError::UnexpectedNode { .. })));
        let worker = chain(&peer, &ours, Role::Worker);
        assert_eq!(check(&worker, &key), Err(PeerError::NotControlPlane));
        let stranger = chain(&peer, &other, Role::ControlPlane);
        assert!(matches!(check(&stranger, &key), Err(PeerError::Chain(_))));
        assert_eq!(check(&[], &key), Err(PeerError::ChainLength { found: 0 }));
    }
}

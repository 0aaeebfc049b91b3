//! TLS of the operator API. Clients have keys, as in SSH. The server presents a certificate for
//! control-plane nodes only, verified by the authorities that the operator pinned at first contact.

use std::fmt;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use muster_types::OperatorKey;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, ServerConfig};

use super::OPERATOR_SCHEMES;
use super::authentication::{check_server, is_named};
use super::client::client_config;
use super::server::server_config;
use super::verifier::{CertVerifier, PeerError};
use crate::authority::Authority;
use crate::bundle::TrustBundle;
use crate::leaf::{
    CONTROL_PLANE_NAME, CertificateProfile, IssueError, KeyPair, LeafCertificate, issue,
};
use crate::operator::operator_key_of;

/// ALPN of the operator API: gRPC is HTTP/2.
pub const ALPN_OPERATOR: &[u8] = b"h2";

/// The certificate of the operator API with its key. Each process has its own, in memory only.
#[derive(Clone)]
pub struct ServerCertificate {
    leaf: LeafCertificate,
    certified: Arc<CertifiedKey>,
}

impl fmt::Debug for ServerCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerCertificate").field("leaf", &self.leaf).finish_non_exhaustive()
    }
}

impl ServerCertificate {
    /// Issues one for a new key.
    pub fn issue(machine: &Authority, now: SystemTime) -> Result<Self, IssueError> {
        // The clients of a migrated cluster may support only Ed25519.
        let key = KeyPair::generate_like(machine);
        let leaf = issue(machine, &CertificateProfile::OperatorApi, &key.public(), now)?;
        let certified = key.certified(&leaf);
        Ok(Self { leaf, certified })
    }

    /// Presents these cross certificates too, for clients that trust an earlier authority.
    #[must_use]
    pub fn with_cross_certificates(self, cross: &[Vec<u8>]) -> Self {
        let mut certified = CertifiedKey::clone(&self.certified);
        certified.cert.extend(cross.iter().cloned().map(CertificateDer::from));
        Self { certified: Arc::new(certified), ..self }
    }

    pub fn certificate(&self) -> &CertificateDer<'static> {
        &self.leaf.chain[0]
    }

    /// Returns true if another one must replace it; see [`LeafCertificate::is_due`].
    pub fn is_due(&self, now: SystemTime) -> bool {
        self.leaf.is_due(now)
    }
}

/// Server configuration: accepts clients that prove a key which `is_operator` accepts, and presents what
/// `certificate` returns; both are evaluated at each handshake. Without a certificate every handshake
/// fails. One configuration serves all connections.
pub fn operator_server_config(
    certificate: impl Fn() -> Option<ServerCertificate> + Send + Sync + 'static,
    is_operator: impl Fn(&OperatorKey) -> bool + Send + Sync + 'static,
) -> ServerConfig {
    let verifier = CertVerifier::new(OPERATOR_SCHEMES, move |presented, _| {
        let key = operator_key_of(presented.leaf)?;
        if is_operator(&key) { Ok(()) } else { Err(PeerError::NotAnOperator { key }) }
    });
    let mut config = server_config(verifier, Arc::new(CertResolver(Box::new(certificate))));
    config.alpn_protocols = vec![ALPN_OPERATOR.to_vec()];
    config
}

/// Client configuration: presents `own` (self-signed with the operator's key), accepts
/// control-plane nodes under the pinned authorities. The dialled name or address is not checked.
pub fn operator_client_config(own: Arc<CertifiedKey>, pinned: &TrustBundle) -> ClientConfig {
    client_config_at(own, pinned, |_, now| now)
}

/// Like [`operator_client_config`], and accepts a certificate of any date. Only for setting the cluster's time.
pub fn undated_operator_client_config(
    own: Arc<CertifiedKey>,
    pinned: &TrustBundle,
) -> ClientConfig {
    client_config_at(own, pinned, |leaf, now| {
        let leaf = LeafCertificate::from_chain(vec![leaf.clone().into_owned()]).ok();
        let issued = leaf.and_then(|leaf| leaf.issued_at().duration_since(UNIX_EPOCH).ok());
        issued.map_or(now, UnixTime::since_unix_epoch)
    })
}

/// `time` returns the time at which the server's certificate must be valid.
fn client_config_at(
    own: Arc<CertifiedKey>,
    pinned: &TrustBundle,
    time: fn(&CertificateDer<'_>, UnixTime) -> UnixTime,
) -> ClientConfig {
    let roots = pinned.roots();
    let verifier = CertVerifier::new(OPERATOR_SCHEMES, move |presented, now| {
        check_server(presented, &roots, time(presented.leaf, now))?;
        if is_named(presented.leaf, CONTROL_PLANE_NAME.to_owned())? {
            Ok(())
        } else {
            Err(PeerError::NotControlPlane)
        }
    });
    client_config(verifier, own, ALPN_OPERATOR)
}

struct CertResolver(Box<dyn Fn() -> Option<ServerCertificate> + Send + Sync>);

impl fmt::Debug for CertResolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CertResolver").finish_non_exhaustive()
    }
}

impl ResolvesServerCert for CertResolver {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        (self.0)().map(|certificate| certificate.certified)
    }
}

//! TLS of the maintenance mode. Each side only proves its key. What that is worth is decided afterwards, by the list of
//! operators and by proofs that are bound to the session.

use std::sync::Arc;

use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ServerConfig};

use super::client::client_config;
use super::server::server_config;
use super::verifier::{CertVerifier, PeerError};
use super::{NODE_SCHEMES, OPERATOR_SCHEMES};
use crate::identity::public_key_of;
use crate::operator::operator_key_of;

const ALPN_MAINTENANCE: &[u8] = b"muster-maintenance/1";

/// Configuration of a machine: presents `own` (self-signed), accepts any key of an operator's kind.
pub fn maintenance_server_config(own: Arc<CertifiedKey>) -> ServerConfig {
    let verifier = CertVerifier::new(OPERATOR_SCHEMES, |presented, _| {
        operator_key_of(presented.leaf).map(drop).map_err(PeerError::Key)
    });
    let mut config = server_config(verifier, Arc::new(SingleCertAndKey::from(own)));
    config.alpn_protocols = vec![ALPN_MAINTENANCE.to_vec()];
    config
}

/// Configuration of an operator: presents `own` (self-signed), accepts any Ed25519 key.
pub fn maintenance_client_config(own: Arc<CertifiedKey>) -> ClientConfig {
    let verifier = CertVerifier::new(NODE_SCHEMES, |presented, _| {
        public_key_of(presented.leaf).map(drop).map_err(PeerError::Key)
    });
    client_config(verifier, own, ALPN_MAINTENANCE)
}

//! TLS 1.3 configurations of Muster and their verifiers.
//!
//! Every node proves an Ed25519 key in the handshake. On `muster-hello/1` the key is the only credential.
//! On `muster-node/1` a peer must be a member and present a certificate of the cluster's machine
//! authority. While this node has no certificate itself (genesis: no authorities yet), membership of the
//! key is enough.
//!
//! On the operator API the client's key must be an operator's, and the server needs a certificate of a
//! control-plane node. Both may be ECDSA P-256, so that the TLS library of any gRPC client will do.
//!
//! There is no resumption and no 0-RTT: every session is a full handshake. So a removed member has
//! no ticket left, and no proof is bound to replayable bytes.

mod authentication;
mod client;
#[cfg(test)]
mod fuzz;
mod maintenance;
mod operator;
mod server;
mod verifier;

use std::sync::{Arc, LazyLock};

use rustls::SignatureScheme;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};

pub use self::authentication::{
    CredentialsError, NodeCredentials, PeerSide, TrustSource, authenticate,
};
pub use self::client::{hello_client_config, node_client_config};
pub use self::maintenance::{maintenance_client_config, maintenance_server_config};
pub use self::operator::{
    ALPN_OPERATOR, ServerCertificate, operator_client_config, operator_server_config,
    undated_operator_client_config,
};
pub use self::server::quic_server_config;
pub use self::verifier::{MAX_CHAIN, PeerError};

/// Signatures in the handshakes of nodes.
const NODE_SCHEMES: &[SignatureScheme] = &[SignatureScheme::ED25519];

/// Signatures in the handshakes of the operator API, and of authorities.
const OPERATOR_SCHEMES: &[SignatureScheme] =
    &[SignatureScheme::ECDSA_NISTP256_SHA256, SignatureScheme::ED25519];

/// The provider for peers that are not Muster. A client sends its X25519 key beside the hybrid one, so a server without
/// the hybrid group needs no second round trip. rustls would put P-384 second, which takes several times as long.
pub fn general_provider() -> CryptoProvider {
    let kx_groups = vec![X25519MLKEM768, X25519, SECP256R1, SECP384R1];
    CryptoProvider { kx_groups, ..default_provider() }
}

/// The provider with TLS 1.3 suites and [`OPERATOR_SCHEMES`] only. Passed to every builder, so that nothing
/// depends on a process-wide default.
static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    let mut provider = general_provider();
    // A server of rustls chooses P-384 over X25519 if both sides have it. Every client of TLS 1.3 has P-256.
    provider.kx_groups.retain(|group| group.name() != rustls::NamedGroup::secp384r1);
    provider.cipher_suites.retain(|suite| suite.tls13().is_some());
    provider.signature_verification_algorithms =
        only(OPERATOR_SCHEMES, &provider.signature_verification_algorithms);
    Arc::new(provider)
});

/// The algorithms of these schemes. They stay in memory for good, as rustls requires.
fn only(schemes: &[SignatureScheme], all: &WebPkiSupportedAlgorithms) -> WebPkiSupportedAlgorithms {
    let of_schemes = all.mapping.iter().filter(|(scheme, _)| schemes.contains(scheme));
    let mapping: Vec<_> = of_schemes.copied().collect();
    // The first one is that of TLS 1.3.
    let algorithms: Vec<_> = mapping.iter().map(|(_, algorithms)| algorithms[0]).collect();
    WebPkiSupportedAlgorithms { all: algorithms.leak(), mapping: mapping.leak() }
}

#[cfg(test)]
mod tests;

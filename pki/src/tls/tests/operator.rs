use super::*;
use crate::operator::OperatorIdentity;

fn pinned(authority: &Authority) -> TrustBundle {
    TrustBundle::new(vec![authority.certificate().clone()]).unwrap()
}

/// A control-plane node that knows one operator.
fn server(authority: &Authority, operator: &OperatorIdentity) -> ServerConfig {
    let certificate = ServerCertificate::issue(authority, now()).unwrap();
    let known = operator.public_key();
    operator_server_config(move || Some(certificate.clone()), move |key| *key == known)
}

/// The same with another certificate.
fn presenting(
    certificate: Arc<CertifiedKey>,
    authority: &Authority,
    operator: &OperatorIdentity,
) -> ServerConfig {
    let mut config = server(authority, operator);
    config.cert_resolver = Arc::new(rustls::sign::SingleCertAndKey::from(certificate));
    config
}

#[test]
fn an_operator_is_known_by_its_key_of_either_algorithm() {
    let authority = machine_authority();
    let ed25519 = PrivateKey::generate(KeyAlgorithm::Ed25519).to_pem();
    for operator in [OperatorIdentity::generate(), OperatorIdentity::from_pem(&ed25519).unwrap()] {
        let client = operator_client_config(operator.self_signed(now()), &pinned(&authority));
        let session = handshake(client, server(&authority, &operator)).unwrap();
        let shown = &session.server.peer_certificates().unwrap()[0];
        assert_eq!(crate::operator::operator_key_of(shown), Ok(operator.public_key()));
        assert_eq!(session.server.alpn_protocol(), Some(ALPN_OPERATOR));
    }
}

/// Like the TLS library of gRPC's C core, which offers no Ed25519.
#[test]
fn a_client_without_ed25519_is_served() {
    let mut provider = default_provider();
    let algorithms = &mut provider.signature_verification_algorithms;
    *algorithms = only(&[SignatureScheme::ECDSA_NISTP256_SHA256], algorithms);
    connect_with(provider);
}

/// P-384 takes so long that twenty nodes on two cores do not finish their handshakes in time.
#[test]
fn a_client_gets_the_hybrid_group_if_it_has_it_and_never_p384() {
    for (kx_groups, expected) in [
        (vec![X25519, X25519MLKEM768], X25519MLKEM768),
        (vec![SECP384R1, X25519, SECP256R1], X25519),
        (vec![SECP256R1], SECP256R1),
    ] {
        let client = connect_with(CryptoProvider { kx_groups, ..default_provider() });
        assert_eq!(client.negotiated_key_exchange_group().unwrap().name(), expected.name());
    }
}

fn connect_with(provider: CryptoProvider) -> ClientConnection {
    let (authority, operator) = (machine_authority(), OperatorIdentity::generate());
    let mut client = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(pinned(&authority).roots())
        .with_client_cert_resolver(Arc::new(rustls::sign::SingleCertAndKey::from(
            operator.self_signed(now()),
        )));
    client.alpn_protocols = vec![ALPN_OPERATOR.to_vec()];
    let name = ServerName::try_from(leaf::CONTROL_PLANE_NAME).unwrap();
    let mut client = ClientConnection::new(Arc::new(client), name).unwrap();
    let mut server = ServerConnection::new(Arc::new(server(&authority, &operator))).unwrap();
    connect(&mut client, &mut server).unwrap();
    client
}

#[test]
fn an_unknown_key_is_refused() {
    let authority = machine_authority();
    let (operator, other) = (OperatorIdentity::generate(), OperatorIdentity::generate());
    let client = operator_client_config(other.self_signed(now()), &pinned(&authority));
    let error = refused_by_server(handshake(client, server(&authority, &operator)));
    assert_eq!(peer_error(&error), PeerError::NotAnOperator { key: other.public_key() });
}

#[test]
fn an_operators_certificate_without_its_key_is_refused() {
    let authority = machine_authority();
    let (operator, thief) = (OperatorIdentity::generate(), IdentityKey::generate());
    let presented = stolen(&operator.self_signed(now()).cert, &thief);
    let client = operator_client_config(presented, &pinned(&authority));
    refused_by_server(handshake(client, server(&authority, &operator)));
}

#[test]
fn a_workers_certificate_is_refused() {
    let (a, _, authority) = members();
    a.certify(&authority, Role::Worker, now());
    let operator = OperatorIdentity::generate();
    let client = operator_client_config(operator.self_signed(now()), &pinned(&authority));
    let worker = a.trust.credentials().unwrap().certified();
    let error = refused_by_client(handshake(client, presenting(worker, &authority, &operator)));
    assert_eq!(peer_error(&error), PeerError::NotControlPlane);
}

#[test]
fn a_server_of_another_cluster_is_refused() {
    let (authority, operator) = (machine_authority(), OperatorIdentity::generate());
    let client = operator_client_config(operator.self_signed(now()), &pinned(&machine_authority()));
    let error = refused_by_client(handshake(client, server(&authority, &operator)));
    assert!(is_of_another_authority(&error));
}

#[test]
fn a_self_signed_server_certificate_is_refused() {
    let (authority, operator) = (machine_authority(), OperatorIdentity::generate());
    let client = operator_client_config(operator.self_signed(now()), &pinned(&authority));
    let own = Node::new().own;
    refused_by_client(handshake(client, presenting(own, &authority, &operator)));
}

#[test]
fn a_node_without_a_certificate_serves_no_operator() {
    let operator = OperatorIdentity::generate();
    let client = operator_client_config(operator.self_signed(now()), &pinned(&machine_authority()));
    refused_by_server(handshake(client, operator_server_config(|| None, |_| true)));
}

#[test]
fn only_the_undated_client_accepts_a_server_whose_clock_is_days_ahead() {
    use crate::tls::undated_operator_client_config as undated;
    let (authority, operator) = (machine_authority(), OperatorIdentity::generate());
    let later = now() + Duration::from_hours(72);
    let (certificate, key) =
        (ServerCertificate::issue(&authority, later).unwrap(), operator.public_key());
    let server = || {
        let certificate = certificate.clone();
        operator_server_config(move || Some(certificate.clone()), move |found| *found == key)
    };
    let own = || operator.self_signed(now());
    handshake(undated(own(), &pinned(&authority)), server()).unwrap();
    assert!(handshake(operator_client_config(own(), &pinned(&authority)), server()).is_err());
    assert!(handshake(undated(own(), &pinned(&machine_authority())), server()).is_err());
}

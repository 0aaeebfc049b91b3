//! Encoded samples of keys, tokens, proofs and authorities. See `muster_compat`. The random ones were
//! written once.

use muster_compat::{BLESS, check, sample, with_new_fields_msgpack, write_once};
use muster_types::PublicKey;

use crate::authority::{Authority, AuthorityKind, ServiceAccountKey};
use crate::bundle::TrustBundle;
use crate::identity::IdentityKey;
use crate::operator::OperatorIdentity;
use crate::proof::ProofTranscript;
use crate::testing::{authority, identity};
use crate::token::{HandshakeRole, Token, TokenVerifier};

fn pack<T: serde::Serialize>(value: &T) -> Vec<u8> {
    rmp_serde::to_vec_named(value).unwrap()
}

fn is_blessed() -> bool {
    std::env::var_os(BLESS).is_some()
}

fn text(name: &str) -> String {
    String::from_utf8(sample(name)).unwrap()
}

/// A released token stays valid: its text, its verifier and the proofs of both sides.
#[test]
fn a_token_and_its_proofs_are_as_they_were() {
    if is_blessed() {
        write_once("pki/token.txt", Token::generate().expose().as_bytes());
    }
    let token: Token = text("pki/token.txt").parse().unwrap();
    assert_eq!(token.expose().as_bytes(), sample("pki/token.txt"));
    let verifier = token.verifier();
    let stored = check("pki/verifier.hex", &pack(&verifier));
    assert_eq!(rmp_serde::from_slice::<TokenVerifier>(&stored).unwrap(), verifier);
    let transcript = ProofTranscript {
        exporter: [7; 32],
        dialer: PublicKey::from_bytes([1; 32]),
        listener: PublicKey::from_bytes([2; 32]),
        token: token.id().clone(),
    };
    for (name, side) in [("dialer", HandshakeRole::Dialer), ("listener", HandshakeRole::Listener)] {
        check(&format!("pki/proof-{name}.hex"), &verifier.prove(side, &transcript));
    }
    let redirect = ["192.0.2.1:50000".to_owned()];
    check("pki/proof-redirect.hex", &verifier.prove_redirect(&transcript, &redirect));
}

#[test]
fn an_identity_is_read_as_it_was_written() {
    let identity = identity(1);
    let stored = check("pki/identity.hex", &identity.to_pkcs8());
    assert_eq!(IdentityKey::from_pkcs8(&stored).unwrap().public_key(), identity.public_key());
    check("pki/node-id.hex", identity.node_id().as_bytes());
    check("pki/signature.hex", &identity.sign(b"message"));
}

#[test]
fn an_operators_key_is_read_as_it_was_written() {
    let p256 = "pki/operator-p256.pem";
    if is_blessed() {
        write_once(p256, OperatorIdentity::generate().to_pem().as_bytes());
    }
    for (name, key) in [(p256, "ecdsa-p256:"), ("pki/identity.pem", "ed25519:")] {
        let read = OperatorIdentity::from_pem(&text(name)).unwrap();
        assert_eq!(read.to_pem().as_bytes(), sample(name));
        assert!(read.public_key().to_string().starts_with(key));
    }
}

#[test]
fn authorities_are_read_as_they_were_written() {
    for kind in AuthorityKind::ALL {
        let name = format!("pki/authority-{kind}.hex");
        if is_blessed() {
            write_once(&name, &pack(&authority(kind)));
        }
        let stored = sample(&name);
        let read: Authority = rmp_serde::from_slice(&stored).unwrap();
        assert_eq!(read.kind(), kind);
        assert_eq!(pack(&read), stored, "this build writes another encoding");
        let extended = with_new_fields_msgpack(&stored, &[]);
        assert_eq!(rmp_serde::from_slice::<Authority>(&extended).unwrap(), read);
        let bundle = TrustBundle::new(vec![read.certificate().clone()]).unwrap();
        let pem = check(&format!("pki/bundle-{kind}.pem"), bundle.to_pem().as_bytes());
        assert_eq!(TrustBundle::from_pem(std::str::from_utf8(&pem).unwrap()).unwrap(), bundle);
    }
}

#[test]
fn a_service_account_key_is_read_as_it_was_written() {
    let name = "pki/service-account-key.hex";
    if is_blessed() {
        write_once(name, &pack(&ServiceAccountKey::create()));
    }
    let read: ServiceAccountKey = rmp_serde::from_slice(&sample(name)).unwrap();
    assert_eq!(pack(&read), sample(name), "this build writes another encoding");
}

#[test]
fn only_a_founding_token_of_a_release_can_found_a_cluster() {
    if is_blessed() {
        write_once("pki/join-token.txt", Token::generate_join_only().expose().as_bytes());
    }
    let is_join_only = |name| text(name).parse::<Token>().unwrap().id().is_join_only();
    assert!(is_join_only("pki/join-token.txt") && !is_join_only("pki/token.txt"));
}

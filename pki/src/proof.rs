//! Mutual proof that both ends of a session have the token, without sending it.
//!
//! Each side sends an HMAC-SHA256, under its direction's key, of the session's exporter, both
//! public keys and the token id. A relay in the middle has two sessions, so two exporters. A replay
//! is in another session. A reflected proof was made with the other direction's key. Swapped keys
//! give another message. The exporter must come from a full handshake, never from 0-RTT.

use aws_lc_rs::hmac;
use muster_types::PublicKey;

pub use crate::token::HandshakeRole;
use crate::token::{TokenId, TokenVerifier};

/// Label of the TLS exporter (RFC 5705, RFC 8446 section 7.5) in a [`ProofTranscript`], with an empty
/// context and 32 bytes of output. `EXPERIMENTAL` is the prefix of unregistered labels (RFC 5705
/// section 4).
pub const EXPORTER_LABEL: &[u8] = b"EXPERIMENTAL-muster-hello-1";

/// Domain separation: first part of every message, so that no other use of the keys is a proof.
const PURPOSE: &[u8] = b"muster-hello/1 token proof";

/// The same for a redirect, which is no proof that the listener has the token.
const REDIRECT_PURPOSE: &[u8] = b"muster-hello/1 redirect";

/// Content that a proof binds: the session, both keys, the token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProofTranscript {
    /// The session's keying material under [`EXPORTER_LABEL`].
    pub exporter: [u8; 32],
    pub dialer: PublicKey,
    pub listener: PublicKey,
    pub token: TokenId,
}

impl ProofTranscript {
    fn encode(&self) -> Vec<u8> {
        self.encode_for(PURPOSE, &[])
    }

    /// Each part with its length before it (two bytes, big endian), so that the encoding is unique.
    fn encode_for(&self, purpose: &[u8], redirect: &[String]) -> Vec<u8> {
        let parts: [&[u8]; 5] = [
            purpose,
            &self.exporter,
            self.dialer.as_bytes(),
            self.listener.as_bytes(),
            self.token.as_str().as_bytes(),
        ];
        let mut message = Vec::with_capacity(160);
        for part in parts.into_iter().chain(redirect.iter().map(String::as_bytes)) {
            let length = u16::try_from(part.len()).expect("every part is below 64 KiB");
            message.extend_from_slice(&length.to_be_bytes());
            message.extend_from_slice(part);
        }
        message
    }
}

impl TokenVerifier {
    /// Returns the proof that `side` sends.
    pub fn prove(&self, side: HandshakeRole, transcript: &ProofTranscript) -> [u8; 32] {
        let proof = hmac::sign(&self.hmac(side), &transcript.encode());
        proof.as_ref().try_into().expect("HMAC-SHA256 has 32 bytes")
    }

    /// Returns whether `proof` is the proof of `side`, compared in constant time.
    pub fn check(&self, side: HandshakeRole, transcript: &ProofTranscript, proof: &[u8]) -> bool {
        hmac::verify(&self.hmac(side), &transcript.encode(), proof).is_ok()
    }

    /// Returns the proof with which a holder of the verifier sends the dialer to other nodes, through a
    /// listener that does not know the token. It proves nothing about the listener, so a listener that
    /// asks for it cannot pose as a holder of the token.
    pub fn prove_redirect(&self, transcript: &ProofTranscript, redirect: &[String]) -> [u8; 32] {
        let message = transcript.encode_for(REDIRECT_PURPOSE, redirect);
        let proof = hmac::sign(&self.hmac(HandshakeRole::Listener), &message);
        proof.as_ref().try_into().expect("HMAC-SHA256 has 32 bytes")
    }

    /// Returns whether `proof` is the proof of this redirect, compared in constant time.
    pub fn check_redirect(
        &self,
        transcript: &ProofTranscript,
        redirect: &[String],
        proof: &[u8],
    ) -> bool {
        let message = transcript.encode_for(REDIRECT_PURPOSE, redirect);
        hmac::verify(&self.hmac(HandshakeRole::Listener), &message, proof).is_ok()
    }

    fn hmac(&self, side: HandshakeRole) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, self.key(side))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::IdentityKey;
    use crate::token::Token;

    struct Session {
        verifier: TokenVerifier,
        transcript: ProofTranscript,
    }

    fn session() -> Session {
        let token = Token::generate();
        let transcript = ProofTranscript {
            exporter: [7; 32],
            dialer: IdentityKey::generate().public_key(),
            listener: IdentityKey::generate().public_key(),
            token: token.id().clone(),
        };
        Session { verifier: token.verifier(), transcript }
    }

    #[test]
    fn both_sides_prove_to_each_other() {
        let Session { verifier, transcript } = session();
        for side in [HandshakeRole::Dialer, HandshakeRole::Listener] {
            let proof = verifier.prove(side, &transcript);
            assert!(verifier.check(side, &transcript, &proof));
        }
    }

    #[test]
    fn a_relayed_proof_fails_because_the_other_session_has_another_exporter() {
        let Session { verifier, transcript } = session();
        let proof = verifier.prove(HandshakeRole::Dialer, &transcript);
        let other = ProofTranscript { exporter: [8; 32], ..transcript };
        assert!(!verifier.check(HandshakeRole::Dialer, &other, &proof));
    }

    #[test]
    fn a_reflected_proof_fails_because_each_direction_has_its_key() {
        let Session { verifier, transcript } = session();
        let proof = verifier.prove(HandshakeRole::Dialer, &transcript);
        assert!(!verifier.check(HandshakeRole::Listener, &transcript, &proof));
    }

    #[test]
    fn a_proof_with_swapped_or_foreign_keys_fails() {
        let Session { verifier, transcript } = session();
        let proof = verifier.prove(HandshakeRole::Dialer, &transcript);
        let ProofTranscript { dialer, listener, .. } = transcript;
        let stranger = IdentityKey::generate().public_key();
        for (dialer, listener) in [(listener, dialer), (stranger, listener), (dialer, stranger)] {
            let other = ProofTranscript { dialer, listener, ..transcript.clone() };
            assert!(!verifier.check(HandshakeRole::Dialer, &other, &proof));
        }
    }

    #[test]
    fn a_proof_of_another_token_fails_also_under_a_borrowed_id() {
        let Session { verifier, transcript } = session();
        let other = Token::generate();
        let forged = other.verifier().prove(HandshakeRole::Dialer, &transcript);
        assert!(!verifier.check(HandshakeRole::Dialer, &transcript, &forged));
        let renamed = ProofTranscript { token: other.id().clone(), ..transcript.clone() };
        let proof = verifier.prove(HandshakeRole::Dialer, &renamed);
        assert!(!verifier.check(HandshakeRole::Dialer, &transcript, &proof));
    }

    #[test]
    fn a_redirect_names_its_addresses_and_is_no_proof() {
        let Session { verifier, transcript } = session();
        let to = ["192.0.2.1:50000", "192.0.2.2:50000"].map(str::to_owned);
        let proof = verifier.prove_redirect(&transcript, &to);
        assert!(verifier.check_redirect(&transcript, &to, &proof));
        assert!(!verifier.check_redirect(&transcript, &to[..1], &proof));
        let joined = [to.concat()];
        assert!(!verifier.check_redirect(&transcript, &joined, &proof));
        assert!(
            !verifier.check(HandshakeRole::Listener, &transcript, &proof),
            "it proves the token"
        );
        let other = ProofTranscript { exporter: [8; 32], ..transcript.clone() };
        assert!(!verifier.check_redirect(&other, &to, &proof), "it is valid on another session");
        let own = verifier.prove(HandshakeRole::Listener, &transcript);
        assert!(!verifier.check_redirect(&transcript, &[], &own));
    }

    #[test]
    fn a_proof_is_exactly_32_bytes() {
        let Session { verifier, transcript } = session();
        let proof = verifier.prove(HandshakeRole::Dialer, &transcript);
        assert!(!verifier.check(HandshakeRole::Dialer, &transcript, &[]));
        assert!(!verifier.check(HandshakeRole::Dialer, &transcript, &proof[..31]));
        assert!(!verifier.check(HandshakeRole::Dialer, &transcript, &[&proof[..], &[0]].concat()));
    }

    #[test]
    fn no_two_transcripts_share_an_encoding() {
        let Session { transcript, .. } = session();
        let encoded = transcript.encode();
        assert_eq!(encoded.len(), 5 * 2 + PURPOSE.len() + 3 * 32 + 10);
        assert_eq!(&encoded[..2], &[0, 26]);
    }
}

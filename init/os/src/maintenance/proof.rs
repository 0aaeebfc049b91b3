//! Proofs of a shared secret: an HMAC of the TLS session's exporter. A relay has two sessions, so it can pass none on.

use aws_lc_rs::hmac;
use aws_lc_rs::rand::{SecureRandom as _, SystemRandom};
use data_encoding::{BASE32_NOPAD, HEXLOWER};
use muster_pki::operator::OperatorIdentity;
use muster_types::Role;

/// Random bytes of a code. Anybody can get a proof to guess against, so 80 bits.
const CODE_BYTES: usize = 10;

/// The end of the session that makes a proof.
#[derive(Debug, Clone, Copy)]
pub(super) enum Prover {
    Machine = 1,
    Caller = 2,
}

/// The exporter of a session.
#[derive(Debug, Clone, Copy)]
pub(super) struct SessionBinding([u8; 32]);

impl SessionBinding {
    pub(super) fn of<T>(connection: &rustls::ConnectionCommon<T>) -> Result<Self, rustls::Error> {
        connection
            .export_keying_material([0; 32], b"EXPERIMENTAL-muster-maintenance-1", None)
            .map(Self)
    }

    fn parts(self, secret: &str, prover: Prover) -> (hmac::Key, Vec<u8>) {
        (
            hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()),
            [&[prover as u8][..], &self.0].concat(),
        )
    }

    /// Returns what a TPM signs to prove that it is at the machine's end.
    pub(super) fn for_tpm(self) -> Vec<u8> {
        [b"muster-os session 1", &self.0[..]].concat()
    }

    pub(super) fn prove(self, secret: &str, prover: Prover) -> Vec<u8> {
        let (key, message) = self.parts(secret, prover);
        hmac::sign(&key, &message).as_ref().to_vec()
    }

    pub(super) fn check(self, secret: &str, prover: Prover, proof: &[u8]) -> bool {
        let (key, message) = self.parts(secret, prover);
        hmac::verify(&key, &message, proof).is_ok()
    }
}

/// Returns a new code for the console, such as `ABCD-EFGH-IJKL-MNOP`.
pub fn new_code() -> String {
    let mut bytes = [0; CODE_BYTES];
    SystemRandom::new().fill(&mut bytes).expect("the kernel has random bytes");
    normalize_code(&BASE32_NOPAD.encode(&bytes))
}

/// Returns a code as the console shows it. It has no 0, 1 and 8, so these are the letters that look like them.
pub fn normalize_code(typed: &str) -> String {
    let letters = typed.chars().filter(char::is_ascii_alphanumeric).map(|c| match c {
        '0' => 'O',
        '1' => 'I',
        '8' => 'B',
        c => c.to_ascii_uppercase(),
    });
    let letters: Vec<_> = letters.collect();
    letters.chunks(4).map(String::from_iter).collect::<Vec<_>>().join("-")
}

/// The beginnings of the keys of one machine. The key of an image has none.
const OF_CONTROL_PLANE: &str = "control-plane:";
const OF_WORKER: &str = "worker:";

fn derive(secret: &str, label: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    HEXLOWER.encode(hmac::sign(&key, label.as_bytes()).as_ref())
}

/// Returns the secret that an operator's images have. It does not reveal the operator's key.
pub fn image_key(operator: &OperatorIdentity) -> String {
    derive(&operator.to_pem(), "muster-os image 1")
}

/// Returns the key of the machine with this hardware id and role. Each step loses something: an image's key gives that of
/// any machine, the key of a control-plane machine gives its key as a worker, and that gives no other.
pub fn machine_key(key: &str, hardware_id: &str, role: Role) -> String {
    if key.starts_with(OF_WORKER) {
        return key.to_owned();
    }
    let own = if key.starts_with(OF_CONTROL_PLANE) {
        key.to_owned()
    } else {
        OF_CONTROL_PLANE.to_owned() + &derive(key, &format!("muster-os machine 1 {hardware_id}"))
    };
    match role {
        Role::ControlPlane => own,
        Role::Worker => OF_WORKER.to_owned() + &derive(&own, "muster-os worker 1"),
    }
}

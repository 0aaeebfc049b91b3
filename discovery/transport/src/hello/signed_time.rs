//! The time that an admin's first contact gives to machines without a cluster. Pure.

use muster_messages::hello::SignedTime;
use muster_pki::operator::{OperatorIdentity, OperatorSignature};
use muster_types::{OperatorKey, PublicKey, UnixMillis};

/// Keeps the signature from being valid for another purpose.
const LABEL: &[u8] = b"muster time v1\0";

/// `dialer` is the key of the admin's sessions. Nobody else has it, so nobody can replay the time later.
pub fn sign(time: UnixMillis, dialer: &PublicKey, admin: &OperatorIdentity) -> SignedTime {
    let OperatorSignature { key, signature } = admin.sign(&message(time.as_millis(), dialer));
    SignedTime { time_ms: time.as_millis(), key, signature }
}

/// Returns the time if one of these admins has signed it for this dialer.
pub fn verify(wire: SignedTime, dialer: &PublicKey, admins: &[OperatorKey]) -> Option<UnixMillis> {
    let SignedTime { time_ms, key, signature } = wire;
    let signer = OperatorSignature { key, signature }.signer(&message(time_ms, dialer))?;
    admins.contains(&signer).then_some(UnixMillis::from_millis(time_ms))
}

fn message(time_ms: i64, dialer: &PublicKey) -> Vec<u8> {
    [LABEL, dialer.as_bytes(), &time_ms.to_be_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use muster_pki::identity::IdentityKey;

    use super::*;

    #[test]
    fn only_the_unchanged_time_of_an_admin_in_their_own_session_counts() {
        let (admin, time) = (OperatorIdentity::generate(), UnixMillis::from_millis(7));
        let [dialer, other] = [(); 2].map(|()| IdentityKey::generate().public_key());
        let (wire, admins) = (sign(time, &dialer, &admin), [admin.public_key()]);
        assert_eq!(verify(wire.clone(), &dialer, &admins), Some(time));
        assert_eq!(verify(wire.clone(), &other, &admins), None);
        assert_eq!(verify(SignedTime { time_ms: 8, ..wire }, &dialer, &admins), None);
        let foreign = sign(time, &dialer, &OperatorIdentity::generate());
        assert_eq!(verify(foreign, &dialer, &admins), None);
    }
}

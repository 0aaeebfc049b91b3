//! The envelope with which an admin unlocks a disk: its passphrase and its machine's key, encrypted with age for the
//! owner's recovery keys. It lies in the disk's header, so it needs no cluster. Whoever changes the machine's key in it
//! loses the passphrase. Pure, apart from randomness.

use anyhow::{Context as _, Result, anyhow};
use aws_lc_rs::rand::{SecureRandom as _, SystemRandom};
use data_encoding::{BASE64, HEXLOWER};
use muster_age::{DecryptError, Recipients};
use serde::{Deserialize, Serialize};

const PASSPHRASE_BYTES: usize = 32;

/// The content of an envelope.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DiskSecret {
    /// Opens both volumes of one disk.
    pub passphrase: String,
    /// Of [`crate::tpm::MachineKey`]; empty if the TPM gives none.
    pub machine_key: Vec<u8>,
    /// Name of the node, so that an admin knows whose disk a machine presents.
    pub node: String,
}

/// Omits the passphrase.
impl std::fmt::Debug for DiskSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DiskSecret").finish_non_exhaustive()
    }
}

pub(crate) fn new_passphrase() -> String {
    let mut bytes = [0; PASSPHRASE_BYTES];
    SystemRandom::new().fill(&mut bytes).expect("the kernel has random bytes");
    HEXLOWER.encode(&bytes)
}

pub(crate) fn is_passphrase(text: &[u8]) -> bool {
    HEXLOWER.decode(text).is_ok_and(|bytes| bytes.len() == PASSPHRASE_BYTES)
}

impl DiskSecret {
    /// Returns the envelope, in base64.
    pub(crate) fn wrap(&self, keys: &[String]) -> Result<String> {
        let recipients = Recipients::parse(keys).context("cannot use the recovery keys")?;
        let json = serde_json::to_vec(self).context("cannot encode the passphrase")?;
        let encrypted = recipients.encrypt(&json).context("cannot encrypt the passphrase")?;
        Ok(BASE64.encode(&encrypted))
    }

    /// Opens an envelope with any private key in a file.
    pub fn unwrap_with(envelope: &str, key_file: &str) -> Result<Self> {
        let damaged = || anyhow!("the disk's header is damaged");
        let bytes = BASE64.decode(envelope.as_bytes()).map_err(|_| damaged())?;
        let mut json = Vec::new();
        muster_age::decrypt(&bytes[..], key_file, &mut json).map_err(|error| match error {
            DecryptError::NoKey => anyhow!(error),
            DecryptError::OtherKeys => anyhow!("it is no recovery key of this disk"),
            DecryptError::Data(_) => damaged(),
        })?;
        serde_json::from_slice(&json).map_err(|_| damaged())
    }
}

#[cfg(test)]
mod tests {
    use muster_age::generate_key;
    use muster_config::MAX_POST_QUANTUM_RECOVERY_KEYS;

    use super::*;

    #[test]
    fn only_its_keys_open_an_envelope_and_a_change_spoils_it() {
        let [first, second, other] = [(); 3].map(|()| generate_key());
        let secret = DiskSecret {
            passphrase: new_passphrase(),
            machine_key: vec![4, 1, 2],
            node: "cp-1".to_owned(),
        };
        let envelope = secret.wrap(&[first.1, second.1.clone()]).unwrap();
        let from_windows = second.0.replace('\n', "\r\n");
        for file in [&first.0, &from_windows] {
            assert_eq!(DiskSecret::unwrap_with(&envelope, file).unwrap(), secret);
        }
        let mut changed = BASE64.decode(envelope.as_bytes()).unwrap();
        *changed.iter_mut().nth_back(20).unwrap() ^= 1;
        for (envelope, file, problem) in [
            (&envelope, &other.0, "no recovery key of this disk"),
            (&envelope, &second.1, "AGE-SECRET-KEY-"),
            (&BASE64.encode(&changed), &first.0, "damaged"),
        ] {
            assert!(
                format!("{:#}", DiskSecret::unwrap_with(envelope, file).unwrap_err())
                    .contains(problem)
            );
        }
        assert!(
            format!("{:#}", secret.wrap(&[format!("age1{}", "q".repeat(58))]).unwrap_err())
                .contains("mistyped")
        );
    }

    #[test]
    fn the_largest_envelope_leaves_room_for_two_seals_in_a_header() {
        // Of the JSON in a LUKS2 header: its size, three key slots with the rest, and a seal by a TPM that has only RSA.
        const AREA: usize = 12 << 10;
        const SLOTS: usize = 1400;
        const SEAL: usize = 1750;
        let keys = [(); MAX_POST_QUANTUM_RECOVERY_KEYS].map(|()| generate_key().1);
        let secret = DiskSecret {
            passphrase: new_passphrase(),
            machine_key: vec![255; 65],
            node: "n".repeat(63),
        };
        let envelope = secret.wrap(&keys).unwrap();
        assert!(envelope.len() + SLOTS + 2 * SEAL < AREA, "{}", envelope.len());
    }

    #[test]
    fn an_emptied_file_is_no_passphrase() {
        assert!(is_passphrase(new_passphrase().as_bytes()));
        assert!(!is_passphrase(b"") && !is_passphrase(&[0; 64]));
    }

    #[test]
    fn the_content_keeps_its_format() {
        let secret = DiskSecret {
            passphrase: "ab".to_owned(),
            machine_key: vec![4, 1],
            node: "cp-1".to_owned(),
        };
        let stored =
            muster_compat::check("node/os-disk-secret.json", &serde_json::to_vec(&secret).unwrap());
        assert_eq!(serde_json::from_slice::<DiskSecret>(&stored).unwrap(), secret);
    }
}

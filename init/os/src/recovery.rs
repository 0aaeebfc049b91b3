//! The envelope with which an admin unlocks a disk: its passphrase and its machine's key, encrypted with age for the
//! owner's recovery keys. It lies in the disk's header, so it needs no cluster. Whoever changes the machine's key in it
//! loses the passphrase. Pure, apart from randomness.

#![expect(deprecated, reason = "X25519 is the only kind of key that age before 1.3 has")]

use std::io::{Read as _, Write as _};

use age::secrecy::ExposeSecret as _;
use age::x25519::{Identity, Recipient};
use age::{Decryptor, Encryptor};
use anyhow::{Context as _, Result, anyhow, bail};
use aws_lc_rs::rand::{SecureRandom as _, SystemRandom};
use data_encoding::{BASE64, HEXLOWER};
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

/// Returns a new recovery key as a file of `age-keygen`, and its public key.
pub fn new_key() -> (String, String) {
    let key = Identity::generate();
    let public = key.to_public().to_string();
    (format!("# public key: {public}\n{}\n", key.to_string().expose_secret()), public)
}

fn recipients(keys: &[String]) -> Result<Vec<Recipient>> {
    let wrong = |key| anyhow!("the recovery key {key} is mistyped; copy it again");
    keys.iter().map(|key| key.parse().map_err(|_| wrong(key))).collect()
}

/// Refuses public keys with a wrong checksum.
pub fn check_keys(keys: &[String]) -> Result<()> {
    recipients(keys).map(drop)
}

impl DiskSecret {
    /// Returns the envelope, in base64.
    pub(crate) fn wrap(&self, keys: &[String]) -> Result<String> {
        let recipients = recipients(keys)?;
        let all = recipients.iter().map(|one| -> &dyn age::Recipient { one });
        let encryptor = Encryptor::with_recipients(all).context("cannot encrypt the passphrase")?;
        let written = encryptor.wrap_output(Vec::new()).and_then(|mut writer| {
            writer.write_all(&serde_json::to_vec(self)?)?;
            writer.finish()
        });
        Ok(BASE64.encode(&written.context("cannot encrypt the passphrase")?))
    }

    /// Opens an envelope with any private key in a file.
    pub fn unwrap_with(envelope: &str, key_file: &str) -> Result<Self> {
        let lines = key_file.lines();
        let keys: Vec<Identity> = lines.filter_map(|line| line.trim().parse().ok()).collect();
        if keys.is_empty() {
            bail!("the file has no line that begins with AGE-SECRET-KEY-1");
        }
        let damaged = || anyhow!("the disk's header is damaged");
        let bytes = BASE64.decode(envelope.as_bytes()).map_err(|_| damaged())?;
        let decryptor = Decryptor::new_buffered(&bytes[..]).map_err(|_| damaged())?;
        let opened = decryptor.decrypt(keys.iter().map(|key| -> &dyn age::Identity { key }));
        let mut reader = opened.map_err(|_| anyhow!("it is no recovery key of this disk"))?;
        let mut json = Vec::new();
        reader.read_to_end(&mut json).map_err(|_| damaged())?;
        serde_json::from_slice(&json).map_err(|_| damaged())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_keys_open_an_envelope_and_a_change_spoils_it() {
        let [first, second, other] = [(); 3].map(|()| new_key());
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
            (&envelope, &second.1, "AGE-SECRET-KEY-1"),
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

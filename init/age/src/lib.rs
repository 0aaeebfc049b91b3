//! Encryption with age (<https://age-encryption.org/v1>), whose stock program opens the files too. New keys are
//! post-quantum; those of X25519 still work. No error repeats a key.

#[cfg(test)]
mod tests;
mod x25519;

use std::fmt;
use std::io::{self, BufRead, Write};

use age::secrecy::ExposeSecret as _;
use age::stream::{StreamReader, StreamWriter};
use age::{Decryptor, Encryptor, Identity, Recipient, pq};
use muster_config::{check_one_kind, parse_age_key};

type PublicKey = Box<dyn Recipient + Send + Sync>;
type PrivateKey = Box<dyn Identity>;

/// Returns a new post-quantum key as a file of `age-keygen`, and its public key.
pub fn generate_key() -> (String, String) {
    let key = pq::Identity::generate();
    let public = key.to_public().to_string();
    (format!("# public key: {public}\n{}\n", key.to_string().expose_secret()), public)
}

/// Why nothing can be encrypted for a list of public keys.
#[derive(Debug, thiserror::Error)]
pub enum RecipientsError {
    #[error("key {number} {why}")]
    Invalid { number: usize, why: String },
    #[error("the list {0}")]
    Mixed(String),
}

/// Public keys of one kind. Each of their private keys decrypts.
pub struct Recipients(Vec<PublicKey>);

impl fmt::Debug for Recipients {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Recipients").finish_non_exhaustive()
    }
}

impl Recipients {
    pub fn parse(texts: &[String]) -> Result<Self, RecipientsError> {
        let mut keys = Vec::new();
        for (number, text) in (1..).zip(texts) {
            keys.push(public_key(text).map_err(|why| RecipientsError::Invalid { number, why })?);
        }
        let name = |index| format!("key {}", index + 1);
        check_one_kind(texts, name).map_err(RecipientsError::Mixed)?;
        Ok(Self(keys))
    }

    /// Returns a writer that encrypts into `output`. The file is whole only after its `finish`.
    pub fn writer<W: Write>(&self, output: W) -> io::Result<StreamWriter<W>> {
        let keys = self.0.iter().map(|key| -> &dyn Recipient { &**key });
        Encryptor::with_recipients(keys).map_err(io::Error::other)?.wrap_output(output)
    }

    pub fn encrypt(&self, plain: &[u8]) -> io::Result<Vec<u8>> {
        let mut writer = self.writer(Vec::new())?;
        writer.write_all(plain)?;
        writer.finish()
    }
}

fn public_key(text: &str) -> Result<PublicKey, String> {
    let text = parse_age_key(text)?;
    match text.parse::<pq::Recipient>() {
        Ok(key) => Ok(Box::new(key)),
        Err(_) => x25519::public_key(&text).ok_or_else(|| "is mistyped; copy it again".to_owned()),
    }
}

fn private_key(line: &str) -> Option<PrivateKey> {
    match line.parse::<pq::Identity>() {
        Ok(key) => Some(Box::new(key)),
        Err(_) => x25519::private_key(line),
    }
}

/// Returns the public key of the first private key in a file of `age-keygen`.
pub fn public_key_of(key_file: &str) -> Option<String> {
    key_file.lines().map(str::trim).find_map(|line| match line.parse::<pq::Identity>() {
        Ok(key) => Some(key.to_public().to_string()),
        Err(_) => x25519::public_key_of(line),
    })
}

/// Why a file was not decrypted.
#[derive(Debug, thiserror::Error)]
pub enum DecryptError {
    #[error("the file of the key has no intact line that begins with AGE-SECRET-KEY-")]
    NoKey,
    #[error("it is encrypted for other keys")]
    OtherKeys,
    /// The input is damaged or no file of age, or reading or writing has failed.
    #[error(transparent)]
    Data(#[from] io::Error),
}

impl From<age::DecryptError> for DecryptError {
    fn from(error: age::DecryptError) -> Self {
        match error {
            age::DecryptError::NoMatchingKeys => Self::OtherKeys,
            other => Self::Data(io::Error::other(other)),
        }
    }
}

/// Decrypts with any private key in `key_file`, the text of one or more files of `age-keygen`.
pub fn decrypt(from: impl BufRead, key_file: &str, mut to: impl Write) -> Result<(), DecryptError> {
    io::copy(&mut reader(from, key_file)?, &mut to)?;
    Ok(())
}

/// Like [`decrypt`], as a reader. It has read only the header. A cut file fails at its end.
pub fn reader<R: BufRead>(from: R, key_file: &str) -> Result<StreamReader<R>, DecryptError> {
    let keys: Vec<_> = key_file.lines().filter_map(|line| private_key(line.trim())).collect();
    if keys.is_empty() {
        return Err(DecryptError::NoKey);
    }
    let keys = keys.iter().map(|key| -> &dyn Identity { &**key });
    Ok(Decryptor::new_buffered(from)?.decrypt(keys)?)
}

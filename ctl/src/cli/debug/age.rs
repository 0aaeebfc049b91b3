//! Encryption for recipients of age, in its format (<https://age-encryption.org/v1>): anybody can decrypt it
//! with the stock program. Only X25519 recipients, which `age-keygen` makes.
//!
//! A random file key encrypts the text. For each recipient the header has that key, encrypted with a key
//! that only it can derive.

use std::fmt::Write as _;
use std::io;
use std::str::FromStr;

use data_encoding::BASE64_NOPAD;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::agreement::{EphemeralPrivateKey, UnparsedPublicKey, X25519, agree_ephemeral};
use ring::error::Unspecified;
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::hmac;
use ring::rand::{SecureRandom as _, SystemRandom};
use zeroize::Zeroizing;

/// Start of a recipient: the human-readable part of its Bech32 text, and the separator.
const PREFIX: &str = "age1";

const BECH32: &[u8; 32] = b"qpzry9x8gf2tvdw0s3jn54khce6mua7l";

/// Characters of the checksum.
const CHECKSUM_LEN: usize = 6;

/// Bytes of the text that are encrypted at a time.
const CHUNK: usize = 64 << 10;

/// Public key of a reader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Recipient([u8; 32]);

impl FromStr for Recipient {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        decode(text).map(Self).ok_or_else(|| {
            format!("{text:?} is not a public key of age, such as `age-keygen` prints: age1…")
        })
    }
}

/// Decodes Bech32 (BIP 173).
fn decode(text: &str) -> Option<[u8; 32]> {
    let symbols = text.strip_prefix(PREFIX)?.bytes();
    let value = |symbol| BECH32.iter().position(|known| *known == symbol);
    let values: Vec<u32> =
        symbols.map(|symbol| u32::try_from(value(symbol)?).ok()).collect::<Option<_>>()?;
    let name = || "age".bytes().map(u32::from);
    let checked = name().map(|c| c >> 5).chain([0]).chain(name().map(|c| c & 31));
    if checksum(checked.chain(values.iter().copied())) != 1 {
        return None;
    }
    let data = &values[..values.len().checked_sub(CHECKSUM_LEN)?];
    let (mut bytes, mut bits, mut buffer) = (Vec::new(), 0, 0_u32);
    for value in data {
        buffer = (buffer << 5 | value) & 0xfff;
        bits += 5;
        if bits >= 8 {
            bits -= 8;
            bytes.push((buffer >> bits & 0xff) as u8);
        }
    }
    bytes.try_into().ok()
}

fn checksum(values: impl Iterator<Item = u32>) -> u32 {
    const GENERATOR: [u32; 5] = [0x3b6a_57b2, 0x2650_8e6d, 0x1ea1_19fa, 0x3d42_33dd, 0x2a14_62b3];
    values.fold(1, |sum, value| {
        let top = sum >> 25;
        let shifted = (sum & 0x01ff_ffff) << 5 ^ value;
        let terms = GENERATOR.iter().enumerate().filter(|(bit, _)| top >> bit & 1 == 1);
        terms.fold(shifted, |sum, (_, term)| sum ^ term)
    })
}

/// Encrypts a text for all recipients.
pub(super) fn encrypt(recipients: &[Recipient], text: &[u8]) -> io::Result<Vec<u8>> {
    let failed = |_: Unspecified| io::Error::other("cannot encrypt for this public key of age");
    let random = SystemRandom::new();
    let mut file_key = Zeroizing::new([0; 16]);
    random.fill(file_key.as_mut()).map_err(failed)?;
    let mut header = "age-encryption.org/v1\n".to_owned();
    for recipient in recipients {
        header.push_str(&stanza(recipient, &file_key, &random).map_err(failed)?);
    }
    header.push_str("---");
    let key = derive(file_key.as_ref(), &[], b"header").map_err(failed)?;
    let code = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key.as_ref()), header.as_bytes());
    writeln!(header, " {}", BASE64_NOPAD.encode(code.as_ref())).expect("memory takes it");

    let mut nonce = [0; 16];
    random.fill(&mut nonce).map_err(failed)?;
    let key = derive(file_key.as_ref(), &nonce, b"payload").map_err(failed)?;
    let mut encrypted = [header.as_bytes(), &nonce].concat();
    let mut chunks = text.chunks(CHUNK).peekable();
    let mut number = 0_u64;
    loop {
        let chunk = chunks.next().unwrap_or_default();
        let is_last = chunks.peek().is_none();
        let mut nonce = [0; 12];
        nonce[3..11].copy_from_slice(&number.to_be_bytes());
        nonce[11] = is_last.into();
        encrypted.extend(seal(&key, nonce, chunk).map_err(failed)?);
        number += 1;
        if is_last {
            return Ok(encrypted);
        }
    }
}

/// The part of the header for one recipient.
fn stanza(
    Recipient(recipient): &Recipient,
    file_key: &[u8; 16],
    random: &SystemRandom,
) -> Result<String, Unspecified> {
    let ephemeral = EphemeralPrivateKey::generate(&X25519, random)?;
    let share = ephemeral.compute_public_key()?;
    let salt = [share.as_ref(), recipient].concat();
    let recipient = UnparsedPublicKey::new(&X25519, recipient);
    let key = agree_ephemeral(ephemeral, &recipient, |shared| {
        derive(shared, &salt, b"age-encryption.org/v1/X25519")
    })??;
    let wrapped = seal(&key, [0; 12], file_key)?;
    let [share, wrapped] = [share.as_ref(), &wrapped].map(|bytes| BASE64_NOPAD.encode(bytes));
    Ok(format!("-> X25519 {share}\n{wrapped}\n"))
}

/// HKDF with SHA-256.
fn derive(secret: &[u8], salt: &[u8], purpose: &[u8]) -> Result<Zeroizing<[u8; 32]>, Unspecified> {
    let mut key = Zeroizing::new([0; 32]);
    let salted = Salt::new(HKDF_SHA256, salt).extract(secret);
    salted.expand(&[purpose], HKDF_SHA256)?.fill(key.as_mut())?;
    Ok(key)
}

fn seal(key: &[u8; 32], nonce: [u8; 12], text: &[u8]) -> Result<Vec<u8>, Unspecified> {
    let key = LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, key)?);
    let mut sealed = text.to_vec();
    key.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut sealed)?;
    Ok(sealed)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use super::*;

    /// Runs a program of the Debian package `age`.
    fn run(program: &str, arguments: &[&str]) -> Vec<u8> {
        let output = Command::new(program).args(arguments).output();
        let output = output.unwrap_or_else(|error| panic!("run {program} (Debian: age): {error}"));
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    }

    #[test]
    fn the_stock_program_decrypts_a_text_of_any_length_with_either_key() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name).display().to_string();
        let keys = ["one", "two"].map(path);
        let recipients = keys.clone().map(|key| {
            run("age-keygen", &["-o", &key]);
            String::from_utf8(run("age-keygen", &["-y", &key])).unwrap().trim().parse().unwrap()
        });
        for length in [0, 1, CHUNK - 1, CHUNK, CHUNK + 1, 3 * CHUNK] {
            let text: Vec<u8> = (0..=250).cycle().take(length).collect();
            fs::write(path("encrypted"), encrypt(&recipients, &text).unwrap()).unwrap();
            for key in &keys {
                assert!(run("age", &["-d", "-i", key, &path("encrypted")]) == text, "{length}");
            }
        }
    }

    #[test]
    fn a_mistyped_key_is_refused() {
        // An example of age's own documentation.
        let key = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";
        assert!(key.parse::<Recipient>().is_ok());
        for wrong in [
            "",
            "age1",
            &key[1..],
            &key[..60],
            &key.replace("ql3", "ql2"),
            &key.to_uppercase(),
            &format!("{key}q"),
            "AGE-SECRET-KEY-1",
        ] {
            assert!(wrong.parse::<Recipient>().is_err(), "{wrong}");
        }
    }
}

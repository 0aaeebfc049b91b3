//! Parsers of the credentials and certificates of registries. No error repeats its text.

use data_encoding::BASE64;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use zeroize::Zeroizing;

use super::SecretText;
use super::registries::authority;
use super::value::not_redacted;

/// The registry of images whose name has none.
pub const DOCKER_HUB: &str = "docker.io";

/// The host that containerd contacts for it.
pub const DOCKER_HUB_HOST: &str = "registry-1.docker.io";

/// Returns `HOST[:PORT]` in lower case, and one name for Docker Hub.
pub(super) fn host(text: &str) -> Result<String, String> {
    match authority(text) {
        None => Err("has a key that is not HOST[:PORT], such as registry.example.com".to_owned()),
        Some(host) if host.starts_with('[') => {
            Err("has an IPv6 address, which containerd 1.6 cannot read; use a name".to_owned())
        }
        Some(host) if [DOCKER_HUB_HOST, "index.docker.io"].contains(&host.as_str()) => {
            Ok(DOCKER_HUB.to_owned())
        }
        Some(host) => Ok(host),
    }
}

/// A password may have several lines: that of Google's registries is a file of JSON.
pub(super) fn credential(text: &str) -> Result<SecretText, String> {
    not_redacted(text)?;
    if text.is_empty() || text.contains(|c: char| c.is_control() && !c.is_ascii_whitespace()) {
        return Err("must be text without control characters, and not empty".to_owned());
    }
    Ok(SecretText::new(text.to_owned()))
}

/// HTTP's basic authentication ends the name at the first colon (RFC 7617).
pub(super) fn username(text: &str) -> Result<SecretText, String> {
    if text.contains(':') { Err("cannot have a colon".to_owned()) } else { credential(text) }
}

/// Checks `USER:PASSWORD` in base64, as Docker's `config.json` has it.
pub(super) fn encoded_login(text: &str) -> Result<SecretText, String> {
    not_redacted(text)?;
    decode_login(text)
        .map(|_| SecretText::new(text.to_owned()))
        .ok_or_else(|| "must be USER:PASSWORD in base64".to_owned())
}

/// Returns user and password. Docker leaves the password empty next to an identity token.
pub(super) fn decode_login(text: &str) -> Option<(SecretText, SecretText)> {
    let decoded = decode(text)?;
    let (user, password) = decoded.split_once(':')?;
    let is_valid = password.is_empty() || credential(password).is_ok();
    is_valid.then_some((username(user).ok()?, SecretText::new(password.to_owned())))
}

pub(super) fn certificates(text: &str) -> Result<SecretText, String> {
    pem(text, "certificates", |pem| {
        let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
        all.is_ok_and(|all| !all.is_empty())
    })
}

pub(super) fn private_key(text: &str) -> Result<SecretText, String> {
    pem(text, "a private key without a password", |pem| PrivateKeyDer::from_pem_slice(pem).is_ok())
}

/// Returns PEM, which Talos has in base64.
fn pem(text: &str, what: &str, is_valid: fn(&[u8]) -> bool) -> Result<SecretText, String> {
    not_redacted(text)?;
    let pem = decode(text).unwrap_or_else(|| text.to_owned().into());
    is_valid(pem.as_bytes())
        .then(|| SecretText::new(pem.to_string()))
        .ok_or_else(|| format!("must be {what} as PEM, plain or in base64"))
}

/// Decodes base64, which may be wrapped into lines.
fn decode(text: &str) -> Option<Zeroizing<String>> {
    let joined = Zeroizing::new(text.split_ascii_whitespace().collect::<String>());
    String::from_utf8(BASE64.decode(joined.as_bytes()).ok()?).ok().map(Zeroizing::new)
}

//! Names of images (<https://github.com/distribution/reference>).

use std::fmt;
use std::net::Ipv6Addr;
use std::str::FromStr;

use muster_types::text::quoted;

/// Bytes of a name with its registry, and of a tag, as that grammar has them.
const MAX_NAME: usize = 255;
const MAX_TAG: usize = 128;

/// The full name under which kubelet looks for an image. It is no option of `ctr`, and has no password.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageReference(String);

impl ImageReference {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns its `HOST[:PORT]`.
    pub fn registry(&self) -> &str {
        self.0.split('/').next().unwrap_or_default()
    }
}

impl fmt::Display for ImageReference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for ImageReference {
    type Err = String;

    /// Completes the registry and the tag as kubelet does. A digest replaces the tag.
    fn from_str(text: &str) -> Result<Self, String> {
        complete(text).map(Self).ok_or_else(|| {
            // The part before an @ may be a password.
            let shown = if text.contains('@') { "this".to_owned() } else { quoted(text) };
            format!(
                "{shown} is not the name of an image, such as registry.example.com/team/web:1.2"
            )
        })
    }
}

fn complete(text: &str) -> Option<String> {
    let (named, digest) = text.split_once('@').map_or((text, None), |(a, b)| (a, Some(b)));
    let tagged = named.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
    let (name, tag) = tagged.unwrap_or((named, "latest"));
    let (registry, path) = match name.split_once('/') {
        Some(("index.docker.io", path)) => ("docker.io", path),
        Some((host, path)) if host.contains(['.', ':']) || host == "localhost" => (host, path),
        _ => ("docker.io", name),
    };
    let library = if registry == "docker.io" && !path.contains('/') { "library/" } else { "" };
    let name = format!("{registry}/{library}{path}");
    let with_port = registry.rsplit_once(':').filter(|_| !registry.ends_with(']'));
    let (host, port) = with_port.unwrap_or((registry, "443"));
    let is_valid = (is_word(host, ".-") || is_ipv6(host))
        && port.bytes().all(|byte| byte.is_ascii_digit())
        && port.parse::<u16>().is_ok()
        && path.split('/').all(|part| is_word(part, "._-"))
        && !path.contains(|c: char| c.is_ascii_uppercase())
        && is_word(&tag.replace('_', "0"), ".-")
        && name.len() <= MAX_NAME
        && tag.len() <= MAX_TAG
        && digest.is_none_or(is_digest);
    is_valid.then(|| match digest {
        Some(digest) => format!("{name}@{digest}"),
        None => format!("{name}:{tag}"),
    })
}

/// Returns true for letters, digits and these signs, with none of the signs first.
fn is_word(text: &str, signs: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || signs.contains(c))
}

/// Returns true for an IPv6 address in brackets. That grammar has no form with dots.
fn is_ipv6(host: &str) -> bool {
    let address = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    address.is_some_and(|text| !text.contains('.') && text.parse::<Ipv6Addr>().is_ok())
}

pub(super) fn is_digest(text: &str) -> bool {
    let is_hex = |hex: &str| hex.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    text.strip_prefix("sha256:").is_some_and(|hex| hex.len() == 64 && is_hex(hex))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_completed_as_kubelet_does() {
        let digest = format!("sha256:{}", "a".repeat(64));
        for (short, full) in [
            ("busybox", "docker.io/library/busybox:latest"),
            ("team/web:1.2", "docker.io/team/web:1.2"),
            ("index.docker.io/busybox:_1", "docker.io/library/busybox:_1"),
            ("localhost/web", "localhost/web:latest"),
            ("10.0.0.1:5000/web", "10.0.0.1:5000/web:latest"),
            ("[fd00::1]:5000/web", "[fd00::1]:5000/web:latest"),
            ("[fd00::1]/web:2", "[fd00::1]/web:2"),
            (&format!("quay.io/a/b:1@{digest}"), &format!("quay.io/a/b@{digest}")),
        ] {
            assert_eq!(short.parse::<ImageReference>().unwrap().as_str(), full);
        }
    }

    #[test]
    fn an_option_or_a_password_is_no_name() {
        let long = "a".repeat(MAX_NAME);
        for wrong in [
            "",
            "--help",
            "-a.b/c",
            "a b",
            "Web",
            "a.b/../c",
            "a:",
            "fd00::1/web",
            "[zz:1]/web",
            "[::ffff:1.2.3.4]/web",
            "a@sha256:1",
            "me:hunter2@a.b/c",
            &long,
        ] {
            let error = wrong.parse::<ImageReference>().unwrap_err();
            assert!(!error.contains("hunter2"), "{error}");
        }
    }
}

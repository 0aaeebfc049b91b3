//! Kinds of the values in `fields::os`. None has a line end, and few a space: they go into files of systemd.

use std::net::IpAddr;
use std::path::PathBuf;

use muster_types::Subnet;
use muster_types::number::parse_digits;
use muster_types::text::quoted;

use super::selectors::{parse_size, size_matches};
use crate::kind::Kind;
use crate::{age_keys, value};

/// Bytes of a value. Arguments of the kernel have 2,048 in all.
const MAX_TEXT: usize = 1024;

const BOND_MODES: &[&str] = &[
    "active-backup",
    "802.3ad",
    "balance-rr",
    "balance-xor",
    "broadcast",
    "balance-tlb",
    "balance-alb",
];
const FILE_SYSTEMS: &[&str] = &["ext4", "xfs"];
const LACP_RATES: &[&str] = &["slow", "fast"];
const HASH_POLICIES: &[&str] = &["layer2", "layer2+3", "layer3+4", "encap2+3", "encap3+4"];
const PROXY_VARIABLES: &[&str] =
    &["http_proxy", "https_proxy", "no_proxy", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"];

/// Arguments of the kernel that would start other programs than those of the verified root, or prevent a fallback.
const RESERVED_ARGUMENTS: [&str; 15] = [
    "sysctl",
    "panic",
    "oops",
    "init",
    "rdinit",
    "initrd",
    "root",
    "rootflags",
    "rootfstype",
    "roothash",
    "usrhash",
    "rw",
    "--",
    "mount",
    "muster",
];

pub(crate) static WORD: Kind<String> = Kind::scalar(["word", "words"], word);

pub(crate) static GLOB: Kind<String> = Kind::scalar(["pattern", "patterns"], |text| {
    let is_valid = (1..=MAX_TEXT).contains(&text.len()) && !text.contains(char::is_control);
    is_valid.then(|| text.to_owned()).ok_or_else(|| "must be one line of text".to_owned())
});

pub(crate) static KERNEL_ARG: Kind<String> = Kind::scalar(["argument", "arguments"], |text| {
    let name = text.split(['=', '.']).next().unwrap_or_default();
    let is_for_init = ["systemd", "rd", "udev"].contains(&name) || name.starts_with("SYSTEMD_");
    if is_for_init || RESERVED_ARGUMENTS.contains(&name) {
        return Err(format!("{} would change what the image starts; remove it", quoted(text)));
    }
    word(text)
});

pub(crate) static MODULE: Kind<String> =
    Kind::text(["name", "names"], "^[A-Za-z0-9][A-Za-z0-9_-]*$", |text| {
        let is_name = |b: u8| b.is_ascii_alphanumeric() || b"_-".contains(&b);
        let is_valid = text.starts_with(char::is_alphanumeric) && text.bytes().all(is_name);
        if is_valid { word(text) } else { Err("must be a module's name, such as nbd".to_owned()) }
    });

pub(crate) static EXTENSION: Kind<String> =
    Kind::text(["name", "names"], "^[a-z0-9][a-z0-9-]*$", |text| {
        let is_name = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
        let is_valid =
            (1..=63).contains(&text.len()) && !text.starts_with('-') && text.bytes().all(is_name);
        let wrong = || format!("{} is not a name such as open-iscsi", quoted(text));
        is_valid.then(|| text.to_owned()).ok_or_else(wrong)
    });

pub(crate) static AGE_RECIPIENT: Kind<String> =
    Kind::text(["public key", "public keys"], age_keys::PATTERN, age_keys::parse_age_key);

pub(crate) static CIDR: Kind<String> =
    Kind::text(["address/prefix", "addresses with prefix"], "^[0-9A-Fa-f:.]+/[0-9]+$", |text| {
        let parsed = text.split_once('/').and_then(|(address, bits)| {
            let (address, bits) = (address.parse::<IpAddr>().ok()?, parse_digits(bits)?);
            Subnet::containing(address, bits).map(|_| format!("{address}/{bits}"))
        });
        parsed.ok_or_else(|| format!("{} is not an address such as 10.0.0.11/24", quoted(text)))
    });

pub(crate) static NUMBER: Kind<u32> = Kind::integer("number", (0, u32::MAX as u64), &[], number);

pub(crate) static MTU: Kind<u32> = Kind::integer("number", (576, 65_535), &[], number);

pub(crate) static VLAN_ID: Kind<u32> = Kind::integer("number", (1, 4094), &[], number);

pub(crate) static BOND_MODE: Kind<String> = Kind::word(BOND_MODES, |text| among(text, BOND_MODES));

pub(crate) static LACP_RATE: Kind<String> = Kind::word(LACP_RATES, |text| among(text, LACP_RATES));

pub(crate) static HASH_POLICY: Kind<String> =
    Kind::word(HASH_POLICIES, |text| among(text, HASH_POLICIES));

pub(crate) static PROXY_VARIABLE: Kind<String> =
    Kind::text(["variable", "variables"], "^[A-Za-z_]+$", |text| among(text, PROXY_VARIABLES));

/// A URL may have a password, so no message repeats it. Talos users write lists with spaces.
pub(crate) static PROXY_VALUE: Kind<String> = Kind::scalar(["value", "values"], |text| {
    value::not_redacted(text).and_then(|()| word(&text.replace(", ", ",")))
});

pub(crate) static SIZE: Kind<u64> = Kind::scalar(["size", "sizes"], |text| {
    parse_size(text).ok_or_else(|| format!("{} is not a size such as 100GB or 2TiB", quoted(text)))
});

pub(crate) static SIZE_CONDITION: Kind<String> = Kind::scalar(["size", "sizes"], |text| {
    let wrong = || format!("{} is not a size such as 500GB or \">= 1TB\"", quoted(text));
    size_matches(text, 0).map(|_| text.to_owned()).ok_or_else(wrong)
});

pub(crate) static MOUNTPOINT: Kind<PathBuf> =
    Kind::text(["absolute path", "absolute paths"], "^/var/", |text| {
        let path = value::file_path(text)?;
        let is_below = |base: &&str| path.starts_with(base) && path.components().count() > 3;
        let is_system =
            ["/var/lib/muster", "/var/lib/systemd"].iter().any(|own| path.starts_with(own));
        if ["/var/mnt", "/var/lib"].iter().any(is_below) && !is_system {
            return Ok(path);
        }
        Err("must be below /var/mnt or /var/lib, and not Muster's own directory".to_owned())
    });

pub(crate) static FILE_SYSTEM: Kind<String> =
    Kind::word(FILE_SYSTEMS, |text| among(text, FILE_SYSTEMS));

/// It ends the name in the partition table, which has 36 characters. Those of other partitions end in a number.
pub(crate) static PARTITION_NAME: Kind<String> =
    Kind::text(["name", "names"], "^[a-z][a-z0-9-]{0,23}$", |text| {
        let is_plain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
        let begins_well = text.starts_with(|c: char| c.is_ascii_lowercase());
        if begins_well && text.len() <= 24 && text.bytes().all(is_plain) {
            return Ok(text.to_owned());
        }
        Err("must be a small letter and up to 23 more small letters, digits and dashes".to_owned())
    });

/// A MAC address or a UUID, in lower case.
pub(crate) static MAC: Kind<String> =
    Kind::text(["MAC address", "MAC addresses"], "^[0-9A-Fa-f:]{17}$", |text| {
        hexadecimal(text, ':', &[2; 6], "a MAC address such as 52:54:00:12:34:56")
    });

pub(crate) static UUID: Kind<String> =
    Kind::text(["UUID", "UUIDs"], "^[0-9A-Fa-f-]{36}$", |text| {
        hexadecimal(text, '-', &[8, 4, 4, 4, 12], "a UUID as `musterctl discover` shows it")
    });

fn hexadecimal(text: &str, between: char, groups: &[usize], what: &str) -> Result<String, String> {
    let is_valid = text.split(between).map(str::len).eq(groups.iter().copied())
        && text.chars().all(|c| c == between || c.is_ascii_hexdigit());
    is_valid
        .then(|| text.to_ascii_lowercase())
        .ok_or_else(|| format!("{} is not {what}", quoted(text)))
}

fn word(text: &str) -> Result<String, String> {
    let is_plain = |b: u8| b.is_ascii_graphic() && !b"\"'\\`".contains(&b);
    if (1..=MAX_TEXT).contains(&text.len()) && text.bytes().all(is_plain) {
        return Ok(text.to_owned());
    }
    Err(format!("must be one word of at most {MAX_TEXT} bytes, without quotes and backslashes"))
}

fn number(text: &str) -> Result<u32, String> {
    parse_digits(text).ok_or_else(|| "must be a whole number".to_owned())
}

fn among(text: &str, words: &[&str]) -> Result<String, String> {
    let wrong = || format!("must be one of {}, not {}", words.join(", "), quoted(text));
    words.contains(&text).then(|| text.to_owned()).ok_or_else(wrong)
}

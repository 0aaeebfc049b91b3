//! Parsers of field values: one function per type; text in, value or error text out.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use super::limits::{
    MAX_FLAG_NAME, MAX_FLAG_VALUE, MAX_LABEL_TEXT, MAX_PATH, MAX_SNAPSHOTS, MAX_SYSCTL_NAME,
    MAX_SYSCTL_VALUE, SNAPSHOT_INTERVALS,
};
use super::manifest_objects::split_manifest;
use muster_types::name::{is_domain_name, is_host_name, is_operator_name};
use muster_types::number::parse_digits;
use muster_types::text::quoted;
use muster_types::{
    ETCD_CLIENT_PORT, ETCD_PEER_PORT, NodeName, OperatorKey, OperatorRole, Role, Subnet, UnixMillis,
};

/// Parses one of the known words; the error suggests the nearest one.
fn parse_one_of<T: FromStr>(text: &str, words: &[&str]) -> Result<T, String> {
    text.parse().map_err(|_| {
        let near = nearest(text, words.iter().copied());
        let hint = near.map_or_default(|word| format!(", did you mean {word}?"));
        format!("{} is not one of {}{hint}", quoted(text), words.join(", "))
    })
}

/// The known word closest to the text, if any is close enough.
pub(super) fn nearest<'a>(text: &str, words: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let text = text.to_ascii_lowercase();
    words
        .map(|word| (strsim::damerau_levenshtein(&text, &word.to_ascii_lowercase()), word))
        .filter(|(distance, word)| *distance <= (word.len() / 3).max(1))
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, word)| word)
}

pub(super) const ROLES: &[&str] = &["control-plane", "worker"];

pub(super) fn role(text: &str) -> Result<Role, String> {
    parse_one_of(text, ROLES)
}

pub(super) const MACHINE_TYPES: &[&str] = &["auto", "control-plane", "worker"];

/// Returns `None` for `auto`.
pub(super) fn machine_type(text: &str) -> Result<Option<Role>, String> {
    if text == "auto" { Ok(None) } else { parse_one_of(text, MACHINE_TYPES).map(Some) }
}

pub(super) const OPERATOR_ROLES: &[&str] = &["admin", "operator", "reader", "backup"];

pub(super) fn operator_role(text: &str) -> Result<OperatorRole, String> {
    match parse_one_of(text, OPERATOR_ROLES)? {
        // A founder of an older version could not read the cluster's first command.
        OperatorRole::Shutdown => Err("this role is only given by `musterctl operator add`".into()),
        role => Ok(role),
    }
}

pub(super) fn node_name(text: &str) -> Result<NodeName, String> {
    text.parse().map_err(|error: muster_types::name::NodeNameError| error.to_string())
}

/// Cluster names follow the rules for node names: both appear in certificates and file names.
pub(super) fn cluster_name(text: &str) -> Result<String, String> {
    text.parse::<NodeName>().map(String::from).map_err(|_| {
        format!(
            "{} is not a cluster name: 1 to 63 lower-case letters, digits or '-', neither first \
             nor last a '-'",
            quoted(text)
        )
    })
}

pub(super) fn operator_name(text: &str) -> Result<String, String> {
    if is_operator_name(text) {
        Ok(text.to_owned())
    } else {
        Err(format!(
            "{} is not an operator name: 1 to 63 letters, digits, '-', '_', '.' or '@'",
            quoted(text)
        ))
    }
}

pub(super) fn public_key(text: &str) -> Result<OperatorKey, String> {
    text.parse().map_err(|error: muster_types::id::IdError| error.to_string())
}

pub(super) fn address(text: &str) -> Result<IpAddr, String> {
    let address: IpAddr =
        text.parse().map_err(|_| format!("{} is not an IP address", quoted(text)))?;
    if address.is_unspecified() || address.is_multicast() {
        return Err(format!("{text} is not an address at which others can reach this node"));
    }
    Ok(address)
}

pub(super) fn path(text: &str) -> Result<PathBuf, String> {
    if text.starts_with('/') && !text.contains('\0') && text.len() <= MAX_PATH {
        Ok(PathBuf::from(text))
    } else {
        Err(format!("{} is not an absolute path", quoted(text)))
    }
}

/// The value of `machine.kubernetes.binaries` for `../lib/muster` from the installed `musterd`.
pub const BUNDLED: &str = "bundled";

/// A directory, or [`BUNDLED`].
pub(super) fn binaries(text: &str) -> Result<PathBuf, String> {
    if text == BUNDLED {
        return Ok(text.into());
    }
    path(text).map_err(|why| format!("{why}, or `{BUNDLED}`"))
}

/// A port that is not one of etcd's.
pub(super) fn port(text: &str) -> Result<u16, String> {
    let port: u16 = parse_digits(text).ok_or_else(|| format!("{} is not a port", quoted(text)))?;
    if [ETCD_CLIENT_PORT, ETCD_PEER_PORT].contains(&port) {
        return Err(format!("is {port}, which etcd uses: choose another"));
    }
    Ok(port)
}

/// A number of founders.
pub(super) fn expect(text: &str) -> Result<u8, String> {
    let expect: u8 =
        parse_digits(text).ok_or_else(|| format!("{} is not a number", quoted(text)))?;
    if expect.is_multiple_of(2) {
        return Err(format!(
            "is {expect}: an even number survives no more failures than {}; use 1, 3, 5 or 7",
            expect.saturating_sub(1)
        ));
    }
    Ok(expect)
}

/// A DNS name, in lower case and without a final dot.
pub(super) fn domain(text: &str) -> Result<String, String> {
    if is_domain_name(text) {
        Ok(text.trim_end_matches('.').to_ascii_lowercase())
    } else {
        Err(format!("{} is not a DNS name", quoted(text)))
    }
}

/// A DNS server: an IP address and an optional port (default 53).
pub(super) fn dns_server(text: &str) -> Result<SocketAddr, String> {
    let bare = text.strip_prefix('[').and_then(|t| t.strip_suffix(']')).unwrap_or(text);
    match (text.parse::<SocketAddr>(), bare.parse::<IpAddr>()) {
        (Ok(server), _) if server.port() != 0 => Ok(server),
        (_, Ok(address)) => Ok(SocketAddr::new(address, 53)),
        _ => Err(format!("{} is not an IP address with an optional port", quoted(text))),
    }
}

/// A host (IP address or DNS name; IPv6 in brackets) and an optional port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct HostPort {
    pub(super) host: String,
    pub(super) port: Option<u16>,
}

/// Parses a [`HostPort`]. An IPv6 address needs brackets only with a port.
pub(super) fn peer(text: &str) -> Result<HostPort, String> {
    let wrong = || format!("{} is not HOST:PORT", quoted(text));
    if let Ok(address) = text.parse::<IpAddr>() {
        return Ok(HostPort { host: host(&address), port: None });
    }
    let (host, port) = match text.strip_prefix('[') {
        Some(rest) => {
            let (inside, behind) = rest.split_once(']').ok_or_else(wrong)?;
            let address: std::net::Ipv6Addr = inside.parse().map_err(|_| wrong())?;
            let port = if behind.is_empty() {
                None
            } else {
                Some(behind.strip_prefix(':').ok_or_else(wrong)?)
            };
            (host(&address.into()), port)
        }
        None => match text.split_once(':') {
            Some((name, port)) => (domain(name).map_err(|_| wrong())?, Some(port)),
            None => (domain(text).map_err(|_| wrong())?, None),
        },
    };
    let port = port.map(|p| parse_digits::<u16>(p).filter(|p| *p != 0).ok_or_else(wrong));
    let is_address = host.starts_with('[') || host.parse::<IpAddr>().is_ok();
    if !is_address && !is_host_name(&host) {
        return Err(format!("{} is neither an IP address nor a DNS name", quoted(text)));
    }
    Ok(HostPort { host, port: port.transpose()? })
}

fn host(address: &IpAddr) -> String {
    match address {
        IpAddr::V4(v4) => v4.to_string(),
        IpAddr::V6(v6) => format!("[{v6}]"),
    }
}

/// Key of a label: an optional DNS prefix and `/`, then letters, digits, `-`, `_` and `.` (as in
/// Kubernetes).
pub(super) fn label_key(text: &str) -> Result<String, String> {
    let (prefix, name) = match text.split_once('/') {
        Some((prefix, name)) => (Some(prefix), name),
        None => (None, text),
    };
    if prefix.is_none_or(is_domain_name) && is_label_text(name) && !name.is_empty() {
        Ok(text.to_owned())
    } else {
        Err(format!("{} is not a label such as zone or example.com/rack", quoted(text)))
    }
}

pub(super) fn label_value(text: &str) -> Result<String, String> {
    if is_label_text(text) {
        return Ok(text.to_owned());
    }
    let rule = "letters, digits, '-', '_' or '.', with a letter or digit at both ends";
    Err(format!("{} is not the value of a label: at most {MAX_LABEL_TEXT} {rule}", quoted(text)))
}

fn is_label_text(text: &str) -> bool {
    let is_inner = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.');
    let is_end = |b: Option<&u8>| b.is_none_or(u8::is_ascii_alphanumeric);
    let bytes = text.as_bytes();
    bytes.len() <= MAX_LABEL_TEXT
        && bytes.iter().copied().all(is_inner)
        && is_end(bytes.first())
        && is_end(bytes.last())
}

/// Name of a kernel parameter, as `sysctl` has it. With a `/` in it, its parts are separated by `/`
/// (sysctl.d(5)). Returns it in that form, which is its path below `/proc/sys`.
pub(super) fn sysctl(text: &str) -> Result<String, String> {
    let first_separator = text.find(['.', '/']);
    let path = match first_separator {
        Some(at) if text.as_bytes()[at] == b'.' => {
            let swap = |c| match c {
                '.' => '/',
                '/' => '.',
                other => other,
            };
            text.chars().map(swap).collect()
        }
        _ => text.to_owned(),
    };
    let is_part = |part: &str| {
        !matches!(part, "" | "." | "..")
            && part
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'-' | b'.' | b':'))
    };
    if first_separator.is_some() && path.len() <= MAX_SYSCTL_NAME && path.split('/').all(is_part) {
        Ok(path)
    } else {
        Err(format!("{} is not a kernel parameter such as net.ipv4.ip_forward", quoted(text)))
    }
}

/// Stands for a value that may be a secret, in a configuration that not every operator may read.
pub(super) const REDACTED: &str = "REDACTED";

/// Rejects the text that stands for a secret. Else a configuration that was read without its secrets and
/// applied again would replace them.
pub(super) fn not_redacted(text: &str) -> Result<(), String> {
    if text.trim_end() == REDACTED {
        return Err("is redacted; `musterctl config get --show-secrets` has the value".to_owned());
    }
    Ok(())
}

/// Content of a file that a node writes.
pub(super) fn file_content(text: &str) -> Result<String, String> {
    not_redacted(text).map(|()| text.to_owned())
}

/// Contents of an inline manifest.
pub(super) fn manifest(text: &str) -> Result<Arc<str>, String> {
    not_redacted(text)?;
    // A stored configuration may have control characters. The API server reports them.
    let is_unprintable = |c: char| {
        (c.is_control() && !matches!(c, '\t' | '\n' | '\r')) || matches!(c, '\u{fffe}' | '\u{ffff}')
    };
    let printable = text.replace(is_unprintable, "?").replace('\u{feff}', "");
    split_manifest(&printable).map(|_| text.into())
}

/// SHA-256 as `sha256sum` prints it.
pub(super) fn sha256(text: &str) -> Result<String, String> {
    let is_valid = text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_valid.then(|| text.to_ascii_lowercase()).ok_or_else(|| {
        format!("{} is not 64 hexadecimal digits, as `sha256sum` prints", quoted(text))
    })
}

/// Seconds of each unit of time, the largest first.
pub(super) const TIME_UNITS: [(char, u64); 4] = [('d', 86_400), ('h', 3_600), ('m', 60), ('s', 1)];

/// A number with one unit, or `off`.
pub(super) fn interval(text: &str) -> Result<Option<Duration>, String> {
    match seconds(text) {
        Some(seconds) if SNAPSHOT_INTERVALS.contains(&seconds) => {
            Ok(Some(Duration::from_secs(seconds)))
        }
        _ if text == "off" => Ok(None),
        _ => Err(format!("{} is not `off` or a time from 5s to 30d, such as 6h", quoted(text))),
    }
}

/// Reads a number with its unit, such as `5m`.
pub(super) fn seconds(text: &str) -> Option<u64> {
    TIME_UNITS
        .into_iter()
        .find_map(|(unit, size)| size.checked_mul(parse_digits(text.strip_suffix(unit)?)?))
}

pub(super) fn timestamp(text: &str) -> Result<UnixMillis, String> {
    let time: jiff::Timestamp = text.parse().map_err(|_| {
        format!(
            "{} is not a date and time with its zone, such as 2027-03-01T09:00:00Z",
            quoted(text)
        )
    })?;
    Ok(UnixMillis::from_millis(time.as_millisecond()))
}

pub(super) fn snapshots_kept(text: &str) -> Result<u8, String> {
    parse_digits(text)
        .filter(|count| (1..=MAX_SNAPSHOTS).contains(count))
        .ok_or_else(|| format!("{} is not a number from 1 to {MAX_SNAPSHOTS}", quoted(text)))
}

/// Value of a kernel parameter: one line, its words separated by one space.
pub(super) fn sysctl_value(text: &str) -> Result<String, String> {
    not_redacted(text)?;
    let words: Vec<_> = text.split([' ', '\t']).filter(|word| !word.is_empty()).collect();
    if words.is_empty()
        || text.len() > MAX_SYSCTL_VALUE
        || text.chars().any(|c| c.is_control() && c != '\t')
    {
        // The value may be a key, so the message does not repeat it.
        return Err(format!("must be one line with a value, of at most {MAX_SYSCTL_VALUE} bytes"));
    }
    Ok(words.join(" "))
}

/// 32 bytes in canonical base64: the last digit has two bits of padding.
pub(super) fn encryption_key(text: &str) -> Result<String, String> {
    let is_digit = |b: &u8| b.is_ascii_alphanumeric() || b"+/".contains(b);
    match text.as_bytes() {
        [digits @ .., last, b'=']
            if digits.len() == 42
                && digits.iter().all(is_digit)
                && b"AEIMQUYcgkosw048".contains(last) =>
        {
            Ok(text.to_owned())
        }
        _ => Err("is not 32 bytes in base64; make a key with `head -c 32 /dev/urandom | base64`"
            .to_owned()),
    }
}

/// One subnet, or one of each address family with a comma between them. `lengths`: the allowed prefixes of IPv4, and
/// those of IPv6.
pub(super) fn subnets(
    text: &str,
    lengths: &[RangeInclusive<u8>; 2],
) -> Result<Vec<Subnet>, String> {
    let parse = |text: &str| {
        let subnet: Subnet = text.parse()?;
        check_routable(subnet)?;
        let allowed = &lengths[usize::from(subnet.is_ipv6())];
        if allowed.contains(&subnet.prefix_length()) {
            return Ok(subnet);
        }
        Err(format!(
            "{subnet} is too {}: the prefix length must be /{} to /{}",
            if subnet.prefix_length() < *allowed.start() { "large" } else { "small" },
            allowed.start(),
            allowed.end()
        ))
    };
    let subnets =
        text.replacen(", ", ",", 1).split(',').map(parse).collect::<Result<Vec<_>, String>>()?;
    match subnets[..] {
        [_] => Ok(subnets),
        [one, other] if one.is_ipv6() != other.is_ipv6() => Ok(subnets),
        _ => Err(format!(
            "{} has two subnets of one address family; name one, or one of each",
            quoted(text)
        )),
    }
}

/// Ranges whose addresses are not routed between machines (RFC 6890, RFC 4291).
const UNROUTABLE: [(&str, &str); 7] = [
    ("0.0.0.0/8", "reserved"),
    ("127.0.0.0/8", "loopback"),
    ("169.254.0.0/16", "link-local"),
    ("224.0.0.0/4", "multicast"),
    ("::/64", "reserved"),
    ("fe80::/10", "link-local"),
    ("ff00::/8", "multicast"),
];

fn check_routable(subnet: Subnet) -> Result<(), String> {
    for (range, kind) in UNROUTABLE {
        if subnet.overlaps(&range.parse::<Subnet>()?) {
            let private = if subnet.is_ipv6() { "fd00::/8" } else { "10.0.0.0/8" };
            return Err(format!(
                "{subnet} has {kind} addresses ({range}), which are not routed; choose a part of {private}"
            ));
        }
    }
    Ok(())
}

pub(super) const CNIS: &[&str] = &["bridge", "none"];

pub(super) fn cni(text: &str) -> Result<bool, String> {
    if CNIS.contains(&text) {
        return Ok(text == "bridge");
    }
    Err(format!("{} is not one of {}", quoted(text), CNIS.join(", ")))
}

pub(super) fn host_name(text: &str) -> Result<String, String> {
    text.parse::<IpAddr>().map_or_else(|_| domain(text), |address| Ok(address.to_string()))
}

/// Flags that connect the components of Kubernetes with each other and with `musterd`, or protect them.
const RESERVED_FLAGS: &[&str] = &[
    "advertise-address",
    "anonymous-auth",
    "authorization-mode",
    "client-ca-file",
    "cluster-cidr",
    "config",
    "container-runtime-endpoint",
    "encryption-provider-config",
    "etcd-cafile",
    "etcd-certfile",
    "etcd-keyfile",
    "etcd-prefix",
    "etcd-servers",
    "healthz-bind-address",
    "healthz-port",
    "hostname-override",
    "kubeconfig",
    "node-ip",
    "rotate-certificates",
    "rotate-server-certificates",
    "secure-port",
    "service-account-key-file",
    "service-account-signing-key-file",
    "service-cluster-ip-range",
    "tls-cert-file",
    "tls-private-key-file",
];

pub(super) fn flag(text: &str) -> Result<String, String> {
    let is_inner = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    if !text.starts_with(|c: char| c.is_ascii_lowercase())
        || text.len() > MAX_FLAG_NAME
        || !text.bytes().all(is_inner)
    {
        return Err(format!(
            "{} is not the name of a flag without `--`, such as max-pods",
            quoted(text)
        ));
    }
    if RESERVED_FLAGS.contains(&text) {
        return Err(format!("{text} is managed by Muster and cannot be changed"));
    }
    Ok(text.to_owned())
}

pub(super) fn flag_value(text: &str) -> Result<String, String> {
    if !muster_types::text::is_line(text, MAX_FLAG_VALUE) {
        return Err(format!("{} is not one line of at most {MAX_FLAG_VALUE} bytes", quoted(text)));
    }
    Ok(text.to_owned())
}

/// Directories whose files are no files of a disk, or are another program's own.
const NO_FILES: [&str; 4] = ["/proc", "/sys", "/dev", "/run"];

/// Path of a file that a node writes. Has no `.` and `..`, so that two spellings are one path.
pub(super) fn file_path(text: &str) -> Result<PathBuf, String> {
    let found = path(text)?;
    let is_plain = text.split('/').skip(1).all(|part| !matches!(part, "" | "." | ".."));
    if !is_plain {
        return Err(format!("{} is not the plain path of a file", quoted(text)));
    }
    match NO_FILES.iter().find(|directory| found.starts_with(directory)) {
        Some(directory) => Err(format!("{} is in {directory}, which has no files", quoted(text))),
        None => Ok(found),
    }
}

/// Permissions of a file, in octal: `0644` or `0o644`. Without set-user-ID and the like.
pub(super) fn mode(text: &str) -> Result<u32, String> {
    let digits = text.strip_prefix("0o").or_else(|| text.strip_prefix('0'));
    let mode = digits.and_then(|digits| u32::from_str_radix(digits, 8).ok());
    mode.filter(|mode| (0o400..=0o777).contains(mode) && digits.is_some_and(|d| d.len() == 3))
        .ok_or_else(|| format!("{} is not an octal mode such as 0644", quoted(text)))
}
/// The form is the kind's: a key of minisign has no shorter description.
pub(super) fn release_key(text: &str) -> Result<String, String> {
    let is_key = text.len() == 56
        && text.strip_prefix("RW").is_some_and(|rest| rest.starts_with(['Q', 'R', 'S', 'T']))
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'+' | b'/'));
    if is_key {
        return Ok(text.to_owned());
    }
    Err(format!(
        "{} is not a release key: 56 characters that begin with RW, as `musterctl release keygen` prints them",
        quoted(text)
    ))
}

pub(super) fn release_threshold(text: &str) -> Result<u8, String> {
    parse_digits(text).ok_or_else(|| format!("{} is not a number", quoted(text)))
}

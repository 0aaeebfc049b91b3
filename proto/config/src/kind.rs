//! Kinds of values: a parser together with the form that the JSON Schema and the guide show.
//!
//! A kind knows nothing of paths. Fields of the same kind (two port numbers) share it.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::SecretText;
use super::leaf::Leaf;
use super::limits::{MAX_FLAG_VALUE, MAX_FOUNDERS, MAX_RELEASE_KEYS, MAX_SNAPSHOTS};
use super::pattern::Pattern;
use super::registries;
use super::telemetry_values::{self, LogEndpoint, LogLineFormat, MetricsAddress};
use super::value::{self, HostPort};
use muster_types::{
    ETCD_CLIENT_PORT, ETCD_PEER_PORT, NodeName, OperatorKey, OperatorRole, Role, Subnet, UnixMillis,
};

/// The kind of a value with the Rust type `T`.
pub(super) struct Kind<T> {
    /// Singular and plural, as the guide shows them.
    names: [&'static str; 2],
    form: Form,
    parse: fn(&str) -> Result<T, String>,
}

/// Outer form of a value. The parser may be stricter, never more lenient.
#[derive(Debug, Clone, Copy)]
pub(super) enum Form {
    /// Text that matches a regular expression (ECMA-262, as in JSON Schema).
    Text {
        pattern: &'static str,
    },
    /// Text that no message may repeat.
    Secret {
        /// The function given to `ConfigDocument::parse` checks it too.
        is_token: bool,
    },
    /// One of a few words.
    Word(&'static [&'static str]),
    /// A whole number.
    Integer {
        min: u64,
        max: u64,
        /// Numbers in between that the parser rejects.
        except: &'static [u64],
    },
    Boolean,
    /// Any scalar, as written: `1` and `"1"` are the same text.
    Scalar,
}

impl<T> Kind<T> {
    pub(super) const fn text(
        names: [&'static str; 2],
        pattern: &'static str,
        parse: fn(&str) -> Result<T, String>,
    ) -> Self {
        Self { names, form: Form::Text { pattern }, parse }
    }

    pub(super) const fn scalar(
        names: [&'static str; 2],
        parse: fn(&str) -> Result<T, String>,
    ) -> Self {
        Self { names, form: Form::Scalar, parse }
    }

    pub(super) const fn word(
        words: &'static [&'static str],
        parse: fn(&str) -> Result<T, String>,
    ) -> Self {
        Self { names: ["word", "words"], form: Form::Word(words), parse }
    }

    pub(super) const fn integer(
        name: &'static str,
        (min, max): (u64, u64),
        except: &'static [u64],
        parse: fn(&str) -> Result<T, String>,
    ) -> Self {
        Self { names: [name, name], form: Form::Integer { min, max, except }, parse }
    }
}

/// A [`Kind`] of any type.
pub(super) trait AnyKind: fmt::Debug + Sync {
    fn names(&self) -> [&'static str; 2];
    fn form(&self) -> Form;
    /// Parses a text that has the kind's form. The error says what is wrong with it.
    fn parse(&self, text: &str) -> Result<Leaf, String>;
}

impl<T: Send + Sync + 'static> AnyKind for Kind<T> {
    fn names(&self) -> [&'static str; 2] {
        self.names
    }

    fn form(&self) -> Form {
        self.form
    }

    fn parse(&self, text: &str) -> Result<Leaf, String> {
        (self.parse)(text).map(|value| Leaf::new(value, text))
    }
}

impl<T> fmt::Debug for Kind<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Kind").field(&self.names[0]).field(&self.form).finish()
    }
}

/// Pattern of names of nodes and clusters: a DNS label in lower case (RFC 1123).
const LABEL: &str = "^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$";

pub(super) static BOOLEAN: Kind<bool> = Kind {
    names: ["true, false", "true, false"],
    form: Form::Boolean,
    parse: |text| Ok(text.eq_ignore_ascii_case("true")),
};

pub(super) static GATE: Kind<muster_types::gate::Gate> =
    Kind::text(["gate", "gates"], "/.* .*=", |text| text.parse().map_err(str::to_owned));

pub(super) static ONLY_TRUE: Kind<bool> = Kind {
    names: ["true", "true"],
    form: Form::Boolean,
    parse: |text| {
        text.eq_ignore_ascii_case("true")
            .then_some(true)
            .ok_or_else(|| "can only be true".to_owned())
    },
};

pub(super) static SECRET: Kind<SecretText> = Kind {
    names: ["text", "texts"],
    form: Form::Secret { is_token: true },
    parse: |text| Ok(SecretText::new(text.to_owned())),
};

pub(super) static ROLE: Kind<Role> = Kind::word(value::ROLES, value::role);

pub(super) static MACHINE_TYPE: Kind<Option<Role>> =
    Kind::word(value::MACHINE_TYPES, value::machine_type);

pub(super) static OPERATOR_ROLE: Kind<OperatorRole> =
    Kind::word(value::OPERATOR_ROLES, value::operator_role);

pub(super) static NODE_NAME: Kind<NodeName> =
    Kind::text(["name", "names"], LABEL, value::node_name);

pub(super) static CLUSTER_NAME: Kind<String> =
    Kind::text(["name", "names"], LABEL, value::cluster_name);

pub(super) static OPERATOR_NAME: Kind<String> = Kind::text(
    ["operator name", "operator names"],
    "^[A-Za-z0-9._@-]{1,63}$",
    value::operator_name,
);

pub(super) static PUBLIC_KEY: Kind<OperatorKey> = Kind::text(
    ["public key", "public keys"],
    "^(ecdsa-p256:A[g-z0-9+/][A-Za-z0-9+/]{42}|ed25519:[A-Za-z0-9+/]{43}=)$",
    value::public_key,
);

pub(super) static NAME_PATTERN: Kind<Pattern> =
    Kind::text(["pattern", "patterns"], "^[a-z0-9*?-]{1,63}$", Pattern::parse);

pub(super) static ADDRESS: Kind<IpAddr> =
    Kind::text(["IP address", "IP addresses"], "^[0-9A-Fa-f:.]+$", value::address);

pub(super) static SUBNET: Kind<Subnet> =
    Kind::text(["subnet", "subnets (CIDR)"], "^[0-9A-Fa-f:.]+/[0-9]+$", str::parse);

pub(super) static DOMAIN: Kind<String> =
    Kind::text(["DNS name", "DNS names"], "^[A-Za-z0-9_.-]{1,254}$", value::domain);

pub(super) static DNS_SERVER: Kind<SocketAddr> =
    Kind::text(["`IP[:PORT]`", "`IP[:PORT]`"], r"^[0-9A-Fa-f:.%\[\]]+$", value::dns_server);

pub(super) static PEER: Kind<HostPort> =
    Kind::text(["`HOST[:PORT]`", "`HOST[:PORT]`"], r"^[A-Za-z0-9_.:\[\]-]+$", value::peer);

pub(super) static PATH: Kind<PathBuf> =
    Kind::text(["absolute path", "absolute paths"], "^/", value::path);

pub(super) static BINARIES: Kind<PathBuf> = Kind::text(
    ["absolute path, or `bundled`", "absolute paths, or `bundled`"],
    "^(/|bundled$)",
    value::binaries,
);

/// A port that etcd does not use.
pub(super) static PORT: Kind<u16> = Kind::integer(
    "port",
    (1, 65_535),
    &[ETCD_CLIENT_PORT as u64, ETCD_PEER_PORT as u64],
    value::port,
);

/// Number of founders.
pub(super) static EXPECT: Kind<u8> =
    Kind::integer("1, 3, 5 or 7", (1, MAX_FOUNDERS as u64), &[2, 4, 6], value::expect);

pub(super) static LABEL_KEY: Kind<String> =
    Kind::text(["label", "labels"], "^[A-Za-z0-9._/-]{1,128}$", value::label_key);

pub(super) static LABEL_VALUE: Kind<String> = Kind::scalar(["value", "values"], value::label_value);

pub(super) static SYSCTL: Kind<String> =
    Kind::text(["kernel parameter", "kernel parameters"], "^[a-z0-9._/-]+$", value::sysctl);

pub(super) static SYSCTL_VALUE: Kind<String> =
    Kind::scalar(["value", "values"], value::sysctl_value);

/// A public key of minisign: `Ed`, its id and the key are 42 bytes, 56 characters of base64.
pub(super) static RELEASE_KEY: Kind<String> =
    Kind::text(["release key", "release keys"], "^RW[QRST][A-Za-z0-9+/]{53}$", value::release_key);

pub(super) static RELEASE_THRESHOLD: Kind<u8> =
    Kind::integer("number", (1, MAX_RELEASE_KEYS as u64), &[], value::release_threshold);

/// Path of a file that Muster writes.
pub(super) static FILE_PATH: Kind<PathBuf> =
    Kind::text(["absolute path", "absolute paths"], "^/", value::file_path);

pub(super) static FILE_CONTENT: Kind<String> = Kind::scalar(["text", "texts"], value::file_content);

pub(super) static MANIFEST_NAME: Kind<String> =
    Kind::text(["name", "names"], "^[A-Za-z0-9._-]{1,63}$", |text| {
        let is_name = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
        let is_valid = (1..=63).contains(&text.len()) && text.bytes().all(is_name);
        is_valid
            .then(|| text.to_owned())
            .ok_or_else(|| "must be 1 to 63 letters, digits, `-`, `_` or `.`".to_owned())
    });

pub(super) static MANIFEST: Kind<Arc<str>> = Kind::scalar(["text", "texts"], value::manifest);

pub(super) static SHA256: Kind<String> = Kind::scalar(["SHA-256", "SHA-256"], value::sha256);

pub(super) static UPLOAD_DIGEST: Kind<String> = Kind::scalar(["digest", "digests"], |text| {
    value::sha256(text)
        .map_err(|_| "is not a digest, as `musterctl config upload` prints it".to_owned())
});

/// `None` for `off`.
pub(super) static INTERVAL: Kind<Option<Duration>> =
    Kind::text(["time or `off`", "times"], "^([0-9]+[smhd]|off)$", value::interval);

pub(super) static TIMESTAMP: Kind<UnixMillis> =
    Kind::text(["date and time", "dates and times"], "^[-+0-9]", value::timestamp);

pub(super) static SNAPSHOTS_KEPT: Kind<u8> =
    Kind::integer("number", (1, MAX_SNAPSHOTS as u64), &[], value::snapshots_kept);

pub(super) static FILE_MODE: Kind<u32> = Kind::scalar(["octal mode", "octal modes"], value::mode);

pub(super) static ENCRYPTION_KEY: Kind<SecretText> = Kind {
    names: ["32 bytes in base64", "keys"],
    form: Form::Secret { is_token: false },
    parse: |text| value::encryption_key(text).map(SecretText::new),
};

const SUBNETS_PATTERN: &str = "^[0-9A-Fa-f.:]+/[0-9]+(, ?[0-9A-Fa-f.:]+/[0-9]+)?$";

/// Each node gets a /24 or a /64 of it. Kubernetes divides a subnet into at most 2^16 parts.
pub(super) static POD_SUBNET: Kind<Vec<Subnet>> =
    Kind::text(["subnet, or two with a comma", "subnets"], SUBNETS_PATTERN, |text| {
        value::subnets(text, &[8..=24, 48..=64])
    });

/// The API server refuses a larger one.
pub(super) static SERVICE_SUBNET: Kind<Vec<Subnet>> =
    Kind::text(["subnet, or two with a comma", "subnets"], SUBNETS_PATTERN, |text| {
        value::subnets(text, &[12..=28, 108..=124])
    });

/// True for the built-in pod network.
pub(super) static CNI: Kind<bool> = Kind::word(value::CNIS, value::cni);

pub(super) static HOST: Kind<String> = Kind::text(
    ["DNS name or IP address", "DNS names or IP addresses"],
    "^[A-Za-z0-9_.:-]{1,254}$",
    value::host_name,
);

pub(super) static REGISTRY: Kind<String> =
    Kind::text(["registry", "registries"], r"^(\*|[A-Za-z0-9_.:\[\]-]+)$", registries::registry);

pub(super) static MIRROR: Kind<String> =
    Kind::text(["URL", "URLs"], "^https?://", registries::mirror);

pub(super) static FLAG: Kind<String> =
    Kind::text(["flag", "flags"], "^[a-z][a-z0-9-]{0,99}$", value::flag);

pub(super) static FLAG_VALUE: Kind<String> = Kind::scalar(["value", "values"], value::flag_value);

pub(super) static METRICS_ADDRESS: Kind<MetricsAddress> =
    Kind::scalar(["`PORT`, `:PORT` or `IP:PORT`", "addresses"], MetricsAddress::parse);

pub(super) static LOG_ENDPOINT: Kind<LogEndpoint> = Kind::text(
    ["`tcp://HOST:PORT` or `udp://HOST:PORT`", "URLs"],
    "^(tcp|udp)://",
    LogEndpoint::parse,
);

pub(super) static LOG_FORMAT: Kind<LogLineFormat> =
    Kind::word(LogLineFormat::WORDS, LogLineFormat::parse);

pub(super) static LOG_TAG: Kind<String> =
    Kind::text(["name", "names"], "^[A-Za-z0-9._/@:-]{1,128}$", telemetry_values::tag_name);

pub(super) static LOG_TAG_VALUE: Kind<String> = Kind::scalar(["value", "values"], |text| {
    // The value may be a token, so the message does not repeat it.
    value::flag_value(&value::file_content(text)?)
        .map_err(|_| format!("must be one line of at most {MAX_FLAG_VALUE} bytes"))
});

/// `musterd` reads it. A key may be given where a certificate belongs, so neither is repeated.
pub(super) static PEM: Kind<SecretText> = Kind {
    names: ["PEM in base64", "PEM in base64"],
    form: Form::Secret { is_token: false },
    parse: |text| Ok(SecretText::new(text.to_owned())),
};

pub(super) static DISK: Kind<PathBuf> =
    Kind::text(["path below /dev", "paths below /dev"], "^/dev/", |text| {
        let path = value::path(text)?;
        text.starts_with("/dev/")
            .then_some(path)
            .ok_or_else(|| "must be a device, such as /dev/sda".to_owned())
    });

/// At most `IFNAMSIZ` - 1 bytes (netdevice(7)).
pub(super) static LINK: Kind<String> =
    Kind::text(["link", "links"], "^[A-Za-z0-9._-]{1,15}$", |text| {
        let is_name = |b: u8| b.is_ascii_alphanumeric() || b"._-".contains(&b);
        let is_valid = (1..=15).contains(&text.len()) && text.bytes().all(is_name);
        is_valid
            .then(|| text.to_owned())
            .ok_or_else(|| "must be the name of a link, such as eth0".to_owned())
    });

//! Names of nodes, operators and hosts.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use smol_str::SmolStr;

use super::limits::{MAX_DNS_NAME, MAX_NAME};
use super::text::quoted;

/// A node's name, unique among members; a taken name is rejected. A lower-case RFC 1123 DNS label,
/// because Kubernetes and certificates will use it.
///
/// Every node holds the names of all members. One of up to 23 bytes needs no allocation.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct NodeName(SmolStr);

/// Error of parsing a [`NodeName`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{quoted} is not a node name: 1 to 63 lower-case letters, digits or '-', neither first nor \
     last a '-'"
)]
pub struct NodeNameError {
    quoted: String,
}

impl NodeName {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for NodeName {
    type Err = NodeNameError;

    fn from_str(text: &str) -> Result<Self, NodeNameError> {
        let fits = (1..=MAX_NAME).contains(&text.len())
            && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
            && !text.starts_with('-')
            && !text.ends_with('-');
        if fits { Ok(Self(text.into())) } else { Err(NodeNameError { quoted: quoted(text) }) }
    }
}

impl TryFrom<String> for NodeName {
    type Error = NodeNameError;

    fn try_from(text: String) -> Result<Self, NodeNameError> {
        text.parse()
    }
}

impl From<NodeName> for String {
    fn from(name: NodeName) -> Self {
        name.0.into()
    }
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// Returns true for a valid name of an operator.
pub fn is_operator_name(text: &str) -> bool {
    (1..=MAX_NAME).contains(&text.len())
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.@".contains(&b))
}

/// Returns true for a name that may be looked up in place of an address. A name that ends in a number is a
/// mistyped address (RFC 1123, section 2.1).
pub fn is_host_name(text: &str) -> bool {
    let is_number = |label: &str| label.bytes().all(|b| b.is_ascii_digit());
    dns_labels(text).and_then(|mut labels| labels.next_back()).is_some_and(|last| !is_number(last))
}

/// Returns true for a DNS name that a configuration may have: no label begins or ends with '-' (RFC 1035,
/// section 2.3.1). Nodes of all versions must agree on this rule.
pub fn is_domain_name(text: &str) -> bool {
    dns_labels(text).is_some_and(|mut labels| labels.all(|label| label.trim_matches('-') == label))
}

/// Returns the labels of a name with an optional final dot. `None` unless all are of letters, digits, '-' and '_',
/// and within the bounds of DNS.
fn dns_labels(text: &str) -> Option<impl DoubleEndedIterator<Item = &str>> {
    let bare = text.strip_suffix('.').unwrap_or(text);
    let is_label = |label: &str| {
        (1..=MAX_NAME).contains(&label.len())
            && label.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b))
    };
    (bare.len() <= MAX_DNS_NAME && bare.split('.').all(is_label)).then(|| bare.split('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dns_labels_in_lower_case_are_names() {
        for good in ["a", "cp-1", "0", &"x".repeat(63)] {
            assert_eq!(good.parse::<NodeName>().unwrap().to_string(), good);
        }
        for bad in ["", "-a", "a-", "A", "a.b", "a_b", "ä", &"x".repeat(64)] {
            assert!(bad.parse::<NodeName>().is_err(), "{bad}");
        }
    }

    #[test]
    fn an_error_shows_that_a_long_name_is_cut() {
        let error = "x".repeat(100).parse::<NodeName>().unwrap_err().to_string();
        assert!(error.contains("x\"… is not a node name"), "{error}");
    }

    #[test]
    fn host_names_and_domain_names_have_the_syntax_and_the_bounds_of_dns() {
        let longest = format!("{}a", "a.".repeat(126));
        for good in ["a", "CP-1.example.", "_a.b_c", "1.a", &"x".repeat(63), &format!("{longest}.")]
        {
            assert!(is_host_name(good) && is_domain_name(good), "{good}");
        }
        for bad in
            ["", ".", "a..", ".a", "a b", "a:1", "ä", &"x".repeat(64), &format!("{longest}a")]
        {
            assert!(!is_host_name(bad) && !is_domain_name(bad), "{bad}");
        }
    }

    /// Stored contexts may have the first kind, and stored configurations the second.
    #[test]
    fn only_a_host_name_may_have_an_outer_hyphen_and_only_a_domain_name_a_final_number() {
        for host in ["a-.example", "a.-b"] {
            assert!(is_host_name(host) && !is_domain_name(host), "{host}");
        }
        for domain in ["10.0.0", "rack.1."] {
            assert!(is_domain_name(domain) && !is_host_name(domain), "{domain}");
        }
    }
}

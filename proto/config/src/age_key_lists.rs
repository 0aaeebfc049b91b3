//! The rules for a list of public keys of age.

use muster_types::FeatureLevel;

use super::age_keys::is_post_quantum;
use super::fields::backup::BACKUP_RECIPIENTS;
use super::fields::machine::RECOVERY_KEYS;
use super::fields::snapshot_store::S3_RECIPIENTS;
use super::problem::Problems;
use super::tree::{YamlNode, child_path};

/// The feature level from which nodes read post-quantum keys.
pub const POST_QUANTUM_KEYS: FeatureLevel = FeatureLevel(7);

/// A LUKS2 header has 12 KiB for its JSON. Each of these keys takes 2,076 bytes there, and a new seal needs room beside
/// the old one.
pub const MAX_POST_QUANTUM_RECOVERY_KEYS: usize = 3;

/// Refuses keys of both kinds, as age does: the weaker key would open the same file. `name` names a key by its index.
pub fn check_one_kind(keys: &[String], name: impl Fn(usize) -> String) -> Result<(), String> {
    let names = |wanted: bool| {
        let indexes = (0..keys.len()).filter(|index| is_post_quantum(&keys[*index]) == wanted);
        indexes.map(&name).collect::<Vec<_>>().join(", ")
    };
    let (post_quantum, x25519) = (names(true), names(false));
    if post_quantum.is_empty() || x25519.is_empty() {
        return Ok(());
    }
    Err(format!(
        "mixes post-quantum keys ({post_quantum}) and X25519 keys ({x25519}), and age cannot encrypt for both; \
         keep one kind"
    ))
}

/// Reports the lists of a document or a patch that nothing could be encrypted for. `path` is its own path.
pub(super) fn check(layer: &YamlNode, path: &str, problems: &mut Problems) {
    for field in [&RECOVERY_KEYS, &S3_RECIPIENTS, &BACKUP_RECIPIENTS] {
        let keys = field.find(layer).unwrap_or_default();
        // An invalid item is reported already, and would shift the indexes.
        let is_whole = layer.at(field.path()).is_some_and(|list| list.items().len() == keys.len());
        if is_whole && let Err(why) = check_one_kind(&keys, |index| format!("[{index}]")) {
            problems.add(layer.line_of(field.path()), &child_path(path, field.path()), why);
        }
    }
    let keys = RECOVERY_KEYS.find(layer).unwrap_or_default();
    let count = keys.iter().filter(|key| is_post_quantum(key)).count();
    if count > MAX_POST_QUANTUM_RECOVERY_KEYS {
        let why = format!(
            "has {count} post-quantum keys, and a disk's header has room for {MAX_POST_QUANTUM_RECOVERY_KEYS}; \
             remove some"
        );
        let field = RECOVERY_KEYS.path();
        problems.add(layer.line_of(field), &child_path(path, field), why);
    }
}

/// Returns true if a document or a patch needs [`POST_QUANTUM_KEYS`].
pub(super) fn has_post_quantum(layer: &YamlNode) -> bool {
    let lists = [&RECOVERY_KEYS, &S3_RECIPIENTS].map(|field| field.find(layer).unwrap_or_default());
    lists.iter().flatten().any(|key| is_post_quantum(key))
}

#[cfg(test)]
mod tests {
    use muster_types::Role;

    use super::*;
    use crate::age_keys::{DIGITS, POST_QUANTUM_PREFIX, abbreviated, checksum_remainder};
    use crate::tests::{parse, template_with};
    use crate::{ClusterConfig, plan};

    /// An example of age's own documentation.
    const X25519: &str = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";

    /// Returns a text with the form and the checksum of a key. The tests of `muster-age` have real keys.
    fn post_quantum(filler: char) -> String {
        let body = format!("{POST_QUANTUM_PREFIX}{}", filler.to_string().repeat(1946));
        let checksum = checksum_remainder(&format!("{body}qqqqqq")).unwrap() ^ 1;
        let digit = |at: usize| char::from(DIGITS.as_bytes()[(checksum >> (5 * at)) & 31]);
        body.chars().chain((0..6).rev().map(digit)).collect()
    }

    fn with_recipients(recipients: &str) -> Result<ClusterConfig, String> {
        let text = format!(
            "cluster:\n etcd:\n  snapshots:\n   s3:\n    url: s3://backups\n    accessKeyId: a\n    \
             secretAccessKey: b\n    recipients: {recipients}\n"
        );
        ClusterConfig::parse(&[("a.yaml".to_owned(), text)].into()).map_err(|e| e.to_string())
    }

    fn encryption(keys: &[String]) -> String {
        format!("systemDiskEncryption: {{recoveryKeys: [{}]}}", keys.join(", "))
    }

    /// Returns a `node.yaml` with these recovery keys, and one that has them in a patch.
    fn with_recovery_keys(keys: &[String]) -> [String; 2] {
        let section = encryption(keys);
        let patch =
            format!("{{match: {{mac: '52:54:00:12:34:56'}}, patch: {{machine: {{{section}}}}}}}");
        [
            template_with("\nmachine:\n", &format!("\nmachine:\n  {section}\n")),
            template_with("\npatches:\n", &format!("\npatches:\n  - {patch}\n")),
        ]
    }

    /// It would replace a key that works.
    #[test]
    fn a_mistyped_key_for_backups_is_refused() {
        let read = |key: &str| {
            let text = format!("cluster: {{backup: {{recipients: {key}}}}}");
            ClusterConfig::parse(&[("a.yaml".to_owned(), text)].into())
        };
        assert_eq!(read(X25519).unwrap().backup_recipients().unwrap(), [X25519]);
        assert!(read(&post_quantum('x')).is_ok() && read(&X25519.replace("ql3", "ql4")).is_err());
    }

    #[test]
    fn only_a_post_quantum_key_needs_the_newer_level() {
        assert_eq!(checksum_remainder(X25519), Some(1));
        assert_eq!(with_recipients(X25519).unwrap().feature_level(), FeatureLevel(6));
        let key = post_quantum('x');
        for written in [key.clone(), format!("[{key}]")] {
            assert_eq!(with_recipients(&written).unwrap().feature_level(), POST_QUANTUM_KEYS);
        }
        for (key, expected) in [(key, true), (X25519.to_owned(), false)] {
            for text in with_recovery_keys(&[key]) {
                assert_eq!(parse(&text).unwrap().has_post_quantum_keys(), expected);
            }
        }
    }

    #[test]
    fn a_key_may_be_broken_into_lines() {
        let key = post_quantum('x');
        let lines: Vec<_> = key.as_bytes().chunks(80).map(String::from_utf8_lossy).collect();
        for (style, end) in [("", "\n"), (">", "\n"), ("|", "\r\n")] {
            let indent = format!("{end}      ");
            let config = with_recipients(&format!("{style}{indent}{}", lines.join(&indent)));
            assert_eq!(config.unwrap().snapshot_store().unwrap().recipients, [key.as_str()]);
        }
    }

    #[test]
    fn a_wrong_list_is_refused_by_name_and_no_message_repeats_a_key() {
        let key = post_quantum('x');
        for (written, expected) in [
            (
                format!("[{key}, {X25519}, {}]", post_quantum('y')),
                "s3.recipients: mixes post-quantum keys ([0], [2]) and X25519 keys ([1])",
            ),
            (format!("[{key}, {key}]"), "lists age1pq1xxxxxxxxx…"),
            (format!("[{}]", &key[..1000]), "recipients[0]: has 1000 characters"),
            (key.replacen("xx", "xy", 1), "is mistyped"),
            (key.replacen("xx", "xé", 1), "is mistyped"),
            ("AGE-SECRET-KEY-PQ-1HUNTER2".to_owned(), "is a private key"),
            (X25519[..61].to_owned(), "is not a public key of age"),
        ] {
            let message = with_recipients(&written).unwrap_err();
            assert!(message.contains(expected), "{message}");
            assert!(message.len() < 300 && !message.contains("HUNTER2"), "{message}");
        }
    }

    #[test]
    fn recovery_keys_are_of_one_kind_and_fit_into_a_header() {
        let keys = ['w', 'x', 'y', 'z'].map(post_quantum);
        for text in with_recovery_keys(&keys[..MAX_POST_QUANTUM_RECOVERY_KEYS]) {
            parse(&text).unwrap();
        }
        for (keys, expected) in [
            (&keys[..], "recoveryKeys: has 4 post-quantum keys"),
            (&[X25519.to_owned(), keys[0].clone()], "recoveryKeys: mixes post-quantum keys ([1])"),
        ] {
            for text in with_recovery_keys(keys) {
                let message = parse(&text).unwrap_err().in_file("node.yaml");
                assert_eq!(message.matches(expected).count(), 1, "{message}");
            }
        }
    }

    #[test]
    fn a_plan_shows_only_the_ends_of_a_key() {
        let [old, new] = ['x', 'y'].map(|filler| with_recipients(&post_quantum(filler)).unwrap());
        let groups = plan(&old, &new, &[("cp-1".parse().unwrap(), Role::ControlPlane)]);
        let [change] = &groups[0].changes[..] else { panic!("{groups:?}") };
        assert_eq!(change.after, Some(abbreviated(&post_quantum('y'))));
        assert!(change.before.as_ref().unwrap().len() < 40, "{change:?}");
    }
}

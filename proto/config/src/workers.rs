//! A `node.yaml` for machines that join, made from that of the cluster.

use zeroize::Zeroizing;

use super::field::{Content, FieldDefinition};
use super::fields::NODE_FILE;
use super::fields::cluster::FOUNDERS;
use super::fields::machine::{DNS_DOMAIN, ROLE, STATIC_PEERS, TOKEN};
use super::fields::patches::{MATCH_ROLE, PATCH, PATCHES};
use super::kind::Form;
use super::problem::Problems;
use super::tree::{Pair, Value, YamlNode};
use super::{tree, write};

/// The first lines of a file whose secrets are deleted.
const SCRUBBED: &str = "\
# Muster has deleted the secrets that this worker does not need. To join again after a reset or a wipe, the
# machine needs a new file: `musterctl token create --role worker --node-config FILE`.
";

const WINDOW: &str = "cluster.bootstrapWindow";

/// Returns a valid document without its comments, with which no machine founds a cluster by itself.
pub fn without_window(text: &str) -> Zeroizing<String> {
    let mut root = tree::load(text, &mut Problems::default()).unwrap_or_default();
    root.remove_at(WINDOW);
    Zeroizing::new(write::document(&root))
}

/// Returns a valid document in which every node is a worker. It has no comment, no patch for the control plane, and no
/// secret but `token`. Without a token only a member can start with it.
///
/// `peers` become the static peers of a document that names neither such peers nor a domain.
pub fn for_workers(text: &str, token: Option<&str>, peers: &[String]) -> Zeroizing<String> {
    let mut root = tree::load(text, &mut Problems::default()).unwrap_or_default();
    if let Some(patches) = root.get(PATCHES.path()) {
        let is_for_workers = |item: &&YamlNode| {
            let role = item.at(MATCH_ROLE.entry().local_path()).and_then(text_of);
            role.is_none_or(|role| role == "worker")
        };
        let kept = patches.items().iter().filter(is_for_workers).cloned().collect();
        set_list(&mut root, PATCHES.path(), kept);
    }
    for path in secret_paths().chain([ROLE.path(), FOUNDERS.path(), WINDOW]) {
        remove_everywhere(&mut root, path);
    }
    if !peers.is_empty() && root.at(STATIC_PEERS.path()).or(root.at(DNS_DOMAIN.path())).is_none() {
        let item = |peer: &String| YamlNode {
            line: 0,
            value: Value::Scalar { text: peer.clone().into(), quoted: true },
        };
        set_list(&mut root, STATIC_PEERS.path(), peers.iter().map(item).collect());
    }
    root.add_text(ROLE.path(), "worker");
    token.inspect(|token| root.add_text(TOKEN.path(), token));
    let header = if token.is_some() { "" } else { SCRUBBED };
    Zeroizing::new(format!("{header}{}", write::document(&root)))
}

fn text_of(node: &YamlNode) -> Option<&str> {
    let Value::Scalar { text, .. } = &node.value else { return None };
    Some(text)
}

fn set_list(root: &mut YamlNode, path: &str, items: Vec<YamlNode>) {
    let list = YamlNode { line: 0, value: Value::List(items) };
    root.merge(&path.rsplit('.').fold(list, |node, key| YamlNode {
        line: 0,
        value: Value::Map(vec![Pair { key: key.to_owned(), line: 0, node }]),
    }));
}

/// Returns a member's document without its secrets, and without its comments, which may have former ones. `None` if it
/// has no secret. The only token of a document stays if `may_stay` accepts it; of several, some are for other nodes.
pub fn scrub(text: &str, may_stay: impl Fn(&str) -> bool) -> Option<Zeroizing<String>> {
    let mut root = tree::load(text, &mut Problems::default())?;
    let patches = root.get(PATCHES.path()).map_or(&[][..], YamlNode::items).iter();
    let layers: Vec<_> =
        patches.filter_map(|item| item.at(PATCH.entry().local_path())).chain([&root]).collect();
    let tokens: Vec<_> = layers.iter().filter_map(|layer| layer.at(TOKEN.path())).collect();
    let keeps_token = matches!(tokens[..], [YamlNode { value: Value::Scalar { text, .. }, .. }] if may_stay(text));
    let paths: Vec<_> = secret_paths()
        .filter(|path| *path != TOKEN.path() || !keeps_token)
        .filter(|path| layers.iter().any(|layer| layer.at(path).is_some()))
        .collect();
    for path in &paths {
        remove_everywhere(&mut root, path);
    }
    (!paths.is_empty()).then(|| Zeroizing::new(format!("{SCRUBBED}{}", write::document(&root))))
}

/// Returns the document of a removed node without the cluster's keys, and without its comments. `None` if it has no
/// key. Its tokens stay, so that the machine can join again.
pub fn without_keys(text: &str) -> Option<Zeroizing<String>> {
    let mut root = tree::load(text, &mut Problems::default())?;
    let before = Zeroizing::new(write::document(&root));
    for path in secret_paths().filter(|path| *path != TOKEN.path()) {
        remove_everywhere(&mut root, path);
    }
    Some(Zeroizing::new(write::document(&root))).filter(|after| *after != before)
}

/// Returns a document without its tokens, its keys and its comments; `None` for a text that is no YAML.
pub fn without_secrets(text: &str) -> Option<String> {
    let mut root = tree::load(text, &mut Problems::default())?;
    for path in secret_paths() {
        remove_everywhere(&mut root, path);
    }
    Some(write::document(&root))
}

/// Returns true for a result of [`scrub`].
pub fn is_scrubbed(text: &str) -> bool {
    text.starts_with(SCRUBBED)
}

fn secret_paths() -> impl Iterator<Item = &'static str> {
    let is_secret = |field: &&FieldDefinition| matches!(field.content(), Content::One(kind) if matches!(kind.form(), Form::Secret { .. }));
    // The certificate of a CA is no use without its key, so its whole section goes.
    let secrets = NODE_FILE.fields().filter(is_secret).map(FieldDefinition::path);
    secrets.map(|path| path.trim_end_matches(".key").trim_end_matches(".crt"))
}

fn remove_everywhere(root: &mut YamlNode, path: &str) {
    root.remove_at(path);
    for patch in root.items_mut(PATCHES.path()) {
        patch.remove_at(&format!("{}.{path}", PATCH.entry().local_path()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ConfigDocument;

    const FILE: &str = "# token: secret-1
machine: {type: control-plane, token: &token join-secret-2, ca: {crt: secret-3, key: secret-4}}
cluster:
  clusterName: a
  expect: 1
  operators: [{name: a, role: admin, publicKey: 'ecdsa-p256:AgcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcH'}]
  secretboxEncryptionSecret: secret-5
  etcd: {ca: {crt: secret-6, key: secret-7}}
patches:
  - {match: {name: 'worker-*'}, patch: {machine: {type: worker, network: {port: 7}}}}
";

    #[test]
    fn a_scrubbed_file_has_no_secret_and_starts_the_same_worker() {
        let text =
            format!("{FILE}  - {{match: {{name: cp}}, patch: {{machine: {{token: *token}}}}}}");
        let scrubbed = scrub(&text, |_| true).unwrap();
        assert!(is_scrubbed(&scrubbed) && !scrubbed.contains("secret-"), "{}", *scrubbed);
        assert!(scrub(&scrubbed, |_| false).is_none());
        let document = ConfigDocument::parse_without_token(&scrubbed).unwrap();
        let worker = document.effective(&"worker-1".parse().unwrap()).unwrap();
        assert_eq!((worker.role, worker.network.port), (muster_types::Role::Worker, 7));
    }

    #[test]
    fn the_file_of_a_worker_has_only_its_own_token_and_is_its_own_result() {
        let text = format!(
            "{FILE}  - {{match: {{role: control-plane}}, patch: {{machine: {{env: {{a: secret-8}}}}}}}}\n  \
             - {{match: {{role: worker}}, patch: {{machine: {{token: secret-9, fleetLock: {{port: 8}}}}}}}}"
        );
        for (token, peers) in [(Some("own"), vec!["10.0.0.1:7".to_owned()]), (None, Vec::new())] {
            let own = for_workers(&text, token, &peers);
            assert!(!own.contains("secret-"), "{}", *own);
            // musterctl, the control plane and the worker each apply it.
            assert_eq!(for_workers(&for_workers(&text, None, &[]), token, &peers), own);
            assert_eq!(for_workers(&own, token, &peers), own);
            let document = match token {
                Some(_) => ConfigDocument::parse(&own, &|_| Ok(())),
                None => ConfigDocument::parse_without_token(&own),
            };
            let config = document.unwrap().effective(&"any".parse().unwrap()).unwrap();
            assert_eq!(
                (config.role, config.fleet_lock_port),
                (muster_types::Role::Worker, Some(8))
            );
            assert_eq!(config.token.expose(), token.unwrap_or_default());
            assert_eq!(config.discovery.static_peers, peers);
        }
    }

    #[test]
    fn peers_are_added_only_to_a_file_that_names_none() {
        for (discovery, is_added) in [
            ("{mdns: true}", true),
            ("{mdns: false}", true),
            ("{static: [10.0.0.2]}", false),
            ("{static: []}", false),
            ("{dns: {domain: a.example}}", false),
        ] {
            let text =
                FILE.replacen("machine: {", &format!("machine: {{discovery: {discovery}, "), 1);
            let own = for_workers(&text, None, &["10.0.0.1".to_owned()]);
            assert_eq!(own.contains("10.0.0.1"), is_added, "{discovery}");
        }
    }

    #[test]
    fn the_only_token_stays_if_it_may() {
        let left = |may_stay| scrub(FILE, |_| may_stay).unwrap().matches("secret-").count();
        assert_eq!([true, false].map(left), [1, 0]);
    }
}

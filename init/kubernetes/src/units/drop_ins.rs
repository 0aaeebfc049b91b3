//! Merges drop-ins into containerd's configuration, key by key. Pure.
//!
//! containerd's own `imports` cannot do it. In 1.6 an import replaces the whole section of a plugin, and in 2 an import
//! of version 3 makes containerd ignore Muster's sections of version 2.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use muster_types::text::sanitize;
use toml_edit::{DocumentMut, Item, Key, Value};

const CRI: &str = "io.containerd.grpc.v1.cri";

/// The plugins that have its keys in version 3 of the configuration.
const CRI_RUNTIME: &str = "io.containerd.cri.v1.runtime";
const CRI_IMAGES: &str = "io.containerd.cri.v1.images";

/// Keys of `CRI_IMAGES` that version 2 has in the table `containerd`, and those that it has directly in `CRI`.
const SNAPSHOT_KEYS: [&str; 3] =
    ["snapshotter", "disable_snapshot_annotations", "discard_unpacked_layers"];
const PULL_KEYS: [&str; 5] = [
    "registry",
    "image_decryption",
    "max_concurrent_downloads",
    "image_pull_progress_timeout",
    "image_pull_with_sync_fs",
];

/// The plugins of version 4 that are tables at the top of version 2. If such a plugin has any key, containerd ignores
/// the table, and with it Muster's socket.
const SERVERS: [(&str, &str); 6] = [
    ("io.containerd.server.v1.grpc", "grpc"),
    (TCP_SERVER, "grpc"),
    ("io.containerd.server.v1.ttrpc", "ttrpc"),
    ("io.containerd.server.v1.debug", "debug"),
    ("io.containerd.server.v1.metrics", "metrics"),
    ("io.containerd.metrics.v1.grpc-prometheus", "metrics"),
];
const TCP_SERVER: &str = "io.containerd.server.v1.grpc-tcp";

/// Keys of Muster's configuration that are only defaults.
const DEFAULTS: [&str; 5] = [
    "enable_cdi",
    "restrict_oom_score_adj",
    "image_pull_with_sync_fs",
    "sync_fs",
    "upperdir_label",
];

/// Keys that would replace those of Muster under another name.
const RESERVED: [&[&str]; 6] = [
    &["ttrpc", "address"],
    &["plugins", CRI, "cni", "bin_dir"],
    &["plugins", CRI, "cni", "bin_dirs"],
    &["plugins", CRI, "registry", "mirrors"],
    &["plugins", CRI, "systemd_cgroup"],
    &["plugins", CRI_IMAGES, "pinned_images", "sandbox"],
];

const RUNTIMES: [&str; 4] = ["plugins", CRI, "containerd", "runtimes"];

type Path = Vec<String>;

/// Each value that is no table, by its path.
type Values = BTreeMap<Path, Value>;

/// Returns Muster's configuration with the drop-ins; of two values the later one counts. Leaves out the keys that Muster
/// manages, and a drop-in that is no TOML.
pub(super) fn merge<'a>(own: &str, drop_ins: impl IntoIterator<Item = &'a String>) -> String {
    let added: Vec<_> = drop_ins.into_iter().filter_map(|text| parse_drop_in(text).ok()).collect();
    let (Ok(base), false) = (parse(own), added.is_empty()) else { return own.to_owned() };
    let mut all = base.clone();
    for (path, value) in added.into_iter().flatten().filter(|(path, _)| !is_managed(&base, path)) {
        all.retain(|known, _| !overlap(known, &path));
        all.insert(path, value);
    }
    inherit_options(&mut all);
    write(&all)
}

/// Refuses a drop-in that is no TOML, or changes a key that Muster manages. The error has none of its values.
pub(super) fn check(own: &str, drop_in: &str) -> Result<(), String> {
    let base = parse(own)?;
    let is_same =
        |path: &Path, value: &Value| base.get(path).is_some_and(|own| plain(own) == plain(value));
    match parse_drop_in(drop_in)?
        .iter()
        .find(|(path, value)| is_managed(&base, path) && !is_same(path, value))
    {
        Some((path, _)) if path.contains(&"mirrors".to_owned()) => {
            Err("has mirrors, which containerd rejects here; use machine.registries.mirrors"
                .to_owned())
        }
        Some((path, _)) => {
            Err(sanitize(&format!("{} is managed by Muster and cannot be changed", dotted(path))))
        }
        None => Ok(()),
    }
}

/// Refuses a text that is no TOML.
pub(super) fn check_syntax(drop_in: &str) -> Result<(), String> {
    parse(drop_in).map(drop)
}

/// Refuses a merged configuration with a mistake that containerd notices only when it loads its plugins.
pub(super) fn check_runtimes(config: &str) -> Result<(), String> {
    let all = parse(config)?;
    let default = all
        .get(&path(&[&RUNTIMES[..3], &["default_runtime_name"]].concat()))
        .and_then(Value::as_str);
    let mut names = runtimes(&all).chain(default);
    match names.find(|name| !all.contains_key(&of_runtime(name, &["runtime_type"]))) {
        Some(name) => Err(sanitize(&format!(
            "the runtime {name} has no runtime_type, such as io.containerd.runc.v2"
        ))),
        None => Ok(()),
    }
}

fn parse(text: &str) -> Result<Values, String> {
    let document: DocumentMut = text.parse().map_err(|error: toml_edit::TomlError| {
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        let line = before.filter(|byte| *byte == b'\n').count() + 1;
        sanitize(&format!("is not TOML at its line {line}: {}", error.message()))
    })?;
    let mut values = Values::new();
    flatten(document.as_item(), &[], &mut values);
    Ok(values)
}

fn flatten(item: &Item, path: &[String], values: &mut Values) {
    if let Some(table) = item.as_table_like() {
        for (key, child) in table.iter() {
            flatten(child, &[path, &[key.to_owned()]].concat(), values);
        }
    } else if let Ok(mut value) = item.clone().into_value() {
        value.decor_mut().clear();
        values.insert(path.to_vec(), value);
    }
}

/// Reads a drop-in of version 2, 3 or 4 as one of version 2.
fn parse_drop_in(text: &str) -> Result<Values, String> {
    let converted = parse(text)?.into_iter().map(|(keys, value)| (in_version_2(&keys), value));
    Ok(converted.filter(|(keys, _)| *keys != ["version"]).collect())
}

fn in_version_2(keys: &[String]) -> Path {
    let top = lower_case(&keys[..1]);
    let keys: Vec<_> = top.iter().chain(&keys[1..]).map(String::as_str).collect();
    if let ["plugins", plugin, key] = keys[..]
        && let Some((_, table)) = SERVERS.iter().find(|(known, _)| *known == plugin)
    {
        // Both servers of gRPC share the limits of a message.
        let prefix = if plugin == TCP_SERVER && !key.starts_with("max_") { "tcp_" } else { "" };
        return path(&[table, &format!("{prefix}{key}")]);
    }
    let plugin: &[&str] = match keys[..] {
        ["plugins", CRI_RUNTIME, ..] => &["plugins", CRI],
        ["plugins", CRI_IMAGES, key, ..] if PULL_KEYS.contains(&key) => &["plugins", CRI],
        ["plugins", CRI_IMAGES, key] if SNAPSHOT_KEYS.contains(&key) => &RUNTIMES[..3],
        _ => return path(&keys),
    };
    path(&[plugin, &keys[2..]].concat())
}

fn is_managed(base: &Values, keys: &Path) -> bool {
    let is_default =
        base.contains_key(keys) && keys.last().is_some_and(|key| DEFAULTS.contains(&key.as_str()));
    let keys = lower_case(keys);
    !is_default && base.keys().any(|own| overlap(&lower_case(own), &keys))
        || RESERVED.iter().any(|reserved| overlap(&path(reserved), &keys))
        // containerd 1 rejects it next to the registry directory.
        || keys.starts_with(&path(&["plugins", CRI, "registry", "configs"]))
            && keys.get(5).is_some_and(|key| key == "tls")
}

/// containerd reads `Imports` as `imports`. Like Go, this turns each character into exactly one.
fn lower_case(keys: &[String]) -> Path {
    let lower = |key: &String| key.chars().filter_map(|one| one.to_lowercase().next()).collect();
    keys.iter().map(lower).collect()
}

/// Gives further runtimes of runc's shim the options of runc, unless they have their own. kubelet needs one cgroup
/// driver, and a removed node finds its containers in runc's directory.
fn inherit_options(all: &mut Values) {
    let kind = |name: &str| all.get(&of_runtime(name, &["runtime_type"])).and_then(Value::as_str);
    let names: Vec<_> =
        runtimes(all).filter(|name| kind(name) == kind("runc")).map(str::to_owned).collect();
    for option in ["Root", "SystemdCgroup"] {
        let Some(value) = all.get(&of_runtime("runc", &["options", option])).cloned() else {
            continue;
        };
        for keys in names.iter().map(|name| of_runtime(name, &["options", option])) {
            // A drop-in that was made from containerd's defaults has an empty directory.
            all.retain(|known, own| *known != keys || own.as_str() != Some(""));
            if !all.keys().any(|known| overlap(known, &keys)) {
                all.insert(keys, value.clone());
            }
        }
    }
}

/// Returns the name of a runtime for each of its keys.
fn runtimes(all: &Values) -> impl Iterator<Item = &str> {
    let above = path(&RUNTIMES);
    all.keys().filter_map(move |keys| Some(keys.strip_prefix(&above[..])?.first()?.as_str()))
}

fn of_runtime(name: &str, below: &[&str]) -> Path {
    path(&[&RUNTIMES[..], &[name], below].concat())
}

fn path(keys: &[&str]) -> Path {
    keys.iter().map(|key| (*key).to_owned()).collect()
}

/// Returns true if one path is the other, or lies below it.
fn overlap(one: &[String], other: &[String]) -> bool {
    one.starts_with(other) || other.starts_with(one)
}

/// Returns a value as text, without the quotes of a string.
fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn dotted(keys: &[String]) -> String {
    keys.iter().map(|key| Key::new(key.as_str()).to_string()).collect::<Vec<_>>().join(".")
}

fn write(all: &Values) -> String {
    let mut tables = BTreeMap::<&[String], String>::new();
    for (keys, value) in all {
        let (table, key) = keys.split_at(keys.len().saturating_sub(1));
        let lines = tables.entry(table).or_insert_with(|| {
            if table.is_empty() { String::new() } else { format!("[{}]\n", dotted(table)) }
        });
        writeln!(lines, "{} = {value}", dotted(key)).expect("writing to memory does not fail");
    }
    tables.into_values().collect()
}

#[cfg(test)]
mod tests {
    use muster_fuzz::{FuzzVerdict, refused, target};

    use super::*;

    const OWN: &str = r#"version = 2
imports = []
root = "/var/own"
grpc.address = "/run/own.sock"
[plugins."io.containerd.grpc.v1.cri"]
enable_cdi = true
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options = { Root = "/run/own", SystemdCgroup = true }"#;

    const INSTALLER: &str = r#"version = 3
root = "/var/lib/containerd"
[plugins.'io.containerd.cri.v1.images']
snapshotter = "native" # a remark
pinned_images.sandbox = "pause"
[plugins.'io.containerd.cri.v1.runtime'.containerd.runtimes.gpu]
runtime_type = "io.containerd.runc.v2"
options = { BinaryName = "/opt/gpu", Root = "" }
[[a.list]]
b = 1
"#;

    #[test]
    fn drop_ins_of_versions_2_and_3_add_to_musters_keys() {
        let later = format!(
            "[plugins.'{CRI}']\nenable_cdi = false\ncontainerd.runtimes.box.runtime_type = 'box'"
        );
        let expected = r#"imports = []
root = "/var/own"
version = 2
[a]
list = [{ b = 1 }]
[grpc]
address = "/run/own.sock"
[plugins."io.containerd.grpc.v1.cri"]
enable_cdi = false
[plugins."io.containerd.grpc.v1.cri".containerd]
snapshotter = "native"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.box]
runtime_type = 'box'
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.gpu]
runtime_type = "io.containerd.runc.v2"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.gpu.options]
BinaryName = "/opt/gpu"
Root = "/run/own"
SystemdCgroup = true
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
Root = "/run/own"
SystemdCgroup = true
"#;
        assert_eq!(merge(OWN, &[INSTALLER.to_owned(), "no toml".to_owned(), later]), expected);
        check_runtimes(expected).unwrap();
    }

    /// The bug: with any key in the plugin of its server, containerd 2.3 listened on its default socket.
    #[test]
    fn the_servers_of_version_4_become_the_tables_of_version_2() {
        let new = "version = 4
[plugins]
'io.containerd.server.v1.grpc' = {address = '/run/other.sock', max_recv_message_size = 7}
'io.containerd.server.v1.grpc-tcp' = {address = '[::1]:1', tls_ca = '/ca', max_send_message_size = 8}
'io.containerd.server.v1.ttrpc' = {address = '/run/other.ttrpc', gid = 9}
'io.containerd.server.v1.debug'.address = '/run/debug.sock'
'io.containerd.server.v1.metrics'.address = '[::1]:2'
'io.containerd.metrics.v1.grpc-prometheus'.grpc_histogram = true";
        let old = "ttrpc.gid = 9
debug.address = '/run/debug.sock'
metrics = {address = '[::1]:2', grpc_histogram = true}
grpc = {max_recv_message_size = 7, max_send_message_size = 8, tcp_address = '[::1]:1', tcp_tls_ca = '/ca'}";
        let merged = merge(OWN, [&new.to_owned()]);
        assert_eq!(merged, merge(OWN, [&old.to_owned()]));
        assert!(merged.contains("/run/own.sock") && !merged.contains("other"), "{merged}");
    }

    #[test]
    fn a_refusal_has_the_cause_and_no_value() {
        for (text, expected) in [
            ("a = 1\npassword = hunter2", "is not TOML at its line 2"),
            ("root = 'hunter2'", "root is managed"),
            ("plugins = 'hunter2'", "plugins is managed"),
            ("imports = ['hunter2']", "imports is managed"),
            ("Imports = ['hunter2']", "imports is managed"),
            ("'\u{130}mports' = ['hunter2']", "imports is managed"),
            ("GRPC.Address = 'hunter2'", "grpc.Address is managed"),
            (
                "plugins.'io.containerd.server.v1.grpc'.address = 'hunter2'",
                "grpc.address is managed",
            ),
            (
                "plugins.'io.containerd.server.v1.ttrpc'.address = 'hunter2'",
                "ttrpc.address is managed",
            ),
            (
                &format!(
                    "Plugins.'{CRI_RUNTIME}'.containerd.runtimes.runc.options.root = 'hunter2'"
                ),
                "options.root is managed",
            ),
            (
                &format!("plugins.'{CRI_IMAGES}'.registry.mirrors.a.endpoint = ['hunter2']"),
                "machine.registries",
            ),
        ] {
            let error = check(OWN, text).unwrap_err();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
        }
        check(OWN, "version = 3\nimports = []\nroot = '/var/own'").unwrap();
        let default = format!("plugins.'{CRI}'.containerd.default_runtime_name = 'gpu'");
        assert!(
            check_runtimes(&merge(OWN, [&default]))
                .unwrap_err()
                .contains("gpu has no runtime_type")
        );
    }

    #[test]
    fn containerd_drop_in() {
        target("containerd_drop_in").seed(INSTALLER).longest(1 << 10).memory(4 << 20, 4096).run(
            |bytes| {
                let Ok(text) = String::from_utf8(bytes.to_vec()) else {
                    return refused("not text");
                };
                let merged = parse(&merge(OWN, [&text])).unwrap();
                assert_eq!(plain(&merged[&path(&["root"])]), "/var/own");
                assert_eq!(plain(&merged[&path(&["imports"])]), "[]");
                parse(&text).map_or_else(refused, |_| FuzzVerdict::Accepted)
            },
        );
    }
}

use muster_fuzz::{FuzzVerdict, refused, target};
use muster_types::{ConfigFiles, Role};
use proptest::prelude::*;
use serde_json::{Value as Json, json};

use super::*;
use crate::{ClusterConfig, SourceNode, redact};

/// Has a reference in every kind of field that takes one.
const EVERY_FIELD: &str = "
machine:
  files: [{path: /etc/a, content: !file a}]
  sysctls: {net.ipv4.tcp_fastopen_key: !env A}
  env: {https_proxy: !env A}
  containerd: {dropIns: {a: !file a}}
  logging: {destinations: [{endpoint: 'tcp://a:1', extraTags: {token: !env A}}]}
  registries:
    config:
      a.example:
        auth: {username: !env A, password: !env A, auth: !env A, identityToken: !env A}
        tls: {ca: !file a, clientIdentity: {crt: !file a, key: !file a}}
cluster:
  inlineManifests: [{name: a, contents: !file a}]
  etcd:
    snapshots:
      s3:
        url: s3://backups
        accessKeyId: a
        secretAccessKey: !env A
        recipients: [age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p]
  addons: {metrics-server: {values: {a: [!env A], <<: !secret a}}}
  helmCharts: {web: {namespace: web, chart: 'oci://a/b', version: 1.2.3, values: !secret a}}
patches:
  - match: {role: worker}
    patch: {machine: {files: [{path: /etc/b, content: !env A}]}}
";

fn files(text: &str) -> ConfigFiles {
    [("a.yaml".to_owned(), text.to_owned())].into()
}

/// Every source has `content`.
fn resolve(text: &str, content: &str) -> Result<String, String> {
    resolve_references(text, |_| Ok(content.to_owned())).map_err(|error| error.in_file("f"))
}

fn chart(values: &str) -> String {
    format!(
        "cluster:\n  helmCharts:\n    web:\n      namespace: web\n      chart: oci://a/b\n      \
         version: 1.2.3\n      values: {values}\n"
    )
}

fn chart_values(values: &str, content: &str) -> Json {
    let resolved = resolve(&chart(values), content).unwrap();
    SourceNode::read_all("f", &resolved).unwrap()[0].json()["cluster"]["helmCharts"]["web"]["values"].take()
}

fn file_content(content: &str) -> String {
    let text = resolve("machine: {files: [{path: /a, content: !file a}]}", content).unwrap();
    // `config patch` writes the value a second time.
    let patched = crate::merge_patch(&ConfigFiles::new(), &text).unwrap();
    let config = ClusterConfig::parse(&patched).unwrap();
    let files = config.settings(&"a".parse().unwrap(), Role::Worker).files;
    files.into_values().next().unwrap().content
}

#[test]
fn a_password_is_a_text_whatever_it_looks_like() {
    for password in [
        "no",
        "123",
        "null",
        "a: b",
        "$patch",
        "\"}, b: {",
        "!file /a",
        "*a",
        " #a ",
        "\u{85}\0\u{feff}",
    ] {
        assert_eq!(chart_values("{a: !env A, z: 1}", password), json!({"a": password, "z": 1}));
    }
    let resolved = resolve(&chart("{a: !env A}"), "no").unwrap();
    assert_eq!(*ClusterConfig::parse(&files(&resolved)).unwrap().charts()[0].values, "a: \"no\"\n");
}

#[test]
fn only_a_single_line_loses_its_end_and_never_that_of_a_file() {
    for content in ["a", "a\n", "a\r\n", "a\r", "a\n\n"] {
        assert_eq!(chart_values("{a: !file a}", content), json!({"a": "a"}));
    }
    assert_eq!(chart_values("{a: !file a}", "a\r\nb\r\n"), json!({"a": "a\nb\n"}));
    assert_eq!(["a", "a\n"].map(file_content), ["a", "a\n"]);
    assert_eq!(file_content("a\u{7f}\u{85}\u{2028}"), "a\u{7f}\u{85}\u{2028}");
}

#[test]
fn yaml_gives_a_chart_numbers_lists_and_mappings() {
    let secrets = "db:\n  port: 5432\n  pin: '007'\n  hosts: [a, 'b, c']\n  url: a://b?c=[1],d\ntls.key: |\n  k\n";
    let db = json!({"port": 5432, "pin": "007", "hosts": ["a", "b, c"], "url": "a://b?c=[1],d"});
    assert_eq!(chart_values("!secret db", secrets), db);
    assert_eq!(chart_values("!file-yaml a", secrets), json!({"db": db, "tls.key": "k\n"}));
    assert_eq!(chart_values("!secret .", secrets), chart_values("!file-yaml a", secrets));
    let both = "{a: !secret db.port, b: !secret tls.key}";
    assert_eq!(chart_values(both, secrets), json!({"a": 5432, "b": "k\n"}));
    assert_eq!(chart_values("{a: !env-yaml A}", "true"), json!({"a": true}));
    assert_eq!(chart_values("{<<: !env-yaml A, b: 3}", "{a: 1, b: 2}"), json!({"a": 1, "b": 3}));
}

#[test]
fn comments_anchors_and_lines_stay() {
    for end in ["\n", "\r\n", "\r"] {
        let text = |first: &str, second: &str| {
            let values =
                format!("# é !env B\n        é: {first} # ü\n        b: {second}\n        c: *x");
            chart(&values).replace('\n', end)
        };
        let expected = text("&x \"1\\n2\"", "&y \"1\\n2\"");
        assert_eq!(resolve(&text("&x !env A", "!file &y 'é &b'"), "1\n2").unwrap(), expected);
    }
}

#[test]
fn every_field_with_a_reference_is_redacted_and_takes_its_placeholder() {
    ClusterConfig::parse(&files(&with_placeholders(EVERY_FIELD).unwrap())).unwrap();
    for content in ["{a: {b: hunter2}}", "{a: \"hunter2\\n\\x07\"}\n#\n"] {
        let text = EVERY_FIELD.replace("!secret a", "!secret .");
        let resolved = files(&resolve(&text, content).unwrap());
        let all =
            format!("{:?} {}", redact(&resolved), ClusterConfig::parse(&resolved).err().unwrap());
        assert!(!all.contains("hunter2"), "{all}");
    }
}

#[test]
fn nothing_is_read_for_a_field_that_is_shown() {
    for text in [
        "machine: {nodeLabels: {a: !file a}}",
        "machine: {sysctls: {vm.swappiness: !env A}}",
        "machine: {files: [{path: !env A, content: a}]}",
        "machine: {files: [{path: /a, content: &a !env A}], nodeLabels: {a: *a}}",
        "machine: {env: {<<: !secret a}}",
        "machine: {registries: {config: {a: {tls: {insecureSkipVerify: !env A}}}}}",
        "machine: !file-yaml a",
        "machine.files: [{content: !env A}]",
        "cluster: {helmCharts: {web: {version: !env A}}}",
        "cluster: {helmCharts: {web: {values: {!env A: b}}}}",
        "cluster: {helmCharts: {web: {<<: !secret a}}}",
        "[{op: add, path: /machine/nodeLabels/a, value: !env A}]",
        "!file-yaml a",
    ] {
        let error = resolve_references(text, |source| panic!("{text}: {source}")).unwrap_err();
        assert_eq!(error.problems[0].message, NOT_SECRET, "{text}");
    }
}

#[test]
fn a_refusal_has_the_line_and_the_cause_and_no_value() {
    let large = "hunter2 ".repeat(MAX_BYTES / 15);
    for (values, content, cause) in [
        ("{a: !env A}", " \n", "values.a: the variable A is empty"),
        ("{a: !env $hunter2}", "a", "needs the name of a variable"),
        ("{a: !file }", "a", "needs a path"),
        ("!file a", "a: hunter2", "write !file-yaml"),
        ("!file-yaml a", "hunter2", "has no mapping"),
        ("!file-yaml a", "a: hunter2\nb:\n", "without a value at its line 2"),
        ("!env-yaml A", "# hunter2", "is empty"),
        ("{a: !secret b}", "a: hunter2\nb: null", "no value for the key \"b\""),
        ("{a: !secret a}", "a=hunter2", "is no mapping"),
        ("{a: !secret a}", "b: 1\na: !env hunter2", "at its line 2"),
        ("{a: !secret a}", "a: ENC[hunter2]\nsops: {mac: a}", "still encrypted"),
        ("!file\n        a", "a", "on one line"),
        ("{a: !env A, b: !env A}", large.as_str(), "values.b: with its value"),
    ] {
        let error = resolve(&chart(values), content).unwrap_err();
        let is_clear = error.starts_with("f:7: ") && error.contains(cause);
        assert!(is_clear && !error.contains("hunter2"), "{values}: {error}");
    }
    let error = resolve("machine: {env: {no_proxy: !secret a}}", "a: [b]").unwrap_err();
    assert!(error.contains("takes a text"), "{error}");
}

#[test]
fn a_cluster_takes_no_reference_and_a_text_that_looks_like_one_is_none() {
    let error = ClusterConfig::parse(&files(&chart("{a: !env A}"))).err().unwrap().to_string();
    assert!(error.contains("a.yaml:7: cluster.helmCharts.web.values.a: is a reference"), "{error}");
    let text = chart("{a: '!env A', b: a !file b, c: {$env: A}} # !secret a");
    ClusterConfig::parse(&files(&text)).unwrap();
    assert!(!has_references(&text) && resolve(&text, "other").unwrap() == text);
}

#[test]
fn node_files_and_documents_of_talos_take_references() {
    for text in [
        "machine: {token: !env A}",
        "cluster: {secretboxEncryptionSecret: !env A}",
        "machine: {}\n---\n{kind: RegistryAuthConfig, name: a, password: !env A}",
    ] {
        assert_eq!(resolve(text, "1").unwrap(), text.replace("!env A", "\"1\""));
    }
}

proptest! {
    #[test]
    fn any_text_reaches_the_node_unchanged(content in "(?s)x[^\r]{0,40}") {
        prop_assert_eq!(file_content(&content), content);
    }
}

#[test]
fn references() {
    const SECRET: &str = "hunter2";
    let seeds = [EVERY_FIELD.to_owned(), chart("{a: &a !secret a.b, b: *a, <<: !file-yaml a}")];
    target("references")
        .seeds(seeds.map(String::into_bytes))
        .longest(8 << 10)
        .memory(16 << 20, 1024)
        .run(|bytes| {
            let Ok(text) = std::str::from_utf8(bytes) else { return refused("not text") };
            let resolved = match resolve(text, &format!("a: {{b: {SECRET}}}")) {
                Ok(resolved) => resolved,
                Err(error) => return refused(error),
            };
            assert_eq!(resolved.lines().count(), text.lines().count());
            if resolved != text && !text.contains(SECRET) {
                assert!(!has_references(&resolved), "{resolved}");
                let files = files(&resolved);
                let shown = match ClusterConfig::parse(&files) {
                    Ok(_) => format!("{:?}", redact(&files)),
                    Err(error) => error.to_string(),
                };
                assert!(!shown.contains(SECRET), "{shown}");
            }
            FuzzVerdict::Accepted
        });
}

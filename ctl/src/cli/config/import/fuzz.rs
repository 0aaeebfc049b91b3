//! Fuzz target for machine documents of Talos. See `muster_fuzz`.

use std::time::UNIX_EPOCH;

use muster_fuzz::{FuzzVerdict, refused, target};

use super::convert::Machine;
use super::render::cluster_file;

const SEED: &str = "machine:
  type: worker
  sysctls: {vm.swappiness: '1', x: 2}
  files:
    - {path: /var/a, content: a, permissions: 0o640, op: create}
    - {path: /var/b, content: b, permissions: 0400}
    - {path: /var/c, content: c, op: append}
  registries:
    config: {example.com: {auth: {password: hunter2}}}
    mirrors:
      '*': {endpoints: ['https://a.example']}
      docker.io: {endpoints: ['http://10.0.0.1:5000']}
      ghcr.io: {endpoints: ['https://me:hunter2@a.example']}
cluster: {network: {podSubnets: [10.1.0.0/16]}}
---
{kind: HostnameConfig, hostname: w.example.com}
---
{kind: VolumeConfig}
";

#[test]
fn talos_document() {
    target("talos_document").seeds([SEED.as_bytes().to_vec()]).memory(16 << 20, 1024).run(
        |bytes| {
            let converted = Machine::convert("file", &String::from_utf8_lossy(bytes), UNIX_EPOCH);
            converted
                .and_then(|machine| cluster_file(&[machine], true))
                .map_or_else(refused, |_| FuzzVerdict::Accepted)
        },
    );
}

#[test]
fn each_field_is_converted_or_reported() {
    let machine = Machine::convert("file", SEED, UNIX_EPOCH).unwrap();
    let left = machine.findings.iter().filter(|finding| finding.result != "converted");
    let mut left: Vec<_> = left.map(|finding| finding.path.as_str()).collect();
    left.sort_unstable();
    assert_eq!(
        left,
        [
            "VolumeConfig",
            "machine.files[2]",
            "machine.registries.config.example.com.auth.password",
            "machine.registries.mirrors.ghcr.io",
            "machine.sysctls.x"
        ]
    );
    assert!(!format!("{:?}", machine.findings).contains("hunter2"));
    let of_role =
        Machine::convert("role", "machine: {type: worker, sysctls: {vm.a: b}}", UNIX_EPOCH)
            .unwrap();
    let files = [("a".to_owned(), cluster_file(&[machine, of_role], true).unwrap())].into();
    let settings = muster_config::ClusterConfig::parse(&files)
        .unwrap()
        .settings(&"w".parse().unwrap(), muster_types::Role::Worker);
    assert_eq!(settings.files.values().map(|file| file.mode).collect::<Vec<_>>(), [0o640, 0o400]);
    assert_eq!(settings.sysctls.len(), 1);
    assert_eq!(settings.kubernetes.mirrors.keys().collect::<Vec<_>>(), ["*", "docker.io"]);
}

#[test]
fn a_syntax_error_names_an_invisible_character() {
    let text = SEED.replace("type: worker", "type:\u{a0}worker");
    let error = Machine::convert("file", &text, UNIX_EPOCH).map(drop).unwrap_err();
    assert!(error.ends_with("; line 2 has a no-break space (U+00A0)"), "{error}");
}

/// The bug: the label `010` became `8`.
#[test]
fn a_number_is_converted_only_as_it_is_written() {
    let text = "machine: {type: worker, nodeLabels: {a: 010, b: 0x1f, c: 1.10, 'd': 8, e: '010', f: True, g: }}";
    let machine = Machine::convert("file", text, UNIX_EPOCH).unwrap();
    assert_eq!(machine.own["machine.nodeLabels"], serde_json::json!({"d": 8, "e": "010"}));
}

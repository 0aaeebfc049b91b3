//! References to secrets in a directory of settings. `init --from` writes what a cluster would get.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::process::Command;

use muster_config::{MAX_BYTES, SourceNode};
use serde_json::{Value, json};

use crate::support::{CommandOutput, TestUser};

const CONFIG: i32 = 78;

fn write(user: &TestUser, name: &str, content: impl AsRef<[u8]>) {
    let path = user.path(name);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, content).unwrap();
}

/// Writes `public/charts.yaml`, with the values in line 4.
fn write_chart(user: &TestUser, values: &str) {
    let entry = format!("{{namespace: web, chart: 'oci://a/b', version: 1.2.3, values: {values}}}");
    write(
        user,
        "public/charts.yaml",
        format!("# Kept.\ncluster:\n  helmCharts:\n    web: {entry}\n"),
    );
}

fn init(user: &TestUser, environment: &[(&str, &str)], more: &[&str]) -> CommandOutput {
    let line = [&["init", "demo", "--kubernetes", "--from", "public"], more].concat();
    user.run_with(environment, &line)
}

fn read(user: &TestUser, name: &str) -> Value {
    let text = std::fs::read_to_string(user.path(name)).unwrap();
    SourceNode::read_all(name, &text).unwrap()[0].json()
}

/// Returns the chart's values. Fails if another file became a setting, or was named in a notice.
fn values_after(user: &TestUser, output: &CommandOutput) -> Value {
    assert!(output.code == 0 && !output.err.contains("skipped"), "{output:?}");
    assert_eq!(user.path("demo/settings").read_dir().unwrap().count(), 1);
    read(user, "demo/settings/charts.yaml")["cluster"]["helmCharts"]["web"]["values"].take()
}

#[test]
fn secret_files_in_the_directory_are_values_however_they_were_saved() {
    let user = TestUser::new();
    write_chart(
        &user,
        "{a: !env A, b: !file b.txt, c: !file secrets/c, d: !file ../d, e: !file ~/d, f: !file-yaml f.yaml}",
    );
    write(&user, "public/b.txt", "\u{feff}no\r\n");
    let utf16 = "\u{feff}é\r\n".encode_utf16().flat_map(u16::to_le_bytes);
    write(&user, "public/secrets/c", utf16.collect::<Vec<_>>());
    write(&user, "d", "two\nlines\n");
    write(&user, "public/f.yaml", "port: 5432\n");
    write(&user, "public/secrets.yaml", "a: ENC[AES256_GCM,data:AAAA]\nsops: {mac: ENC}\n");
    write(&user, "public/.sops.yaml", "creation_rules: []\n");
    let expected = json!({
        "a": "123", "b": "no", "c": "é", "d": "two\nlines\n", "e": "two\nlines\n", "f": {"port": 5432},
    });
    assert_eq!(values_after(&user, &init(&user, &[("A", "123")], &[])), expected);
}

/// `sops exec-file` hands over such a pipe. A second reading would wait for ever.
#[test]
fn a_pipe_gives_values_to_the_settings_and_to_the_file_of_the_machines() {
    const KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=";
    let user = TestUser::new();
    write_chart(&user, "{db: !secret db, port: !secret db.port}");
    write(&user, "public/node.yaml", "cluster: {secretboxEncryptionSecret: !secret key}\n");
    let pipe = user.path("pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    std::thread::spawn(move || std::fs::write(pipe, format!("db:\n  port: 1\nkey: {KEY}\n")));
    let output = init(&user, &[], &["--secrets-file", "pipe"]);
    assert_eq!(values_after(&user, &output), json!({"db": {"port": 1}, "port": 1}));
    assert_eq!(read(&user, "demo/node.yaml")["cluster"]["secretboxEncryptionSecret"], KEY);

    // A running cluster does not take node.yaml, so its secrets are not needed.
    write(&user, "public/only-db.yaml", "db: {port: 1}\n");
    let line = [
        "config",
        "validate",
        "-f",
        "public",
        "--secrets-file",
        "public/only-db.yaml",
        "-o",
        "json",
    ];
    assert_eq!(user.run(&line).json()["files"], json!(["charts.yaml"]));
}

#[test]
fn a_source_without_a_usable_value_is_named_and_nothing_is_written() {
    let user = TestUser::new();
    write(&user, "latin1", b"hunter2\xe9");
    write(&user, "large", "hunter2 ".repeat(MAX_BYTES));
    write(&user, "empty", "\n");
    for (reference, cause) in [
        ("!env UNSET", "the variable UNSET is not set"),
        ("!env EMPTY", "the variable EMPTY is empty"),
        ("!file missing", "public/missing: No such file"),
        ("!file ../latin1", "latin1: line 1 is not UTF-8"),
        ("!file ../large", "large is too large"),
        ("!file ../empty", "empty\" is empty"),
        ("!secret a", "add --secrets-file"),
    ] {
        write_chart(&user, &format!("{{a: {reference}}}"));
        let output = init(&user, &[("EMPTY", "")], &[]);
        let error = output.failure(CONFIG);
        let has_place = error.contains("public/charts.yaml:4: cluster.helmCharts.web.values.a: ");
        assert!(has_place && error.contains(cause) && !error.contains("hunter2"), "{error}");
        assert!(!user.path("demo").exists());
    }
    write_chart(&user, "{a: !env A}");
    let mut command = user.command(&["config", "validate", "-f", "public"]);
    let output = command.env("A", OsStr::from_bytes(b"hunter2\xe9")).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("A is not UTF-8") && !error.contains("hunter2"), "{error}");
}

#[test]
fn a_check_without_the_secrets_finds_every_other_mistake() {
    let user = TestUser::new();
    let validate =
        |more: &[&str]| user.run(&[&["config", "validate", "-f", "public"], more].concat());
    write_chart(&user, "{a: !env A, b: !file missing, c: !secret c}");
    assert!(validate(&[]).failure(CONFIG).contains("--no-secrets"));
    assert_eq!(validate(&["--no-secrets"]).code, 0);
    for (text, place) in [
        (
            "machine:\n  env: {no_proxy: !env A}\n  sysctl: {}\n",
            "b.yaml:3: machine.sysctl: unknown",
        ),
        ("machine:\n  nodeLabels: {a: !env A}\n", "b.yaml:2: machine.nodeLabels.a: cannot be"),
        (
            "machine:\n  nodeLabels: {a: !file b.yaml}\n",
            "b.yaml:2: machine.nodeLabels.a: cannot be",
        ),
        ("machine: {nodeLabels: {a: ENC}}\nsops: {mac: ENC}\n", "b.yaml:2: sops: unknown"),
    ] {
        write(&user, "public/b.yaml", text);
        let output = validate(&["--no-secrets"]);
        assert!(output.failure(CONFIG).contains(place), "{output:?}");
    }
}

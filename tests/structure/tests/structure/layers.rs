//! Crates are layers: what each may link, and which may name a library that belongs to one place.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use muster_structure::bans::{DependencyBans, dependents};
use muster_structure::cycles::against_order;
use muster_structure::layers::{Package, linked, packages};
use muster_structure::workspace;

/// Crates without a runtime and without network.
const PURE: [&str; 8] = [
    "muster-types",
    "muster-config",
    "muster-messages",
    "muster-pki",
    "muster-files",
    "muster-release",
    "muster-boot",
    "muster-state",
];

/// Crates that a pure crate must not link: runtimes, sockets, servers, and storage.
const RUNTIMES: [&str; 11] = [
    "tokio", "mio", "hyper", "h2", "axum", "tonic", "quinn", "tower", "openraft", "sled", "socket2",
];

/// Crates that `musterctl` must not link: the daemon and what only the daemon needs.
const DAEMON_ONLY: [&str; 14] = [
    "foca",
    "kube",
    "mdns-sd",
    "hickory-proto",
    "hickory-resolver",
    "hickory-server",
    "openraft",
    "sled",
    "muster-gossip",
    "muster-sources",
    "muster-formation",
    "muster-state",
    "muster-storage",
    "musterd",
];

/// Returns true for a crate that only tests use.
fn is_for_tests(package: &Package) -> bool {
    package.folder.starts_with(workspace().join("tests"))
}

fn forbidden(package: &str, words: &[&str]) -> Result<Vec<String>> {
    let linked = linked(package)?;
    ensure!(linked.contains(package), "cargo tree does not know {package}");
    Ok(words.iter().copied().filter(|name| linked.contains(*name)).map(str::to_owned).collect())
}

#[test]
fn pure_crates_link_no_runtime() -> Result<()> {
    for package in PURE {
        let found = forbidden(package, &RUNTIMES)?;
        ensure!(
            found.is_empty(),
            "{package} links {found:?}; `cargo tree -p {package} -e normal -i {}` shows why",
            found.join(", ")
        );
    }
    Ok(())
}

#[test]
fn the_command_line_links_nothing_of_the_daemon() -> Result<()> {
    let found = forbidden("musterctl", &DAEMON_ONLY)?;
    ensure!(found.is_empty(), "musterctl links {found:?}");
    Ok(())
}

#[test]
fn the_bans_of_deny_toml_hold() -> Result<()> {
    let problems = DependencyBans::read()?.problems(&dependents()?, &packages()?);
    ensure!(problems.is_empty(), "see [bans] in deny.toml:\n  {}", problems.join("\n  "));
    Ok(())
}

#[test]
fn each_kind_of_broken_ban_is_reported() -> Result<()> {
    let (mut graph, mut packages) = (dependents()?, packages()?);
    graph.insert("openssl-sys".to_owned(), ["quinn".to_owned()].into());
    graph.insert("foca".to_owned(), ["musterd".to_owned()].into());
    let daemon = packages.get_mut("musterd").context("no musterd")?;
    daemon.dependencies.insert("sled".to_owned());
    daemon.wildcards.insert("rand".to_owned());
    let expected = [
        "musterd may not depend on foca",
        "muster-gossip does not use foca; remove the wrapper",
        "quinn may not depend on openssl-sys",
        "musterd may use sled only in its tests",
        "musterd accepts any version of rand",
    ];
    assert_eq!(DependencyBans::read()?.problems(&graph, &packages), expected);
    Ok(())
}

#[test]
fn production_crates_use_no_test_crate() -> Result<()> {
    let packages = packages()?;
    let tests: Vec<_> = packages.values().filter(|one| is_for_tests(one)).collect();
    ensure!(tests.len() > 2, "only {} test crates were found", tests.len());
    for package in packages.values().filter(|one| !is_for_tests(one)) {
        let used = tests.iter().find(|test| package.dependencies.contains(&test.name));
        ensure!(used.is_none(), "{} depends on {used:?}", package.name);
    }
    Ok(())
}

/// The rules above would hold of an empty graph too.
#[test]
fn the_graph_holds_what_is_known_to_be_linked() -> Result<()> {
    let found = forbidden("musterd", &["tokio", "openraft", "sled", "foca", "muster-state"])?;
    ensure!(found.len() == 5, "musterd links only {found:?} of these");
    Ok(())
}

/// The folders of `daemon/src`. Each imports only those before it.
const DAEMON_LAYERS: [&str; 27] = [
    "process",
    "machine",
    "raft",
    "operation_error",
    "status",
    "controller",
    "pki",
    "config",
    "releases",
    "audit",
    "membership",
    "etcd",
    "backup",
    "history",
    "health",
    "disruption",
    "fencing",
    "rollout",
    "kubernetes",
    "metrics",
    "log_forwarding",
    "startup",
    "install",
    "operations",
    "self_management",
    "api",
    "node",
];

#[test]
fn a_folder_of_the_daemon_imports_only_those_before_it() -> Result<()> {
    let found = against_order(&workspace().join("daemon/src/lib.rs"), &DAEMON_LAYERS)?;
    ensure!(found.is_empty(), "move what they need to a lower layer:\n  {}", found.join("\n  "));
    Ok(())
}

#[test]
fn an_import_is_found_by_any_path() -> Result<()> {
    let folder = tempfile::tempdir()?;
    for (name, text) in [
        ("lib", "mod api; mod direct; mod indirect; mod other; pub use api::Call;"),
        ("api", "use crate::other::Plan; pub struct Call;"),
        ("direct", "fn run(_: super::api::Call) {}"),
        ("indirect", "use crate::Call;"),
        ("other", "pub struct Plan;"),
    ] {
        std::fs::write(folder.path().join(name).with_extension("rs"), text)?;
    }
    let root = folder.path().join("lib.rs");
    let found = against_order(&root, &["other", "direct", "indirect", "api"])?;
    assert_eq!(found, ["direct imports api", "indirect imports api"]);
    assert_eq!(against_order(&root, &["api", "direct", "indirect"])?, ["other is not listed"]);
    Ok(())
}

/// Returns every package with its features, one on each line.
fn features(options: &[&str]) -> Result<BTreeSet<String>> {
    let mut cargo = Command::new("cargo");
    cargo.args(["tree", "--locked", "--workspace", "--prefix=none", "--format={p} {f}"]);
    let output = cargo.args(options).current_dir(workspace()).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout)?;
    Ok(text.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect())
}

/// With other features, `tests/unit.sh` would compile most of the workspace a second time.
#[test]
fn the_crates_that_unit_tests_leave_out_enable_no_feature_of_another() -> Result<()> {
    let all = features(&[])?;
    let part = features(&["--exclude=muster-tests", "--exclude=muster-bench"])?;
    let changed: Vec<_> = part.difference(&all).collect();
    ensure!(changed.is_empty() && part.len() > 100, "these have fewer features: {changed:?}");
    Ok(())
}

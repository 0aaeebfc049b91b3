//! The places of the daemon's controllers and operations.

use std::fs;

use anyhow::{Result, ensure};
use muster_structure::files::rust_files;
use muster_structure::{shown, workspace};

/// Returns the files below a folder of the daemon, each with its text up to its tests.
fn sources(folder: &str) -> Result<Vec<(String, String)>> {
    let mut sources = Vec::new();
    for file in rust_files(&workspace().join("daemon/src").join(folder))? {
        let mut text = fs::read_to_string(&file)?;
        text.truncate(text.find("#[cfg(test)]\nmod tests {").unwrap_or(text.len()));
        sources.push((shown(&file), text));
    }
    ensure!(!sources.is_empty(), "daemon/src/{folder} has no source");
    Ok(sources)
}

fn uses(folder: &str, names: &[&str]) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for (file, text) in sources(folder)? {
        let used = names.iter().filter(|name| text.contains(**name));
        found.extend(used.map(|name| format!("{file} uses {name}")));
    }
    Ok(found)
}

/// A controller needs the runtime, or else must ask who leads.
#[test]
fn the_api_has_no_controller() -> Result<()> {
    let marks = [
        "controller::",
        "self_management",
        "is_leader(",
        "tenure(",
        "sleep_as_leader(",
        "Caller::controller",
        "AuditActor::Object",
    ];
    let found = uses("api", &marks)?;
    ensure!(found.is_empty(), "move it to a controller:\n  {}", found.join("\n  "));
    let elsewhere = uses("self_management", &marks)?;
    ensure!(elsewhere.len() > 3, "these marks no longer find a controller: {elsewhere:?}");
    Ok(())
}

#[test]
fn healing_and_gitops_know_nothing_of_grpc() -> Result<()> {
    let found = uses("self_management", &["tonic"])?;
    ensure!(found.is_empty(), "branch on `ErrorKind`:\n  {}", found.join("\n  "));
    Ok(())
}

#[test]
fn the_code_map_names_every_controller() -> Result<()> {
    let map = fs::read_to_string(workspace().join("docs/design/11-code-map.md"))?;
    let mut count = 0;
    for (file, text) in sources("")? {
        for implementation in text.split("impl Controller for ").skip(1) {
            let name = implementation.split('"').nth(1).unwrap_or_default();
            let row = format!("| `{name}` | {file} |");
            ensure!(map.contains(&row), "the code map has no row that begins with {row}");
            count += 1;
        }
    }
    ensure!(count >= 10, "only {count} controllers were found");
    Ok(())
}

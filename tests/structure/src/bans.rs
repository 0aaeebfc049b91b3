//! The section `[bans]` of `deny.toml`: banned crates, libraries that belong to some crates, and wildcard
//! versions. cargo-deny checks the same, but runs only at night and before a release.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use anyhow::{Context as _, Result, ensure};
use toml_edit::{Array, DocumentMut, Item, Value};

use crate::layers::Package;
use crate::workspace;

/// Start of a `reason` that lists the wrappers which may use the library in their tests only.
const ONLY_IN_TESTS: &str = "only in the tests of ";

/// Crates by name, each with the crates that depend on it directly.
pub type Dependents = BTreeMap<String, BTreeSet<String>>;

/// The rules of `[bans]`, by the name of the library.
#[derive(Debug)]
pub struct DependencyBans(BTreeMap<String, Ban>);

#[derive(Debug)]
struct Ban {
    /// Crates that may depend on the library. Empty if it is banned everywhere.
    wrappers: BTreeSet<String>,
    only_in_tests: BTreeSet<String>,
}

impl DependencyBans {
    /// Reads the rules.
    pub fn read() -> Result<Self> {
        let document = read_toml("deny.toml")?;
        let section = document.get("bans").context("deny.toml has no [bans]")?;
        let wildcards = section.get("wildcards").and_then(Item::as_str);
        ensure!(wildcards == Some("deny"), "deny.toml does not deny wildcards");
        let entries = section.get("deny").and_then(Item::as_array).context("no list `deny`")?;
        let mut bans = BTreeMap::new();
        for entry in entries {
            let entry = entry.as_inline_table().context("a ban is not a table")?;
            let name = entry.get("crate").and_then(Value::as_str).context("a ban has no crate")?;
            let wrappers = names(entry.get("wrappers").and_then(Value::as_array));
            let reason = entry.get("reason").and_then(Value::as_str).unwrap_or_default();
            let listed = reason.strip_prefix(ONLY_IN_TESTS).unwrap_or_default();
            let only_in_tests = listed.split_terminator(", ").map(str::to_owned).collect();
            bans.insert(name.to_owned(), Ban { wrappers, only_in_tests });
        }
        Ok(Self(bans))
    }

    /// Returns the broken rules, and the wrappers that no longer need their exception.
    pub fn problems(
        &self,
        dependents: &Dependents,
        packages: &BTreeMap<String, Package>,
    ) -> Vec<String> {
        let mut problems = Vec::new();
        for (library, ban) in &self.0 {
            let users = dependents.get(library).cloned().unwrap_or_default();
            for name in users.difference(&ban.wrappers) {
                problems.push(format!("{name} may not depend on {library}"));
            }
            for name in ban.wrappers.difference(&users) {
                problems.push(format!("{name} does not use {library}; remove the wrapper"));
            }
            for name in &ban.only_in_tests {
                if packages.get(name).is_none_or(|one| one.dependencies.contains(library)) {
                    problems.push(format!("{name} may use {library} only in its tests"));
                }
            }
        }
        for (name, package) in packages {
            for library in &package.wildcards {
                problems.push(format!("{name} accepts any version of {library}"));
            }
        }
        problems
    }
}

/// Reads the graph of `Cargo.lock`. It has all targets, and the dependencies of tests and build scripts.
pub fn dependents() -> Result<Dependents> {
    let lock = read_toml("Cargo.lock")?;
    let packages = lock.get("package").and_then(Item::as_array_of_tables).context("no packages")?;
    let mut found = Dependents::new();
    for package in packages {
        let name = package.get("name").and_then(Item::as_str).context("a package has no name")?;
        for library in names(package.get("dependencies").and_then(Item::as_array)) {
            found.entry(library).or_default().insert(name.to_owned());
        }
    }
    Ok(found)
}

fn read_toml(file: &'static str) -> Result<DocumentMut> {
    let text = fs::read_to_string(workspace().join(file)).context(file)?;
    text.parse::<DocumentMut>().context(file)
}

/// Returns the names in a list of crates, without the version that may follow a name.
fn names(list: Option<&Array>) -> BTreeSet<String> {
    let texts = list.into_iter().flatten().filter_map(Value::as_str);
    texts.filter_map(|text| text.split(' ').next()).map(str::to_owned).collect()
}

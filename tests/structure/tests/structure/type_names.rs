//! One word for one type: no two public types of the product have the same name.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Result, ensure};
use muster_structure::{layers, type_names, workspace};

/// Names that two crates define with one meaning, and those crates in alphabetical order.
const EXCEPTIONS: [(&str, [&str; 2]); 3] = [
    // Aliases in the daemon, which only fill in the type parameters.
    ("LogReader", ["muster-storage", "musterd"]),
    ("LogStore", ["muster-storage", "musterd"]),
    ("RaftStorage", ["muster-storage", "musterd"]),
];

#[test]
fn no_two_public_types_have_the_same_name() -> Result<()> {
    let (packages, tests) = (layers::packages()?, workspace().join("tests"));
    let mut homes: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for package in packages.values().filter(|package| !package.folder.starts_with(&tests)) {
        for root in &package.roots {
            for name in type_names::find(root)? {
                homes.entry(name).or_default().push(package.name.as_str());
            }
        }
    }
    for (name, crates) in EXCEPTIONS {
        let found = homes.remove(name).unwrap_or_default();
        ensure!(found == crates, "{name} is defined in {found:?}; update the exception");
    }
    homes.retain(|_, crates| crates.len() > 1);
    ensure!(homes.is_empty(), "types share a name; give each its own: {homes:#?}");
    Ok(())
}

#[test]
fn every_public_definition_counts_except_those_of_tests_and_clap() -> Result<()> {
    let text = "
        pub struct Twice;
        pub(crate) enum Choice {}
        pub trait Behaviour {}
        mod inner { pub type Twice = u8; pub(super) struct Near; }
        struct Private;
        #[derive(Debug, clap::Args)] pub struct Status;
        #[cfg(test)] pub struct Fixture;
        #[cfg(test)] mod tests { pub struct Helper; }
    ";
    let folder = tempfile::tempdir()?;
    let root = folder.path().join("lib.rs");
    fs::write(&root, text)?;
    assert_eq!(type_names::find(&root)?, ["Twice", "Choice", "Behaviour", "Twice"]);
    Ok(())
}

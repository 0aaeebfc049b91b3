//! One word for one type: no two public types of a crate have the same name.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Result, ensure};
use muster_structure::{layers, type_names, workspace};

#[test]
fn no_two_public_types_of_a_crate_have_the_same_name() -> Result<()> {
    let (packages, tests) = (layers::packages()?, workspace().join("tests"));
    for package in packages.values().filter(|package| !package.folder.starts_with(&tests)) {
        for root in &package.roots {
            let (mut names, mut seen) = (type_names::find(root)?, BTreeSet::new());
            names.retain(|name| !seen.insert(name.clone()));
            ensure!(names.is_empty(), "types of {} share a name: {names:?}", package.name);
        }
    }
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

//! The public functions of a release keep their paths and signatures.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context as _, Result, ensure};
use muster_structure::{functions, layers, workspace};

/// Set at a release to record the present functions. Between releases a new function may still change.
const BLESS: &str = "MUSTER_BLESS_FUNCTIONS";

const RELEASED: &str = "tests/compat/functions.txt";

const HEAD: &str = "\
# The released public functions of the library crates. Written at a release by
#     MUSTER_BLESS_FUNCTIONS=1 cargo test --locked --workspace --test structure functions
# A line that disappears here breaks the programs that call it. See docs/design/13-versions.md.
";

#[test]
fn every_released_function_keeps_its_path_and_signature() -> Result<()> {
    let (file, tests) = (workspace().join(RELEASED), workspace().join("tests"));
    let libraries = layers::packages()?.into_values().filter_map(|package| {
        let root = package.roots.into_iter().find(|root| root.ends_with("lib.rs"))?;
        (!root.starts_with(&tests)).then(|| (package.name.replace('-', "_"), root))
    });
    let present = functions::find(&libraries.collect())?;
    let text = fs::read_to_string(&file).with_context(|| format!("read {RELEASED}"))?;
    let mut released: Vec<_> = text.lines().filter(|line| !line.starts_with('#')).collect();
    ensure!(released.len() > 1000, "{RELEASED} has only {} lines", released.len());
    released.retain(|line| !present.contains(*line));
    ensure!(
        released.is_empty(),
        "these released functions have changed or are gone:\n  {}\n\
         give the new form a new name, and let the released one call it",
        released.join("\n  ")
    );
    if std::env::var_os(BLESS).is_some() {
        fs::write(file, present.iter().fold(HEAD.to_owned(), |text, line| text + line + "\n"))?;
    }
    Ok(())
}

/// A library of its own, to change.
const SMALL: &str = "
    pub mod store {
        pub struct Store;
        pub trait Source { fn read(&mut self) -> Vec<u8>; }
        pub async fn open<T: Clone>(path: &Path, (a, b): (T, u8)) -> io::Result<Store> {}
        pub(crate) fn near() {}
        #[cfg(test)] pub fn fixture() {}
    }
    mod methods {
        use crate::store::Store;
        impl Store { pub const fn len(&self) -> usize {} pub fn close(self) {} fn private() {} }
        pub fn unreachable() {}
    }
    mod load { pub fn load() {} pub fn hidden() {} }
    mod aliases { pub use super::load::load as fetch; }
    pub use aliases::*;
    pub use load::load;
";

fn lines(text: &str) -> Result<BTreeSet<String>> {
    let folder = tempfile::tempdir()?;
    let root = folder.path().join("lib.rs");
    fs::write(&root, text)?;
    functions::find(&[("small".to_owned(), root)].into())
}

/// Lines that `SMALL` loses when `old` becomes `new`.
fn lost(old: &str, new: &str) -> Result<Vec<String>> {
    ensure!(SMALL.contains(old), "the small library has no {old}");
    Ok(lines(SMALL)?.difference(&lines(&SMALL.replace(old, new))?).cloned().collect())
}

#[test]
fn a_function_has_a_line_for_each_path_that_another_crate_can_name() -> Result<()> {
    let expected = [
        "small::fetch: fn()",
        "small::load: fn()",
        "small::store::Source::read: fn(&mut self) -> Vec<u8>",
        "small::store::Store::close: fn(self)",
        "small::store::Store::len: const",
        "small::store::Store::len: fn(&self) -> usize",
        "small::store::open: async fn<T: Clone>(&Path, (T, u8)) -> io::Result<Store>",
    ];
    assert_eq!(Vec::from_iter(lines(SMALL)?), expected);
    Ok(())
}

#[test]
fn a_change_that_no_caller_sees_loses_no_line() -> Result<()> {
    for (old, new) in [
        ("path: &Path", "mut file: &Path"),
        ("(T, u8))", "(T, u8),)"),
        ("pub fn close(self)", "pub const fn close(mut self)"),
        ("fn private", "pub fn added"),
        ("pub use load::load;", "pub fn load() {}"),
    ] {
        assert_eq!(lost(old, new)?, [""; 0], "{new}");
    }
    Ok(())
}

#[test]
fn every_kind_of_breaking_change_loses_a_line() -> Result<()> {
    for (old, new, function) in [
        ("path: &Path", "path: &str", "::open:"),
        ("path: &Path", "path: &Path, more: bool", "::open:"),
        ("io::Result<Store>", "Store", "::open:"),
        ("T: Clone", "T: Copy", "::open:"),
        ("pub async fn", "pub fn", "::open:"),
        ("pub mod store", "mod store", "::open:"),
        ("pub const fn", "pub fn", "::len:"),
        ("len(&self)", "len(&mut self)", "::len:"),
        ("pub fn close", "pub(crate) fn close", "::close:"),
        ("pub fn close", "#[cfg(test)] pub fn close", "::close:"),
        ("fn read", "fn next", "::read:"),
        ("pub use aliases", "use aliases", "::fetch:"),
        ("pub use load::load;", "pub fn fetch(name: &str) {}", "::fetch:"),
    ] {
        let lost = lost(old, new)?;
        ensure!(lost.iter().any(|line| line.contains(function)), "{old} -> {new}: {lost:?}");
    }
    Ok(())
}

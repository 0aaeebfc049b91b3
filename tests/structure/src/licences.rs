//! Licences and origins of the dependencies, by the rules of `deny.toml`. cargo-deny checks the same and
//! reads the licence texts too, but its build takes longer than all other checks of the source tree.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result};
use spdx::{Expression, LicenseReq, ParseMode};
use toml_edit::{DocumentMut, Item};

use crate::layers::cargo;
use crate::workspace;

/// The rules of `deny.toml`: licences for all crates, and exceptions for one each.
#[derive(Debug)]
pub struct Licences {
    allowed: BTreeSet<String>,
    exceptions: BTreeSet<(String, String)>,
}

impl Licences {
    /// Reads the rules.
    pub fn read() -> Result<Self> {
        let text = std::fs::read_to_string(workspace().join("deny.toml"))?;
        let document: DocumentMut = text.parse().context("deny.toml")?;
        let licences = &document["licenses"];
        let exceptions = licences["exceptions"].as_array().into_iter().flatten();
        let exceptions = exceptions.filter_map(|one| one.as_inline_table()).flat_map(|one| {
            let name = one.get("crate").and_then(|name| name.as_str()).unwrap_or_default();
            let allowed = one.get("allow").and_then(|allow| allow.as_array()).into_iter().flatten();
            allowed.filter_map(|id| Some((name.to_owned(), id.as_str()?.to_owned())))
        });
        Ok(Self { allowed: texts(&licences["allow"]), exceptions: exceptions.collect() })
    }

    /// Returns the problem of a crate's licence expression. `None` if it is accepted.
    pub fn problem(&self, name: &str, expression: &str) -> Option<String> {
        let is_allowed = |required: &LicenseReq| {
            let id = required.to_string();
            self.allowed.contains(&id) || self.exceptions.contains(&(name.to_owned(), id))
        };
        match Expression::parse_mode(expression, ParseMode::LAX) {
            Ok(parsed) if parsed.evaluate(is_allowed) => None,
            Ok(_) => Some(format!("{name} has the licence {expression}")),
            Err(error) => Some(format!("{name}: {expression:?} is no licence: {error}")),
        }
    }
}

fn texts(item: &Item) -> BTreeSet<String> {
    let texts = item.as_array().into_iter().flatten();
    texts.filter_map(|text| text.as_str().map(str::to_owned)).collect()
}

/// Returns the problems of all dependencies on Linux, without those of tests.
pub fn problems() -> Result<Vec<String>> {
    let licences = Licences::read()?;
    let edges = ["--edges", "normal,build", "--target", "x86_64-unknown-linux-gnu"];
    let form = ["--prefix", "none", "--format", "{p}|{l}|"];
    let tree = cargo(&[&["tree", "--workspace"], &edges[..], &form].concat())?;
    let lines: BTreeSet<_> = tree.lines().filter(|line| !line.is_empty()).collect();
    let mut problems = Vec::new();
    for line in lines {
        let mut fields = line.split('|');
        let (package, licence) = fields.next().zip(fields.next()).context("two fields")?;
        let name = package.split(' ').next().unwrap_or_default();
        problems.extend(licences.problem(name, licence));
        // A package of the registry has no origin here, and one of the workspace a path.
        if package.contains("://") {
            problems.push(format!("{package} does not come from the registry"));
        }
    }
    Ok(problems)
}

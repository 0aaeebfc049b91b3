//! Problems of a document and their presentation.

use std::collections::BTreeSet;
use std::fmt;

use muster_types::text::short_lines;

/// One problem of a document.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ConfigProblem {
    /// Line in the file, from 1.
    pub line: usize,
    /// Dotted path of the field (`patches[0].match.name`); empty for the file as a whole.
    pub path: String,
    /// Description and remedy. Never contains the value of a secret field.
    pub message: String,
}

impl fmt::Display for ConfigProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.path.is_empty() {
            write!(f, "{}: {}", self.line, self.message)
        } else {
            write!(f, "{}: {}: {}", self.line, self.path, self.message)
        }
    }
}

/// All problems of a document, in file order.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the configuration has {}:\n{}", count(problems.len()), self.render("line "))]
pub struct ConfigError {
    pub problems: Vec<ConfigProblem>,
}

impl ConfigError {
    /// One problem per line, prefixed with the file: `node.yaml:7: cluster.expct: unknown field`.
    pub fn in_file(&self, file: &str) -> String {
        self.render(&format!("{file}:"))
    }

    fn render(&self, prefix: &str) -> String {
        short_lines(self.problems.iter().map(|problem| format!("{prefix}{problem}")))
    }
}

fn count(problems: usize) -> String {
    if problems == 1 { "1 problem".to_owned() } else { format!("{problems} problems") }
}

/// Collects problems while a document is checked.
#[derive(Debug, Default)]
pub(super) struct Problems {
    found: Vec<ConfigProblem>,
    /// Line and path of each key without any text after it. It means null, but may be an oversight.
    pub(super) blanks: BTreeSet<(usize, String)>,
    /// The text has an anchor, a merge key, an empty further document or a quoted number.
    pub(super) has_newer_syntax: bool,
    /// The text has a directive, or an item that is valid only with that of an earlier layer.
    pub(super) needs_merging: bool,
}

impl Problems {
    pub(super) fn add(&mut self, line: usize, path: &str, message: impl Into<String>) {
        self.found.push(ConfigProblem { line, path: path.to_owned(), message: message.into() });
    }

    pub(super) fn extend(&mut self, error: ConfigError) {
        self.found.extend(error.problems);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.found.is_empty()
    }

    /// Returns the value, or all problems, sorted by line and deduplicated. A missing value always
    /// has at least one problem.
    pub(super) fn finish<T>(mut self, value: Option<T>) -> Result<T, ConfigError> {
        debug_assert!(value.is_some() || !self.found.is_empty(), "rejected without a problem");
        self.found.sort();
        self.found.dedup();
        match value {
            Some(value) if self.found.is_empty() => Ok(value),
            _ => Err(ConfigError { problems: self.found }),
        }
    }
}

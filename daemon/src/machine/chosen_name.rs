//! The name that `musterd identity new` has chosen (`name.json`). A clone may have the host name of its original.

use std::path::Path;
use std::{fs, io};

use muster_files::{PRIVATE_MODE, WriteError};
use muster_types::NodeName;
use muster_types::error::chain;
use muster_types::limits::MAX_NAME;
use serde::{Deserialize, Serialize};

use crate::process::fatal::FatalError;

pub(crate) const FILE: &str = "name.json";

/// A hyphen and four hexadecimal digits.
const SUFFIX_LENGTH: usize = 5;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ChosenName {
    pub(crate) name: NodeName,
    /// The operator has given it, so it replaces any host name.
    is_given: bool,
    /// The names of the members that this machine is a copy of, the first original first.
    taken: Vec<NodeName>,
}

impl ChosenName {
    /// Chooses the name of a machine that has been the member `former`. Returns `None` if the machine's own name will do.
    pub(crate) fn choose(
        before: Option<Self>,
        former: Option<NodeName>,
        given: Option<NodeName>,
        random: u16,
    ) -> Option<Self> {
        let taken: Vec<_> = before.into_iter().flat_map(|it| it.taken).chain(former).collect();
        let derived = taken.first().and_then(|original| {
            // Patterns such as `worker-*` still match.
            let stem: String = original.as_str().chars().take(MAX_NAME - SUFFIX_LENGTH).collect();
            format!("{stem}-{random:04x}").parse().ok()
        });
        Some(Self { is_given: given.is_some(), name: given.or(derived)?, taken })
    }

    /// Returns true if it replaces the name of `--name` or of the configuration, or else the host name.
    pub(crate) fn replaces(&self, configured: Option<&NodeName>, host: &str) -> bool {
        match configured {
            Some(name) => self.taken.contains(name),
            None => self.is_given || self.taken.iter().any(|name| name.as_str() == host),
        }
    }

    pub(crate) fn load(state_dir: &Path) -> Result<Option<Self>, FatalError> {
        match fs::read(state_dir.join(FILE)).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Ok(chosen) => Ok(Some(chosen)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => {
                let problem = format!("cannot read {FILE}: {}; delete that file", chain(&error));
                Err(FatalError::state(state_dir, problem, &error))
            }
        }
    }

    pub(crate) fn save(&self, state_dir: &Path) -> Result<(), WriteError> {
        muster_files::replace(&state_dir.join(FILE), &self.encode(), PRIVATE_MODE)
    }

    fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("names are valid JSON")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> Option<NodeName> {
        text.parse().ok()
    }

    #[test]
    fn only_the_name_of_an_original_is_replaced_also_in_the_clone_of_a_clone() {
        assert_eq!(ChosenName::choose(None, None, None, 1), None);
        let first = ChosenName::choose(None, name("worker-1"), None, 0xab).unwrap();
        assert_eq!(first.name.as_str(), "worker-1-00ab");
        assert!(first.replaces(None, "worker-1") && !first.replaces(None, "worker-2"));
        assert!(first.replaces(name("worker-1").as_ref(), "box"));
        let second = ChosenName::choose(Some(first), name("worker-1-00ab"), None, 0xcd).unwrap();
        assert_eq!(second.name.as_str(), "worker-1-00cd");
        assert!(second.replaces(None, "worker-1"));
    }

    #[test]
    fn a_given_name_replaces_any_host_name_and_a_long_name_is_cut() {
        let given = ChosenName::choose(None, name("worker-1"), name("gpu"), 0).unwrap();
        assert!(given.replaces(None, "box") && !given.replaces(name("later").as_ref(), "box"));
        let long = ChosenName::choose(None, name(&"a".repeat(MAX_NAME)), None, 0).unwrap();
        assert_eq!(long.name.as_str().len(), MAX_NAME);
    }

    #[test]
    fn the_name_is_read_as_it_was_written() {
        let chosen = ChosenName::choose(None, name("worker-1"), None, 0xab).unwrap();
        let root = tempfile::tempdir().unwrap();
        let sample = muster_compat::check("node/name.json", &chosen.encode());
        fs::write(root.path().join(FILE), sample).unwrap();
        assert_eq!(ChosenName::load(root.path()).unwrap(), Some(chosen));
    }
}

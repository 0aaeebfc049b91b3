//! The key of this node, and the promises that it made with it at births. Neither is replaced here.

use std::fs;
use std::io;
use std::path::Path;

use muster_formation::birth::{BirthRecord, BirthStore};
use muster_pki::identity::IdentityKey;
use muster_types::error::chain;

use crate::machine::state_dir::StateDir;
use crate::process::fatal::{FatalError, REINITIALISE};

/// Promises that this node made at births.
#[derive(Debug)]
pub struct BirthPromises {
    /// File that holds the promises.
    pub store: BirthStore,
    /// `BirthRecord` as it was when the node started.
    pub record: BirthRecord,
}

/// Reads the node's key and its promises, and changes nothing. `None` before the first start. A
/// member without its key is an error: with a new one it would be another node.
pub fn load(
    dir: &Path,
    is_member: bool,
) -> Result<Option<(IdentityKey, BirthPromises)>, FatalError> {
    let problem = |problem: String| FatalError::StateDir { path: dir.to_owned(), problem };
    let bytes = match fs::read(StateDir::identity_in(dir)) {
        Ok(bytes) => muster_pki::Zeroizing::new(bytes),
        Err(error) if error.kind() == io::ErrorKind::NotFound && !is_member => return Ok(None),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(problem(format!("identity.key is missing; {REINITIALISE}")));
        }
        Err(error) => {
            return Err(FatalError::state(
                dir,
                format!("cannot read identity.key: {error}"),
                &error,
            ));
        }
    };
    let identity = IdentityKey::from_pkcs8(&bytes).map_err(|error| {
        problem(format!("identity.key contains no valid key ({error}); {REINITIALISE}"))
    })?;
    let (store, record) = BirthStore::open(dir, identity.node_id()).map_err(|error| {
        if error.is_permanent() {
            problem(format!("{}; {REINITIALISE}", chain(&error)))
        } else {
            FatalError::state(dir, chain(&error), &error)
        }
    })?;
    Ok(Some((identity, BirthPromises { store, record })))
}

/// Reads the node's key and its promises. The first start creates both, the promises first, so a
/// key without promises means that they were lost.
pub fn open(state: &StateDir, is_member: bool) -> Result<(IdentityKey, BirthPromises), FatalError> {
    if let Some(found) = load(state.path(), is_member)? {
        return Ok(found);
    }
    let broken = |error: &(dyn std::error::Error + 'static)| {
        FatalError::state(state.path(), chain(error), error)
    };
    let identity = IdentityKey::generate();
    let store = BirthStore::create(state.path(), identity.node_id()).map_err(|e| broken(&e))?;
    muster_files::replace(&state.identity(), &identity.to_pkcs8(), muster_files::PRIVATE_MODE)
        .map_err(|e| broken(&e))?;
    Ok((identity, BirthPromises { store, record: BirthRecord::NEW }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_birth_record_is_reported_without_a_change() {
        let root = tempfile::tempdir().unwrap();
        let state = StateDir::open(&root.path().join("state")).unwrap();
        assert!(load(state.path(), false).unwrap().is_none(), "nothing is created");
        let (created, _) = open(&state, false).unwrap();
        let (loaded, _) = load(state.path(), false).unwrap().unwrap();
        assert_eq!(created.node_id(), loaded.node_id());
        fs::write(state.path().join("birth"), "damaged").unwrap();
        let refused = load(state.path(), false).unwrap_err().to_string();
        assert!(refused.contains("birth") && refused.contains(REINITIALISE), "{refused}");
    }
}

//! Makes this machine a new one. The file `new-identity` orders that, and goes last. So an interrupted change continues
//! at the next start, and no node starts from a part of its state.

use std::path::Path;
use std::{fs, io};

use muster_files::PRIVATE_MODE;
use muster_types::NodeName;
use muster_types::error::chain;
use tracing::info;

use super::node_reset;
use crate::machine::chosen_name::ChosenName;
use crate::machine::home;
use crate::machine::state_dir::{NEW_IDENTITY, StateDir};
use crate::process::fatal::FatalError;

/// What a machine gives up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Forgets {
    /// Its key, which belongs to no cluster.
    Key,
    /// All that a reset deletes. It founds no cluster afterwards.
    Member,
}

impl Forgets {
    const fn word(self) -> &'static str {
        match self {
            Self::Key => "key",
            Self::Member => "member",
        }
    }

    /// Later lines are ignored.
    fn decode(text: &str) -> Option<Self> {
        [Self::Key, Self::Member].into_iter().find(|what| text.lines().next() == Some(what.word()))
    }
}

/// Records the order. `former` is the name of the member, and `given` the operator's choice. Blocks.
pub(crate) fn order(
    state_dir: &Path,
    what: Forgets,
    former: Option<NodeName>,
    given: Option<NodeName>,
) -> Result<(), FatalError> {
    let failed = |error: muster_files::WriteError| {
        FatalError::state(
            state_dir,
            format!("cannot take a new identity: {}", chain(&error)),
            &error,
        )
    };
    let chosen = ChosenName::choose(ChosenName::load(state_dir)?, former, given, rand::random());
    chosen.iter().try_for_each(|chosen| chosen.save(state_dir)).map_err(failed)?;
    let text = format!("{}\n", what.word());
    muster_files::replace(&state_dir.join(NEW_IDENTITY), text.as_bytes(), PRIVATE_MODE)
        .map_err(failed)
}

/// Orders a new key for the copy of a machine that has never joined. Returns the error that ends this start. Blocks.
pub(crate) fn order_for_template(state_dir: &Path) -> FatalError {
    info!("this disk is a copy of a machine that had not joined; taking a new identity");
    let ordered = order(state_dir, Forgets::Key, None, None);
    ordered.err().unwrap_or_else(|| FatalError::NewIdentity(state_dir.to_owned()))
}

pub(crate) fn is_ordered(state_dir: &Path) -> bool {
    state_dir.join(NEW_IDENTITY).exists()
}

/// Carries the order out, if there is one. Blocks.
pub fn proceed(state_dir: &Path) -> Result<(), FatalError> {
    // Another directory may have a file of that name, or another user may have put it there.
    StateDir::check_layout(state_dir)?;
    let _lock = StateDir::lock(state_dir)?;
    let failed = |error: io::Error| {
        FatalError::state(state_dir, format!("cannot take a new identity: {error}"), &error)
    };
    let order = state_dir.join(NEW_IDENTITY);
    let text = match fs::read_to_string(&order) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        read => read.map_err(failed)?,
    };
    let erased = match Forgets::decode(&text) {
        Some(Forgets::Member) => node_reset::forget_member(state_dir),
        Some(Forgets::Key) => remove(&[
            StateDir::identity_in(state_dir),
            state_dir.join("birth"),
            home::path(state_dir),
        ]),
        None => Err(io::Error::other(format!("its file `{NEW_IDENTITY}` is no order; delete it"))),
    };
    erased.and_then(|()| remove(&[order])).map_err(failed)
}

/// Deletes files for good, in this order.
pub(crate) fn remove(paths: &[impl AsRef<Path>]) -> io::Result<()> {
    for path in paths {
        match fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => muster_files::sync_parent(path.as_ref())?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use muster_pki::token::Token;

    use super::*;
    use crate::machine::identity;

    #[test]
    fn no_node_starts_between_the_order_and_its_end_and_a_former_member_only_joins() {
        for what in [Forgets::Key, Forgets::Member] {
            let root = tempfile::tempdir().unwrap();
            let path = root.path().join("state");
            let key =
                || identity::open(&StateDir::open(&path).unwrap(), false).unwrap().0.node_id();
            let before = key();
            fs::write(path.join("restore-etcd"), "").unwrap();
            order(&path, what, "worker-1".parse().ok(), None).unwrap();
            assert!(matches!(StateDir::check(&path), Err(FatalError::NewIdentity(_))));
            // An earlier attempt has come this far.
            fs::remove_file(path.join("birth")).unwrap();
            proceed(&path).unwrap();
            assert_ne!(key(), before);
            assert_eq!(path.join("restore-etcd").exists(), what == Forgets::Key);
            let is_join_only = node_reset::was_reset(&path, Token::generate().id());
            assert_eq!(is_join_only, what == Forgets::Member);
            assert!(ChosenName::load(&path).unwrap().is_some());
        }
    }

    #[test]
    fn a_file_that_is_no_order_deletes_nothing() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("state");
        identity::open(&StateDir::open(&path).unwrap(), false).unwrap();
        fs::write(path.join(NEW_IDENTITY), "").unwrap();
        assert!(matches!(proceed(&path), Err(FatalError::StateDir { .. })));
        assert!(StateDir::identity_in(&path).exists());
    }
}

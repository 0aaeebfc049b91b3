//! Locates the programs of a node.

use std::env;
use std::path::{Path, PathBuf};

/// Error of locating `musterd`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MusterdNotFound {
    #[error("MUSTERD names {}, which is not a file", .0.display())]
    Named(PathBuf),
    #[error(
        "musterd not found next to musterctl ({sibling}) or on the PATH\n\
         try: build it, or set MUSTERD to its path"
    )]
    Missing { sibling: String },
}

/// Programs that run a node.
#[derive(Debug)]
pub(crate) struct NodePrograms {
    musterd: PathBuf,
    /// `muster-init`, if it lies next to `musterd`. Without it the nodes cannot switch releases.
    init: Option<PathBuf>,
}

impl NodePrograms {
    /// Finds `$MUSTERD`, else the `musterd` next to this program, else the one on the PATH.
    pub(crate) fn find() -> Result<Self, MusterdNotFound> {
        let musterd = find_musterd()?;
        // Absolute, as `muster-init` passes it on.
        let musterd = std::path::absolute(&musterd).unwrap_or(musterd);
        let init = Some(musterd.with_file_name("muster-init")).filter(|init| init.is_file());
        Ok(Self { musterd, init })
    }

    pub(crate) fn musterd(&self) -> &Path {
        &self.musterd
    }

    /// Returns the program that runs a node, and its arguments. `arguments`: those of `musterd`.
    pub(super) fn command(&self, state: &Path, arguments: Vec<String>) -> (&Path, Vec<String>) {
        let Some(init) = &self.init else { return (&self.musterd, arguments) };
        let path = |path: &Path| path.display().to_string();
        let mut all =
            vec!["--state-dir".to_owned(), path(state), "--".to_owned(), path(&self.musterd)];
        all.extend(arguments);
        (init, all)
    }
}

fn find_musterd() -> Result<PathBuf, MusterdNotFound> {
    if let Some(named) = env::var_os("MUSTERD").filter(|named| !named.is_empty()) {
        let named = PathBuf::from(named);
        return if named.is_file() { Ok(named) } else { Err(MusterdNotFound::Named(named)) };
    }
    let sibling = env::current_exe().ok().and_then(|me| Some(me.parent()?.join("musterd")));
    let path = env::var_os("PATH").unwrap_or_default();
    let on_path = env::split_paths(&path).map(|directory| directory.join("musterd"));
    let found = sibling.iter().cloned().chain(on_path).find(|program| program.is_file());
    let sibling = || {
        let directory = sibling.as_deref().and_then(Path::parent);
        directory.map_or_else(|| "unknown".to_owned(), |path| path.display().to_string())
    };
    found.ok_or_else(|| MusterdNotFound::Missing { sibling: sibling() })
}

//! The versions of `musterd` under test.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use crate::ctl::binary;

/// Version of `musterd`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum DaemonVersion {
    /// The first release, whose state needs `musterd migrate`.
    First,
    /// The last release, from the history of the repository.
    Previous,
    #[default]
    Current,
    /// A synthetic one with a higher feature level.
    Next,
}

impl DaemonVersion {
    /// Returns the path of its `musterd`.
    pub fn musterd(self) -> Result<PathBuf> {
        self.program("musterd")
    }

    /// Returns the path of its `musterctl`. The next version has none.
    pub fn musterctl(self) -> Result<PathBuf> {
        self.program("musterctl")
    }

    fn program(self, name: &str) -> Result<PathBuf> {
        let folder = match self {
            Self::First => "first",
            Self::Previous => "previous",
            Self::Current => return binary(name),
            Self::Next => "next",
        };
        let target = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("target");
        let path = target.join(folder).join("debug").join(name);
        ensure!(
            path.exists(),
            "{} is missing: run tests/other-versions.sh {folder}",
            path.display()
        );
        Ok(path)
    }
}

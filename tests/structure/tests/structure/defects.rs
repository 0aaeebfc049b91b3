//! Every patch of `tests/defects` applies. Only `tests/soak.sh` builds them all, so a stale one would stay unnoticed.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};
use muster_structure::workspace;

#[test]
fn every_patch_of_a_past_defect_applies() -> Result<()> {
    for entry in fs::read_dir(workspace().join("tests/defects"))? {
        let patch = entry?.path();
        // As in `tests/defects.sh`. The tree may belong to another user.
        let check = ["-c", "safe.directory=*", "apply", "--check", "-C1"];
        let git = Command::new("git").current_dir(workspace()).args(check).arg(&patch).output()?;
        let why = String::from_utf8_lossy(&git.stderr);
        ensure!(git.status.success(), "{} does not apply:\n{why}", patch.display());
    }
    Ok(())
}

//! Errors in logs.

use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use muster_structure::files::rust_files;
use muster_structure::{shown, workspace};

fn sources() -> Result<Vec<(PathBuf, String)>> {
    let files = rust_files(&workspace())?;
    ensure!(files.len() > 300, "only {} source files were found", files.len());
    files.into_iter().map(|file| Ok((file.clone(), fs::read_to_string(file)?))).collect()
}

/// The text of an error omits its source. Logs once said "cannot write FILE", and not why.
#[test]
fn a_logged_error_has_its_causes() -> Result<()> {
    // In parts, so that this file does not have them.
    let displayed = [["%", "error"].concat(), ["error = ", "%"].concat()];
    let mut found = Vec::new();
    for (file, text) in sources()? {
        let lines = (1_usize..).zip(text.lines());
        let lines = lines.filter(|(_, line)| displayed.iter().any(|form| line.contains(form)));
        found.extend(lines.map(|(number, _)| format!("{}:{number}", shown(&file))));
    }
    ensure!(found.is_empty(), "write `error = chain(&error)`:\n  {}", found.join("\n  "));
    Ok(())
}

//! The snapshots of sled's index (`snap.*`), which sled writes at each open.

use std::fs;
use std::path::Path;

use crate::engine::copy::entries;
use crate::error::{StoreError, io_error};

/// Directory in which an interrupted start of 0.2.0 has left a copy of the store.
const COPY: &str = "replay";

/// Removes what an interrupted start has left. sled would report an incomplete snapshot as corruption.
pub(super) fn remove_leftovers(dir: &Path) -> Result<(), StoreError> {
    for path in entries(dir)? {
        if path.ends_with(COPY) {
            fs::remove_dir_all(&path).map_err(io_error("remove", &path))?;
        } else if path.extension().is_some_and(|end| end == "generating" || end == "new") {
            fs::remove_file(&path).map_err(io_error("remove", &path))?;
        }
    }
    Ok(())
}

/// Returns the position in the log up to which the newest snapshot reaches, or 0 if there is none.
pub(super) fn position(dir: &Path) -> Result<i64, StoreError> {
    let of = |path: &Path| {
        let hex = path.file_name()?.to_str()?.strip_prefix("snap.")?;
        i64::from_str_radix(hex, 16).ok()
    };
    Ok(entries(dir)?.iter().filter_map(|path| of(path)).fold(0, i64::max))
}

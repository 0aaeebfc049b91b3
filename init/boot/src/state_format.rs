//! The cluster's feature level as the file `format` of a state directory has it. A program that supports
//! less cannot read the directory.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use muster_types::FeatureLevel;

use crate::directory::SlotError;

/// Name of the file.
const FILE: &str = "format";

/// Beginning of its line with the feature level. The line is absent at the first level.
pub const FEATURE_LEVEL: &str = "feature-level ";

/// Returns the feature level that the contents of the file name.
pub fn feature_level(text: &str) -> FeatureLevel {
    let level = text.lines().find_map(|line| line.strip_prefix(FEATURE_LEVEL));
    level.and_then(|level| level.trim().parse::<u32>().ok()).unwrap_or_default().into()
}

/// Reads the feature level of a state directory. One without the file is new.
pub fn read_feature_level(state_dir: &Path) -> Result<FeatureLevel, SlotError> {
    let path = state_dir.join(FILE);
    match fs::read_to_string(&path) {
        Ok(text) => Ok(feature_level(&text)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(FeatureLevel::FIRST),
        Err(source) => Err(SlotError::Read { path, source }),
    }
}

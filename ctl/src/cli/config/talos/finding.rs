//! The result of converting one field of Talos. No finding has a secret.

use std::fmt;

use muster_config::SourcePlace;
use serde::Serialize;

pub(crate) const CONVERTED: &str = "converted";
pub(crate) const NOT_NEEDED: &str = "not needed";
pub(crate) const NOT_CONVERTED: &str = "NOT converted";

/// The result for one field.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct Finding {
    pub(crate) file: String,
    pub(crate) line: usize,
    pub(crate) path: String,
    pub(crate) result: &'static str,
    pub(crate) remark: String,
    /// Muster lacks the field, so no stored setting depends on it.
    #[serde(skip)]
    pub(crate) is_unknown: bool,
}

impl Finding {
    pub(crate) fn new(place: &SourcePlace, result: &'static str, remark: &str) -> Self {
        let SourcePlace { file, line, path } = place.clone();
        Self {
            file: file.to_string(),
            line,
            path,
            result,
            remark: remark.to_owned(),
            is_unknown: false,
        }
    }

    /// Returns the finding for a field or a document that the configuration lacks.
    pub(crate) fn unknown(place: &SourcePlace, remark: &str) -> Self {
        Self { is_unknown: true, ..Self::new(place, NOT_CONVERTED, remark) }
    }

    /// Returns the finding for the place of a converted value, or for the reason against it.
    pub(crate) fn of(place: &SourcePlace, result: Result<String, String>) -> Self {
        match result {
            Ok(remark) => Self::new(place, CONVERTED, &remark),
            Err(why) => Self::new(place, NOT_CONVERTED, &why),
        }
    }

    /// Returns true if what the field asks for does not happen.
    pub(crate) fn is_at(&self, place: &SourcePlace) -> bool {
        *self.file == *place.file && self.line == place.line && self.path == place.path
    }

    pub(crate) fn is_loss(&self) -> bool {
        self.result == NOT_CONVERTED
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { file, line, path, remark, .. } = self;
        let separator = if path.is_empty() { "" } else { ": " };
        write!(f, "{file}:{line}: {path}{separator}{remark}")
    }
}

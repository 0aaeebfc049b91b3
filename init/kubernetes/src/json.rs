//! Reads JSON that has no fixed shape: the output of `nft`, the files of CNI, and objects of any kind.

use serde_json::Value;

/// The items of an array; none for any other value.
pub(crate) fn items(value: &Value) -> std::slice::Iter<'_, Value> {
    value.as_array().map_or(&[][..], Vec::as_slice).iter()
}

/// The text of a string; empty for any other value.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

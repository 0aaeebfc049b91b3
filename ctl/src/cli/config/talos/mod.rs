//! The formats of Talos: its documents, its patches, and the settings of Muster that they stand for. Makes no calls.

pub(super) mod documents;
pub(super) mod finding;
pub(super) mod inherit;
pub(super) mod layer;
pub(super) mod merge;
mod remarks;
pub(super) mod settings;

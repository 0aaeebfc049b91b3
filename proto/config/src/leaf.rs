//! Parsed values, without their type. The table of fields knows the type and restores it.

use std::any::Any;
use std::sync::Arc;

use zeroize::Zeroizing;

/// A parsed value in a tree: what `Kind::parse` returned.
#[derive(Clone)]
pub(super) struct Leaf {
    value: Arc<dyn Any + Send + Sync>,
    /// The scalar as it was written. Wiped when dropped, because it may be the token.
    pub(super) text: Arc<Zeroizing<String>>,
    pub(super) quoted: bool,
}

impl Leaf {
    pub(super) fn new<T: Any + Send + Sync>(value: T, text: &str) -> Self {
        Self { value: Arc::new(value), text: Arc::new(text.to_owned().into()), quoted: false }
    }

    /// The value, if it has that type.
    pub(super) fn get<T: Any>(&self) -> Option<&T> {
        self.value.downcast_ref()
    }
}

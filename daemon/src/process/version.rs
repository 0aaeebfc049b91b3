//! The version of `musterd`.

/// The version that this node reports. The synthetic next version gets its suffix here, so that it shares the crates
/// below with this one.
pub(crate) const VERSION: &str = if cfg!(feature = "next") {
    concat!(env!("CARGO_PKG_VERSION"), "+next")
} else {
    muster_types::VERSION
};

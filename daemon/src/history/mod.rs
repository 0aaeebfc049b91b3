//! Keeps the cluster at one history when disks go back: notices that, repairs what is unambiguous, and holds the rest
//! for a person. docs/design/20-history.md has the reasons. [`step`] decides, and [`guard`] acts.

pub(crate) mod guard;
pub(crate) mod marker;
pub(crate) mod progress;
pub(crate) mod report;
mod set_aside;
mod stamp;
mod step;
pub(crate) mod survey;
pub(crate) mod witness;

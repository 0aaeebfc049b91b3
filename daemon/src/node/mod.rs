//! Composition of a node from all other modules.

#[cfg(test)]
mod bounds;
#[cfg(test)]
mod clock_recovery;
pub mod compose;
pub mod member;

//! Composition of a node from all other modules.

#[cfg(test)]
mod bounds;
pub mod compose;
pub mod member;

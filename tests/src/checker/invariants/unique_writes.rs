//! **Precondition.** No value is written twice.
//!
//! The clients guarantee it. If it does not hold, they are broken and the other invariants say
//! nothing.

use std::collections::BTreeSet;

use super::InvariantViolation;
use crate::checker::history::WriteOperation;

pub fn check(writes: &[WriteOperation]) -> Vec<InvariantViolation> {
    let mut known = BTreeSet::new();
    let repeated = writes.iter().filter(|write| !known.insert(write.value));
    repeated.map(|write| InvariantViolation::Repeated { value: write.value }).collect()
}
